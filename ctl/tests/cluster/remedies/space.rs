//! Disks that fill up.

use std::fs::File;
use std::path::Path;

use holdfast_reasons::Reason;
use holdfast_testkit_cluster::Advice;

use super::{Volume, request, start};
use crate::harness::{Cluster, wait_for};
use crate::nbd::{TRIM, WRITE};
use crate::rot::{dev, disk};
use crate::salvage::run;

const MIB: usize = 1 << 20;
const ENOSPC: u32 = 28;

/// Writes new data from `offset` on until the disk is full. Returns the advice, which has this step.
fn fill(cluster: &Cluster, socket: &Path, offset: &mut usize, step: &str) -> [Advice; 2] {
    wait_for("the disk stays full", || {
        loop {
            match request(socket, WRITE, *offset, MIB, &vec![7; MIB]) {
                0 => *offset += MIB,
                ENOSPC => break,
                error => panic!("the write failed with error {error}"),
            }
        }
        cluster.must(&["explain", "cluster"]).contains("DiskFull").then_some(())
    });
    [
        cluster.advice_for(Reason::DiskFull, "explain cluster", step),
        cluster.advice_for(Reason::NoSpace, "explain volume v", step),
    ]
}

#[test]
fn each_step_that_is_advised_for_a_full_disk_lets_writes_continue() {
    let cluster = start(&["--nodes", "1"]);
    run(&cluster, "cluster set --overcommit 1000");
    let mut volume = Volume::create(&cluster, "v", 1);
    run(&cluster, "volume create filler --size 512Mi --replicas 1");
    let filler = cluster.attach("filler", "local", &[]);
    let trim = |offset, length| assert_eq!(request(&filler, TRIM, offset, length, &[]), 0);
    let mut offset = 0;
    let mut assert_remedied = |advice, seed| {
        cluster.wait_remedied(advice);
        volume.assert_content();
        volume.write(seed);
    };

    let advice = fill(&cluster, &filler, &mut offset, "fstrim");
    trim(0, 8 * MIB);
    assert_remedied(advice, 7);

    let warning = cluster.advice_for(Reason::DiskFilling, "explain cluster", "grow the disk");
    run(&cluster, "snapshot create filler old");
    trim(8 * MIB, 8 * MIB);
    let advice = fill(&cluster, &filler, &mut offset, "delete snapshots");
    run(&cluster, "snapshot delete filler old");
    assert_remedied(advice, 8);

    let advice = fill(&cluster, &filler, &mut offset, "grow the disk and restart its storage node");
    let file = File::options().write(true).open(disk(&cluster, "node-0")).expect("the disk is a file");
    file.set_len(512 << 20).expect("the file grows");
    dev(&cluster, "stop", "node-0");
    dev(&cluster, "start", "node-0");
    assert_remedied(advice, 9);
    cluster.wait_remedied([warning]);
    assert_eq!(request(&filler, WRITE, offset, MIB, &vec![7; MIB]), 0);
}
