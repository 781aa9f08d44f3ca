//! Replaces all processes of a cluster with those of another program, one after the other, while a writer writes to the
//! device of a volume and verifies the data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use holdfast_e2e::progress::{Progress, now_ms};
use holdfast_testkit_cluster::{Cluster, Process, signal, wait_for};

const VOLUME: &str = "v";
/// Number of writes before the first replacement, and after each one.
const BETWEEN: u64 = 500;

#[derive(Args)]
pub struct Options {
    /// The program that creates the cluster
    #[arg(long, value_name = "PROGRAM")]
    from: PathBuf,
    /// The program that replaces it
    #[arg(long, value_name = "PROGRAM")]
    to: PathBuf,
}

/// # Errors
/// A request of the writer failed, or the writer read wrong data.
pub fn run(options: &Options) -> Result<()> {
    let to = options.to.canonicalize().with_context(|| options.to.display().to_string())?;
    let mut cluster = Cluster::start(&options.from, &["--disk-size", "1GiB"])?;
    cluster.run(&["volume", "create", VOLUME, "--size", "64Mi"])?;
    let device = cluster.run(&["attach", VOLUME, "--device"])?;
    let writer = Writer::start(cluster.dir(), &device)?;
    writer.goes_on()?;
    let begun = now_ms();
    cluster.program = to;
    println!("replaced    longest stall of the writer");
    for node in cluster.nodes()? {
        // The new process ends with the cluster.
        writer.report_stall(&node, || replace_node(&cluster, &node))?;
    }
    writer.report_stall("agent", || replace_agent(&cluster, &device))?;
    writer.report_stall("keeper", || replace_keeper(&cluster))?;
    let ended = now_ms();
    writer.goes_on()?;
    let span = writer.progress().span(begun, ended);
    writer.stop()?;
    // Read everything again, from the nodes.
    cluster.run(&["detach", VOLUME])?;
    let device = cluster.run(&["attach", VOLUME, "--device"])?;
    let reader = Writer::start(cluster.dir(), &device)?;
    reader.goes_on()?;
    reader.stop()?;
    cluster.run(&["detach", VOLUME])?;
    println!("all         {} ms; {} writes, 0 errors", span.gap_ms, span.writes);
    cluster.stop_nodes()?;
    cluster.end_processes(libc::SIGTERM)
}

/// Stops the process of a node, and starts the cluster's present program with the same arguments.
fn replace_node(cluster: &Cluster, node: &str) -> Result<Child> {
    let child = cluster.spawn_node(node, &cluster.take_over_node(node)?)?;
    wait_for(&format!("the replica on {node} is healthy"), || {
        let volume = cluster.json(&["volume", "get", VOLUME, "--json"])?;
        let mut replicas = volume["replicas"].as_array().into_iter().flatten();
        ensure!(replicas.any(|replica| replica["node"] == node && replica["healthy"] == true), "{volume}");
        Ok(())
    })?;
    Ok(child)
}

/// Replaces the agent. Requests to the device wait for the next agent, and the device stays the same.
fn replace_agent(cluster: &Cluster, device: &str) -> Result<()> {
    end(cluster, "agent", libc::SIGTERM)?;
    let now = cluster.run(&["attach", VOLUME, "--device"])?;
    ensure!(now == device, "the device was {device} and is {now}");
    Ok(())
}

/// Kills the keeper. The agent starts another one and passes the device to it.
fn replace_keeper(cluster: &Cluster) -> Result<()> {
    end(cluster, "keeper", libc::SIGKILL)?;
    wait_for("the next keeper has the device", || {
        ensure!(cluster.processes("keeper").iter().any(|keeper| keeper.has_open("/dev/fuse")), "no keeper has it");
        Ok(())
    })
}

fn end(cluster: &Cluster, subcommand: &str, with_signal: libc::c_int) -> Result<()> {
    let processes = cluster.processes(subcommand);
    let [Process { pid, .. }] = processes[..] else { bail!("{} processes {subcommand} run, not one", processes.len()) };
    signal(pid, with_signal)?;
    wait_for(&format!("the {subcommand} shuts down"), || {
        ensure!(Process::with_pid(pid).is_none(), "it is still running");
        Ok(())
    })
}

/// A second process of this program, which writes and verifies. Its log is in the cluster's directory, so it ends
/// with the cluster at the latest.
struct Writer {
    child: Child,
    log: PathBuf,
}

impl Writer {
    fn start(directory: &Path, device: &str) -> Result<Writer> {
        let log = directory.join("writer.log");
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["write", "--path", device, "--log"]).arg(&log);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
        Ok(Writer { child, log })
    }

    fn progress(&self) -> Progress {
        Progress::parse(&fs::read_to_string(&self.log).unwrap_or_default())
    }

    /// Waits until the writer has written more. Returns immediately with the error if the writer failed.
    fn goes_on(&self) -> Result<()> {
        let before = self.progress().acknowledged();
        wait_for("the writer continues", || {
            let progress = self.progress();
            let result = progress.check();
            ensure!(
                result.is_err() || progress.acknowledged() >= before + BETWEEN,
                "write {}",
                progress.acknowledged()
            );
            Ok(result)
        })?
    }

    /// Runs a replacement, and prints the longest stall that the writer had.
    fn report_stall<T>(&self, what: &str, replacement: impl FnOnce() -> Result<T>) -> Result<T> {
        let begun = now_ms();
        let replaced = replacement().with_context(|| format!("replace {what}"))?;
        // The log is slightly behind: a stall is complete only when the log contains a later write.
        let ended = now_ms();
        self.goes_on()?;
        println!("{what:<12}{} ms", self.progress().span(begun, ended).gap_ms);
        Ok(replaced)
    }

    /// Stops the writer. It reads all its data before it exits.
    fn stop(mut self) -> Result<()> {
        signal(self.child.id(), libc::SIGTERM)?;
        let status = self.child.wait()?;
        self.progress().check()?;
        ensure!(status.success(), "the writer: {status}");
        Ok(())
    }
}
