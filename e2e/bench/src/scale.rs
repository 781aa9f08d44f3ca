//! `--scale`: many volumes, and large ones.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use holdfast_testkit_cluster::{Cluster, signal};
use serde_json::Value;

use crate::jobs::JOBS;
use crate::processes::{Usage, of_cluster, output, peak_mib, resident_mib};
use crate::targets::over_nbd;
use crate::turns::in_turn;
use crate::volume::{Access, Volume, start_cluster};
use crate::{backup, fio, shards};

const TIB_MIB: u64 = 1 << 20;
const WRITERS: usize = 50;
/// Commands that create volumes at the same time, where their duration is not measured.
const CREATORS: usize = 12;
/// Creations whose median counts.
const SAMPLE: usize = 51;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Scale {
    /// 1,000 volumes: the memory of an idle node, and the stall of 50 writers when a node is killed
    Volumes,
    /// Random writes to 1 GiB, 1 TiB and 10 TiB
    Sizes,
    /// The time to create the first and the last of 10,000 volumes, and of their elections after a pause of a node
    Catalogue,
    /// Backups of sparse volumes of 1 TiB and 10 TiB
    Backups,
    /// Eight volumes at the same time, with 1, 2 and 4 shards for each disk and threads of the agent
    Shards,
}

pub fn run(scale: Scale, dir: &Path, holdfast: &Path, length: Duration, turns: u32) -> Result<()> {
    match scale {
        Scale::Volumes => volumes(dir, holdfast),
        Scale::Sizes => sizes(dir, holdfast, length, turns),
        Scale::Shards => shards::run(dir, holdfast, length, turns),
        Scale::Catalogue => catalogue(dir, holdfast),
        Scale::Backups => [1, 10].into_iter().try_for_each(|tib| {
            let dir = tempfile::tempdir_in(dir)?;
            backup::sparse(dir.path(), holdfast, sparse(dir.path(), holdfast, tib * TIB_MIB, "1")?, tib * TIB_MIB)
        }),
    }
}

fn volumes(dir: &Path, holdfast: &Path) -> Result<()> {
    let cluster = start_cluster(dir, holdfast, 32 << 10, &["--sparse"])?;
    create_all(&cluster, 0..1000, "16MiB")?;
    thread::sleep(Duration::from_secs(5));
    println!("idle node with 1,000 volumes: {:.0} MiB (at most 50)", most_of_a_node(&cluster, resident_mib)?);
    let mut fio = Command::new("fio");
    fio.args(["--thread", "--output-format=json", "--rw=randwrite", "--size=16m", "--time_based", "--runtime=10"]);
    let mut leaders = Vec::new();
    for name in (0..WRITERS).map(|number| format!("v{number}")) {
        let socket = cluster.dir().join(&name);
        cluster.run(&["attach", &name, "--nbd-socket", socket.to_str().context("the path is not UTF-8")?])?;
        fio.args(["--name", &name]).args(over_nbd(&socket));
        let volume = cluster.json(&["volume", "get", &name, "--json"])?;
        leaders.push(volume["leader"].as_str().context("a volume has no leader")?.to_owned());
    }
    let led = |node: &String| leaders.iter().filter(|leader| *leader == node).count();
    let victim = cluster.nodes()?.into_iter().max_by_key(led).context("the cluster has no node")?;
    let printed = thread::scope(|scope| {
        let load = scope.spawn(|| output(&mut fio));
        thread::sleep(Duration::from_secs(4));
        signal(cluster.pid(&victim)?, libc::SIGKILL)?;
        load.join().expect("the thread does not panic")
    })?;
    let (_, report) = fio::split_output(&printed)?;
    let jobs = report["jobs"].as_array().context("fio's report has no jobs")?;
    let longest: Vec<u64> = jobs.iter().filter_map(|job| job["write"]["lat_ns"]["max"].as_u64()).collect();
    ensure!(longest.len() == WRITERS, "fio reports {} writers", longest.len());
    let stall_ms = longest.iter().max().unwrap_or(&0) / 1_000_000;
    println!("kill of the leader of {} of {WRITERS} writers: longest stall {stall_ms} ms (at most 1500)", led(&victim));
    Ok(())
}

fn sizes(dir: &Path, holdfast: &Path, length: Duration, turns: u32) -> Result<()> {
    let sizes = [("1 GiB", 1024), ("1 TiB", TIB_MIB), ("10 TiB", 10 * TIB_MIB)];
    let start = |(name, size_mib): (&str, u64)| {
        let dir = dir.join(name.replace(' ', ""));
        std::fs::create_dir(&dir)?;
        Ok((sparse(&dir, holdfast, size_mib, "3")?, size_mib))
    };
    let volumes: Vec<(Volume, u64)> = sizes.into_iter().map(start).collect::<Result<_>>()?;
    let rates = |job| {
        let run = |(volume, size_mib): &(Volume, u64)| Ok(fio::run(volume, job, dir, *size_mib, length)?.rate);
        in_turn(&volumes, turns, run, |rate| *rate)
    };
    let (single, many) = (rates(&JOBS[0])?, rates(&JOBS[1])?);
    for (number, (name, _)) in sizes.into_iter().enumerate() {
        println!(
            "{name}: {:.0} and {:.0} writes per second, 1 and 32 at a time; each takes {:.2} and {:.2} times as long as \
             with 1 GiB (at most 1.2); {:.0} MiB of memory (at most 300)",
            single[number],
            many[number],
            single[0] / single[number],
            many[0] / many[number],
            most_of_a_node(&volumes[number].0.cluster, peak_mib)?,
        );
    }
    Ok(())
}

fn sparse(dir: &Path, holdfast: &Path, size_mib: u64, replicas: &str) -> Result<Volume> {
    let cluster = start_cluster(dir, holdfast, TIB_MIB * 5 / 4, &["--sparse"])?;
    cluster.run(&["cluster", "set", "--overcommit", "1000"])?;
    Volume::create("volume", Access::Socket, cluster, size_mib, &["--replicas", replicas])
}

fn catalogue(dir: &Path, holdfast: &Path) -> Result<()> {
    const VOLUMES: usize = 10_000;
    // A disk has at most 4,096 replicas.
    let cluster = start_cluster(dir, holdfast, 16 << 10, &["--sparse", "--disks", "3"])?;
    let median_ms = |numbers: Range<usize>| -> Result<f64> {
        let timed = |number| {
            let begun = Instant::now();
            create(&cluster, number, "1MiB").map(|()| begun.elapsed())
        };
        let mut times = numbers.map(timed).collect::<Result<Vec<Duration>>>()?;
        times.sort();
        Ok(times[times.len() / 2].as_secs_f64() * 1000.0)
    };
    let first = median_ms(0..SAMPLE)?;
    create_all(&cluster, SAMPLE..VOLUMES - SAMPLE, "1MiB")?;
    let last = median_ms(VOLUMES - SAMPLE..VOLUMES)?;
    println!(
        "creation of the first of 10,000 volumes: {first:.0} ms; of the last: {last:.0} ms, {:.2} times as long (at most \
         2); {:.0} MiB of memory",
        last / first,
        most_of_a_node(&cluster, resident_mib)?,
    );
    for node in cluster.nodes()? {
        let pid = cluster.pid(&node)?;
        signal(pid, libc::SIGSTOP)?;
        thread::sleep(Duration::from_secs(1));
        signal(pid, libc::SIGCONT)?;
        let seconds = busy_seconds(&cluster)?;
        let volumes: Vec<Value> = serde_json::from_str(&cluster.run(&["volume", "list", "--json"])?)?;
        let led = volumes.iter().filter(|volume| volume["leader"].is_string()).count();
        ensure!(led == VOLUMES, "after a pause of {node}, only {led} of {VOLUMES} volumes have a leader");
        println!("pause of {node} for a second: the elections end within {seconds} s");
    }
    Ok(())
}

/// Waits for a second in which the cluster takes less than a fifth of a processor, and returns the number of those before.
fn busy_seconds(cluster: &Cluster) -> Result<u32> {
    const SECONDS_MAX: u32 = 120;
    let processes = of_cluster(cluster);
    for seconds in 0..SECONDS_MAX {
        let before = Usage::now(&processes)?;
        thread::sleep(Duration::from_secs(1));
        if Usage::now(&processes)?.since(&before).own < 0.2 {
            return Ok(seconds);
        }
    }
    bail!("the storage nodes are still busy after {SECONDS_MAX} s")
}

fn create_all(cluster: &Cluster, numbers: Range<usize>, size: &str) -> Result<()> {
    eprintln!("creating {} volumes", numbers.len());
    thread::scope(|scope| {
        let start = |creator| {
            let mut own = numbers.clone().skip(creator).step_by(CREATORS);
            scope.spawn(move || own.try_for_each(|number| create(cluster, number, size)))
        };
        let creators: Vec<_> = (0..CREATORS).map(start).collect();
        creators.into_iter().try_for_each(|creator| creator.join().expect("the thread does not panic"))
    })
}

fn create(cluster: &Cluster, number: usize, size: &str) -> Result<()> {
    cluster.run(&["volume", "create", &format!("v{number}"), "--size", size]).map(drop)
}

/// The largest figure among the nodes.
fn most_of_a_node(cluster: &Cluster, figure: impl Fn(u32) -> Result<f64>) -> Result<f64> {
    cluster.nodes()?.iter().try_fold(0.0, |most, node| Ok(figure(cluster.pid(node)?)?.max(most)))
}
