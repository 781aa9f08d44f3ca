//! `holdfast-bench`: runs the same jobs on the local disk, on a Holdfast volume with three replicas, and on peers. All
//! targets are measured in turn in one run, so that the results come from the same host at nearly the same time.
//!
//! It uses the `holdfast` binary as a user would (`dev up`, `volume create`, `attach`), and fio for the load. Every write
//! is durable before it is acknowledged: by `O_DSYNC` for files and devices, and by a forced FUA in nbdkit.

#![forbid(unsafe_code)]

mod backup;
mod buckets;
mod ceph;
mod counts;
mod endurance;
mod etcd;
mod failover;
mod fio;
mod garage;
mod gluster;
mod jobs;
mod keyspaces;
mod load;
mod mirrors;
mod moves;
mod pgbench;
mod processes;
mod report;
mod scale;
mod shards;
mod shares;
mod slow_leader;
mod tables;
mod targets;
mod turns;
mod volume;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{ArgGroup, Parser, ValueEnum};

use crate::ceph::Ceph;
use crate::jobs::{JOBS, Job};
use crate::pgbench::Postgres;
use crate::processes::Usage;
use crate::report::{BASELINE, DEVICE, ENCRYPTED, MOUNTED, Measured, Report, SOCKET, Transactions};
use crate::scale::Scale;
use crate::targets::{Local, Nbdkit, Target};
use crate::turns::{Options, in_turn};
use crate::volume::{Access, Volume};

#[derive(Parser)]
#[command(group(ArgGroup::new("mode").args(["baseline", "failover", "backup", "encryption"])))]
#[command(about = "Compare the performance of a volume with the local disk and with peers")]
struct Arguments {
    /// The holdfast binary to measure
    #[arg(long)]
    holdfast: PathBuf,
    /// Another build of holdfast to compare with
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Number of runs of each job on each target; the run with the median rate is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    turns: u32,
    /// Another system to compare with; may be given several times
    #[arg(long)]
    peer: Vec<Peer>,
    /// Leave out the device, the file system and pgbench
    #[arg(long)]
    socket_only: bool,
    /// Duration of each run, in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Size of each target, in MiB; it is filled with data before the first measurement
    #[arg(long, default_value_t = 1024)]
    size_mib: u64,
    /// Run only jobs whose name contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Directory on the disk to measure, with free space for twenty-five times the size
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
    #[arg(long, conflicts_with = "json")]
    backup: bool,
    /// Directory for the stores of --backup (default: on the disk of the volume)
    #[arg(long, requires = "backup")]
    stores: Option<PathBuf>,
    /// Compare an encrypted volume with one that is not
    #[arg(long)]
    encryption: bool,
    /// Instead measure with many volumes, with large ones, or with several shards
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    scale: Option<Scale>,
    /// Instead measure a share beside GlusterFS and ext4 on a volume, and a shared device; needs root
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    shares: bool,
    /// Instead measure a keyspace beside three members of etcd; needs the program etcd
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    keyspaces: bool,
    /// Instead measure an S3 store beside three nodes of Garage and a volume; needs the program garage
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    buckets: bool,
    /// Instead measure a table store beside three keyspaces and two peers; needs the programs dynalite and kvrocks
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    tables: bool,
    /// Items of the table that --tables compares with one of ten times as many; the table that moves has twice as many
    #[arg(long, requires = "tables", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1000..=500_000))]
    items: u32,
    /// Instead measure a mirror between two clusters; with --peer ceph beside rbd-mirror, from the package of that name
    #[arg(long, group = "mode", conflicts_with = "json")]
    mirrors: bool,
    /// Instead count the allocations, copies and system calls of an operation; needs root, perf and rustc
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    counts: bool,
    /// Instead measure single writes while each flush of the leader's disk takes 20 ms longer
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    slow_leader: bool,
    /// Instead measure single requests while a replica of the volume moves
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"])]
    moves: bool,
    /// Instead plot so many minutes of mixed writes to a volume with snapshots, on disks that are 80 % full
    #[arg(long, group = "mode", conflicts_with_all = ["json", "peer"], value_name = "MINUTES")]
    #[arg(num_args = 0..=1, default_missing_value = "10", value_parser = clap::value_parser!(u64).range(1..=120))]
    endurance: Option<u64>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Peer {
    /// Ceph RBD with three replicas; needs the packages ceph-mon, ceph-osd and ceph-common
    Ceph,
    /// nbdkit with one copy in a file
    Nbdkit,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut builder = tempfile::Builder::new();
    builder.prefix("holdfast-bench-");
    let dir = match &arguments.dir {
        Some(dir) => builder.tempdir_in(dir)?,
        None => builder.tempdir()?,
    };
    let dir = dir.path();
    let holdfast = &arguments.holdfast;
    let length = Duration::from_secs(arguments.seconds.into());
    let options = Options { dir, holdfast, turns: arguments.turns, length, only: &arguments.only };
    if arguments.keyspaces || arguments.buckets {
        return if arguments.buckets { buckets::run(&options, arguments.size_mib) } else { keyspaces::run(&options) };
    }
    if arguments.tables {
        return tables::run(&options, arguments.items as usize);
    }
    fio::require(&["fio"])?;
    if arguments.counts {
        return counts::run(&options, arguments.size_mib);
    }
    if arguments.mirrors {
        return mirrors::run(
            &options,
            arguments.size_mib,
            arguments.peer.iter().any(|peer| matches!(peer, Peer::Ceph)),
        );
    }
    if arguments.slow_leader {
        return slow_leader::run(&options, arguments.size_mib);
    }
    if arguments.moves {
        return moves::run(&options, arguments.size_mib);
    }
    if let Some(minutes) = arguments.endurance {
        return endurance::run(&options, arguments.size_mib, minutes);
    }
    if arguments.backup {
        let stores = builder.tempdir_in(arguments.stores.as_deref().unwrap_or(dir))?;
        return backup::run(dir, stores.path(), holdfast, arguments.size_mib, arguments.turns);
    }
    if arguments.failover {
        return failover::run(dir, holdfast, arguments.size_mib, arguments.rate_mib);
    }
    if let Some(scale) = arguments.scale {
        return scale::run(scale, dir, holdfast, length, arguments.turns);
    }
    if arguments.shares {
        let Arguments { size_mib, turns, seconds, only, .. } = &arguments;
        return shares::run(
            holdfast,
            &shares::Options { dir, size_mib: *size_mib, turns: *turns, seconds: *seconds, only },
        );
    }
    let report = compare(dir, &arguments)?;
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report.json())?);
    } else {
        print!("{report}");
    }
    Ok(())
}

fn compare(dir: &Path, arguments: &Arguments) -> Result<Report> {
    let Arguments { holdfast, size_mib, turns, .. } = arguments;
    let jobs: Vec<_> = JOBS.iter().filter(|job| job.name.contains(&arguments.only)).collect();
    let has_pgbench = "pgbench".contains(&arguments.only);
    ensure!(has_pgbench || !jobs.is_empty(), "no job's name contains {:?}", arguments.only);
    let start = |name, access, holdfast: &Path| Volume::start(name, access, dir, holdfast, *size_mib);
    let mut others: Vec<Box<dyn Target>> = vec![Box::new(Local::start(dir))];
    for peer in &arguments.peer {
        others.push(match peer {
            Peer::Ceph => Box::new(Ceph::start(dir.join("ceph"), *size_mib)?),
            Peer::Nbdkit => Box::new(Nbdkit::start(dir, *size_mib)?),
        });
    }
    if let Some(baseline) = arguments.baseline.as_ref().or(arguments.encryption.then_some(holdfast)) {
        others.push(Box::new(start(BASELINE, Access::Socket, baseline)?));
    }
    let (name, access) = if arguments.encryption { (ENCRYPTED, Access::Encrypted) } else { (SOCKET, Access::Socket) };
    let volume = start(name, access, holdfast)?;
    let with_devices = !arguments.socket_only && !arguments.encryption && may_use_devices();
    let device = with_devices.then(|| start(DEVICE, Access::Device, holdfast)).transpose()?;
    let mounted = with_devices.then(|| start(MOUNTED, Access::Mounted, holdfast)).transpose()?;
    let volumes = [&volume].into_iter().chain(&device).chain(&mounted).map(|volume| volume as &dyn Target);
    let targets: Vec<&dyn Target> = others.iter().map(AsRef::as_ref).chain(volumes).collect();
    for target in &targets {
        eprintln!("writing {size_mib} MiB to {}", target.name());
        fio::fill(*target, dir, *size_mib)?;
    }
    let mut report = Report::default();
    for job in jobs {
        eprintln!("{}", job.name);
        let measured =
            in_turn(&targets, *turns, |target| measure(*target, job, dir, arguments), |run| run.result.rate)?;
        report.measured.extend(measured);
    }
    report.memory = volume.memory()?;
    if let Some(mounted) = mounted.as_ref().filter(|_| has_pgbench) {
        let baseline =
            arguments.baseline.as_ref().map(|baseline| start(BASELINE, Access::Mounted, baseline)).transpose()?;
        report.transactions = transactions(dir, mounted, baseline.as_ref(), arguments)?;
    }
    Ok(report)
}

fn may_use_devices() -> bool {
    let may = ["/dev/fuse", "/dev/loop-control"].iter().all(|path| std::fs::File::open(path).is_ok());
    if !may {
        eprintln!("skipped: the device, the file system and pgbench; they need root, FUSE and loop devices");
    }
    may
}

fn transactions(
    dir: &Path,
    mounted: &Volume,
    baseline: Option<&Volume>,
    arguments: &Arguments,
) -> Result<Vec<Transactions>> {
    let Some(programs) = pgbench::programs() else {
        eprintln!("skipped: pgbench; apt-get install postgresql");
        return Ok(Vec::new());
    };
    eprintln!("pgbench");
    let places = [dir, &mounted.path].into_iter().chain(baseline.map(|baseline| baseline.path.as_path()));
    let servers = places.map(|place| Postgres::start(&programs, dir, place)).collect::<Result<Vec<_>>>()?;
    let measure = |clients| {
        let run = |server: &Postgres| server.transactions_per_second(clients, arguments.seconds);
        let rates = in_turn(&servers, arguments.turns, run, |rate| *rate)?;
        Ok(Transactions { clients, local: rates[0], volume: rates[1], baseline: rates.get(2).copied() })
    };
    pgbench::CLIENTS.into_iter().map(measure).collect()
}

fn measure(target: &dyn Target, job: &'static Job, dir: &Path, arguments: &Arguments) -> Result<Measured> {
    let before = Usage::now(&target.processes()?)?;
    let length = Duration::from_secs(arguments.seconds.into());
    let result = fio::run(target, job, dir, arguments.size_mib, length)?;
    let used = Usage::now(&target.processes()?)?.since(&before);
    Ok(Measured { job, target: target.name(), result, used })
}
