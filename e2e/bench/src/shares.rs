//! `--shares`: a share beside GlusterFS and beside ext4 on a volume, a shared device beside an exclusive one, and the pause
//! when the server of a share is lost. All volumes have three replicas, on one cluster.

mod everyday;

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use holdfast_testkit_cluster::{Cluster, processes_naming, signal, wait_for};

use crate::fio;
use crate::gluster::Gluster;
use crate::processes::{Process, of_cluster, output, proportional_mib};
use crate::report::verdict;
use crate::targets::Target;
use crate::turns::{in_turn, median};
use crate::volume::start_cluster;

const IDLE_SHARES: u32 = 8;
const IDLE_MIB_MAX: f64 = 20.0;
const PAUSE_SECONDS_MAX: f64 = 5.0;

pub struct Options<'a> {
    pub dir: &'a Path,
    pub size_mib: u64,
    pub turns: u32,
    pub seconds: u32,
    pub only: &'a str,
}

/// The volumes that are attached, each with its agent. They are detached when this is dropped.
struct Attached {
    cluster: Cluster,
    volumes: Vec<(&'static str, &'static str)>,
}

/// One file or device, or several with colons between them.
struct Files(String);

pub fn run(holdfast: &Path, options: &Options<'_>) -> Result<()> {
    let size_mib = options.size_mib + options.size_mib / 8 + 1024;
    let cluster = start_cluster(options.dir, holdfast, 5 * size_mib, &["--serve", "share"])?;
    let (mut attached, size) = (Attached { cluster, volumes: Vec::new() }, format!("{size_mib}MiB"));
    for (kind, name) in [("share", "share"), ("volume", "ext4"), ("volume", "exclusive"), ("volume", "shared")] {
        attached.cluster.run(&[kind, "create", name, "--size", &size])?;
    }
    let [share, ext4] = ["share", "ext4"].map(|name| attached.cluster.dir().join(name));
    attached.attach("share", "a", &["--share", share.to_str().context("the path is not UTF-8")?])?;
    attached.attach("ext4", "a", &["--mount", ext4.to_str().context("the path is not UTF-8")?])?;
    let mib = idle_mib(&attached.cluster)?;
    println!("Memory (PSS) for an idle share: {mib:.1} MiB; must {IDLE_MIB_MAX}: {}\n", verdict(mib <= IDLE_MIB_MAX));
    println!("{:46}{:>10}{:>10}  {:12}{:>6}  MUST", "WORK, PER SECOND", "SHARED", "OTHER", "WHICH IS", "RATIO");
    beside_gluster(&share, options)?;
    beside_ext4([&share, &ext4], options)?;
    shared_device(&mut attached, options)?;
    let other_mount = attached.cluster.dir().join("share-b");
    attached.attach("share", "b", &["--share", other_mount.to_str().context("the path is not UTF-8")?])?;
    if "everyday".contains(options.only) {
        everyday::run(&attached.cluster, [&share, &other_mount], &ext4, options)?;
    }
    if "pause".contains(options.only) {
        println!("\nThe server is lost, with the leader of its volume and a host that has used locks");
        let pauses = (0..options.turns)
            .map(|_| pauses(&attached.cluster, [&share, &other_mount]))
            .collect::<Result<Vec<_>>>()?;
        for (number, call) in ["a lock that nobody held", "a durable write"].into_iter().enumerate() {
            let longest = pauses.iter().map(|pauses| pauses[number]).fold(0.0, f64::max);
            print!("Pause of {call}: {:.1} s", median(pauses.clone(), |pauses| pauses[number])[number]);
            println!(", {longest:.1} s at most; must {PAUSE_SECONDS_MAX}: {}", verdict(longest <= PAUSE_SECONDS_MAX));
        }
    }
    Ok(())
}

fn beside_gluster(share: &Path, options: &Options<'_>) -> Result<()> {
    let gluster = Gluster::start(options.dir.join("gluster"))?;
    let (mounts, length) = ([share, &gluster.mount], Duration::from_secs(options.seconds.into()));
    for (work, processes, must) in
        [("create, write 4 KiB, close", 1, 1.0), ("create, write 4 KiB, close; 16 at once", 16, 1.0)]
    {
        options
            .row(work, "GlusterFS", must, &mounts, |mount| create_files(&new_directory(mount)?, processes, length))?;
    }
    let repository = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/../..");
    options.row("files of git clone", "GlusterFS", 1.2, &mounts, |mount| {
        let clone = new_directory(&mount.join("clones"))?;
        let seconds =
            seconds_of(Command::new("git").args(["clone", "--quiet", "--depth=1", repository]).arg(&clone))?.0;
        Ok(output(Command::new("git").arg("-C").arg(clone).arg("ls-files"))?.lines().count() as f64 / seconds)
    })?;
    options.row("lines of ls -lR of each git clone, cold", "GlusterFS", 1.0, &mounts, |mount| {
        drop_caches()?;
        let (seconds, listing) = seconds_of(Command::new("ls").arg("-lR").arg(mount.join("clones")))?;
        Ok(listing.lines().count() as f64 / seconds)
    })
}

fn beside_ext4(mounts: [&Path; 2], options: &Options<'_>) -> Result<()> {
    let files = mounts.map(|mount| Files(mount.join("file").display().to_string()));
    let timed = format!("--bs=4k --time_based --runtime={} --randrepeat=0", options.seconds);
    for (work, must, job) in [
        ("write 1 MiB in sequence, then fsync", 0.5, "--rw=write --bs=1m --end_fsync=1".to_owned()),
        ("read 1 MiB in sequence, cold", 0.5, "--rw=read --bs=1m".to_owned()),
        ("write 4 KiB at random with fdatasync", 0.4, format!("--rw=randwrite --fdatasync=1 {timed}")),
        ("read 4 KiB at random, direct; 8 at once", 0.3, format!("--rw=randread --direct=1 --numjobs=8 {timed}")),
    ] {
        options.row(work, "ext4", must, &files, |file| {
            drop_caches()?;
            fio::rate(file, options.dir, options.size_mib, &job)
        })?;
    }
    Ok(())
}

fn shared_device(attached: &mut Attached, options: &Options<'_>) -> Result<()> {
    let exclusive = attached.attach("exclusive", "a", &["--device"])?;
    let first = attached.attach("shared", "a", &["--device", "--shared"])?;
    let second = attached.attach("shared", "b", &["--device", "--shared"])?;
    let job = format!(
        "--rw=randwrite --bs=4k --direct=1 --ioengine=libaio --iodepth=32 --time_based --runtime={}",
        options.seconds
    );
    for (work, must, shared) in [
        ("device: write 4 KiB, beside an idle holder", 0.95, first.clone()),
        ("device: write 4 KiB, through two holders", 0.8, format!("{first}:{second}")),
    ] {
        let devices = [Files(shared), Files(exclusive.clone())];
        options.row(work, "one holder", must, &devices, |files| fio::rate(files, options.dir, 64, &job))?;
    }
    Ok(())
}

impl Options<'_> {
    /// Measures and prints the rate of a work on both targets, unless it is not selected.
    fn row<T>(
        &self,
        work: &str,
        other: &str,
        must: f64,
        both: &[T; 2],
        rate: impl Fn(&T) -> Result<f64>,
    ) -> Result<()> {
        if work.contains(self.only) {
            let rates = in_turn(both, self.turns, rate, |rate| *rate)?;
            let (own, others, ratio) = (rates[0], rates[1], rates[0] / rates[1]);
            println!("{work:46}{own:10.0}{others:10.0}  {other:12}{ratio:6.2}  {must}: {}", verdict(ratio >= must));
        }
        Ok(())
    }
}

fn new_directory(parent: &Path) -> Result<PathBuf> {
    fs::create_dir_all(parent)?;
    // `ls` would leave out the default names, which begin with a dot.
    Ok(tempfile::TempDir::with_prefix_in("run-", parent)?.keep())
}

fn seconds_of(command: &mut Command) -> Result<(f64, String)> {
    let started = Instant::now();
    output(command).map(|printed| (started.elapsed().as_secs_f64(), printed))
}

fn drop_caches() -> Result<()> {
    output(&mut Command::new("sync"))?;
    fs::write("/proc/sys/vm/drop_caches", "3").context("drop the caches of the kernel")
}

/// Each thread has a directory of its own, because the kernel creates the files of one directory one at a time.
fn create_files(parent: &Path, threads: u32, length: Duration) -> Result<f64> {
    let started = Instant::now();
    let create = || {
        let (directory, mut count) = (new_directory(parent)?, 0u32);
        while started.elapsed() < length {
            fs::write(directory.join(count.to_string()), [1; 4096])?;
            count += 1;
        }
        anyhow::Ok(count)
    };
    let count: Result<u32> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(create)).collect();
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).sum()
    });
    Ok(f64::from(count?) / started.elapsed().as_secs_f64())
}

fn processes_of_shares(cluster: &Cluster) -> Vec<holdfast_testkit_cluster::Process> {
    cluster.processes("serve").into_iter().filter(|process| process.arguments[1] == "share-files").collect()
}

/// Freezes the server, the leader of the volume and the second host, so that no connection is closed. Returns the seconds
/// until a lock is granted, and until a write is durable.
fn pauses(cluster: &Cluster, [share, other_mount]: [&Path; 2]) -> Result<[f64; 2]> {
    let file = File::create(share.join("pause"))?;
    File::create(other_mount.join("formerly-locked"))?.lock()?;
    let (server, leader) = wait_for("the share is healthy, and has one process", || {
        let volume = cluster.json(&["volume", "get", "share", "--json"])?;
        let server = <[_; 1]>::try_from(processes_of_shares(cluster)).ok().filter(|_| volume["health"] == "healthy");
        Ok((server.context("not yet")?, cluster.pid(volume["leader"].as_str().context("it has no leader")?)?))
    })?;
    let dir = server[0].option("--dir").context("--dir")?;
    let agents = cluster.processes("agent").into_iter().filter(|agent| agent.has_option("--holder", "b"));
    let frozen: Vec<u32> =
        processes_naming(Path::new(dir)).into_iter().chain(agents).map(|process| process.pid).chain([leader]).collect();
    let write = || file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data());
    write()?;
    frozen.iter().try_for_each(|pid| signal(*pid, libc::SIGSTOP))?;
    let started = Instant::now();
    let locked_after = file.lock().map(|()| started.elapsed().as_secs_f64());
    let written_after = write().map(|()| started.elapsed().as_secs_f64());
    frozen.iter().try_for_each(|pid| signal(*pid, libc::SIGCONT))?;
    Ok([locked_after?, written_after?])
}

/// The growth of all processes of the cluster, the storage nodes among them, for each further share.
fn idle_mib(cluster: &Cluster) -> Result<f64> {
    let total = || of_cluster(cluster).iter().filter_map(|process| proportional_mib(process.pid)).sum::<f64>();
    let before = total();
    for number in 0..IDLE_SHARES {
        let (name, mount) = (format!("idle-{number}"), cluster.dir().join("idle").display().to_string());
        cluster.run(&["share", "create", &name, "--size", "64Mi"])?;
        // It returns when the share is served.
        cluster.run(&["attach", &name, "--share", &mount, "--agent", "a"])?;
        cluster.run(&["detach", &name, "--agent", "a"])?;
    }
    let after = total();
    (0..IDLE_SHARES).try_for_each(|number| cluster.run(&["share", "delete", &format!("idle-{number}")]).map(drop))?;
    Ok((after - before) / f64::from(IDLE_SHARES))
}

impl Attached {
    /// Returns what the command prints.
    fn attach(&mut self, volume: &'static str, agent: &'static str, options: &[&str]) -> Result<String> {
        self.volumes.push((volume, agent));
        self.cluster.run(&[&["attach", volume, "--agent", agent], options].concat())
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        for (volume, agent) in &self.volumes {
            if let Err(error) = self.cluster.run(&["detach", volume, "--agent", agent]) {
                eprintln!("{error:#}");
            }
        }
    }
}

impl Target for Files {
    fn name(&self) -> &'static str {
        "a file"
    }

    fn fio(&self, _depth: u32) -> Vec<String> {
        vec![format!("--filename={}", self.0)]
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(Vec::new())
    }
}
