//! `holdfast-bench`: runs the same jobs on the local disk, on nbdkit with one copy of the data, and on a Holdfast
//! volume with three replicas. All targets are measured in turn in one run, so that the results come from the same host
//! at nearly the same time. With `--baseline`, it compares volumes of two builds instead.
//!
//! It uses the `holdfast` binary as a user would (`dev up`, `volume create`, `attach --nbd-socket`), and fio for the
//! load. Every write is durable before it is acknowledged: by `O_DSYNC` for the local file, and by a forced FUA in
//! nbdkit. Ratios are valid on other hosts, absolute results are not. The results for Ceph were measured once, on a
//! host with two cores that ran all daemons and the load. The table marks them as recorded.

#![forbid(unsafe_code)]

mod backup;
mod failover;
mod fio;
mod jobs;
mod processes;
mod report;
mod targets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use crate::jobs::{JOBS, Job};
use crate::processes::Usage;
use crate::report::{BASELINE, Measured, Report};
use crate::targets::{Local, Nbdkit, Target, Volume};

#[derive(Parser)]
#[command(about = "Compare the performance of a volume with the local disk and nbdkit")]
struct Arguments {
    /// The holdfast binary to measure
    #[arg(long)]
    holdfast: PathBuf,
    /// Another build of holdfast to compare with; replaces nbdkit
    #[arg(long, conflicts_with = "failover")]
    baseline: Option<PathBuf>,
    /// Number of runs of each job on each target; the run with the median rate is reported (default: 1, or 5 with
    /// --baseline or --encryption)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    turns: Option<u32>,
    /// Duration of each run, in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Size of each target, in MiB; it is filled with data before the first measurement
    #[arg(long, default_value_t = 1024)]
    size_mib: u64,
    /// Run only jobs whose name contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Directory on the disk to measure, with free space for eight times the size
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Instead kill and stop nodes under a verified load for two minutes, and report the longest stalls
    #[arg(long)]
    failover: bool,
    /// Maximum write rate of --failover, in MiB/s
    #[arg(long, requires = "failover")]
    rate_mib: Option<u64>,
    /// Instead measure backups and restores, beside the volume and restic
    #[arg(long, conflicts_with_all = ["baseline", "failover", "json"])]
    backup: bool,
    /// Directory for the stores of --backup (default: on the disk of the volume)
    #[arg(long, requires = "backup")]
    stores: Option<PathBuf>,
    /// Compare an encrypted volume with one that is not; replaces nbdkit
    #[arg(long, conflicts_with_all = ["baseline", "failover", "backup"])]
    encryption: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let jobs: Vec<_> = JOBS.iter().filter(|job| job.name.contains(&arguments.only)).collect();
    ensure!(!jobs.is_empty(), "no job's name contains {:?}", arguments.only);
    let mut builder = tempfile::Builder::new();
    builder.prefix("holdfast-bench-");
    let dir = match &arguments.dir {
        Some(dir) => builder.tempdir_in(dir)?,
        None => builder.tempdir()?,
    };
    if arguments.backup {
        let stores = builder.tempdir_in(arguments.stores.as_deref().unwrap_or(dir.path()))?;
        return backup::run(dir.path(), stores.path(), &arguments.holdfast, arguments.size_mib);
    }
    let has_other = arguments.baseline.is_some() || arguments.encryption;
    fio::require(if has_other { &["fio"] } else { &["fio", "nbdkit"] })?;
    if arguments.failover {
        return failover::run(dir.path(), &arguments.holdfast, arguments.size_mib, arguments.rate_mib);
    }
    let volume = |name, directory: &str, holdfast: &Path| {
        Volume::start(name, dir.path().join(directory), holdfast, arguments.size_mib)
    };
    let local = Local::start(dir.path());
    let other: Box<dyn Target> =
        match arguments.baseline.as_ref().or(arguments.encryption.then_some(&arguments.holdfast)) {
            Some(baseline) => Box::new(volume(BASELINE, "baseline", baseline)?),
            None => Box::new(Nbdkit::start(dir.path(), arguments.size_mib)?),
        };
    let volume = match arguments.encryption {
        true => Volume::encrypted("encrypted", dir.path().join("cluster"), &arguments.holdfast, arguments.size_mib)?,
        false => volume("Holdfast, 3 replicas", "cluster", &arguments.holdfast)?,
    };
    let targets: [&dyn Target; 3] = [&local, other.as_ref(), &volume];
    for target in targets {
        eprintln!("writing {} MiB to {}", arguments.size_mib, target.name());
        fio::fill(target, dir.path(), arguments.size_mib)?;
    }
    let turns = arguments.turns.unwrap_or(if has_other { 5 } else { 1 });
    let mut report = Report::default();
    for job in jobs {
        let mut measured: Vec<Vec<Measured>> = targets.iter().map(|_| Vec::new()).collect();
        for _ in 0..turns {
            for (target, measured) in targets.into_iter().zip(&mut measured) {
                eprintln!("{} on {}", job.name, target.name());
                measured.push(measure(target, job, dir.path(), &arguments)?);
            }
        }
        report.measured.extend(measured.into_iter().map(of_median_rate));
    }
    report.memory = volume.memory()?;
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report.json())?);
    } else {
        print!("{report}");
    }
    Ok(())
}

fn measure(target: &dyn Target, job: &'static Job, dir: &Path, arguments: &Arguments) -> Result<Measured> {
    let before = Usage::now(&target.processes()?)?;
    let length = Duration::from_secs(arguments.seconds.into());
    let result = fio::run(target, job, dir, arguments.size_mib, length)?;
    let used = Usage::now(&target.processes()?)?.since(&before);
    Ok(Measured { job, target: target.name(), result, used })
}

/// Returns the run with the median rate. For an even number of runs, that is the slower one of the two in the middle.
fn of_median_rate(mut turns: Vec<Measured>) -> Measured {
    turns.sort_by(|one, other| one.result.rate.total_cmp(&other.result.rate));
    let middle = (turns.len() - 1) / 2;
    turns.swap_remove(middle)
}
