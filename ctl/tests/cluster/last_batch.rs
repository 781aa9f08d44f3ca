//! A disk spoils the last write before a crash, and the only other replica with that write is away.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::harness::{Cluster, wait_for};
use crate::nbd::{self, WRITE};
use crate::rot::{batches, dev, disk};
use crate::workload::read_all;

const SPOILED: &str = "node-0";
const BEHIND: &str = "node-1";
const INTACT: &str = "node-2";
const DATA: [u8; 4096] = [0x5a; 4096];
/// In the header of a batch.
const GROUP_COUNT_AT: usize = 64;
/// The places of the flushed mark.
const MARKS: [u64; 2] = [128 << 10, 192 << 10];

/// Spoils the last batch if it has the data and no other group, and removes the marks, as if the crash had come before them.
fn maybe_spoil(disk: &Path) -> Option<()> {
    let file = OpenOptions::new().read(true).write(true).open(disk).expect("the disk is a file");
    let offset = *batches(disk).last()?;
    let mut batch = [0; 2 * DATA.len()];
    file.read_exact_at(&mut batch, offset).expect("the log is readable");
    if batch[GROUP_COUNT_AT] != 1 {
        return None;
    }
    let at = batch.windows(DATA.len()).position(|window| window == DATA)?;
    file.write_all_at(&[0], offset + at as u64).expect("the file is written");
    for mark in MARKS {
        file.write_all_at(&[0; 4096], mark).expect("the file is written");
    }
    file.sync_all().expect("the file is synced");
    Some(())
}

fn waiting_cluster() -> Cluster {
    let cluster = Cluster::start_with_disks("1GiB", &[], &[]);
    cluster.must(&["volume", "create", "v", "--size", "4Mi"]);
    cluster.wait_healthy("v", BEHIND);
    let socket = cluster.attach("v", "local", &[]);
    dev(&cluster, "stop", BEHIND);
    let commands = [SPOILED, INTACT].map(|node| (node, cluster.take_over_node(node)));
    // An entry of the catalogue may follow the write.
    wait_for("the write is in the last batch", || {
        let processes = commands.clone().map(|(node, arguments)| cluster.spawn_node(node, arguments, &[]));
        let (mut sender, mut receiver) = nbd::connect(&socket).expect("the device accepts a connection");
        sender.send(WRITE, 0, 0, 0, DATA.len() as u32, &DATA).expect("the device accepts the write");
        assert_eq!(receiver.reply().expect("the device answers").error, 0);
        drop(processes);
        maybe_spoil(&disk(&cluster, SPOILED))
    });
    dev(&cluster, "start", SPOILED);
    dev(&cluster, "start", BEHIND);
    let advice = ["LogDamaged: volume v waits for node-2 ", "start node-2 ", "holdfast node replace"];
    println!("{}", cluster.wait_explained(["volume", "v"], &advice));
    cluster
}

#[test]
fn a_volume_waits_for_the_node_that_has_its_spoiled_write() {
    let cluster = waiting_cluster();
    dev(&cluster, "start", INTACT);
    cluster.wait_healthy("v", SPOILED);
    assert!(read_all(&cluster.nbd_socket("local"), 1) == DATA, "the acknowledged write is lost");
}

#[test]
fn it_goes_on_without_the_write_when_that_node_is_declared_lost() {
    let cluster = waiting_cluster();
    cluster.must(&["node", "replace", INTACT]);
    println!("{}", cluster.wait_explained(["volume", "v"], &["LogRepaired: the log of volume v was truncated"]));
    assert!([SPOILED, BEHIND].iter().any(|node| cluster.log(node).contains("the log was truncated")));
    assert_eq!(read_all(&cluster.nbd_socket("local"), 1).len(), DATA.len());
}
