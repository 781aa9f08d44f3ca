//! A cluster whose disk is quickly filled, and what the tests of space do with it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{self, JoinHandle};

use anyhow::ensure;
use holdfast_attach_control::AgentStatus;
use holdfast_testkit_cluster::{Cluster, WAIT_TIMEOUT, wait_for};
use serde_json::json;

use crate::world::{HOLDFAST, World, host};

/// Several times what a full disk can still gain by a checkpoint.
pub const LARGE_BYTES: usize = 24 << 20;

/// The raw volume `w`, which takes all space.
pub struct Filler<'a> {
    cluster: &'a Cluster,
    device: String,
}

impl Filler<'_> {
    pub fn new(cluster: &Cluster) -> Filler<'_> {
        run(cluster, "volume create w --size 180Mi --replicas 1");
        Filler { cluster, device: run(cluster, "attach w --device") }
    }

    /// A raw device reports that the disk is full.
    pub fn fill(&self) {
        let script = format!("yes | dd of={} bs=1M count=180 iflag=fullblock oflag=direct", self.device);
        let output = Command::new("sh").args(["-c", &script]).env("LC_ALL", "C").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
    }

    pub fn free(&self) {
        host("blkdiscard", &[&self.device]);
    }
}

impl Drop for Filler<'_> {
    fn drop(&mut self) {
        let _ = self.cluster.output(&["detach", "w", "--force"]);
    }
}

pub fn cluster(options: &[&str]) -> Cluster {
    let cluster = Cluster::start(HOLDFAST, &[&["--nodes", "1", "--disk-size", "256MiB"], options].concat()).unwrap();
    run(&cluster, "cluster set --overcommit 1000");
    cluster
}

pub fn world() -> World {
    let cluster = cluster(&[]);
    run(&cluster, "volume create v --size 64Mi --replicas 1 --block 4096");
    World { mount: cluster.dir().join("mnt"), cluster }
}

#[track_caller]
pub fn run(cluster: &Cluster, line: &str) -> String {
    cluster.run(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
}

#[track_caller]
pub fn refusal(cluster: &Cluster, line: &str) -> String {
    cluster.run(&line.split_whitespace().collect::<Vec<_>>()).unwrap_err().to_string()
}

/// Returns the device.
#[track_caller]
pub fn mount(world: &World, options: &str) -> String {
    run(&world.cluster, &format!("attach v --mount {} {options}", world.mount.display()))
}

pub fn write_synced(path: &Path, bytes: usize) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&vec![7; bytes])?;
    file.sync_all()
}

#[track_caller]
pub fn assert_written(path: &Path, bytes: usize) {
    assert!(fs::read(path).unwrap() == vec![7; bytes], "{}", path.display());
}

/// Another process has the file. If this one had, each command that it starts would close a copy, and wait for a share.
pub fn start_writer(path: PathBuf) -> JoinHandle<io::Result<()>> {
    thread::spawn(move || {
        let script =
            format!(r"head -c {LARGE_BYTES} /dev/zero | tr '\0' '\7' | dd of=$0 bs=1M iflag=fullblock conv=fsync");
        let output = Command::new("sh").args(["-c", &script]).arg(path).output()?;
        if output.status.success() { Ok(()) } else { Err(io::Error::other(format!("{output:?}"))) }
    })
}

/// Waits until the agent with this directory reports that a write has waited this long for space.
#[track_caller]
pub fn wait_until_waiting(agent: &Path, waiting_ms: u64, has_ended: impl Fn() -> bool) {
    wait_for("writes wait for space", || {
        assert!(!has_ended(), "the writer has not waited");
        let status: AgentStatus =
            holdfast_attach_control::call(&agent.join("control.sock"), json!({ "command": "status" }), WAIT_TIMEOUT)?;
        ensure!(status.volumes.iter().any(|it| it.waits_for_space && it.waiting_ms >= waiting_ms), "{status:?}");
        Ok(())
    })
    .unwrap();
}

/// Waits until the volume takes most of the space of a large file, or until it takes less. Its latest writes may not count.
#[track_caller]
pub fn wait_for_usage(cluster: &Cluster, volume: &str, has_large_file: bool) {
    wait_for("the usage follows the files", || {
        let usage = cluster.json(&["volume", "usage", volume, "--json"])?;
        let allocated = usage["volume"]["allocatedBytes"].as_u64().unwrap();
        ensure!((allocated >= LARGE_BYTES as u64 * 2 / 3) == has_large_file, "{usage}");
        Ok(())
    })
    .unwrap();
}

/// Leaves what an unprotected resize2fs leaves when it is killed.
pub fn damage(device: &str) {
    host("debugfs", &["-w", "-R", "clri <7>", device]);
    host("debugfs", &["-w", "-R", "ssv state 2", device]);
}
