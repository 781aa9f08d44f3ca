//! Volumes that have lost their quorum. Each test reads the advice, does what it says, and finds the data again.

use std::fs;
use std::path::Path;

use holdfast_reasons::Reason;
use holdfast_testkit_etcd::Target;
use holdfast_testkit_random::Prng;

use crate::harness::{Cluster, until, wait_for};
use crate::nbd::{self, WRITE};
use crate::refusals::refused;
use crate::rot::{dev, disk};
use crate::workload::read_all;

const VOLUME_BYTES: usize = 4 << 20;
/// Offsets and lengths: less than a block, several slots across the end of a MiB, and the last block.
const WRITES: [(usize, usize); 3] = [(512, 1024), (900 << 10, 300 << 10), (VOLUME_BYTES - 4096, 4096)];
/// A start needs fewer flushes.
const FAULT: [&str; 2] = ["--device-fault", "lose-unflushed; error on=flush after=100"];

fn start(options: &[&str]) -> Cluster {
    Cluster::start_with_disks("1GiB", options, &[])
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

#[track_caller]
pub fn run(cluster: &Cluster, command: &str) -> String {
    let output = cluster.run(&words(command));
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    println!("$ holdfast {command}\n{printed}");
    assert!(output.status.success());
    printed
}

/// The first command in the text that begins with these words.
#[track_caller]
fn advised<'a>(text: &'a str, start: &str) -> &'a str {
    let at = text.find(&format!("holdfast {start} ")).unwrap_or_else(|| panic!("no advice of {start} in {text}"));
    text[at + "holdfast ".len()..].split([';', '\n']).next().expect("the first part")
}

#[track_caller]
fn explained(cluster: &Cluster, volume: &str, expected: &[&str]) -> String {
    let text = cluster.wait_explained(["volume", volume], &[&["QuorumLost: "], expected].concat());
    println!("{text}");
    assert!(!text.contains("what to do: wait") && !text.contains("replace the disk"), "{text}");
    text
}

/// Returns the content that the volume has afterwards.
fn write(socket: &Path, seed: u64) -> Vec<u8> {
    let (mut sender, mut receiver) = nbd::connect(socket).expect("the device accepts a connection");
    let mut content = vec![0; VOLUME_BYTES];
    for (offset, length) in WRITES {
        let data = &mut content[offset..][..length];
        Prng::new(seed + offset as u64).fill(data);
        sender.send(WRITE, 0, 0, offset as u64, length as u32, data).expect("the device accepts the write");
        assert_eq!(receiver.reply().expect("the device answers").error, 0);
    }
    content
}

#[track_caller]
fn wait_healthy(cluster: &Cluster, volume: &str) {
    cluster.wait_volume(volume, "the volume is healthy", |volume| volume["health"] == "healthy");
}

#[track_caller]
fn assert_content(cluster: &Cluster, volume: &str, options: &str, expected: &[u8]) {
    wait_healthy(cluster, volume);
    let socket = cluster.attach(volume, "reader", &words(options));
    assert!(read_all(&socket, VOLUME_BYTES / 4096) == expected, "volume {volume} has other data");
    cluster.must(&["detach", volume, "--agent", "reader"]);
}

/// Creates a wrapping key, and returns the option that names it.
fn key_option(cluster: &Cluster) -> String {
    let path = cluster.dir().join("wrapping.key");
    run(cluster, &format!("backup key new --output {}", path.display()));
    format!("--wrapping-key {}", path.display())
}

pub fn lose_disk(cluster: &Cluster, node: &str) {
    dev(cluster, "stop", node);
    fs::remove_file(disk(cluster, node)).expect("the disk is removed");
}

/// Runs the node with a disk that fails soon, and rewrites the volume with the same content until it has.
fn fail_disk(cluster: &Cluster, node: &str, socket: &Path) {
    let faulty = cluster.spawn_node(node, cluster.take_over_node(node), &FAULT);
    let (mut sender, mut receiver) = nbd::connect(socket).expect("the device accepts a connection");
    // It ends with the agent.
    std::thread::spawn(move || {
        while sender.send(WRITE, 0, 0, 2 << 20, 4096, &[0; 4096]).is_ok() && receiver.reply().is_ok() {}
    });
    wait_for("the disk fails", || cluster.dir().join(node).join("failed-disk.json").exists().then_some(()));
    cluster.kill_agent("local");
    drop(faulty);
}

#[test]
fn an_encrypted_clone_is_exported_from_a_device_with_shards_and_imported_again() {
    let cluster = start(&["--nodes", "1", "--shards", "2"]);
    let key = key_option(&cluster);
    // The data is in the second part of the device, or the first, as the identifiers fall.
    run(&cluster, &format!("volume create origin --size 4Mi --replicas 1 --encrypt {key}"));
    let inherited = write(&cluster.attach("origin", "local", &words(&key)), 1);
    run(&cluster, "volume create v --from-volume origin --replicas 1");
    run(&cluster, "snapshot create v first");
    let latest = write(&cluster.attach("v", "other", &words(&key)), 2);
    let device = disk(&cluster, "node-0");
    let image = |name: &str| cluster.dir().join(name);
    let export = |source: &str, to: &str, options: &str| {
        format!("disk export {} {source} --to {} {options}", device.display(), image(to).display())
    };
    refused(&cluster.run(&words(&export("v", "a", &key))), "in use by another process");
    dev(&cluster, "stop", "node-0");
    let modified = || fs::metadata(&device).and_then(|file| file.modified()).expect("the disk is a file");
    let before = modified();
    refused(&cluster.run(&words(&export("w", "a", &key))), "\"origin\"");
    refused(&cluster.run(&words(&export("v@second", "a", &key))), "\"first\"");
    refused(&cluster.run(&words(&export("v", "a", ""))), "--ciphertext");
    refused(&cluster.run(&words(&export("v", "node-0/disk", &key))), "is not overwritten");
    let plain = run(&cluster, &export("v@first", "plain", &key));
    assert!(fs::read(image("plain")).expect("the image") == inherited);
    let sealed = run(&cluster, &export("v", "sealed", "--ciphertext"));
    assert!(sealed.contains("no write was acknowledged without this replica"));
    assert_eq!(modified(), before);

    dev(&cluster, "start", "node-0");
    wait_for("the node answers", || cluster.run(&["volume", "list"]).status.success().then_some(()));
    for (name, printed, expected) in [("plain", plain, inherited), ("sealed", sealed, latest)] {
        let command = advised(&printed, "volume import").replacen("NEW", name, 1).replace("--wrapping-key FILE", &key)
            + " --replicas 1";
        refused(&cluster.run(&words(&format!("{command} --size 2Mi"))), "must have exactly");
        run(&cluster, &command);
        refused(&cluster.run(&words(&command)), "is not overwritten");
        assert_content(&cluster, name, &key, &expected);
    }
}

#[test]
fn an_encrypted_volume_with_two_replicas_is_salvaged_from_one_and_replaced() {
    let cluster = start(&[]);
    let key = key_option(&cluster);
    assert!(run(&cluster, &format!("volume create v --size 4Mi --replicas 2 --encrypt {key}")).contains("needs both"));
    let socket = cluster.attach("v", "local", &words(&key));
    let first = write(&socket, 1);
    run(&cluster, "snapshot create v first");
    let latest = write(&socket, 2);
    refused(&cluster.run(&words("volume salvage v --to saved")), "has a quorum");
    let victim = cluster.leader("v");
    lose_disk(&cluster, &victim);
    dev(&cluster, "start", &victim);

    let advice = explained(&cluster, "v", &["has a survivor", "runs with another disk"]);
    cluster.wait_explained(["node", &victim], &["QuorumLost: "]);
    refused(&cluster.run(&words("volume create clone --from-volume v --replicas 2")), "(VolumeUnavailable)");
    let printed = run(&cluster, &advised(&advice, "volume salvage").replace("NEW", "saved"));
    run(&cluster, "volume salvage v@first --to older --replicas 3");
    assert_content(&cluster, "older", &key, &first);
    refused(&cluster.run(&words("volume salvage v --to older --replace")), "is not what the replicas of v have now");
    for _ in 0..2 {
        run(&cluster, advised(&printed, "volume salvage"));
    }
    cluster.delete_volume("saved");
    assert_content(&cluster, "v", &key, &latest);
    wait_for("no problem is left", || run(&cluster, "explain cluster").contains("no problems").then_some(()));
}

#[test]
fn a_volume_with_two_replicas_goes_on_from_one_with_its_device_and_its_snapshots() {
    let cluster = start(&[]);
    run(&cluster, "volume create v --size 4Mi --replicas 2");
    let socket = cluster.attach("v", "local", &[]);
    let first = write(&socket, 1);
    run(&cluster, "snapshot create v first");
    let latest = write(&socket, 2);
    let victim = cluster.leader("v");
    refused(&cluster.run(&["disk", "replace", &victim]), "(DiskServes)");
    lose_disk(&cluster, &victim);

    let advice = cluster.advice_for(Reason::QuorumLost, "explain volume v", "go on from the survivor");
    run(&cluster, advice.command("disk replace"));
    assert!(read_all(&socket, VOLUME_BYTES / 4096) == latest);
    cluster.wait_remedied([advice]);
    write(&socket, 3);
    dev(&cluster, "start", &victim);
    run(&cluster, "volume create older --from-snapshot v@first --replicas 2");
    assert_content(&cluster, "older", "", &first);
    wait_for("no problem is left", || run(&cluster, "explain cluster").contains("no problems").then_some(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_volume_and_a_keyspace_come_back_from_the_last_of_three_disks() -> anyhow::Result<()> {
    let cluster = Cluster::start_with_disks("2GiB", &["--serve", "etcd"], &[]);
    let client = |directory: &str| {
        let dir = cluster.dir().join(directory);
        let urls = cluster.keyspace("default").0;
        run(&cluster, &format!("keyspace credentials default --dir {}", dir.display()));
        Target::with_tls(urls, &dir, &dir)?.client(0)
    };
    run(&cluster, "volume create v --size 4Mi");
    let socket = cluster.attach("v", "local", &[]);
    let before = client("before")?;
    // From here on, no write is acknowledged without the survivor.
    lose_disk(&cluster, "node-2");
    until("a key is written", async || before.put("key", "value").await.is_ok()).await?;
    let content = write(&socket, 1);
    lose_disk(&cluster, "node-1");
    // If the survivor leads the metadata plane, it answers until its lease ends.
    let error = || String::from_utf8_lossy(&cluster.run(&["volume", "list"]).stderr).into_owned();
    wait_for("commands advise a recovery", || error().contains("holdfast recover").then_some(()));

    dev(&cluster, "stop", "node-0");
    let id = |number: usize| cluster.file()["nodes"][number]["id"].as_str().expect("an identifier").to_owned();
    let recover = format!("recover --lost {} --lost {}", id(1), id(2));
    refused(&cluster.run(&words(&recover)), "--salvage");
    run(&cluster, &format!("{recover} --salvage"));
    cluster.nodes().iter().for_each(|node| dev(&cluster, "start", node));
    let active_disks = || String::from_utf8_lossy(&cluster.run(&["disk", "list"]).stdout).matches("active").count();
    wait_for("the lost nodes have joined with empty disks", || (active_disks() == 3).then_some(()));
    // The keyspace takes more than half of a disk.
    run(&cluster, "cluster set --overcommit 200");
    let refusal = cluster.advice_for(Reason::BelowQuorum, "volume set v --replicas 2", "holdfast explain volume");
    for volume in ["v", "default"] {
        let advice = explained(&cluster, volume, &["node-0 has a survivor"]);
        let printed = run(&cluster, &advised(&advice, "volume salvage").replace("NEW", "saved"));
        assert!(printed.contains("are missing"));
        run(&cluster, &format!("volume salvage {volume} --to saved --replace"));
        cluster.delete_volume("saved");
    }
    cluster.wait_remedied([refusal]);
    assert_content(&cluster, "v", "", &content);
    let after = client("after")?;
    until("the key is read", async || {
        after.get("key").await.is_ok_and(|(_, key)| key.is_some_and(|key| key.value[..] == *b"value"))
    })
    .await?;
    wait_for("no problem is left", || run(&cluster, "explain cluster").contains("no problems").then_some(()));
    Ok(())
}

#[test]
fn the_failed_disk_of_a_single_replica_is_kept_and_revived() {
    let cluster = start(&[]);
    run(&cluster, "volume create v --size 4Mi --replicas 1");
    let socket = cluster.attach("v", "local", &[]);
    let content = write(&socket, 1);
    let victim = cluster.leader("v");
    refused(&cluster.run(&["disk", "revive", &victim]), "has not failed");
    fail_disk(&cluster, &victim, &socket);
    dev(&cluster, "start", &victim);
    let advice = explained(&cluster, "v", &["has failed"]);
    let of_node = cluster.wait_explained(["node", &victim], &["do not erase the disk", "for volume v"]);
    assert!(!of_node.contains("replace the disk") && !of_node.contains("NoSpace"), "{of_node}");

    let arguments = cluster.take_over_node(&victim);
    let mut asked = cluster.spawn_node(&victim, arguments.clone(), &[]);
    cluster.wait_explained(["node", &victim], &["do not erase the disk"]);
    std::thread::scope(|scope| {
        let reviving = scope.spawn(|| cluster.run(&words(advised(&advice, "disk revive"))));
        wait_for("the node stops", || asked.0.try_wait().expect("it is a child"));
        let _still_faulty = cluster.spawn_node(&victim, arguments, &["--device-fault", "error on=flush"]);
        refused(&reviving.join().expect("the command runs"), "still fails to write");
    });
    dev(&cluster, "start", &victim);
    let advice = cluster.advice_for(Reason::DiskFailed, "explain cluster", "do not erase the disk");
    run(&cluster, advice.command("disk revive"));
    cluster.wait_remedied([advice]);
    assert_content(&cluster, "v", "--take-over", &content);
    wait_for("no problem is left", || run(&cluster, "explain cluster").contains("no problems").then_some(()));
}

/// Creates the volume `v`. Returns the node of its replica, which runs again with the failed disk.
fn fail_disk_of_single_replica(cluster: &Cluster) -> String {
    run(cluster, "volume create v --size 4Mi --replicas 1");
    let victim = cluster.leader("v");
    fail_disk(cluster, &victim, &cluster.attach("v", "local", &[]));
    dev(cluster, "start", &victim);
    victim
}

#[test]
fn a_revival_fails_if_the_disk_is_declared_lost_while_its_node_restarts() {
    let cluster = start(&[]);
    let victim = fail_disk_of_single_replica(&cluster);
    let mut asked = cluster.spawn_node(&victim, cluster.take_over_node(&victim), &[]);
    cluster.wait_explained(["node", &victim], &["do not erase the disk"]);
    std::thread::scope(|scope| {
        let reviving = scope.spawn(|| cluster.run(&["disk", "revive", &victim]));
        wait_for("the node stops", || asked.0.try_wait().expect("it is a child"));
        run(&cluster, "volume delete v --force");
        run(&cluster, &format!("disk replace {victim}"));
        dev(&cluster, "start", &victim);
        refused(&reviving.join().expect("the command runs"), "holdfast explain node");
    });
    cluster.wait_explained(["node", &victim], &["give the node a new disk"]);
    dev(&cluster, "stop", &victim);
    fs::remove_file(disk(&cluster, &victim)).expect("the disk is replaced");
    dev(&cluster, "start", &victim);
    wait_for("no problem is left", || run(&cluster, "explain cluster").contains("no problems").then_some(()));
}

#[test]
fn a_revival_fails_if_the_disk_is_declared_lost_before_its_restarted_node_has_registered() {
    let cluster = start(&[]);
    let victim = fail_disk_of_single_replica(&cluster);
    let arguments = cluster.take_over_node(&victim);
    let mut asked = cluster.spawn_node(&victim, arguments.clone(), &[]);
    cluster.wait_explained(["volume", "v"], &["has failed"]);
    std::thread::scope(|scope| {
        let reviving = scope.spawn(|| cluster.run(&["disk", "revive", &victim]));
        wait_for("the node stops", || asked.0.try_wait().expect("it is a child"));
        // With an invalid zone, the node serves from its disk but cannot register.
        let unregistered = cluster.spawn_node(&victim, arguments, &["--zone", "a b"]);
        wait_for("it is refused", || cluster.log(&victim).contains("refused to register").then_some(()));
        drop(unregistered);
        run(&cluster, "volume delete v --force");
        run(&cluster, &format!("disk replace {victim}"));
        dev(&cluster, "start", &victim);
        refused(&reviving.join().expect("the command runs"), "holdfast explain node");
    });
}

#[test]
fn a_disk_is_revived_while_the_metadata_plane_needs_it_too() {
    let cluster = start(&[]);
    run(&cluster, "volume create v --size 4Mi");
    let socket = cluster.attach("v", "local", &[]);
    dev(&cluster, "stop", "node-2");
    let content = write(&socket, 1);
    fail_disk(&cluster, "node-1", &socket);
    dev(&cluster, "start", "node-1");
    let advice = wait_for("the node explains its disk", || {
        String::from_utf8(cluster.run(&["explain", "cluster"]).stdout).ok().filter(|text| text.contains("disk revive "))
    });
    run(&cluster, advised(&advice, "disk revive"));
    // Only the revived disk has the data now.
    dev(&cluster, "stop", "node-0");
    dev(&cluster, "start", "node-2");
    wait_for("the metadata plane works", || cluster.run(&["volume", "list"]).status.success().then_some(()));
    cluster.wait_healthy("v", "node-2");
    dev(&cluster, "start", "node-0");
    assert_content(&cluster, "v", "--take-over", &content);
}

#[test]
fn a_new_volume_with_one_replica_avoids_a_node_that_has_just_stopped() {
    let cluster = start(&[]);
    assert_eq!(cluster.json(&["node", "add", "node-1", "--json"])["connected"], true);
    let mut emptiest = cluster.nodes();
    for volume in ["a", "b"] {
        run(&cluster, &format!("volume create {volume} --size 4Mi --replicas 1"));
        let taken = cluster.leader(volume);
        emptiest.retain(|node| *node != taken);
    }
    dev(&cluster, "stop", &emptiest[0]);
    run(&cluster, "volume create v --size 4Mi --replicas 1");
    assert_ne!(cluster.volume("v")["replicas"][0]["node"], emptiest[0]);
    wait_healthy(&cluster, "v");
}
