//! Runs fio and reads its results.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::jobs::{Direction, Job};
use crate::targets::Target;

const FILL_DEPTH: u32 = 8;

/// The result of one job on one target.
#[derive(Clone, Debug)]
pub struct Measurement {
    pub operations: u64,
    /// Operations per second.
    pub rate: f64,
    pub bytes_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub longest_us: f64,
    /// How often fio itself gave up the processor.
    pub switches: u64,
}

pub struct LoggedRequest {
    /// Since the start of the job.
    pub ended_ms: u64,
    pub latency_ns: u64,
    pub bytes: u64,
}

/// # Errors
/// A program is missing. The error names the packages to install.
pub fn require(programs: &[&str]) -> Result<()> {
    for program in programs {
        let started = Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        ensure!(started.is_ok(), "{program} is not installed: apt-get install {}", programs.join(" "));
    }
    Ok(())
}

/// Writes every byte of the target once, so that later measurements neither allocate space nor read unwritten blocks.
/// Returns the bytes per second.
pub fn fill(target: &dyn Target, dir: &Path, size_mib: u64) -> Result<f64> {
    let arguments = ["--rw=write", "--bs=1m", "--refill_buffers"].map(str::to_owned);
    fio(target, dir, size_mib, FILL_DEPTH, &arguments)?["write"]["bw_bytes"]
        .as_f64()
        .context("fio's report has no bandwidth")
}

/// Writes 4 KiB at the start of every `stride_mib`.
pub fn scatter(target: &dyn Target, dir: &Path, size_mib: u64, stride_mib: u64) -> Result<()> {
    let (skip, count) = (stride_mib * 1024 - 4, size_mib / stride_mib);
    let arguments = [
        format!("--rw=write:{skip}k"),
        format!("--io_size={}k", count * 4),
        "--bs=4k".into(),
        "--refill_buffers".into(),
    ];
    fio(target, dir, size_mib, 32, &arguments).map(|_| ())
}

pub fn run(target: &dyn Target, job: &Job, dir: &Path, size_mib: u64, length: Duration) -> Result<Measurement> {
    let arguments = [
        format!("--rw={}", job.pattern),
        format!("--bs={}k", job.block_kib),
        format!("--runtime={}", length.as_secs()),
        "--time_based".to_owned(),
        "--randrepeat=0".to_owned(),
        "--norandommap".to_owned(),
        "--refill_buffers".to_owned(),
    ];
    let report = fio(target, dir, size_mib, job.depth, &arguments)?;
    let part = match job.direction {
        Direction::Read => &report["read"],
        Direction::Write => &report["write"],
    };
    let number = |value: &Value, what: &str| value.as_f64().with_context(|| format!("fio's report has no {what}"));
    let percentile = |rank: &str| number(&part["clat_ns"]["percentile"][rank], "latencies").map(|ns| ns / 1000.0);
    Ok(Measurement {
        operations: part["total_ios"].as_u64().context("fio's report has no operations")?,
        rate: number(&part["iops"], "rate")?,
        bytes_per_second: number(&part["bw_bytes"], "bandwidth")?,
        p50_us: percentile("50.000000")?,
        p99_us: percentile("99.000000")?,
        longest_us: number(&part["clat_ns"]["max"], "latencies")? / 1000.0,
        switches: report["ctx"].as_u64().unwrap_or(0),
    })
}

/// Runs a job whose options are all given, and returns its reads and writes per second.
pub fn rate(target: &dyn Target, dir: &Path, size_mib: u64, options: &str) -> Result<f64> {
    let report = fio(target, dir, size_mib, 1, &options.split(' ').map(str::to_owned).collect::<Vec<_>>())?;
    ["read", "write"].into_iter().map(|way| report[way]["iops"].as_f64().context("fio's report has no rate")).sum()
}

/// As [`rate`], and returns the 99th percentile of the latency of the writes, in microseconds.
pub fn p99_of_writes(target: &dyn Target, dir: &Path, size_mib: u64, options: &str) -> Result<f64> {
    let report = fio(target, dir, size_mib, 1, &options.split(' ').map(str::to_owned).collect::<Vec<_>>())?;
    Ok(report["write"]["clat_ns"]["percentile"]["99.000000"].as_f64().context("fio's report has no latencies")?
        / 1000.0)
}

/// As [`rate`], and returns every request.
pub fn log_requests(target: &dyn Target, dir: &Path, size_mib: u64, options: &str) -> Result<Vec<LoggedRequest>> {
    let mut arguments: Vec<_> = options.split(' ').map(str::to_owned).collect();
    arguments.push(format!("--write_lat_log={}", dir.join("requests").display()));
    fio(target, dir, size_mib, 1, &arguments)?;
    let log = std::fs::read_to_string(dir.join("requests_clat.1.log")).context("read fio's log")?;
    let parse = |line: &str| match line.split(", ").map_while(|field| field.parse().ok()).collect::<Vec<u64>>()[..] {
        [ended_ms, latency_ns, _direction, bytes, ..] => Ok(LoggedRequest { ended_ms, latency_ns, bytes }),
        _ => bail!("fio's log has an unknown line: {line}"),
    };
    log.lines().map(parse).collect()
}

/// Runs one job and returns its report.
fn fio(target: &dyn Target, dir: &Path, size_mib: u64, depth: u32, arguments: &[String]) -> Result<Value> {
    let output = dir.join("fio.json");
    let mut command = Command::new("fio");
    command.args(["--name=bench", "--output-format=json", "--group_reporting"]);
    command.arg(format!("--output={}", output.display())).arg(format!("--size={size_mib}m"));
    command
        .envs(target.environment())
        .arg(format!("--iodepth={depth}"))
        .args(target.fio(depth))
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    let status = command.status().context("start fio")?;
    let text = std::fs::read_to_string(&output).context("read fio's report")?;
    let (warnings, report) = split_output(&text)?;
    let errors = report["jobs"][0]["error"].as_i64();
    if !status.success() || errors != Some(0) {
        bail!("fio on {}: {status}, error {errors:?}: {warnings}", target.name());
    }
    Ok(report["jobs"][0].clone())
}

/// Splits what fio printed into its warnings and the report that follows them.
pub fn split_output(text: &str) -> Result<(&str, Value)> {
    let start = text.find('{').with_context(|| format!("fio printed no report: {}", text.trim()))?;
    Ok((text[..start].trim(), serde_json::from_str(&text[start..]).context("read fio's report")?))
}
