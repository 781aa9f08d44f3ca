//! Processor time and memory of processes and of the host, from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, processes_naming, signal};

/// Unit of processor time in `/proc`, on every architecture that Linux runs on.
const TICKS_PER_SECOND: f64 = 100.0;
/// A quiet host uses less than this many processors for this long. The heartbeats of idle clusters stay below it.
const QUIET_PROCESSORS_MAX: f64 = 0.25;
const QUIET_FOR: Duration = Duration::from_millis(500);
const QUIET_WITHIN: Duration = Duration::from_secs(60);

/// A process of a target.
#[derive(Clone, Debug)]
pub struct Process {
    pub name: String,
    pub pid: u32,
}

/// Seconds of processor time since an unspecified start. Only differences are meaningful.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Processor time of the target's own processes.
    pub own: f64,
    /// Processor time of the whole host, including the load and the kernel.
    pub host: f64,
    /// How often the threads of the host have slept and were woken, those of the kernel included. A thread that has
    /// ended does not count.
    pub wake_ups: u64,
}

impl Usage {
    pub fn now(processes: &[Process]) -> Result<Usage> {
        let mut own = 0.0;
        for process in processes {
            own +=
                seconds(Path::new(&format!("/proc/{}", process.pid))).context("a process of the target has ended")?;
        }
        let stat = fs::read_to_string("/proc/stat").context("/proc/stat")?;
        let line = stat.lines().next().context("/proc/stat")?;
        let ticks: Vec<f64> = line.split_whitespace().skip(1).filter_map(|ticks| ticks.parse().ok()).collect();
        // user nice system IDLE IOWAIT irq softirq
        let host = [0, 1, 2, 5, 6].iter().filter_map(|column| ticks.get(*column)).sum::<f64>();
        Ok(Usage { own, host: host / TICKS_PER_SECOND, wake_ups: wake_ups()? })
    }

    pub fn since(&self, before: &Usage) -> Usage {
        let wake_ups = self.wake_ups.saturating_sub(before.wake_ups);
        Usage { own: self.own - before.own, host: self.host - before.host, wake_ups }
    }
}

/// Waits until the work that a target does after its answers has ended, so that it does not slow the next one.
pub fn wait_until_quiet() -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < QUIET_WITHIN {
        let before = Usage::now(&[])?;
        std::thread::sleep(QUIET_FOR);
        if Usage::now(&[])?.since(&before).host < QUIET_PROCESSORS_MAX * QUIET_FOR.as_secs_f64() {
            return Ok(());
        }
    }
    eprintln!("warning: the host is still busy after {} s; measuring anyway", QUIET_WITHIN.as_secs());
    Ok(())
}

/// Processor time of each thread of these processes, by its directory.
pub fn thread_seconds(pids: &[u32]) -> BTreeMap<PathBuf, f64> {
    let threads = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten());
    threads.filter_map(|thread| Some((thread.path(), seconds(&thread.path())?))).collect()
}

pub fn seconds(process_or_thread: &Path) -> Option<f64> {
    let stat = fs::read_to_string(process_or_thread.join("stat")).ok()?;
    // The name in parentheses can contain any characters. User and system time are the 12th and 13th field after it.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2).flat_map(str::parse::<f64>);
    Some(ticks.sum::<f64>() / TICKS_PER_SECOND)
}

fn wake_ups() -> Result<u64> {
    let processes = fs::read_dir("/proc").context("/proc")?.flatten();
    let processes =
        processes.filter(|entry| entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok()));
    let threads =
        processes.flat_map(|process| fs::read_dir(process.path().join("task")).into_iter().flatten().flatten());
    Ok(threads.filter_map(|thread| status_number(&thread.path(), "voluntary_ctxt_switches:")).sum())
}

/// Resident memory in MiB.
pub fn resident_mib(pid: u32) -> Result<f64> {
    memory_mib(pid, "VmRSS:")
}

/// Resident memory in MiB, with a page that several processes have, such as one of their program, divided among them.
pub fn proportional_mib(pid: u32) -> Option<f64> {
    Some(number_in(Path::new(&format!("/proc/{pid}/smaps_rollup")), "Pss:")? as f64 / 1024.0)
}

/// The most resident memory that the process has had, in MiB.
pub fn peak_mib(pid: u32) -> Result<f64> {
    memory_mib(pid, "VmHWM:")
}

fn memory_mib(pid: u32, field: &str) -> Result<f64> {
    let kib = status_number(Path::new(&format!("/proc/{pid}")), field).context("a process of the target has ended")?;
    Ok(kib as f64 / 1024.0)
}

fn status_number(process: &Path, field: &str) -> Option<u64> {
    number_in(&process.join("status"), field)
}

fn number_in(file: &Path, field: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
}

/// Runs a program to its end, and returns its output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("start {:?}", command.get_program()))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

/// A server, which is asked to end when this is dropped.
pub struct Server(pub Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = signal(self.0.id(), libc::SIGTERM);
        let _ = self.0.wait();
    }
}

/// The supervisor, the nodes and the agents of a cluster.
pub fn of_cluster(cluster: &Cluster) -> Vec<Process> {
    let processes = processes_naming(cluster.dir()).into_iter();
    processes.map(|process| Process { name: process.subcommand().to_owned(), pid: process.pid }).collect()
}
