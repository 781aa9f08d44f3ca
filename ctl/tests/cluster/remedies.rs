//! Each test reaches a state in which something is unavailable, degraded or full, reads the advice, does what it says,
//! and ends with healthy volumes that have their data.

mod damage;
mod disks;
mod network;
mod nodes;
mod placement;
mod reverts;
mod space;

use std::path::{Path, PathBuf};

use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::Advice;
use holdfast_testkit_random::Prng;
use holdfast_wire_api::refusal;
use tonic::Status;

use crate::harness::{Cluster, wait_for};
use crate::nbd::{self, WRITE};
use crate::salvage::run;
use crate::workload::read_all;

const BLOCK_BYTES: usize = 4096;
const CONTENT_BYTES: usize = 256 << 10;

/// An attached volume with data at its start.
struct Volume {
    socket: PathBuf,
    content: Vec<u8>,
}

impl Volume {
    fn create(cluster: &Cluster, name: &str, replicas: u8) -> Volume {
        run(cluster, &format!("volume create {name} --size 4Mi --replicas {replicas}"));
        let mut volume = Volume { socket: cluster.attach(name, name, &[]), content: Vec::new() };
        volume.write(replicas.into());
        volume
    }

    fn write(&mut self, seed: u64) {
        self.content = Prng::new(seed).bytes(CONTENT_BYTES);
        assert_eq!(request(&self.socket, WRITE, 0, CONTENT_BYTES, &self.content), 0);
    }

    #[track_caller]
    fn assert_content(&self) {
        self.assert_content_at(&self.socket);
    }

    #[track_caller]
    fn assert_content_at(&self, socket: &Path) {
        assert!(read_all(socket, CONTENT_BYTES / BLOCK_BYTES) == self.content, "the volume has other data");
    }
}

fn start(options: &[&str]) -> Cluster {
    Cluster::start_with_disks("256MiB", options, &[])
}

/// Returns the error number of the reply.
fn request(socket: &Path, command: u16, offset: usize, length: usize, data: &[u8]) -> u32 {
    let (mut sender, mut receiver) = nbd::connect(socket).expect("the device accepts a connection");
    sender.send(command, 0, 0, offset as u64, length as u32, data).expect("the device accepts the request");
    receiver.reply().expect("the device answers").error
}

/// As [`Cluster::advice_for`], for a call of the API whose reason no command prints.
#[track_caller]
fn advice_for<T>(reason: Reason, call: impl Fn() -> Result<T, Status>, step: &str) {
    let has_reason = |status: &Status| refusal::reason(status) == Some(reason.into());
    let status = wait_for(&format!("the call is refused for {reason}"), || call().err().filter(has_reason));
    assert!(status.message().contains(step) || reason.meaning_at(Place::Refusal).action.contains(step), "{status}");
}

/// For states that do not end by themselves, and in which a disk is needed.
#[track_caller]
fn assert_neither_waits_nor_replaces(advice: &Advice) {
    assert!(!advice.text.contains("wait") && !advice.text.contains("replace"), "{}", advice.text);
}
