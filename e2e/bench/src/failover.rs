//! `--failover`: fio writes, reads back and verifies data. Meanwhile, each node in turn is killed and restarted; in a
//! second run, each node in turn is stopped for ten seconds. For each fault, the report shows the role of the node and
//! the longest stall, that is, the longest time without an answer.
//!
//! Errors and wrong data fail the run. A person has to judge the stalls, because they also depend on the other load of
//! the host.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::signal;
use serde_json::Value;

use crate::targets::Target;
use crate::volume::{Access, NAME, Volume};

const DEPTH: u32 = 16;
/// Time from the start to the first fault, and from the end of a fault to the next. A restarted node catches up within
/// it.
const CALM: Duration = Duration::from_secs(8);
/// Duration of a fault. A killed node is restarted after two seconds.
const AWAY: Duration = Duration::from_secs(10);

/// A replica that lacks more entries than this is behind. Fewer can be in flight.
const BEHIND_MAX: u64 = 256;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stop,
}

struct FaultRecord {
    /// Time of the fault in milliseconds since 1970, as in fio's log.
    at: u64,
    node: String,
    led: bool,
    /// Replicas that were behind just before the fault.
    behind: Vec<String>,
}

/// `rate_mib` is the maximum write rate in MiB/s.
pub fn run(dir: &Path, holdfast: &Path, size_mib: u64, rate_mib: Option<u64>) -> Result<()> {
    let volume = Volume::start("volume", Access::Socket, dir, holdfast, size_mib)?;
    for fault in [Fault::Kill, Fault::Stop] {
        let (faults, report, answered) = under_load(&volume, dir, size_mib, rate_mib, fault)?;
        let operations = |way: &str| report[way]["total_ios"].as_u64().unwrap_or(0);
        println!("{fault:?}: {} writes, {} verified reads, no error", operations("write"), operations("read"));
        println!("  before the first fault: longest stall {} ms", longest_stall(&answered, 0, faults[0].at));
        for (number, one) in faults.iter().enumerate() {
            let until = faults.get(number + 1).map_or(u64::MAX, |next| next.at);
            let limit = match (fault, one.led) {
                (Fault::Kill, true) => 1000,
                (Fault::Stop, true) => 1500,
                (_, false) => 100,
            };
            let stall = longest_stall(&answered, one.at, until);
            let role = if one.led { "leader" } else { "follower" };
            let verdict = if stall <= limit { "within" } else { "OVER" };
            println!("  {} ({role}): longest stall {stall} ms, {verdict} {limit}", one.node);
            for behind in &one.behind {
                println!("    at the time of the fault, {behind}");
            }
        }
    }
    Ok(())
}

/// Returns the faults, fio's report, and the times at which requests were answered.
fn under_load(
    volume: &Volume,
    dir: &Path,
    size_mib: u64,
    rate_mib: Option<u64>,
    fault: Fault,
) -> Result<(Vec<FaultRecord>, Value, Vec<u64>)> {
    let nodes = volume.cluster.nodes()?;
    let length = CALM + (CALM + AWAY) * nodes.len() as u32;
    let (output, log) = (dir.join("failover.json"), dir.join("failover"));
    let mut command = Command::new("fio");
    command.args(["--name=failover", "--output-format=json", "--rw=randwrite", "--bsrange=4k-256k", "--time_based"]);
    // Written blocks are read back and verified during the run, and the rest of them at the end.
    command.args(["--verify=crc32c", "--verify_fatal=1", "--verify_backlog=256", "--serialize_overlap=1"]);
    command.args(["--randrepeat=0", "--log_unix_epoch=1"]);
    command.arg(format!("--runtime={}", length.as_secs())).arg(format!("--size={size_mib}m"));
    command.arg(format!("--iodepth={DEPTH}")).args(volume.fio(DEPTH));
    command.args(rate_mib.map(|rate| format!("--rate=,{rate}m")));
    command.arg(format!("--output={}", output.display())).arg(format!("--write_lat_log={}", log.display()));
    let mut fio = command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).spawn().context("start fio")?;
    let mut faults = Vec::new();
    for node in nodes {
        sleep(CALM);
        ensure!(fio.try_wait()?.is_none(), "fio ended early: {}", std::fs::read_to_string(&output)?);
        let seen = volume.cluster.json(&["volume", "get", NAME, "--json"])?;
        let pid = volume.cluster.pid(&node)?;
        let leader = seen["leader"].as_str().context("the volume has no leader")?;
        let behind = behind(&seen);
        let at = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?.as_millis() as u64;
        faults.push(FaultRecord { at, led: leader == node, node, behind });
        match fault {
            Fault::Kill => {
                signal(pid, libc::SIGKILL)?;
                sleep(AWAY);
            }
            Fault::Stop => {
                signal(pid, libc::SIGSTOP)?;
                sleep(AWAY);
                signal(pid, libc::SIGCONT)?;
            }
        }
    }
    let status = fio.wait()?;
    let text = std::fs::read_to_string(&output).context("read fio's report")?;
    let (warnings, report) = crate::fio::split_output(&text)?;
    let job = report["jobs"][0].clone();
    ensure!(status.success() && job["error"] == 0, "fio: {status}, error {}: {warnings}", job["error"]);
    Ok((faults, job, answers(&log.with_file_name("failover_clat.1.log"))?))
}

fn behind(volume: &Value) -> Vec<String> {
    let replicas = volume["replicas"].as_array().map(Vec::as_slice).unwrap_or_default();
    let index = |replica: &Value| replica["flushed"].as_u64().unwrap_or(0);
    let last = replicas.iter().map(index).max().unwrap_or(0);
    let lags = |replica: &&Value| replica["healthy"] != true || index(replica) + BEHIND_MAX < last;
    let describe = |replica: &Value| {
        let reason = replica["reason"].as_str().unwrap_or("behind");
        format!("{} had {} of {last} entries: {reason}", replica["node"], index(replica))
    };
    replicas.iter().filter(lags).map(describe).collect()
}

/// Reads the times of all answers. Each line of the log is `time, latency, direction, length, …`.
fn answers(log: &Path) -> Result<Vec<u64>> {
    let text = std::fs::read_to_string(log).with_context(|| log.display().to_string())?;
    let mut answers: Vec<u64> = text.lines().filter_map(|line| line.split(',').next()?.trim().parse().ok()).collect();
    // The log contains all reads first, then all writes.
    answers.sort_unstable();
    ensure!(!answers.is_empty(), "{} contains no answers", log.display());
    Ok(answers)
}

/// Returns the longest time without an answer that ended in `[from, until)`. Time before `from` does not count.
fn longest_stall(answers: &[u64], from: u64, until: u64) -> u64 {
    let gaps = answers.windows(2).filter(|pair| (from..until).contains(&pair[1]));
    gaps.map(|pair| pair[1] - pair[0].max(from)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_for_the_fault_before_its_end() {
        let answers = [100, 110, 150, 900, 905];
        assert_eq!(longest_stall(&answers, 0, 200), 40);
        assert_eq!(longest_stall(&answers, 160, 1000), 740);
        assert_eq!(longest_stall(&answers, 1000, 2000), 0);
    }
}
