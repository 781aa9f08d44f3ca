//! `--scale shards`: the same load on disks with one shard and with several.
//!
//! More shards than cores cannot be faster. So this also reports the processor time of the busiest thread of a storage
//! node for each operation: a host with a core for each thread can do as many operations per second as that thread.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};

use crate::fio;
use crate::jobs::{JOBS, Job};
use crate::processes::{output, thread_seconds};
use crate::targets::over_nbd;
use crate::turns::in_turn;
use crate::volume::start_cluster;

const SHARDS: [usize; 3] = [1, 2, 4];
const VOLUMES: usize = 4;
const VOLUME_MIB: u64 = 128;

struct Sharded {
    cluster: Cluster,
    sockets: Vec<PathBuf>,
}

/// Processor times are in µs for each operation.
struct Run {
    rate: f64,
    nodes_us: f64,
    busiest_us: f64,
}

pub fn run(dir: &Path, holdfast: &Path, length: Duration, turns: u32) -> Result<()> {
    let clusters = SHARDS.iter().map(|shards| Sharded::start(dir, holdfast, *shards)).collect::<Result<Vec<_>>>()?;
    for job in JOBS.iter().filter(|job| job.depth == 32) {
        println!("{}, on each of {VOLUMES} volumes", job.name);
        let runs = in_turn(&clusters, turns, |cluster| cluster.measure(job, length), |run| run.rate)?;
        for (shards, Run { rate, nodes_us, busiest_us }) in SHARDS.iter().zip(runs) {
            println!(
                "  shards: {shards}; {rate:.0} per second; each takes {nodes_us:.1} µs of processor time in all storage \
                 nodes, and {busiest_us:.1} µs in their busiest thread"
            );
        }
    }
    Ok(())
}

impl Sharded {
    fn start(dir: &Path, holdfast: &Path, shards: usize) -> Result<Sharded> {
        let options = ["--shards", &shards.to_string()];
        let cluster = start_cluster(dir, holdfast, 2048, &options)?;
        let disks = || cluster.run(&["disk", "list"]).map_or(0, |list| list.matches(" active ").count());
        wait_for("each shard has its disk", || (disks() == 3 * shards).then_some(()).context("some are missing"))?;
        let mut sockets = Vec::new();
        for name in (0..VOLUMES).map(|number| format!("v{number}")) {
            let socket = cluster.dir().join(&name);
            cluster.run(&["volume", "create", &name, "--size", &format!("{VOLUME_MIB}MiB")])?;
            cluster.run(&["attach", &name, "--nbd-socket", socket.to_str().context("the path is not UTF-8")?])?;
            sockets.push(socket);
        }
        let sharded = Sharded { cluster, sockets };
        sharded.fio(&["--rw=write", "--bs=1m"])?;
        Ok(sharded)
    }

    fn measure(&self, job: &Job, length: Duration) -> Result<Run> {
        let pids = self.cluster.nodes()?.iter().map(|node| self.cluster.pid(node)).collect::<Result<Vec<u32>>>()?;
        let before = thread_seconds(&pids);
        let operations = self.fio(&[
            &format!("--rw={}", job.pattern),
            &format!("--bs={}k", job.block_kib),
            &format!("--iodepth={}", job.depth),
            &format!("--runtime={}", length.as_secs()),
            "--time_based",
        ])?;
        let used =
            |(thread, seconds): (&PathBuf, &f64)| (seconds - before.get(thread).unwrap_or(&0.0)) * 1e6 / operations;
        let used: Vec<f64> = thread_seconds(&pids).iter().map(used).collect();
        let (nodes_us, busiest_us) = (used.iter().sum(), used.into_iter().fold(0.0, f64::max));
        Ok(Run { rate: operations / length.as_secs_f64(), nodes_us, busiest_us })
    }

    /// Runs the job on all volumes at the same time, and returns the number of operations.
    fn fio(&self, job: &[&str]) -> Result<f64> {
        let mut command = Command::new("fio");
        command
            .args(["--thread", "--output-format=json", "--group_reporting", &format!("--size={VOLUME_MIB}m")])
            .args(job);
        for socket in &self.sockets {
            command.arg("--name=bench").args(over_nbd(socket));
        }
        let report = fio::split_output(&output(&mut command)?)?.1;
        let operations: f64 =
            ["read", "write"].iter().filter_map(|kind| report["jobs"][0][kind]["total_ios"].as_f64()).sum();
        ensure!(operations > 0.0, "fio reports no operation");
        Ok(operations)
    }
}
