//! Volumes that several hosts have attached at the same time.

use std::path::Path;

use serde_json::json;

use crate::harness::{Cluster, signal};
use crate::model::Model;
use crate::nbd::{self, EIO, WRITE};
use crate::refusals::refused;
use crate::workload::{End, Workload, read_all, verify};

const BLOCKS: usize = 1024;
const EPERM: u32 = 1;

/// Writes a sector behind the blocks of the workload, and returns the error of NBD.
fn write_sector(socket: &Path, sector: u8) -> u32 {
    let (mut sender, mut receiver) = nbd::connect(socket).expect("the agent listens");
    sender
        .send(WRITE, 0, 1, BLOCKS as u64 * 4096 + u64::from(sector) * 512, 512, &[sector + 1; 512])
        .expect("the agent reads");
    receiver.reply().expect("the agent answers").error
}

#[test]
fn a_holder_that_is_fenced_while_the_leader_changes_leaves_the_others_working() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi", "--block", "512"]);
    let [first, second] = ["a", "b"].map(|agent| cluster.attach("v", agent, &["--shared"]));
    let reader = cluster.attach("v", "c", &["--shared", "--read-only"]);
    let listed = |holder, epoch, access| json!({ "holder": holder, "epoch": epoch, "access": access });
    let attachments = json!([listed("a", 1, "writer"), listed("b", 2, "writer"), listed("c", 3, "reader")]);
    assert_eq!(cluster.volume_with_leader("v")["attachments"], attachments);

    let workload = Workload::start(&first, Model::new(BLOCKS), 1);
    workload.wait_completed(50);
    assert_eq!([write_sector(&first, 0), write_sector(&second, 1), write_sector(&reader, 2)], [0, 0, EPERM]);
    let block = &read_all(&reader, BLOCKS + 1)[BLOCKS * 4096..];
    assert_eq!([block[0], block[512], block[1024]], [1, 2, 0], "writers of one block keep each other's sectors");

    workload.wait_full();
    cluster.kill(&cluster.leader("v"));
    cluster.volume_with_leader("v");
    refused(&cluster.run(&["volume", "fence", "v"]), "shared by a,b,c: name one with --holder");
    cluster.must(&["volume", "fence", "v", "--holder", "a"]);
    let seen = read_all(&second, BLOCKS);
    let outcome = workload.join();
    assert_eq!(outcome.end, End::Error(EIO));
    let mut model = outcome.model;
    model.check_all(&seen);

    // The fenced host returns with a new epoch, while another one works and its agent restarts.
    let workload = Workload::start(&second, model, 2);
    cluster.must(&["detach", "v", "--agent", "a"]);
    cluster.attach("v", "a", &["--shared"]);
    workload.wait_completed(50);
    signal(cluster.agent_pid("b"), libc::SIGKILL);
    let mut model = workload.join().model;
    cluster.attach("v", "b", &["--shared"]);
    assert_eq!([&cluster.attachment("a")["epoch"], &cluster.attachment("b")["epoch"]], [4, 2]);
    for socket in [&first, &second, &reader] {
        verify(socket, &mut model);
    }
}

#[test]
fn shared_and_exclusive_attachments_exclude_each_other() {
    let cluster = Cluster::start(&["--nodes", "1"]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi", "--replicas", "1", "--block", "512"]);
    let attach = |agent: &str, more: &[&str]| {
        let socket = cluster.nbd_socket(agent);
        cluster.run(&[&["attach", "v", "--agent", agent, "--nbd-socket", socket.to_str().unwrap()], more].concat())
    };
    let shared = cluster.attach("v", "a", &["--shared"]);
    refused(&attach("a", &[]), "attached with --shared");
    refused(&attach("a", &["--shared", "--read-only"]), "attached to a");
    refused(&attach("b", &[]), "attached to a");
    refused(&cluster.run(&["volume", "delete", "v"]), "attached to a");
    refused(&cluster.run(&["attach", "v", "--shared", "--agent", "b", "--nbd-socket", "/missing/b.nbd"]), "/missing");
    assert_eq!(cluster.volume_with_leader("v")["attachedTo"], "a", "an attach that fails leaves no epoch");
    cluster.attach("v", "b", &["--take-over"]);
    assert_eq!(write_sector(&shared, 0), EIO);
    refused(&attach("c", &["--shared"]), "attached to b");
}
