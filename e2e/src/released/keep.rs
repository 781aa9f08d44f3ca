//! Writes a cluster with a released program, stops it, and archives its disks. Every later version must be able to open
//! them; `ctl/tests/cluster/stored.rs` tests this.
//!
//! The archive contains three nodes: two that were shut down regularly, and one whose process was killed. That one has
//! two devices, and each device has two shards. On them are volumes with a file system, with both block sizes, grown,
//! with fewer replicas, with limits and with encryption; snapshots, a clone, and a deleted volume. `expected.json`
//! records what the released program reported and read, and `wrapping.key` opens the encrypted volume. The archive has no
//! certificates: the test creates new ones, because they expire.

mod services;

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_testkit_cluster::{Cluster, signal, wait_for};
use serde_json::{Map, Value, json};

/// Each shard gets the smallest disk that a storage node accepts.
const LAYOUT: [&str; 7] = ["--disk-size", "512Mi", "--disks", "2,1", "--shards", "2", "--no-restart"];
/// The disks of all shards of this layout.
const DISKS: usize = 8;
const WRAPPING_KEY: &str = "wrapping.key";
const FILES: usize = 60;

#[derive(Args)]
pub struct Options {
    /// The released program
    #[arg(long, value_name = "PROGRAM")]
    program: PathBuf,
    /// The archive to write, as `.tar.gz`
    #[arg(long, value_name = "FILE")]
    archive: PathBuf,
    /// The second archive, of a cluster with services
    #[arg(long, value_name = "FILE")]
    services_archive: Option<PathBuf>,
}

pub async fn run(options: &Options) -> Result<()> {
    if let Some(archive) = &options.services_archive {
        services::keep(&options.program, archive).await?;
    }
    keep_volumes(options)
}

fn keep_volumes(options: &Options) -> Result<()> {
    let mut cluster = Cluster::start(&options.program, &LAYOUT)?;
    wait_for("all disks are registered", || {
        let disks = cluster.json(&["disk", "list", "--json"])?;
        ensure!(disks.as_array().map(Vec::len) == Some(DISKS), "{disks}");
        Ok(())
    })?;
    fill(&cluster)?;
    let expected = json!({
        "program": cluster.run(&["--version"])?,
        "sums": sums(&cluster)?,
        "volumes": cluster.json(&["volume", "list", "--json"])?,
        "snapshots": cluster.json(&["snapshot", "list", "--json"])?,
    });
    // Kill one storage node, so that its disks are as after a crash.
    signal(cluster.pid("node-0")?, libc::SIGKILL)?;
    cluster.stop_nodes()?;
    cluster.end_processes(libc::SIGTERM)?;
    pack(&cluster, &expected, &[WRAPPING_KEY], &options.archive)
}

fn fill(cluster: &Cluster) -> Result<()> {
    let mount = cluster.dir().join("mnt");
    fs::create_dir(&mount)?;
    let at = text(&mount)?;
    let key = cluster.dir().join(WRAPPING_KEY);
    cluster.run(&["backup", "key", "new", "--output", text(&key)?])?;
    cluster.run(&["volume", "create", "files", "--size", "16Mi"])?;
    cluster.run(&["attach", "files", "--mount", at])?;
    write_files(&mount, 0..FILES)?;
    cluster.run(&["snapshot", "create", "files", "first"])?;
    for number in (0..FILES).step_by(3) {
        fs::remove_file(mount.join(format!("file-{number}")))?;
    }
    write_files(&mount, FILES..FILES + 10)?;
    run_tool("fstrim", &[at])?;
    cluster.run(&["snapshot", "create", "files", "second"])?;
    write_files(&mount, 0..5)?;
    cluster.run(&["detach", "files"])?;

    cluster.run(&["volume", "create", "clone", "--from-snapshot", "files@first"])?;
    cluster.run(&["volume", "resize", "clone", "--size", "20Mi"])?;
    cluster.run(&["attach", "clone", "--mount", at])?;
    fs::write(mount.join("its-own"), content(FILES))?;
    cluster.run(&["detach", "clone"])?;

    cluster.run(&["volume", "create", "raw", "--size", "8Mi", "--block", "4096", "--replicas", "2"])?;
    cluster.run(&["volume", "set", "raw", "--max-write-iops", "1000"])?;
    write_blocks(cluster, "raw", 0..20)?;

    cluster.run(&["volume", "create", "encrypted", "--size", "8Mi", "--encrypt", "--wrapping-key", text(&key)?])?;
    write_blocks(cluster, "encrypted", 0..10)?;
    cluster.run(&["snapshot", "create", "encrypted", "first"])?;
    write_blocks(cluster, "encrypted", 10..20)?;

    // With this one, each shard of the node with two devices has a volume.
    cluster.run(&["volume", "create", "small", "--size", "4Mi"])?;
    write_blocks(cluster, "small", 0..10)?;

    cluster.run(&["volume", "create", "deleted", "--size", "8Mi"])?;
    cluster.delete_volume("deleted")
}

/// Attaches a volume, and returns its device.
fn attach(cluster: &Cluster, volume: &str) -> Result<String> {
    cluster.run(&["attach", volume, "--device", "--wrapping-key", text(&cluster.dir().join(WRAPPING_KEY))?])
}

fn write_blocks(cluster: &Cluster, volume: &str, numbers: Range<usize>) -> Result<()> {
    let device = File::options().write(true).open(attach(cluster, volume)?)?;
    for number in numbers {
        device.write_all_at(&content(number), number as u64 * 300 * 1024)?;
    }
    device.sync_all()?;
    drop(device);
    cluster.run(&["detach", volume]).map(drop)
}

fn write_files(mount: &Path, numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        fs::write(mount.join(format!("file-{number}")), content(number))?;
    }
    // A snapshot contains only data that was written to the volume, not what is in the page cache of the host.
    rustix::fs::syncfs(File::open(mount)?)?;
    Ok(())
}

/// Returns up to 12 KiB that compress well and are different for each file.
fn content(number: usize) -> Vec<u8> {
    format!("what file {number} holds; ").into_bytes().into_iter().cycle().take(1 + number * 1201 % 12_000).collect()
}

/// Returns the SHA-256 of the complete content of each volume and snapshot.
fn sums(cluster: &Cluster) -> Result<Map<String, Value>> {
    let mut sums = Map::new();
    for volume in ["files", "clone", "raw", "encrypted", "small"] {
        sums.insert(volume.into(), sum(cluster, volume)?.into());
    }
    for snapshot in ["files@first", "files@second", "encrypted@first"] {
        cluster.run(&["volume", "create", "probe", "--from-snapshot", snapshot])?;
        sums.insert(snapshot.into(), sum(cluster, "probe")?.into());
        cluster.delete_volume("probe")?;
    }
    Ok(sums)
}

fn sum(cluster: &Cluster, volume: &str) -> Result<String> {
    let device = attach(cluster, volume)?;
    let sum = run_tool("sha256sum", &[&device])?;
    cluster.run(&["detach", volume])?;
    Ok(sum.split_whitespace().next().context("sha256sum prints a sum")?.to_owned())
}

/// Packs the disks without their holes, and without data that depends on the host or the time.
fn pack(cluster: &Cluster, expected: &Value, further_files: &[&str], archive: &Path) -> Result<()> {
    let dir = cluster.dir();
    let nodes = cluster.nodes()?;
    fs::write(dir.join("expected.json"), serde_json::to_vec_pretty(expected)?)?;
    let mut arguments = vec!["--create", "--gzip", "--sparse", "--hole-detection=raw", "--sort=name"];
    arguments.extend([
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--file",
        text(archive)?,
        "--directory",
        text(dir)?,
    ]);
    arguments.extend(["cluster.json", "expected.json"]);
    arguments.extend(further_files);
    arguments.extend(nodes.iter().map(String::as_str));
    run_tool("tar", &arguments).map(drop)
}

fn run_tool(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("start {program}"))?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
