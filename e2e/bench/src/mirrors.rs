//! Measures a mirror between two clusters with a store in a directory, and rbd-mirror between two clusters of Ceph.

mod rbd;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::Cluster;
use serde_json::Value;

use crate::fio;
use crate::processes::{Server, output, wait_until_quiet};
use crate::targets::Target;
use crate::turns::{Options, in_turn, median};
use crate::volume::{Access, NAME, Volume, start_cluster};

const INTERVAL: Duration = Duration::from_secs(60);
/// The load lasts until so many points have arrived, and the longest lag is the longest wait for one of them.
const POINTS: u32 = 2;
const LOAD_FOR: Duration = Duration::from_secs(60 * POINTS as u64 + 20);
const SLOT_BYTES: u64 = 65_536;
const DELETION_MARKS: u32 = 100_000;
/// A point without changes takes less than a tenth of a second, and varies by more than its limit allows.
const POINTS_PER_TURN: u32 = 20;
/// A tmpfs on every Linux.
const MEMORY: &str = "/dev/shm";
/// A disk has space for the data, its changes, and a restored copy.
const DISK_SIZES: u64 = 4;

struct Bench<'a> {
    options: &'a Options<'a>,
    size_mib: u64,
    store: PathBuf,
}

/// What both systems are measured for.
struct Figures {
    lag_seconds: f64,
    failback_seconds: f64,
}

/// `--only` chooses among the parts `lag`, `failback`, `latency`, `marks` and `promotion`.
pub fn run(options: &Options<'_>, size_mib: u64, with_ceph: bool) -> Result<()> {
    let parts = ["lag", "failback", "latency", "marks", "promotion"].map(|part| part.contains(options.only));
    ensure!(parts.contains(&true), "--only has to be lag, failback, latency, marks or promotion");
    let [with_lag, with_failback, with_latency, with_marks, with_promotion] = parts;
    let bench = Bench { options, size_mib, store: options.dir.join("store") };
    let (first, second) = (bench.start_site("Holdfast")?, bench.start_cluster()?);
    first.cluster.run(&["backup", "key", "new", "--output", &bench.key()])?;
    bench.json(&first.cluster, &["backup", "store", "create"])?;
    if with_marks {
        bench.points_with_deletion_marks(&first.cluster)?;
    }
    if with_lag || with_failback {
        fio::fill(&first, options.dir, size_mib)?;
        bench.json(&first.cluster, &["mirror", "create", "m", NAME])?;
        bench.json(&second, &["mirror", "create", "m", "--standby"])?;
    }
    let lag = with_lag.then(|| bench.lag(&first, &second)).transpose()?;
    let failback = with_failback.then(|| bench.failback(&first, &second)).transpose()?;
    drop((first, second));
    if with_latency {
        let memory = tempfile::tempdir_in(MEMORY).with_context(|| format!("create a directory in {MEMORY}"))?;
        Bench { store: memory.path().join("store"), ..bench }.latency()?;
    }
    if with_promotion {
        bench.promotions()?;
    }
    if with_ceph {
        wait_until_quiet()?;
        let peer = rbd::measure(options.dir, size_mib)?;
        for (what, own, peer, must) in
            [("longest lag", lag, peer.lag_seconds, 1.25), ("resync", failback, peer.failback_seconds, 0.2)]
        {
            let ratio = own.map(|own| format!("; Holdfast has {:.3} of it (must: {must})", own / peer));
            println!("rbd-mirror: {what} {peer:.1} s{}", ratio.unwrap_or_default());
        }
    }
    Ok(())
}

impl Bench<'_> {
    /// Returns the seconds of a failback.
    fn failback(&self, first: &Volume, b: &Cluster) -> Result<f64> {
        let a = &first.cluster;
        self.json(a, &["mirror", "sync", "m"])?;
        self.json(b, &["mirror", "sync", "m"])?;
        let changed = self.change_a_hundredth(first)?;
        self.json(a, &["mirror", "sync", "m"])?;
        let fetched = fetched_bytes(&self.json(b, &["mirror", "sync", "m"])?)?;
        println!("a standby fetches {:.3} of the slots that differ (must: 1.15)", fetched / changed);

        self.json(b, &["mirror", "promote", "m", "--take-over-after", "1"])?;
        let diverged = self.change_a_hundredth(first)?;
        let (resynced, failback_seconds) = timed(|| self.json(a, &["mirror", "resync", "m", "--after", "2"]))?;
        let backup = resynced["kept"][0]["backup"].as_str().context("nothing has diverged")?;
        let (_, restore_seconds) = timed(|| self.json(a, &["backup", "restore", backup, "--volume", "restored"]))?;
        println!(
            "a failback fetches {:.3} of the slots that differ (must: 1.15)",
            fetched_bytes(&resynced)? / diverged
        );
        println!(
            "failback with 1 % diverged: {failback_seconds:.2} s, {:.3} of a full restore, which takes {restore_seconds:.1} s (must: 0.1)",
            failback_seconds / restore_seconds
        );
        Ok(failback_seconds)
    }

    /// Returns the longest lag in seconds.
    fn lag(&self, primary: &Volume, standby: &Cluster) -> Result<f64> {
        self.json(&primary.cluster, &["mirror", "sync", "m"])?;
        let every = ["mirror", "sync", "m", "--every", &INTERVAL.as_secs().to_string()].map(str::to_owned);
        let spawn =
            |cluster, stdout| self.command(cluster, &every.each_ref().map(String::as_str)).stdout(stdout).spawn();
        let _sending = Server(spawn(&primary.cluster, Stdio::null())?);
        let mut fetching = Server(spawn(standby, Stdio::piped())?);
        let lines = BufReader::new(fetching.0.stdout.take().context("it has a pipe")?).lines();
        // For each point: its instant, and when it had arrived.
        let (arrived, arrivals) = mpsc::channel();
        thread::spawn(move || {
            let instant =
                |line: &str| line.trim().strip_prefix("\"pointUnixMs\": ")?.trim_end_matches(',').parse::<f64>().ok();
            let instants = lines.map_while(Result::ok).filter_map(|line| instant(&line));
            instants.map(|unix_ms| (unix_ms / 1000.0, unix_seconds())).try_for_each(|point| arrived.send(point))
        });
        let p99_us = load(primary, self.options.dir, self.size_mib, LOAD_FOR)?;
        let points = (0..=POINTS).map(|_| arrivals.recv_timeout(LOAD_FOR)).collect::<Result<Vec<_>, _>>();
        let seconds = longest_lag(&points.context("the standby has not received a point")?);
        println!("longest lag: {seconds:.1} s, {:.2} of the interval (must: 1.5)", seconds / INTERVAL.as_secs_f64());
        println!("p99 of writes meanwhile, with both sites and the store on one disk: {p99_us:.0} µs");
        Ok(seconds)
    }

    /// Compares the writes to a primary with those to a volume without a mirror, one interval at a time. A standby and a store
    /// share no disk with their primary, so no standby runs, and the store is in memory.
    fn latency(&self) -> Result<()> {
        let (dir, size_mib) = (self.options.dir, self.size_mib);
        let volumes = [self.start_site("plain")?, self.start_site("mirrored")?];
        let primary = &volumes[1].cluster;
        volumes.iter().try_for_each(|volume| fio::fill(volume, dir, size_mib).map(drop))?;
        self.json(primary, &["backup", "store", "create"])?;
        self.json(primary, &["mirror", "create", "m", NAME])?;
        // The point of each interval has the writes of the one before.
        load(&volumes[1], dir, size_mib, INTERVAL)?;
        let interval = |volume: &Volume| {
            thread::scope(|scope| {
                let point = std::ptr::eq(&volume.cluster, primary).then(|| {
                    scope.spawn(|| {
                        thread::sleep(INTERVAL / 6);
                        self.json(primary, &["mirror", "sync", "m"])
                    })
                });
                let p99_us = load(volume, dir, size_mib, INTERVAL);
                point.map(|point| point.join().expect("the thread does not panic")).transpose().and(p99_us)
            })
        };
        let p99_us = in_turn(&volumes, self.options.turns, interval, |p99_us| *p99_us)?;
        let (plain, mirrored) = (p99_us[0], p99_us[1]);
        println!(
            "p99 of writes at a primary: {mirrored:.0} µs, {:.2} of that without a mirror (must: 1.25)",
            mirrored / plain
        );
        Ok(())
    }

    /// Compares points of two mirrors that differ only in their marks.
    fn points_with_deletion_marks(&self, primary: &Cluster) -> Result<()> {
        let create = |name| {
            primary.run(&["volume", "create", name, "--size", "64Mi"])?;
            self.json(primary, &["mirror", "create", name, name])
        };
        create("marked")?;
        let marks = fs::read_dir(self.store.join("l"))?.next().context("the store has no line")??.path().join("x");
        create("unmarked")?;
        fs::create_dir_all(&marks)?;
        (0..DELETION_MARKS).try_for_each(|number| fs::File::create(marks.join(format!("{number:024x}"))).map(drop))?;
        output(&mut Command::new("sync"))?;
        let point = |name: &&str| Ok(timed(|| self.json(primary, &["mirror", "sync", name]))?.1);
        let seconds =
            in_turn(&["marked", "unmarked"], POINTS_PER_TURN * self.options.turns, point, |seconds| *seconds)?;
        let (with, without) = (seconds[0], seconds[1]);
        println!(
            "a point with {DELETION_MARKS} deletion marks: {with:.3} s, {:.2} of one without (must: 1.1)",
            with / without
        );
        Ok(())
    }

    /// Forced promotions of standbys that are up to date, with one block in each 64 MiB.
    fn promotions(&self) -> Result<()> {
        let mut seconds = Vec::new();
        for size_mib in [1 << 10, 1 << 20] {
            let start = || start_cluster(self.options.dir, self.options.holdfast, 2 * size_mib, &["--sparse"]);
            let (first, second) = (Volume::create("Holdfast", Access::Socket, start()?, size_mib, &[])?, start()?);
            let name = &format!("sparse-{size_mib}");
            fio::scatter(&first, self.options.dir, size_mib, 64)?;
            self.json(&first.cluster, &["mirror", "create", name, NAME])?;
            self.json(&second, &["mirror", "create", name, "--standby"])?;
            let (mut sites, mut times) = ([&first.cluster, &second], Vec::new());
            for term in (1..=self.options.turns).map(|term| term.to_string()) {
                times.push(timed(|| self.json(sites[1], &["mirror", "promote", name, "--take-over-after", &term]))?.1);
                self.json(sites[0], &["mirror", "demote", name])?;
                sites.reverse();
            }
            seconds.push(median(times, |seconds| *seconds));
        }
        let (small, large) = (seconds[0], seconds[1]);
        println!(
            "forced promotion of 1 GiB: {small:.2} s (must: 10); of 1 TiB: {large:.2} s, {:.2} of that (must: 1.5)",
            large / small
        );
        Ok(())
    }

    /// Returns the size of the slots that have changed.
    fn change_a_hundredth(&self, volume: &Volume) -> Result<f64> {
        change_a_hundredth(volume, self.options.dir, self.size_mib).map(|bytes| bytes as f64)
    }

    fn start_site(&self, name: &'static str) -> Result<Volume> {
        Volume::create(name, Access::Socket, self.start_cluster()?, self.size_mib, &[])
    }

    fn start_cluster(&self) -> Result<Cluster> {
        let cluster =
            start_cluster(self.options.dir, self.options.holdfast, DISK_SIZES * self.size_mib + 512, &["--sparse"])?;
        cluster.run(&["cluster", "set", "--overcommit", "300"]).map(|_| cluster)
    }

    fn key(&self) -> String {
        self.options.dir.join("key").display().to_string()
    }

    fn command(&self, cluster: &Cluster, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.options.holdfast);
        command.arg("--cluster").arg(cluster.dir()).args(arguments).stdin(Stdio::null());
        command.arg("--store").arg(&self.store).args(["--key-file", &self.key(), "--json"]);
        command
    }

    fn json(&self, cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&output(&mut self.command(cluster, arguments))?)?)
    }
}

/// Writes whole slots at random, at 5 MB/s. Returns their p99.
fn load(target: &dyn Target, dir: &Path, size_mib: u64, length: Duration) -> Result<f64> {
    let options = format!(
        "--rw=randwrite --bs=64k --rate=5000000 --time_based --runtime={} --randrepeat=0 --norandommap --refill_buffers",
        length.as_secs()
    );
    fio::p99_of_writes(target, dir, size_mib, &options)
}

/// Writes different slots at random. Returns their size.
fn change_a_hundredth(target: &dyn Target, dir: &Path, size_mib: u64) -> Result<u64> {
    let bytes = ((size_mib << 20) / 100).next_multiple_of(SLOT_BYTES);
    let options = format!("--rw=randwrite --bs=64k --io_size={bytes} --randrepeat=0 --refill_buffers");
    fio::rate(target, dir, size_mib, &options).map(|_| bytes)
}

/// `points`: their instants, and when the standby had them. Its lag is longest just before the next one arrives.
fn longest_lag(points: &[(f64, f64)]) -> f64 {
    points.windows(2).map(|pair| pair[1].1 - pair[0].0).fold(0.0, f64::max)
}

fn fetched_bytes(printed: &Value) -> Result<f64> {
    printed["fetchedBytes"].as_f64().context("a number is missing in the output of holdfast")
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let begun = Instant::now();
    work().map(|result| (result, begun.elapsed().as_secs_f64()))
}

fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
