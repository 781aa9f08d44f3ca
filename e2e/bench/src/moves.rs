//! `--moves`: single requests to a volume while one of its replicas moves, beside the same without a move.
//!
//! The storage nodes share the processors and the disk of this host, which those of a real cluster do not. The same move
//! in a second cluster shows what that alone costs.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};

use crate::fio::{self, Measurement};
use crate::jobs::{JOBS, Job};
use crate::report::{Must, verdict};
use crate::turns::{Options, in_turn};
use crate::volume::{Access, NAME, Volume, disk_mib_for, start_cluster};

/// The rates of the moves, in MiB/s.
const PACES: [u64; 2] = [16, 64];
/// The 99th percentile of the latency, beside that without a move.
const MUST: Must = Must::AtMost(1.25);
const STALL_MAX_US: f64 = 500_000.0;

/// What happens during a run. The numbers are of [`PACES`].
#[derive(Clone, Copy)]
enum Beside {
    Nothing,
    OwnMove(u64),
    MoveInOtherCluster(u64),
}

pub fn run(options: &Options<'_>, size_mib: u64) -> Result<()> {
    let volume = movable_volume(options, size_mib)?;
    let other = movable_volume(options, size_mib)?;
    let mut cases = vec![Beside::Nothing];
    cases.extend(PACES.into_iter().flat_map(|pace| [Beside::OwnMove(pace), Beside::MoveInOtherCluster(pace)]));
    let is_chosen = |job: &&Job| job.depth == 1 && job.name.contains(options.only);
    for job in JOBS.iter().filter(is_chosen) {
        let measure = || fio::run(&volume, job, options.dir, size_mib, options.length);
        let longest_us = Cell::new(0.0);
        let run = |case: &Beside| match *case {
            Beside::Nothing => measure(),
            Beside::OwnMove(pace_mib) => {
                let run = during_move(&volume.cluster, pace_mib, measure)?;
                longest_us.set(run.longest_us.max(longest_us.get()));
                Ok(run)
            }
            Beside::MoveInOtherCluster(pace_mib) => during_move(&other.cluster, pace_mib, measure),
        };
        let runs = in_turn(&cases, options.turns, run, |run| -run.p99_us)?;
        for (case, run) in cases.iter().zip(&runs) {
            let ratio = run.p99_us / runs[0].p99_us;
            let figures = format!("p99 {:.0} us, {ratio:.2} times as long", run.p99_us);
            match case {
                Beside::Nothing => println!("{}: p99 {:.0} us without a move", job.name, run.p99_us),
                Beside::OwnMove(pace_mib) => println!("  at {pace_mib} MiB/s: {figures}; {}", MUST.judge(ratio)),
                Beside::MoveInOtherCluster(_) => println!("    if another cluster on this host moves: {figures}"),
            }
        }
        let longest_us = longest_us.get();
        println!("  the longest request: {:.0} ms; {}", longest_us / 1000.0, verdict(longest_us <= STALL_MAX_US));
    }
    Ok(())
}

/// A full volume in a new cluster that has a fourth storage node.
fn movable_volume(options: &Options<'_>, size_mib: u64) -> Result<Volume> {
    // The leader keeps the blocks that are overwritten during a move, and cancels it if they fill its disk.
    let cluster = start_cluster(options.dir, options.holdfast, disk_mib_for(3 * size_mib), &[])?;
    let volume = Volume::create("moving", Access::Socket, cluster, size_mib, &[])?;
    fio::fill(&volume, options.dir, size_mib)?;
    volume.cluster.run(&["balance", "set", "--mode", "off"])?;
    volume.cluster.run(&["node", "add", "node-3"])?;
    Ok(volume)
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
