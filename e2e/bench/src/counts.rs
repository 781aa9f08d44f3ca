//! `--counts`: what one operation costs the agent and three storage nodes together, without fio and without polling.

use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, Counter, signal};

use crate::fio;
use crate::jobs::JOBS;
use crate::targets::Target;
use crate::turns::Options;
use crate::volume::{Access, Volume, disk_mib_for};

/// Events of `perf stat`, in the order of their columns.
const EVENTS: [&str; 3] = ["raw_syscalls:sys_enter", "context-switches", "page-faults"];

pub fn run(options: &Options<'_>, size_mib: u64) -> Result<()> {
    ensure!(Command::new("perf").arg("version").output().is_ok(), "perf is not installed: apt-get install linux-perf");
    let counter = Counter::new()?;
    let (directory, disk_size) = (tempfile::tempdir_in(options.dir)?, format!("{}MiB", disk_mib_for(size_mib)));
    let cluster = Cluster::start_in(directory, options.holdfast, &["--disk-size", &disk_size], &counter.environment())?;
    let volume = Volume::create("volume", Access::Socket, cluster, size_mib, &[])?;
    fio::fill(&volume, options.dir, size_mib)?;
    println!("{:24}  ALLOCATIONS  COPIES  SYSTEM CALLS  SWITCHES  PAGE FAULTS", "JOB");
    for job in JOBS.iter().filter(|job| job.name.contains(options.only)) {
        let (perf, before) = (start_perf(&volume)?, counter.read()?);
        let result = fio::run(&volume, job, options.dir, size_mib, options.length);
        let (after, events) = (counter.read(), finish_perf(perf));
        let operations = result?.operations;
        let (allocations, copies) = after?.each_since(before, operations, u64::from(job.block_kib) << 10);
        let [calls, switches, faults] = events?.map(|count| count / operations as f64);
        println!("{:24}  {allocations:11.1}  {copies:6.1}  {calls:12.1}  {switches:8.1}  {faults:11.1}", job.name);
    }
    println!("\nFor each operation. COPIES: bytes moved in user space for each byte of data.");
    Ok(())
}

fn start_perf(volume: &Volume) -> Result<Child> {
    let pids: Vec<String> = volume.processes()?.iter().map(|process| process.pid.to_string()).collect();
    let mut command = Command::new("perf");
    command.args(["stat", "--field-separator=,", "--event", &EVENTS.join(","), "--pid", &pids.join(",")]);
    command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().context("start perf")
}

fn finish_perf(perf: Child) -> Result<[f64; 3]> {
    signal(perf.id(), libc::SIGINT)?;
    let printed = String::from_utf8(perf.wait_with_output()?.stderr)?;
    let count = |event| printed.lines().find(|line| line.contains(event))?.split(',').next()?.parse().ok();
    let [calls, switches, faults] =
        EVENTS.map(|event| count(event).with_context(|| format!("perf needs root and tracefs: {printed}")));
    Ok([calls?, switches?, faults?])
}
