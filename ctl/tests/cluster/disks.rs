//! A storage node with two disks, in a cluster whose other storage nodes have one. A disk that fails, cannot be opened or
//! is taken out costs only what was on it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::harness::{Cluster, holdfast, wait_for};
use crate::model::Model;
use crate::rot::dev;
use crate::workload::{End, Workload, verify};

const BLOCKS: usize = 2048;
const NODE: &str = "node-0";
const VOLUMES: [&str; 4] = ["a", "b", "c", "d"];

/// The disks of the node with two of them, as `disk list` shows them.
fn disks(cluster: &Cluster) -> Vec<Value> {
    let disks = cluster.json(&["disk", "list", "--json"]);
    disks.as_array().expect("disks").iter().filter(|disk| disk["node"] == NODE).cloned().collect()
}

fn state(cluster: &Cluster, disk: &str) -> String {
    let disks = disks(cluster);
    let found = disks.iter().find(|found| found["disk"] == disk).expect("a disk of the node");
    found["state"].as_str().expect("a state").to_owned()
}

/// The disk of the volume's replica on the node, and the replica's identifier, once all replicas are healthy.
fn place(cluster: &Cluster, volume: &str) -> (String, String) {
    wait_for("all replicas are healthy", || {
        let found = cluster.volume(volume);
        let replicas = found["replicas"].as_array()?;
        let whole = replicas.len() == 3 && replicas.iter().all(|replica| replica["condition"] == "healthy");
        let replica = replicas.iter().find(|replica| replica["node"] == NODE).filter(|_| whole)?;
        Some((replica["disk"].as_str()?.to_owned(), replica["replica"].as_str()?.to_owned()))
    })
}

/// The volumes with a replica on each of the two disks of the node.
struct Cast {
    cluster: Cluster,
    /// With their places.
    volumes: Vec<(&'static str, (String, String))>,
    /// The second disk, and a volume on it.
    second: String,
    moves: &'static str,
    /// A volume on the first disk.
    stays: &'static str,
}

fn cast() -> Cast {
    let cluster = Cluster::start(&["--disks", "2,1"]);
    let listed = wait_for("both disks are registered", || Some(disks(&cluster)).filter(|disks| disks.len() == 2));
    assert!(listed.iter().all(|disk| disk["state"] == "active"), "{listed:?}");
    for volume in VOLUMES {
        cluster.must(&["volume", "create", volume, "--size", "64Mi"]);
    }
    let volumes: Vec<_> = VOLUMES.iter().map(|volume| (*volume, place(&cluster, volume))).collect();
    // The disks have the same size, so each gets half of the replicas.
    let placed: Vec<Value> = disks(&cluster).iter().map(|disk| disk["placedBytes"].clone()).collect();
    assert_eq!(placed, [128 << 20, 128 << 20]);
    let file = holdfast().args(["disk", "describe"]).arg(cluster.dir().join(NODE).join("disk-1")).output();
    let refusal = String::from_utf8_lossy_owned(file.expect("holdfast runs").stderr);
    assert!(refusal.contains("in use by another process"), "{refusal}");
    let known = fs::read(cluster.dir().join(NODE).join("disks.json")).expect("the node has recorded its disks");
    let known: Value = serde_json::from_slice(&known).expect("JSON");
    let of_second = known["disks"].as_object().expect("disks").values().find(|disk| disk["number"] == 1);
    let second = of_second.expect("the second disk")["disk"].as_str().expect("an identifier").to_owned();
    let on = |is_second: bool| {
        let found = volumes.iter().find(|(_, (disk, _))| (*disk == second) == is_second);
        found.expect("each disk has volumes").0
    };
    let (moves, stays) = (on(true), on(false));
    Cast { cluster, volumes, second, moves, stays }
}

impl Cast {
    fn write(&self, volume: &str, seed: u64) -> Workload {
        let socket = self.cluster.attach(volume, &format!("host-{volume}"), &[]);
        let workload = Workload::start(&socket, Model::new(BLOCKS), seed);
        workload.wait_completed(100);
        workload
    }

    /// Waits until the replicas of the second disk are on the first one, and checks that all others have stayed.
    fn wait_moved(&self) {
        for (volume, (disk, replica)) in &self.volumes {
            let moved = wait_for("the replica is on a disk that works", || {
                Some(place(&self.cluster, volume)).filter(|(disk, _)| *disk != self.second)
            });
            assert_eq!(moved.1 != *replica, *disk == self.second, "{volume} was on {disk}, and is on {moved:?}");
        }
    }

    fn finish(&self, volume: &str, workload: Workload) {
        workload.wait_completed(200);
        let outcome = workload.stop();
        assert_eq!(outcome.end, End::Stopped);
        println!("{volume}: longest stall {} ms", outcome.longest_stall.as_millis());
        let mut model = outcome.model;
        verify(&self.cluster.nbd_socket(&format!("host-{volume}")), &mut model);
    }
}

#[test]
fn a_failed_disk_costs_only_what_was_on_it() {
    let cast = cast();
    let cluster = &cast.cluster;
    let (moves, stays) = (cast.write(cast.moves, 31), cast.write(cast.stays, 32));
    // Start the node like the supervisor does, but with a second disk that fails after a while.
    let faults = ["--device-fault", "", "--device-fault", "error on=flush after=300"];
    let faulty = cluster.spawn_node(NODE, cluster.take_over_node(NODE), &faults);
    wait_for("the disk is lost", || (state(cluster, &cast.second) == "lost").then_some(()));
    cast.wait_moved();
    cluster.wait_explained(["disk", &cast.second], &["DiskLost"]);
    cluster.wait_explained(["node", NODE], &["injected fault"]);
    drop(faulty);

    // The disk stays unused, and the other one is used. Then it is replaced.
    dev(cluster, "start", NODE);
    cluster.wait_explained(["node", NODE], &["injected fault"]);
    cluster.wait_healthy(cast.stays, NODE);
    dev(cluster, "stop", NODE);
    fs::remove_file(cluster.dir().join(NODE).join("disk-1")).expect("the disk is replaced");
    dev(cluster, "start", NODE);
    wait_for("the node has two disks again", || {
        (disks(cluster).iter().filter(|disk| disk["state"] == "active").count() == 2).then_some(())
    });
    cast.finish(cast.moves, moves);
    cast.finish(cast.stays, stays);
}

#[test]
fn a_node_starts_without_a_disk_that_cannot_be_opened() {
    let cast = cast();
    let cluster = &cast.cluster;
    let (moves, stays) = (cast.write(cast.moves, 33), cast.write(cast.stays, 34));
    dev(cluster, "stop", NODE);
    let file = cluster.dir().join(NODE).join("disk-1");
    fs::rename(&file, cluster.dir().join("kept")).expect("the disk is taken away");
    fs::create_dir(&file).expect("something else is in its place");
    dev(cluster, "start", NODE);
    wait_for("the disk is given up", || (state(cluster, &cast.second) != "active").then_some(()));
    cast.wait_moved();
    wait_for("the disk is not needed any more", || (state(cluster, &cast.second) == "lost").then_some(()));
    cluster.wait_explained(["node", NODE], &["disk-1", "DiskFailed"]);
    cast.finish(cast.moves, moves);
    cast.finish(cast.stays, stays);
}

#[test]
fn a_disk_is_taken_out_while_its_volumes_are_used() {
    let cast = cast();
    let cluster = &cast.cluster;
    let (moves, stays) = (cast.write(cast.moves, 35), cast.write(cast.stays, 36));
    cluster.must(&["disk", "remove", &cast.second]);
    wait_for("the disk is empty", || (state(cluster, &cast.second) == "removed").then_some(()));
    cast.wait_moved();
    cast.finish(cast.moves, moves);
    cast.finish(cast.stays, stays);
}

/// A link to a loop device on a file of the node.
struct Attached(PathBuf);

impl Attached {
    fn new(cluster: &Cluster, file: &str, mebibytes: Option<u64>) -> Attached {
        let path = cluster.dir().join(NODE).join(file);
        if let Some(size) = mebibytes {
            fs::File::create_new(&path).and_then(|file| file.set_len(size << 20)).expect("a new file");
        }
        let device =
            Command::new("losetup").args(["--find", "--show"]).arg(&path).output().expect("losetup runs").stdout;
        let link = path.with_extension("device");
        std::os::unix::fs::symlink(String::from_utf8_lossy(&device).trim(), &link).expect("a new link");
        Attached(link)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
        let _ = fs::remove_file(&self.0);
    }
}

#[test]
fn a_node_with_a_rule_follows_disks_that_are_removed_added_and_pulled_needs_root() {
    let cast = cast();
    let cluster = &cast.cluster;
    let (first, _) = place(cluster, cast.stays);
    let mut model = cast.write(cast.stays, 37).stop().model;
    let mut arguments = cluster.take_over_node(NODE);
    while let Some(index) = arguments.iter().position(|word| word == "--device") {
        arguments.drain(index..index + 2);
    }
    let rule = serde_json::json!({ "path": cluster.dir().join(NODE).join("*.device") }).to_string();
    let class = format!("Fast={}", rule.replace('*', "new"));
    let options = ["--device-rule", &rule, "--device-class", &class, "--scan-every", "1", "--missing-after", "5"];
    let start = || cluster.spawn_node(NODE, arguments.clone(), &options);
    let reports = |words: &str| cluster.wait_explained(["node", NODE], &[words]);
    let active = || disks(cluster).iter().filter(|disk| disk["state"] == "active").count();
    // The disk that is removed comes first, and the refusal of its registration must not hold up that of the others.
    fs::rename(cluster.dir().join(NODE).join("disk-1"), cluster.dir().join(NODE).join("later")).expect("a new name");
    let [_first, second] = ["disk", "later"].map(|file| Attached::new(cluster, file, None));
    let node = start();
    cluster.must(&["disk", "remove", &first]);
    wait_for("the disk is empty", || (state(cluster, &first) == "removed").then_some(()));
    let _third = Attached::new(cluster, "new", Some(1024));
    reports("disk.device is not needed any more");
    reports("new.device was added");

    drop(node);
    let node = start();
    wait_for("the new disk is registered", || (active() == 2).then_some(()));
    let fast_disks = || disks(cluster).iter().filter(|disk| disk["class"] == "fast").count();
    wait_for("only the new disk has the class", || (fast_disks() == 1).then_some(()));
    let explained = cluster.must(&["explain", "node", NODE]);
    assert!(!explained.contains("DisksChanged"), "{explained}");

    drop((node, second));
    let _node = start();
    reports(&format!("does not find its disk {}", cast.second));
    wait_for("the missing disk is given up", || (state(cluster, &cast.second) == "lost").then_some(()));
    assert!(VOLUMES.iter().all(|volume| place(cluster, volume).0 != cast.second));
    dev(cluster, "stop", "node-1");
    // Both the catalogue and the volume need the replica on the new disk for a quorum now.
    assert_eq!(active(), 1);
    verify(&cluster.nbd_socket(&format!("host-{}", cast.stays)), &mut model);
}
