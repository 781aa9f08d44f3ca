//! `--slow-leader`: single writes to a volume whose leader has a slow disk, beside one with three good disks.

use anyhow::{Context, Result, bail};
use holdfast_testkit_cluster::{Cluster, wait_for};

use crate::fio;
use crate::jobs::JOBS;
use crate::processes::Server;
use crate::report::Must;
use crate::turns::{Options, in_turn};
use crate::volume::{Access, NAME, Volume};

const FAULT: &str = "slow ms=20 on=flush";
/// The median latency beside that of the other volume.
const MUST: Must = Must::AtMost(1.2);
const HANDOVERS_MAX: u32 = 20;

pub fn run(options: &Options<'_>, size_mib: u64) -> Result<()> {
    let start = |name| Volume::start(name, Access::Socket, options.dir, options.holdfast, size_mib);
    let volumes = [start("good disks")?, start("slow leader")?];
    for volume in &volumes {
        fio::fill(volume, options.dir, size_mib)?;
    }
    let cluster = &volumes[1].cluster;
    let slow = leader(cluster)?;
    let mut arguments = cluster.take_over_node(&slow)?;
    arguments.extend(["--device-fault", FAULT].map(str::to_owned));
    let _node = Server(cluster.spawn_node(&slow, &arguments)?);
    hand_over_to(cluster, &slow)?;
    let run = |volume: &Volume| fio::run(volume, &JOBS[0], options.dir, size_mib, options.length);
    let runs = in_turn(&volumes, options.turns, run, |run| -run.p50_us)?;
    for (name, run) in ["three good disks", FAULT].into_iter().zip(&runs) {
        println!("{name:20}  {:6.0} IOPS  p50 {:6.0} us  p99 {:6.0} us", run.rate, run.p50_us, run.p99_us);
    }
    let ratio = runs[1].p50_us / runs[0].p50_us;
    println!("The median write takes {ratio:.2} times as long; {}.", MUST.judge(ratio));
    println!("The slow disk is that of {slow}. The leader after the last run is {}.", leader(cluster)?);
    Ok(())
}

/// Waits until all replicas are healthy, and returns the leader.
fn leader(cluster: &Cluster) -> Result<String> {
    wait_for("the volume is healthy", || {
        let volume = cluster.json(&["volume", "get", NAME, "--json"])?;
        let healthy = volume["replicas"].as_array().into_iter().flatten().filter(|replica| replica["healthy"] == true);
        let leader = volume["leader"].as_str().filter(|_| healthy.count() == 3);
        Ok(leader.with_context(|| format!("{volume}"))?.to_owned())
    })
}

/// Restarts each other node that leads.
fn hand_over_to(cluster: &Cluster, node: &str) -> Result<()> {
    let dir = cluster.dir().to_str().context("the path is not UTF-8")?;
    for _ in 0..HANDOVERS_MAX {
        let leader = leader(cluster)?;
        if leader == node {
            return Ok(());
        }
        for action in ["stop", "start"] {
            cluster.run(&["dev", "node", action, &leader, "--dir", dir])?;
        }
    }
    bail!("{node} has not become the leader in {HANDOVERS_MAX} handovers")
}
