//! Invalid commands fail with an exit code and a message that says what to do, and change nothing.

use std::assert_matches;
use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Output;

use holdfast_reasons::Reason;
use serde_json::Value;

use crate::harness::{Cluster, holdfast, temporary_directory, wait_for};
use crate::rot::dev;

/// Checks that a command failed with a message that contains `expected`.
pub fn refused(output: &Output, expected: &str) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "the command succeeded");
    // 101 would be a panic, and a process killed by a signal has no exit code.
    assert_matches!(output.status.code(), Some(1 | 2), "the command crashed: {} {printed}", output.status);
    assert!(printed.contains(expected), "{expected:?} is not in {printed:?}");
}

/// Like [`refused`], and the message must not advise to delete anything.
pub fn refused_without_deletion(output: &Output, expected: &str) {
    refused(output, expected);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!printed.contains("delete"), "{printed}");
}

#[test]
fn an_environment_that_storage_nodes_would_refuse_starts_no_cluster() {
    let directory = temporary_directory();
    for (variable, value) in [("HOLDFAST_NETWORK_THREADS", "many"), ("HOLDFAST_NO_HUGE_PAGES", "perhaps")] {
        let output = holdfast().args(["dev", "up", "--dir"]).arg(directory.path()).env(variable, value).output();
        refused(&output.expect("holdfast runs"), &format!("{variable} has the invalid value \"{value}\""));
    }
    assert_eq!(fs::read_dir(directory.path()).expect("it exists").count(), 0);
}

#[test]
fn the_option_for_shards_overrides_an_invalid_variable() {
    let cluster = Cluster::start_in(temporary_directory(), &["--shards", "1"], &[("HOLDFAST_SHARDS", "many")]);
    cluster.must(&["volume", "create", "v", "--size", "1Mi"]);
}

#[test]
fn invalid_volumes_are_refused() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    // Every change raises the generation.
    let volumes = || -> Vec<(Value, Value)> {
        let list = cluster.json(&["volume", "list", "--json"]);
        list.as_array().expect("a list").iter().map(|v| (v["name"].clone(), v["generation"].clone())).collect()
    };
    let before = volumes();
    assert_eq!(before.len(), 1);
    let refusals: &[(&[&str], &str)] = &[
        (&["volume", "get", "nosuch"], "UnknownVolume"),
        (&["volume", "delete", "nosuch"], "UnknownVolume"),
        (&["volume", "resize", "nosuch", "--size", "1Gi"], "UnknownVolume"),
        (&["attach", "nosuch", "--nbd-socket", "unused"], "UnknownVolume"),
        (&["detach", "nosuch"], "UnknownVolume"),
        (&["explain", "volume", "nosuch"], "UnknownVolume"),
        (&["explain", "node", "nosuch"], "UnknownNode"),
        (&["volume", "create", "w", "--size", "0"], "smallest volume"),
        (&["volume", "create", "w", "--size", "1025Ki"], "InvalidSpec"),
        (&["volume", "create", "w", "--size", "900Gi"], "NoPlacement"),
        (&["volume", "create", "w", "--size", "900Ti"], "largest volume"),
        (&["volume", "create", "w", "--size", "64Mi", "--replicas", "4"], "4 replicas need 4 nodes"),
        (&["volume", "create", "w", "--size", "64Mi", "--replicas", "0"], "--replicas"),
        (&["volume", "create", "w", "--size", "64Mi", "--replicas", "9"], "use 1 to 5"),
        (&["volume", "create", "w", "--size", "64Mi", "--block", "100"], "use 512 or 4096"),
        (&["volume", "create", "w", "--size", "64MB"], "use Ki, Mi, Gi or Ti"),
        (&["volume", "create", "W w", "--size", "64Mi"], "invalid name"),
        (&["volume", "create", "v", "--size", "128Mi"], "VolumeDiffers"),
        (&["volume", "resize", "v", "--size", "32Mi"], "CannotShrink"),
        (&["volume", "resize", "v", "--size", "900Gi"], "UnsafeChange"),
        (&["detach", "v"], "no agent"),
    ];
    for (arguments, expected) in refusals {
        refused(&cluster.run(arguments), expected);
    }
    assert_eq!(volumes(), before, "nothing changed");
}

#[test]
fn volumes_exceed_the_capacity_only_with_overcommit() {
    let cluster = Cluster::start(&[]);
    let create = |name| ["volume", "create", name, "--size", "1Gi"];
    let advice = cluster.advice_for(Reason::NoPlacement, &create("first").join(" "), "more overcommit");
    refused(&cluster.run(&["cluster", "set", "--overcommit", "99"]), "from 100 to 1000");
    cluster.must(&["cluster", "set", "--overcommit", "200"]);
    cluster.must(&create("first"));
    cluster.wait_remedied([advice]);
    assert_eq!(cluster.json(&["status", "--json"])["overcommitPercent"], 200);
    cluster.must(&["cluster", "set", "--overcommit", "100"]);
    refused(&cluster.run(&create("second")), "NoPlacement");
    cluster.wait_volume("first", "an existing volume is not affected", |volume| volume["health"] == "healthy");
}

#[test]
fn an_attached_volume_is_attached_elsewhere_only_with_take_over() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let socket = cluster.attach("v", "first", &[]);
    let attached = cluster.volume_with_leader("v");
    let path = cluster.nbd_socket("second");
    let path = path.to_str().expect("a path in UTF-8");
    refused(&cluster.run(&["attach", "v", "--nbd-socket", path, "--agent", "second"]), "attached to first (epoch 1)");
    refused(&cluster.run(&["attach", "v", "--nbd-socket", path, "--agent", "first"]), socket.to_str().expect("UTF-8"));
    refused(&cluster.run(&["attach", "v", "--nbd-socket", "/nonexistent/socket", "--agent", "third"]), "cannot listen");
    refused(&cluster.run(&["attach", "v", "--nbd-socket", path, "--agent", "../x"]), "agent name");
    refused(&cluster.run(&["volume", "delete", "v"]), "detach it first");
    let after = cluster.volume_with_leader("v");
    assert_eq!((&after["epoch"], &after["attachedTo"]), (&attached["epoch"], &attached["attachedTo"]));
    assert_eq!(cluster.attachment("first")["state"], "attached");
}

#[test]
fn a_volume_with_unknown_state_is_deleted_only_with_force() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "16Mi", "--replicas", "1"]);
    cluster.must(&["snapshot", "create", "v", "kept"]);
    let node = cluster.leader("v");
    dev(&cluster, "stop", &node);
    let gone = || cluster.volume("v")["leader"].is_null().then_some(());
    wait_for("its only replica does not answer", gone);
    refused(&cluster.run(&["volume", "delete", "v"]), "too few replicas of volume v answer");
    cluster.must(&["volume", "delete", "v", "--force"]);
    dev(&cluster, "start", &node);
    wait_for("the volume is deleted", || (!cluster.run(&["volume", "get", "v"]).status.success()).then_some(()));
}

#[test]
fn a_volume_being_deleted_accepts_no_command_and_keeps_its_name() {
    let cluster = Cluster::start(&[]);
    let create = ["volume", "create", "v", "--size", "64Mi"];
    cluster.must(&create);
    dev(&cluster, "stop", "node-2");
    cluster.leader("v");
    assert!(cluster.must(&["volume", "delete", "v"]).contains("continues in the background"));
    let output = cluster.run(&create);
    refused(&output, "NameTaken");
    refused(&output, "being deleted; wait for node-2");
    for arguments in [
        &["attach", "v", "--nbd-socket", "unused"] as &[&str],
        &["snapshot", "create", "v", "s"],
        &["snapshot", "list", "v"],
        &["volume", "create", "w", "--from-volume", "v"],
        &["volume", "create", "w", "--from-snapshot", "v@s"],
        &["volume", "resize", "v", "--size", "128Mi"],
        &["volume", "set", "v", "--replicas", "2"],
    ] {
        refused(&cluster.run(arguments), "is being deleted");
    }
    dev(&cluster, "start", "node-2");
    wait_for("the volume is deleted", || (!cluster.run(&["volume", "get", "v"]).status.success()).then_some(()));
    cluster.must(&create);
    assert_eq!(cluster.volume("v")["state"], "ready");
}

/// Starts a storage node with these options in place of the stopped `node` of `cluster`.
fn storage_node(cluster: &Cluster, node: &str, disk_of: &Path, pki_of: &Path, listen: &str, api: &str) -> Output {
    storage_node_with(cluster, node, disk_of, pki_of, &["--listen", listen, "--api", api])
}

fn storage_node_with(cluster: &Cluster, node: &str, disk_of: &Path, pki_of: &Path, more: &[&str]) -> Output {
    let mut command = holdfast();
    command.args(["storage-node", "--name", node]).args(more);
    command.arg("--dir").arg(cluster.dir().join("by-hand")).arg("--device").arg(disk_of).arg("--pki").arg(pki_of);
    command.output().expect("holdfast runs")
}

/// Sets a feature flag that no release knows in both copies of the disk's superblock.
fn make_newer(disk: &Path) {
    let file = OpenOptions::new().read(true).write(true).open(disk).expect("the disk is a file");
    for copy in [0, 32 << 10] {
        let mut block = [0; 4096];
        file.read_exact_at(&mut block, copy).expect("the superblock");
        block[23] |= 0x80;
        let checksum = crc32c::crc32c(&block[12..]);
        block[8..12].copy_from_slice(&checksum.to_le_bytes());
        file.write_all_at(&block, copy).expect("the file is written");
    }
}

#[test]
fn a_node_does_not_start_with_a_foreign_disk_or_address() {
    let (ours, theirs) = (Cluster::start(&[]), Cluster::start(&["--nodes", "1"]));
    dev(&ours, "stop", "node-2");
    dev(&theirs, "stop", "node-0");
    let any = "127.0.0.1:0";
    let (disk, pki) = (ours.dir().join("node-2/disk"), ours.dir().join("pki"));
    let written = || fs::metadata(&disk).and_then(|disk| disk.modified()).expect("the disk");
    let before = written();

    let taken = TcpListener::bind(any).expect("a port");
    let taken = taken.local_addr().expect("an address").to_string();
    refused(&storage_node(&ours, "node-2", &disk, &pki, &taken, any), "is another node running there?");
    refused(&storage_node(&ours, "node-2", &disk, &pki, any, &taken), "is another node running there?");
    let with_other_identity = storage_node(&ours, "node-1", &disk, &pki, any, any);
    refused(&with_other_identity, "belongs to node");
    let owner = ours.file()["nodes"][2]["id"].as_str().expect("an identifier").to_owned();
    refused(&with_other_identity, &format!("which needs name: node-2, nodeId: {owner}"));
    refused(&storage_node(&ours, "node-0", &disk, &theirs.dir().join("pki"), any, any), "belongs to node");
    refused(&storage_node(&ours, "node-2", &theirs.dir().join("node-0/disk"), &pki, any, any), "belongs to node");
    refused(&storage_node(&ours, "node-9", &disk, &pki, any, any), "node-9.pem");
    refused(&storage_node(&ours, "admin", &disk, &pki, any, any), "configure the right files");
    refused(
        &storage_node(&ours, "node-2", &ours.dir().join("node-1/disk"), &pki, any, any),
        "in use by another process",
    );
    let their_id = theirs.file()["cluster"].as_str().expect("an identifier").to_owned();
    let join = ["--listen", any, "--api", any, "--join", &their_id, "--seed", any];
    refused(&storage_node_with(&ours, "node-2", &disk, &pki, &join), "give it its own disk, or an empty one");
    assert_eq!(written(), before, "the disk was not written");

    make_newer(&disk);
    let before = written();
    refused(&storage_node(&ours, "node-2", &disk, &pki, any, any), "use that release or a later one");
    let output = holdfast().args(["disk", "check"]).arg(&disk).output().expect("holdfast runs");
    refused(&output, "use that release or a later one");
    assert_eq!(written(), before, "the newer disk was not written");

    let output = holdfast().args(["dev", "up", "--dir"]).arg(ours.dir()).output().expect("holdfast runs");
    refused(&output, "another `holdfast dev up` runs");
    let output = holdfast().args(["dev", "node", "stop", "node-9", "--dir"]).arg(ours.dir()).output();
    refused(&output.expect("holdfast runs"), "there are: node-0, node-1, node-2");
}
