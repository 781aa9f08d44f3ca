//! rbd-mirror in snapshot mode. The benchmark takes the snapshots itself, so Ceph needs no manager for a schedule.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Figures, INTERVAL, LOAD_FOR, POINTS, change_a_hundredth, load, longest_lag, timed, unix_seconds};
use crate::ceph::Ceph;
use crate::fio;
use crate::processes::Server;

const SITES: [&str; 2] = ["a", "b"];
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const COPIED_WITHIN: Duration = Duration::from_secs(600);

pub fn measure(dir: &Path, size_mib: u64) -> Result<Figures> {
    let (a, b) = (Ceph::start(dir.join("a"), size_mib)?, Ceph::start(dir.join("b"), size_mib)?);
    b.run("rbd", &["rm", "bench"])?;
    fio::fill(&a, dir, size_mib)?;
    for (ceph, name) in [&a, &b].into_iter().zip(SITES) {
        ceph.run("rbd", &["mirror", "pool", "enable", "rbd", "image", "--site-name", name])?;
    }
    a.run("rbd", &["mirror", "pool", "peer", "add", "rbd", "client.admin@b"])?;
    b.run("rbd", &["mirror", "pool", "peer", "add", "rbd", "client.admin@a"])?;
    let _daemons = [start_daemon(dir, SITES[0])?, start_daemon(dir, SITES[1])?];
    a.run("rbd", &["mirror", "image", "enable", "bench", "snapshot"])?;
    copy_snapshot(&a, &b)?;

    let mut points = vec![copy_snapshot(&a, &b)?];
    thread::scope(|scope| {
        let load = scope.spawn(|| load(&a, dir, size_mib, LOAD_FOR));
        for _ in 0..POINTS {
            let due = points[points.len() - 1].0 + INTERVAL.as_secs_f64();
            thread::sleep(Duration::from_secs_f64((due - unix_seconds()).max(0.0)));
            points.push(copy_snapshot(&a, &b)?);
        }
        load.join().expect("the thread does not panic")
    })?;

    copy_snapshot(&a, &b)?;
    b.run("rbd", &["mirror", "image", "promote", "--force", "bench"])?;
    change_a_hundredth(&a, dir, size_mib)?;
    let (_, failback_seconds) = timed(|| {
        a.run("rbd", &["mirror", "image", "demote", "bench"])?;
        a.run("rbd", &["mirror", "image", "resync", "bench"])?;
        copy_snapshot(&b, &a)
    })?;
    Ok(Figures { lag_seconds: longest_lag(&points), failback_seconds })
}

/// It finds the other site by the name of its directory.
fn start_daemon(dir: &Path, site: &str) -> Result<Server> {
    let log = File::create(dir.join(format!("rbd-mirror-{site}.log")))?;
    let mut command = Command::new("rbd-mirror");
    command.args(["-f", "--cluster", site, "--id", "admin"]).env("CEPH_CONF", dir.join("$cluster/ceph.conf"));
    let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
    Ok(Server(child.context("start rbd-mirror; apt-get install rbd-mirror")?))
}

/// Takes a snapshot, and waits until the other site has it. Returns both instants.
fn copy_snapshot(from: &Ceph, to: &Ceph) -> Result<(f64, f64)> {
    let (taken, until) = (unix_seconds(), Instant::now() + COPIED_WITHIN);
    let printed = from.run("rbd", &["mirror", "image", "snapshot", "bench"])?;
    let id: u64 =
        printed.split_whitespace().last().unwrap_or_default().parse().context("rbd has printed no snapshot")?;
    loop {
        // The image is missing while it is created anew.
        let listed = to.run("rbd", &["snap", "ls", "--all", "--format", "json", "bench"]).unwrap_or_default();
        let listed: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
        if listed.iter().any(|of| of["namespace"]["primary_snap_id"] == id && of["namespace"]["complete"] == true) {
            return Ok((taken, unix_seconds()));
        }
        ensure!(Instant::now() < until, "rbd-mirror has not copied a snapshot within {COPIED_WITHIN:?}");
        thread::sleep(POLL_INTERVAL);
    }
}
