//! [`Facts`]: what a privileged pod finds out about its node.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_attach_kernel::{check_host, reclaim};
use serde::{Deserialize, Serialize};

const FLUSH_COUNT_MAX: u64 = 200;
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);
const BLOCK_BYTES: u64 = 4096;

#[derive(clap::Args)]
pub struct Arguments {
    /// The directory whose disk is measured
    directory: PathBuf,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Facts {
    /// Why the node cannot serve volumes as devices.
    pub device_problem: Option<String>,
    pub reclaim_problem: Option<String>,
    pub is_io_uring_disabled: bool,
    /// The median for a write of 4 KiB with its flush, or why it is unknown.
    pub flush_time: Result<Duration, String>,
}

pub fn print(arguments: &Arguments) -> Result<()> {
    let io_uring_switch = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let facts = Facts {
        device_problem: check_host(false).err(),
        reclaim_problem: reclaim::check().err().map(|problem| problem.to_string()),
        is_io_uring_disabled: io_uring_switch.trim() == "2",
        flush_time: measure_flushes(&arguments.directory).map_err(|error| error.to_string()),
    };
    println!("{}", serde_json::to_string(&facts)?);
    Ok(())
}

/// It overwrites blocks that are allocated, as the log of a storage node does. The file has no name, so nothing is left.
fn measure_flushes(directory: &Path) -> std::io::Result<Duration> {
    let file = tempfile::tempfile_in(directory)?;
    file.write_all_at(&vec![1; (FLUSH_COUNT_MAX * BLOCK_BYTES) as usize], 0)?;
    file.sync_all()?;
    let mut times = Vec::new();
    while (times.len() as u64) < FLUSH_COUNT_MAX && times.iter().sum::<Duration>() < FLUSH_TIME_MAX {
        let started = Instant::now();
        file.write_all_at(&[2; BLOCK_BYTES as usize], times.len() as u64 * BLOCK_BYTES)?;
        file.sync_data()?;
        times.push(started.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2])
}
