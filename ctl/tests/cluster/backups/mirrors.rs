//! Mirrors between two real clusters. The order of their steps is the subject of the simulation in `backup/mirror`.

mod disasters;

use std::fs;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use holdfast_reasons::Reason;
use holdfast_testkit_random::Prng;
use serde_json::{Value, json};

use super::{MIB, SLOT, Store, Volume};
use crate::harness::{Cluster, Process, wait_for};
use crate::hosts::Api;
use crate::nbd;
use crate::refusals::refused;
use crate::workload::read_all;

const BYTES: usize = 8 * MIB;

struct Site<'a> {
    cluster: Cluster,
    store: &'a Store,
}

impl<'a> Site<'a> {
    fn start(store: &'a Store, options: &[&str]) -> Site<'a> {
        Site { cluster: Cluster::start(options), store }
    }

    /// Runs a command on the mirror `db`.
    fn run(&self, verb: &str, more: &[&str]) -> Output {
        self.store
            .command_of("mirror", Some(&self.cluster), &[&[verb, "db"], more].concat())
            .output()
            .expect("holdfast runs")
    }

    #[track_caller]
    fn json(&self, verb: &str, more: &[&str]) -> Value {
        let output = self.run(verb, &[more, &["--json"]].concat());
        assert!(output.status.success(), "{verb} {more:?}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    fn spawn(&self, verb: &str, more: &[&str]) -> Process {
        let mut command = self.store.command_of("mirror", Some(&self.cluster), &[&[verb, "db"], more].concat());
        Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("holdfast runs"))
    }

    /// Starts a sync, and kills it after this number of changes to the volume, unless it ends before.
    fn kill_sync_after(&self, changes: usize, volume: &str) {
        // A sync has the lowest priority, so a process for each poll would take its processor time.
        let api = Api::new(&self.cluster);
        let read_state = || {
            let volume = api.volume(volume);
            (volume.epoch, volume.snapshots.len())
        };
        let mut state = read_state();
        let mut sync = self.spawn("sync", &[]);
        for _ in 0..changes {
            state = wait_for("the sync changes the volume or ends", || {
                let has_ended = sync.0.try_wait().expect("it was started").is_some();
                Some(read_state()).filter(|next| has_ended || *next != state)
            });
        }
    }

    /// Attaches the volume `v`, and checks its content.
    #[track_caller]
    fn open(&self, content: &[u8], keys: &[&str], seed: u64) -> Volume {
        let socket = self.cluster.attach("v", "local", keys);
        assert!(read_all(&socket, content.len() / 4096) == content, "the volume has other data");
        Volume { socket, content: content.to_vec(), dice: Prng::new(seed) }
    }

    fn read(&self, volume: &str, bytes: usize) -> Vec<u8> {
        let content = read_all(&self.cluster.attach(volume, "reader", &[]), bytes / 4096);
        self.cluster.must(&["detach", volume, "--agent", "reader"]);
        content
    }

    fn snapshots(&self, volume: &str) -> Vec<String> {
        let listed = self.cluster.snapshots(Some(volume));
        listed.as_array().expect("a list").iter().map(|of| of["name"].as_str().expect("a name").to_owned()).collect()
    }
}

/// The command must be refused for the reason, with advice that contains `step`. The test then takes that step.
#[track_caller]
fn advice_for(reason: Reason, output: &Output, step: &str) {
    refused(output, &format!("({reason})"));
    refused(output, step);
}

fn slots(bytes: &Value) -> u64 {
    bytes.as_u64().expect("a number") / SLOT as u64
}

fn while_store_is_away<T>(store: &Store, meanwhile: impl FnOnce() -> T) -> T {
    let [here, away] = ["my backups", "away"].map(|name| store.home.path().join(name));
    fs::rename(&here, &away).expect("the store exists");
    let result = meanwhile();
    fs::rename(&away, &here).expect("the store exists");
    result
}

#[test]
fn an_encrypted_volume_moves_to_another_cluster_and_back_by_the_slots_that_differ() {
    let store = Store::in_directory();
    let (a, b) = (Site::start(&store, &[]), Site::start(&store, &["--nodes", "1"]));
    let [key_a, key_b] = ["a.key", "b.key"].map(|name| store.home.path().join(name).display().to_string());
    assert!([&key_a, &key_b].iter().all(|key| store.run(None, &["key", "new", "--output", key]).status.success()));
    let (keys_a, keys_b) = (["--wrapping-key", &key_a], ["--wrapping-key", &key_b]);
    a.cluster.must(&[&["volume", "create", "v", "--size", "8Mi", "--encrypt"], &keys_a[..]].concat());
    let mut volume = a.open(&vec![0; BYTES], &keys_a, 1);
    volume.write(512, 2 * MIB);
    a.json("create", &[&["v"], &keys_a[..]].concat());
    let without_key = b.run("create", &["--standby"]);
    advice_for(Reason::KeyUnavailable, &without_key, "needs a wrapping key");
    assert_eq!(slots(&b.json("sync", &keys_b)["fetchedBytes"]), 32);
    refused(&b.cluster.run(&["attach", "v", "--nbd-socket", "socket", "--take-over"]), "a mirror holds it");
    refused(&b.run("promote", &keys_b), "--take-over-after 1");
    refused(&a.run("promote", &["--take-over-after", "2"]), "in term 1, not 2");
    while_store_is_away(&store, || refused(&a.run("demote", &keys_a), "there is no backup store"));
    assert_eq!(a.json("sync", &keys_a)["role"], "primary", "the demotion that has failed is not carried out later");
    refused(&a.run("demote", &keys_a), "v by local");
    assert_eq!([&a, &b].map(|site| site.json("status", &[])["role"].clone()), ["primary", "standby"]);

    volume.write(5 * MIB, SLOT);
    a.cluster.must(&["detach", "v"]);
    a.cluster.must(&["volume", "resize", "v", "--size", "9Mi"]);
    assert_eq!(slots(&a.json("demote", &keys_a)["sentBytes"]), 1);
    assert_eq!(b.json("sync", &keys_b)["role"], "standby", "the promotion that was refused is not carried out later");
    let promoted = b.json("promote", &keys_b);
    assert_eq!((&promoted["term"], slots(&promoted["sentBytes"])), (&json!(2), 0));
    let mut volume = b.open(&[volume.content, vec![0; MIB]].concat(), &keys_b, 2);
    volume.write(BYTES, 3 * SLOT);
    b.cluster.must(&["detach", "v"]);
    b.json("demote", &keys_b);
    let back = a.json("promote", &keys_a);
    assert_eq!((slots(&back["fetchedBytes"]), &back["kept"]), (3, &json!([])));
    let mut volume = a.open(&volume.content, &keys_a, 3);
    assert_eq!(a.snapshots("v").len(), 1);
    assert!(store.listed("complete").len() <= 3, "the backups of older points are deleted");

    // A forgotten key is no reason to give up the last point.
    volume.write(0, SLOT);
    a.json("sync", &keys_a);
    refused(&b.run("promote", &["--take-over-after", "3"]), "(KeyUnavailable)");
    assert!(b.json("promote", &keys_b)["fallback"].is_null());
    b.open(&volume.content, &keys_b, 4);
    a.json("delete", &[]);
    assert_eq!((a.snapshots("v"), a.cluster.json(&["mirror", "list", "--json"])), (vec![], json!([])));
}

#[test]
fn a_standby_that_is_forced_without_the_store_serves_its_point_and_the_primary_keeps_what_diverged() {
    let store = Store::in_directory();
    let (a, b) = (Site::start(&store, &["--nodes", "1"]), Site::start(&store, &["--nodes", "1"]));
    a.cluster.must(&["volume", "create", "v", "--size", "8Mi", "--replicas", "1"]);
    let mut at_a = a.open(&vec![0; BYTES], &[], 1);
    at_a.write(0, 2 * MIB);
    a.json("create", &["v"]);
    b.json("create", &["--standby"]);
    let point = at_a.content.clone();
    // The standby is killed while it has a part of the next point.
    at_a.write(MIB, 6 * MIB);
    a.json("sync", &[]);
    let slow = b.spawn("sync", &["--max-download-bps", "100Ki"]);
    wait_for("the standby writes", || {
        let allocated = b.cluster.json(&["volume", "usage", "v", "--json"])["volume"]["allocatedBytes"].as_u64();
        (allocated > Some(2 * MIB as u64)).then_some(())
    });
    drop(slow);
    b.json("drill", &[]);
    assert!(b.read("v-drill", BYTES) == point);

    while_store_is_away(&store, || {
        refused(&b.run("promote", &[]), "there is no backup store");
        // The term is 1, which nobody can check now.
        assert_eq!(b.json("promote", &["--take-over-after", "2"])["role"], "primary");
    });
    let mut at_b = b.open(&point, &[], 2);
    at_b.write(7 * MIB, SLOT);
    at_a.write(0, SLOT);
    assert_eq!(b.json("sync", &[])["term"], 2);
    advice_for(Reason::Diverged, &a.run("sync", &[]), "holdfast mirror resync db --after 2");
    a.cluster.wait_explained(["volume", "v"], &["Fenced", "a mirror has fenced"]);
    let (mut sender, mut receiver) =
        nbd::connect(&at_a.socket).map_or((None, None), |(to, from)| (Some(to), Some(from)));
    let is_written = sender.as_mut().is_some_and(|sender| sender.send(nbd::WRITE, 0, 0, 0, 512, &[1; 512]).is_ok())
        && receiver.as_mut().is_some_and(|receiver| receiver.reply().is_ok_and(|reply| reply.error == 0));
    assert!(!is_written, "the former primary is not fenced");
    refused(&a.run("promote", &["--take-over-after", "1"]), "(Diverged)");
    refused(&a.run("resync", &["--after", "1"]), "in term 2");
    refused(&b.run("resync", &["--after", "2"]), "this cluster is the primary");

    let resynced = a.json("resync", &["--after", "2"]);
    assert_eq!(slots(&resynced["fetchedBytes"]), 1 + 16 + 1, "its own slot, those of the lost point, and that of b");
    let kept = |field: &str| resynced["kept"][0][field].as_str().expect("something is kept");
    a.cluster.must(&[
        "volume",
        "create",
        "own",
        "--from-snapshot",
        &format!("v@{}", kept("snapshot")),
        "--replicas",
        "1",
    ]);
    assert!(a.read("own", BYTES) == at_a.content && store.image(kept("backup")) == at_a.content);
    a.json("delete", &[]);
    assert!(a.read("v", BYTES) == at_b.content);
    assert_eq!(a.snapshots("v"), [kept("snapshot")]);
}

/// A writer counts up in both volumes, first in `v`.
#[test]
fn all_members_show_one_instant_after_both_sites_were_killed_at_random_steps() {
    let store = Store::in_directory();
    let (a, b) = (Site::start(&store, &["--nodes", "1"]), Site::start(&store, &["--nodes", "1"]));
    let mut devices = ["v", "w"].map(|name| {
        a.cluster.must(&["volume", "create", name, "--size", "8Mi", "--replicas", "1"]);
        nbd::connect(&a.cluster.attach(name, name, &[])).expect("the device accepts a connection")
    });
    a.json("create", &["v", "w"]);
    b.json("create", &["--standby"]);
    let last_written = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (1u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                for (sender, receiver) in &mut devices {
                    let (offset, block) = (number % 16 * SLOT as u64, number.to_le_bytes().repeat(512));
                    // Ends when the site is fenced, or the test has failed.
                    let sent = sender.send(nbd::WRITE, 0, 0, offset, 4096, &block);
                    if sent.is_err() || !receiver.reply().is_ok_and(|reply| reply.error == 0) {
                        return;
                    }
                }
                last_written.store(number, Ordering::Relaxed);
            }
        });
        let rounds = scope.spawn(|| {
            wait_for("every slot is written", || (last_written.load(Ordering::Relaxed) > 16).then_some(()));
            for changes in 1..=6 {
                a.kill_sync_after(changes, "w");
                b.kill_sync_after(changes, "w");
            }
        });
        let result = rounds.join();
        is_over.store(true, Ordering::Relaxed);
        result.expect("the rounds succeed");
    });
    b.json("promote", &["--take-over-after", "1"]);
    let number = |slot: &[u8]| u64::from_le_bytes(slot[..8].try_into().expect("eight bytes"));
    let [v, w] = ["v", "w"].map(|name| b.read(name, MIB).chunks(SLOT).map(number).collect::<Vec<_>>());
    let [last_v, last_w] = [&v, &w].map(|numbers| numbers.iter().copied().max().unwrap_or(0));
    assert!(last_w > 16 && (last_w..=last_w + 1).contains(&last_v), "{v:?} {w:?}");
    assert!(v.iter().all(|number| last_v - number < 16) && w.iter().all(|number| last_w - number < 16), "{v:?} {w:?}");
}

#[test]
fn what_a_site_cannot_do_is_refused_by_name_and_changes_no_data() {
    let store = Store::in_directory();
    let a = Site::start(&store, &["--nodes", "1"]);
    let b = Site { cluster: Cluster::start_with_disks("256MiB", &["--nodes", "1"], &[]), store: &store };
    let [mut at_a, mut at_b] = [(&a, 1), (&b, 2)].map(|(site, seed)| {
        site.cluster.must(&["volume", "create", "v", "--size", "8Mi", "--replicas", "1"]);
        site.open(&vec![0; BYTES], &[], seed)
    });
    [&mut at_a, &mut at_b].into_iter().for_each(|volume| volume.write(0, MIB));
    refused(&a.run("sync", &[]), "has no mirror db");
    refused(&a.run("create", &["x"]), "x");
    refused(&a.run("create", &["v", "--single-writer"]), "single writer");
    a.json("create", &["v"]);
    assert!(store.run(None, &["key", "new", "--output", "other.key"]).status.success());
    refused(&b.run("create", &["--standby", "--key-file", "other.key"]), "does not open the backup store");
    refused(&b.run("create", &["--standby", "--store", "other"]), "there is no backup store");
    assert_eq!(b.cluster.json(&["mirror", "list", "--json"]), json!([]));
    store.json(None, &["store", "create", "--store", "other"]);
    refused(&a.run("sync", &["--store", "other"]), "correct --store");
    advice_for(Reason::OtherPrimary, &b.run("create", &["v"]), "create it with --standby");
    refused(&b.run("create", &["--standby"]), "v exists at this site");
    refused(&b.run("promote", &["--take-over-after", "1"]), "(NameTaken)");
    assert!(read_all(&at_b.socket, BYTES / 4096) == at_b.content);
    b.cluster.must(&["detach", "v"]);
    b.cluster.delete_volume("v");
    assert_eq!(b.json("sync", &[])["role"], "standby", "the takeover that was refused is not carried out later");

    // Its backup is deleted, and a pack of the next one damaged: no half point, and no full transfer.
    store.json(None, &["delete", &store.listed("complete")[0]]);
    at_a.write(2 * MIB, SLOT);
    a.json("sync", &[]);
    assert_eq!(slots(&b.json("sync", &[])["fetchedBytes"]), 1);
    let (point, former_packs) = (b.json("status", &[])["point"].clone(), store.packs().len());
    at_a.write(3 * MIB, SLOT);
    a.json("sync", &[]);
    fs::write(&store.packs()[former_packs], "damaged").expect("the pack exists");
    advice_for(Reason::BackupDamaged, &b.run("sync", &[]), "the next point of the primary repairs that");
    assert_eq!(b.json("status", &[])["point"], point);
    a.json("sync", &[]);
    assert_eq!(slots(&b.json("sync", &[])["fetchedBytes"]), 1);

    refused(&b.cluster.run(&["volume", "delete", "v"]), "a mirror holds volume v");
    b.cluster.must(&["volume", "delete", "v", "--force"]);
    wait_for("the standby has its volume again", || b.run("sync", &[]).status.success().then_some(()));

    a.cluster.must(&["volume", "create", "large", "--size", "512Mi", "--replicas", "1"]);
    a.json("set", &["v", "large"]);
    refused(&b.run("sync", &[]), "cannot create volume large");
    // The standby that is too small takes over with the members that it has.
    let fallback = b.json("promote", &["--take-over-after", "1"])["fallback"].to_string();
    assert!(fallback.contains("lacks large, because: cannot create volume large"), "{fallback}");
    b.open(&at_a.content, &[], 3);
}

#[test]
fn a_promotion_does_not_wait_for_a_download_of_a_repeated_sync() {
    let store = Store::in_directory();
    let (a, b) = (Site::start(&store, &["--nodes", "1"]), Site::start(&store, &["--nodes", "1"]));
    a.cluster.must(&["volume", "create", "v", "--size", "8Mi", "--replicas", "1"]);
    let mut volume = a.open(&vec![0; BYTES], &[], 1);
    a.json("create", &["v"]);
    b.json("create", &["--standby"]);
    volume.write(0, BYTES);
    a.json("sync", &[]);
    // The download would take two hours.
    let _slow = b.spawn("sync", &["--every", "1m", "--max-download-bps", "1Ki"]);
    wait_for("the standby writes", || (b.cluster.volume("v")["attachedTo"] == "mirror/writer").then_some(()));
    let mut promotion = b.spawn("promote", &["--take-over-after", "1"]);
    assert!(wait_for("the promotion ends", || promotion.0.try_wait().expect("it was started")).success());
    b.open(&volume.content, &[], 2);
}

#[test]
fn a_keyspace_and_a_store_are_served_only_by_the_primary() {
    let (store, options) = (Store::in_directory(), ["--nodes", "1", "--serve", "etcd,s3"]);
    let [a, b] = [(); 2].map(|()| Site { cluster: Cluster::start_with_disks("8GiB", &options, &[]), store: &store });
    a.cluster.must(&["keyspace", "create", "config", "--size", "2Mi", "--replicas", "1"]);
    a.cluster.must(&["s3", "create", "files", "--size", "64Mi", "--replicas", "1"]);
    a.cluster.must(&["s3", "bucket", "create", "files", "photos"]);
    let volumes = a.cluster.json(&["volume", "list", "--json"]);
    let names = volumes.as_array().expect("a list").iter().filter_map(|volume| volume["name"].as_str());
    // Each site has a keyspace and a store of its own from `dev up`.
    // The data volume is not named, as one that the store adds later would not be.
    a.json("create", &names.filter(|name| !name.starts_with("default") && *name != "files-s3-1").collect::<Vec<_>>());
    b.json("create", &["--standby"]);
    a.cluster.must(&["s3", "bucket", "create", "files", "videos"]);
    a.json("demote", &[]);
    let members = b.json("promote", &[])["volumes"].to_string();
    assert!(members.contains("files-s3-1"), "a volume of the store is not mirrored: {members}");
    assert!(a.cluster.volume("config")["attachedTo"].as_str().is_some_and(|holder| holder.starts_with("mirror/db/")));
    assert!(a.cluster.volume("config")["reason"].is_null(), "a standby is reported as a volume without a server");
    wait_for("the servers of the second site have both", || {
        let printed = |arguments: &[&str]| String::from_utf8_lossy_owned(b.cluster.run(arguments).stdout);
        let (buckets, keyspace) =
            (printed(&["s3", "bucket", "list", "files"]), printed(&["keyspace", "get", "config", "--json"]));
        (buckets.contains("photos") && buckets.contains("videos") && keyspace.contains(r#""state": "ready""#))
            .then_some(())
    });
    b.cluster.json(&["s3", "check", "files", "--data", "--json"]);
}
