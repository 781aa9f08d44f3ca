//! `--endurance`: minutes of mixed writes to a volume whose snapshots come and go, on disks that are 80 % full.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::Cluster;

use crate::fio::{self, LoggedRequest};
use crate::processes::Process;
use crate::report::Must;
use crate::targets::{Target, over_nbd};
use crate::turns::{Options, median};
use crate::volume::{Access, NAME, Volume, disk_mib_for, start_cluster};

/// Of the writes, 80 % have 4 KiB, 18 % have 64 KiB, and 2 % have 1 MiB.
const LOAD: &str = "--rw=randwrite --bssplit=4k/80:64k/18:1m/2 --blockalign=4k --iodepth=16 --norandommap --refill_buffers --time_based";
const WINDOW_SECONDS: u64 = 10;
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(30);
const SNAPSHOTS_KEPT: u64 = 2;
/// How full the disks are once the volume and its snapshots share no data.
const FULL_PERCENT: u64 = 80;
/// The rate of the worst window, beside the median one.
const MUST: Must = Must::AtLeast(0.6);
const BAR_WIDTH: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Window {
    mib_per_second: f64,
    p99_ms: f64,
}

/// The socket of the volume that takes the rest of the space.
struct Ballast<'a>(&'a Path);

pub fn run(options: &Options<'_>, size_mib: u64, minutes: u64) -> Result<()> {
    let volume = prepare(options, size_mib)?;
    let seconds = 60 * minutes;
    let (requests, used_percents) = std::thread::scope(|scope| {
        let (keep_running, end) = channel();
        let snapshots = scope.spawn(|| rotate_snapshots(&volume.cluster, end));
        let requests = fio::log_requests(&volume, options.dir, size_mib, &format!("{LOAD} --runtime={seconds}"));
        drop(keep_running);
        anyhow::Ok((requests?, snapshots.join().expect("the thread does not panic")?))
    })?;
    let windows = windows_of(&requests, seconds);
    plot(&windows);
    println!(
        "Before a snapshot was deleted, the fullest disk was {} % used (median).",
        median(used_percents, |percent| *percent as f64)
    );
    let worst_rate = windows.iter().map(|window| window.mib_per_second).fold(f64::MAX, f64::min);
    let ratio = worst_rate / median(windows, |window| window.mib_per_second).mib_per_second;
    println!("The worst {WINDOW_SECONDS} s have {ratio:.2} of the median rate; {}", MUST.judge(ratio));
    Ok(())
}

/// Returns a volume that has all its snapshots, each with other data.
fn prepare(options: &Options<'_>, size_mib: u64) -> Result<Volume> {
    let busy_mib = (1 + SNAPSHOTS_KEPT) * size_mib;
    let cluster = start_cluster(options.dir, options.holdfast, disk_mib_for(busy_mib * 100 / FULL_PERCENT), &[])?;
    let capacity_bytes = cluster.json(&["disk", "list", "--json"])?[0]["capacityBytes"].as_u64();
    let ballast_mib = (capacity_bytes.context("a disk must have a capacity")? >> 20) * FULL_PERCENT / 100 - busy_mib;
    let socket = cluster.dir().join("ballast");
    cluster.run(&["volume", "create", "ballast", "--size", &format!("{ballast_mib}MiB")])?;
    cluster.run(&["attach", "ballast", "--nbd-socket", socket.to_str().context("the path is not UTF-8")?])?;
    fio::fill(&Ballast(&socket), options.dir, ballast_mib)?;
    let volume = Volume::create("volume", Access::Socket, cluster, size_mib, &[])?;
    for number in 0..SNAPSHOTS_KEPT {
        fio::fill(&volume, options.dir, size_mib)?;
        volume.cluster.run(&["snapshot", "create", NAME, &format!("s{number}")])?;
    }
    Ok(volume)
}

/// Replaces the oldest snapshot until `end` is closed. Returns how full the disks were each time.
fn rotate_snapshots(cluster: &Cluster, end: Receiver<()>) -> Result<Vec<u64>> {
    let mut used_percents = Vec::new();
    for oldest in (0..).take_while(move |_| end.recv_timeout(SNAPSHOT_INTERVAL) == Err(RecvTimeoutError::Timeout)) {
        let disks = cluster.json(&["disk", "list", "--json"])?;
        let percents = disks
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|disk| Some(100 - 100 * disk["freeBytes"].as_u64()? / disk["capacityBytes"].as_u64()?));
        used_percents.extend(percents.max());
        cluster.run(&["snapshot", "delete", NAME, &format!("s{oldest}")])?;
        cluster.run(&["snapshot", "create", NAME, &format!("s{}", oldest + SNAPSHOTS_KEPT)])?;
    }
    ensure!(!used_percents.is_empty(), "no disk has reported its space");
    Ok(used_percents)
}

/// A request counts in the window in which it has ended.
fn windows_of(requests: &[LoggedRequest], seconds: u64) -> Vec<Window> {
    let window = |number| {
        let mut own: Vec<_> =
            requests.iter().filter(|request| request.ended_ms / 1000 / WINDOW_SECONDS == number).collect();
        own.sort_unstable_by_key(|request| request.latency_ns);
        let bytes: u64 = own.iter().map(|request| request.bytes).sum();
        Window {
            mib_per_second: bytes as f64 / (WINDOW_SECONDS << 20) as f64,
            p99_ms: own
                .get(own.len() * 99 / 100)
                .map_or(1000.0 * WINDOW_SECONDS as f64, |request| request.latency_ns as f64 / 1e6),
        }
    };
    (0..seconds / WINDOW_SECONDS).map(window).collect()
}

fn plot(windows: &[Window]) {
    let column = |window: &Window, figure: fn(&Window) -> f64| {
        let largest = windows.iter().map(figure).fold(0.0, f64::max);
        format!(
            "{:7.0} {:BAR_WIDTH$}",
            figure(window),
            "#".repeat((figure(window) / largest * BAR_WIDTH as f64).round() as usize)
        )
    };
    println!("SECOND  MiB/s {:BAR_WIDTH$} P99 ms", "");
    for (number, window) in (1..).zip(windows) {
        let rate = column(window, |window| window.mib_per_second);
        println!("{:6}{rate}{}", number * WINDOW_SECONDS, column(window, |window| window.p99_ms).trim_end());
    }
}

impl Target for Ballast<'_> {
    fn name(&self) -> &'static str {
        "ballast"
    }

    fn fio(&self, _depth: u32) -> Vec<String> {
        over_nbd(self.0)
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_in_which_no_request_ends_is_not_left_out() {
        let requests =
            [9_999, 20_000, 30_000].map(|ended_ms| LoggedRequest { ended_ms, latency_ns: 2_000_000, bytes: 10 << 20 });
        let busy = Window { mib_per_second: 1.0, p99_ms: 2.0 };
        assert_eq!(windows_of(&requests, 30), [busy, Window { mib_per_second: 0.0, p99_ms: 10_000.0 }, busy]);
    }
}
