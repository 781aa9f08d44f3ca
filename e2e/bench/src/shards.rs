//! `--scale shards`: the same load on disks with one shard and with several, and with as many network threads and threads
//! of the agent.
//!
//! More threads than cores cannot be faster. So this also reports the processor time of the busiest thread for each
//! operation: a host with a core for each thread can do as many operations per second as that thread.

use std::collections::BTreeMap;
use std::fmt;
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

const SHARDS: [&str; 3] = ["1", "2", "4"];
const VOLUMES: usize = 8;
const VOLUME_MIB: u64 = 64;

struct Sharded {
    cluster: Cluster,
    sockets: Vec<PathBuf>,
}

struct Run {
    rate: f64,
    /// The storage node that has the busiest thread.
    node: Work,
    agent: Work,
}

/// The processor time of a process, in µs for each operation.
struct Work {
    total_us: f64,
    busiest_thread_us: f64,
}

/// The processor time that the threads of a process had used at some moment.
struct Clocks {
    pid: u32,
    threads: BTreeMap<PathBuf, f64>,
}

pub fn run(dir: &Path, holdfast: &Path, length: Duration, turns: u32) -> Result<()> {
    let clusters = SHARDS.iter().map(|shards| Sharded::start(dir, holdfast, shards)).collect::<Result<Vec<_>>>()?;
    println!(
        "Each job runs on {VOLUMES} volumes. For the busiest thread: µs for each operation, and the share of its process."
    );
    println!("{:26}{:>8}{:>9}{:>16}{:>16}", "JOB", "THREADS", "IOPS", "STORAGE NODE", "AGENT");
    for job in JOBS.iter().filter(|job| job.depth > 1) {
        let runs = in_turn(&clusters, turns, |cluster| cluster.measure(job, length), |run| run.rate)?;
        for (shards, Run { rate, node, agent }) in SHARDS.iter().zip(runs) {
            println!("{:26}{shards:>8}{rate:9.0}{node}{agent}", job.name);
        }
    }
    Ok(())
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:10.1}{:6.2}", self.busiest_thread_us, self.busiest_thread_us / self.total_us)
    }
}

impl Clocks {
    fn of(cluster: &Cluster, subcommand: &str) -> Vec<Clocks> {
        let read = |pid| Clocks { pid, threads: thread_seconds(&[pid]) };
        cluster.processes(subcommand).iter().map(|process| read(process.pid)).collect()
    }

    fn work_since(&self, operations: f64) -> Work {
        let used_us = |(thread, seconds): (PathBuf, f64)| {
            (seconds - self.threads.get(&thread).unwrap_or(&0.0)) * 1e6 / operations
        };
        let times: Vec<f64> = thread_seconds(&[self.pid]).into_iter().map(used_us).collect();
        Work { total_us: times.iter().sum(), busiest_thread_us: times.into_iter().fold(0.0, f64::max) }
    }
}

impl Sharded {
    fn start(dir: &Path, holdfast: &Path, shards: &'static str) -> Result<Sharded> {
        let network_threads = if shards == "1" { "0" } else { shards };
        let environment = [("HOLDFAST_AGENT_THREADS", shards), ("HOLDFAST_NETWORK_THREADS", network_threads)];
        let options = ["--disk-size", "2GiB", "--shards", shards];
        let cluster = Cluster::start_in(tempfile::tempdir_in(dir)?, holdfast, &options, &environment)?;
        let shards: usize = shards.parse()?;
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
        let nodes = Clocks::of(&self.cluster, "storage-node");
        let agents = Clocks::of(&self.cluster, "agent");
        let operations = self.fio(&[
            &format!("--rw={}", job.pattern),
            &format!("--bs={}k", job.block_kib),
            &format!("--iodepth={}", job.depth),
            &format!("--runtime={}", length.as_secs()),
            "--time_based",
        ])?;
        let busiest = |processes: &[Clocks]| {
            let works = processes.iter().map(|process| process.work_since(operations));
            works
                .max_by(|one, other| one.busiest_thread_us.total_cmp(&other.busiest_thread_us))
                .context("a process has ended")
        };
        Ok(Run { rate: operations / length.as_secs_f64(), node: busiest(&nodes)?, agent: busiest(&agents)? })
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
