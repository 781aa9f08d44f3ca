//! `--moves`: single requests to a volume while one of its replicas moves, beside the same without a move.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};

use crate::fio::{self, Measurement};
use crate::jobs::{JOBS, Job};
use crate::report::{Must, verdict};
use crate::turns::{Options, in_turn};
use crate::volume::{Access, NAME, Volume, disk_mib_for, start_cluster};

/// The rates of the moves, in MiB/s. The first run has no move.
const PACES: [Option<u64>; 3] = [None, Some(16), Some(64)];
/// The 99th percentile of the latency, beside that without a move.
const MUST: Must = Must::AtMost(1.25);
const STALL_MAX_US: f64 = 500_000.0;

pub fn run(options: &Options<'_>, size_mib: u64) -> Result<()> {
    // The leader keeps the blocks that are overwritten during a move, and cancels it if they fill its disk.
    let cluster = start_cluster(options.dir, options.holdfast, disk_mib_for(3 * size_mib), &[])?;
    let volume = Volume::create("moving", Access::Socket, cluster, size_mib, &[])?;
    fio::fill(&volume, options.dir, size_mib)?;
    volume.cluster.run(&["balance", "set", "--mode", "off"])?;
    volume.cluster.run(&["node", "add", "node-3"])?;
    let is_chosen = |job: &&Job| job.depth == 1 && job.name.contains(options.only);
    for job in JOBS.iter().filter(is_chosen) {
        let measure = || fio::run(&volume, job, options.dir, size_mib, options.length);
        let longest_us = Cell::new(0.0);
        let run = |pace: &Option<u64>| match pace {
            Some(pace_mib) => {
                let run = during_move(&volume.cluster, *pace_mib, measure)?;
                longest_us.set(run.longest_us.max(longest_us.get()));
                Ok(run)
            }
            None => measure(),
        };
        let runs = in_turn(&PACES, options.turns, run, |run| -run.p99_us)?;
        println!("{}: p99 {:.0} us without a move", job.name, runs[0].p99_us);
        for (pace_mib, run) in PACES.iter().flatten().zip(&runs[1..]) {
            let ratio = run.p99_us / runs[0].p99_us;
            println!(
                "  at {pace_mib} MiB/s: p99 {:.0} us, {ratio:.2} times as long; {}",
                run.p99_us,
                MUST.judge(ratio)
            );
        }
        let longest_us = longest_us.get();
        println!("  the longest request: {:.0} ms; {}", longest_us / 1000.0, verdict(longest_us <= STALL_MAX_US));
    }
    Ok(())
}

/// The move is cancelled afterwards, so that each run has the same replicas.
fn during_move(cluster: &Cluster, pace_mib: u64, measure: impl Fn() -> Result<Measurement>) -> Result<Measurement> {
    let copied_bytes = || -> Result<Option<u64>> {
        Ok(cluster.json(&["balance", "plan", "--json"])?["moves"][0]["copiedBytes"].as_u64())
    };
    cluster.run(&["balance", "set", "--bytes-per-second", &format!("{pace_mib}Mi")])?;
    wait_for("the move starts", || cluster.run(&["volume", "move", NAME, "--from", "node-0"]))?;
    wait_for("the copy begins", || copied_bytes()?.filter(|bytes| *bytes > 0).context("nothing is copied"))?;
    let run = measure()?;
    ensure!(copied_bytes()?.is_some(), "the move must outlast the run: raise --size-mib, or lower --seconds");
    cluster.run(&["volume", "move", NAME, "--cancel"])?;
    wait_for("the move ends", || {
        ensure!(copied_bytes()?.is_none(), "it is being cancelled");
        Ok(())
    })?;
    Ok(run)
}
