//! Measures backups to a directory and their restore, beside the volume's own sequential speed and beside restic.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fio;
use crate::jobs::{JOBS, Job};
use crate::turns::median;
use crate::volume::{Access, NAME, Volume, start_cluster};

const MIB: f64 = 1_048_576.0;
const SLOT_BYTES: f64 = 65_536.0;
const FIO_FOR: Duration = Duration::from_secs(3);

struct Bench<'a> {
    dir: &'a Path,
    stores: &'a Path,
    holdfast: &'a Path,
    volume: Volume,
    size_mib: u64,
}

/// A program that has ended.
struct Timed {
    seconds: f64,
    processor_seconds: f64,
    peak_mib: f64,
    output: Value,
}

/// `turns`: runs of which each figure is the median, except for restic and incremental backups.
pub fn run(dir: &Path, stores: &Path, holdfast: &Path, size_mib: u64, turns: u32) -> Result<()> {
    fio::require(&["fio", "restic", "time"])?;
    // With space for a restored volume, and for the slots that change after each snapshot.
    let cluster = start_cluster(dir, holdfast, 2 * size_mib + 512 * u64::from(turns), &[])?;
    let volume = Volume::create("volume", Access::Socket, cluster, size_mib, &[])?;
    let bench = Bench { dir, stores, holdfast, volume, size_mib };
    // A restore needs capacity for two further volumes, which share their data.
    bench.volume.cluster.run(&["cluster", "set", "--overcommit", "300"])?;
    bench.backup("store", &["key", "new", "--output", "key"])?;
    let first_write = fio::fill(&bench.volume, dir, size_mib)? / MIB;
    let writes = (0..turns).map(|_| Ok(bench.fio("write 1M sequential QD8")?.bytes_per_second / MIB));
    let write = median(writes.collect::<Result<_>>()?, |rate| *rate);
    let turn = |_| {
        bench.empty_store("store")?;
        let read = bench.fio("read 1M sequential QD8")?.bytes_per_second / MIB;
        Ok((read, bench.backup("store", &["create", NAME, "--json"])?))
    };
    let (reads, fulls): (Vec<f64>, Vec<Timed>) = (0..turns).map(turn).collect::<Result<_>>()?;
    let id = fulls[fulls.len() - 1].output["backup"].as_str().context("the backup has no identifier")?.to_owned();
    let (read, full) = (median(reads, |rate| *rate), median(fulls, |full| full.seconds));
    println!(
        "{size_mib} MiB of random data; the volume reads {read:.0} MiB/s and writes {write:.0} MiB/s, the first time {first_write:.0}"
    );
    bench.print("full backup", &full, "the volume's read", read);
    let restore = |turn| {
        let name = format!("restored-{turn}");
        let restored = bench.backup("store", &["restore", &id, "--volume", &name])?;
        bench.volume.cluster.run(&["volume", "delete", &name]).map(|_| restored)
    };
    let restored = median((0..turns).map(restore).collect::<Result<_>>()?, |restored| restored.seconds);
    bench.print("restore to a volume", &restored, "the volume's write", write);
    bench.backup("store", &["restore", &id, "--to", "image"])?;
    bench.print(
        "restic, from a file with that data",
        &bench.restic()?,
        "the full backup",
        size_mib as f64 / full.seconds,
    );
    println!("backup without a change: {:.2} s", bench.backup("store", &["create", "bench"])?.seconds);
    bench.under_load(turns)
}

/// Backs up a volume that has one block in each page of the backup's map, which is what takes memory.
pub fn sparse(dir: &Path, holdfast: &Path, volume: Volume, size_mib: u64) -> Result<()> {
    const PAGE_MIB: u64 = 64;
    fio::require(&["fio", "time"])?;
    fio::scatter(&volume, dir, size_mib, PAGE_MIB)?;
    let bench = Bench { dir, stores: dir, holdfast, volume, size_mib };
    bench.backup("store", &["key", "new", "--output", "key"])?;
    bench.backup("store", &["store", "create"])?;
    for name in ["first backup", "backup without a change"] {
        let Timed { seconds, peak_mib, .. } = bench.backup("store", &["create", NAME])?;
        println!("{} TiB, {name}: {seconds:.1} s, {peak_mib:.0} MiB of memory", size_mib >> 20);
    }
    Ok(())
}

impl Bench<'_> {
    /// Compares the latency of writes with and without a full backup, then backs up what they have changed.
    fn under_load(&self, turns: u32) -> Result<()> {
        let base = "before";
        self.volume.cluster.run(&["snapshot", "create", NAME, base])?;
        let turn = |_| {
            self.empty_store("second")?;
            let alone = self.fio("write 4k QD1")?.p99_us;
            let (beside, full) = thread::scope(|scope| {
                let full = scope.spawn(|| self.backup("second", &["create", NAME, "--max-read-bps", "100Mi"]));
                (self.fio("write 4k QD1"), full.join().expect("the thread does not panic"))
            });
            ensure!(full?.seconds > FIO_FOR.as_secs_f64(), "the backup ended before the writes: raise --size-mib");
            Ok((alone, beside?.p99_us))
        };
        let (alone, beside): (Vec<f64>, Vec<f64>) = (0..turns).map(turn).collect::<Result<_>>()?;
        let [alone, beside] = [alone, beside].map(|runs| median(runs, |p99| *p99));
        println!("p99 of writes beside a backup at 100 MiB/s: {beside:.0} µs, {:.2} of that without", beside / alone);

        self.volume.cluster.run(&["snapshot", "create", "bench", "now"])?;
        let diff = self.volume.cluster.json(&["snapshot", "diff", "bench", base, "now", "--json"])?;
        let number = |value: &Value| value.as_f64().context("a number is missing in the output of holdfast");
        let (changed, copied) =
            (number(&diff["changedBytes"])?, self.backup("store", &["create", "bench", "--json"])?.output);
        let (read, sent) = (number(&copied["readBytes"])? / changed, number(&copied["sentBytes"])? / changed);
        println!(
            "incremental backup of {} slots: read {read:.3} and sent {sent:.3} of their size",
            changed / SLOT_BYTES
        );
        Ok(())
    }

    /// Nothing is measured meanwhile: deleting a store keeps its disk busy.
    fn empty_store(&self, store: &str) -> Result<()> {
        if self.stores.join(store).exists() {
            std::fs::remove_dir_all(self.stores.join(store))?;
        }
        self.backup(store, &["store", "create"]).map(drop)
    }

    fn fio(&self, name: &str) -> Result<fio::Measurement> {
        let job: &Job = JOBS.iter().find(|job| job.name == name).expect("the job exists");
        fio::run(&self.volume, job, self.dir, self.size_mib, FIO_FOR)
    }

    fn backup(&self, store: &str, arguments: &[&str]) -> Result<Timed> {
        let mut command = self.timed_command();
        command.arg(std::path::absolute(self.holdfast)?).arg("--cluster").arg(self.volume.cluster.dir());
        time(command.args(["backup", "--key-file", "key", "--store"]).arg(self.stores.join(store)).args(arguments))
    }

    fn restic(&self) -> Result<Timed> {
        let restic = |arguments: &[&str]| {
            let mut command = self.timed_command();
            time(
                command
                    .args(["restic", "--quiet", "--no-cache", "--password-file", "key", "--repo"])
                    .arg(self.stores.join("restic"))
                    .args(arguments),
            )
        };
        restic(&["init"])?;
        restic(&["backup", "image"])
    }

    fn timed_command(&self) -> Command {
        let mut command = Command::new("time");
        command.args(["--format", "%U %S %M"]).current_dir(self.dir).stdin(Stdio::null());
        command
    }

    fn print(&self, name: &str, timed: &Timed, other: &str, other_rate: f64) {
        let rate = self.size_mib as f64 / timed.seconds;
        println!(
            "{name}: {rate:.0} MiB/s, {:.2} of {other}; {:.1} s of processor time per GiB, {:.0} MiB of memory",
            rate / other_rate,
            timed.processor_seconds * 1024.0 / self.size_mib as f64,
            timed.peak_mib,
        );
    }
}

fn time(command: &mut Command) -> Result<Timed> {
    let begun = Instant::now();
    let output = command.output().context("start time")?;
    let (seconds, errors) = (begun.elapsed().as_secs_f64(), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{command:?}: {errors}");
    let numbers: Vec<f64> = errors.lines().last().unwrap_or_default().split(' ').flat_map(str::parse).collect();
    let [user, system, peak_kib] = numbers.try_into().ok().with_context(|| format!("time printed {errors:?}"))?;
    let output = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok(Timed { seconds, processor_seconds: user + system, peak_mib: peak_kib / 1024.0, output })
}
