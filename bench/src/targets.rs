//! The targets to measure. Each starts the processes that it needs, and stops them when it is dropped.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::processes::{Process, resident_mib, signal, with_argument};

const START_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub trait Target {
    fn name(&self) -> &'static str;

    /// Returns the options with which fio accesses the target, with `depth` requests at a time.
    fn fio(&self, depth: u32) -> Vec<String>;

    /// Returns the processes of the target, without the load and the kernel.
    fn processes(&self) -> Result<Vec<Process>>;
}

/// A file on the local disk, accessed without the page cache.
pub struct Local {
    file: PathBuf,
}

impl Local {
    pub fn start(dir: &Path) -> Local {
        Local { file: dir.join("local.img") }
    }
}

impl Target for Local {
    fn name(&self) -> &'static str {
        "local disk"
    }

    fn fio(&self, depth: u32) -> Vec<String> {
        // With one durable write at a time, plain system calls are fastest: for asynchronous writes, the kernel hands
        // the sync to a worker thread.
        let engine = if depth == 1 { "psync" } else { "libaio" };
        let file = format!("--filename={}", self.file.display());
        vec![format!("--ioengine={engine}"), "--direct=1".into(), "--sync=dsync".into(), file]
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(Vec::new())
    }
}

/// nbdkit over a Unix socket: one copy of the data in a file, with every write forced to the disk.
pub struct Nbdkit {
    process: Child,
    socket: PathBuf,
}

impl Nbdkit {
    pub fn start(dir: &Path, size_mib: u64) -> Result<Nbdkit> {
        let image = dir.join("nbdkit.img");
        File::create(&image)?.set_len(size_mib << 20)?;
        let socket = dir.join("nbdkit.sock");
        let process = Command::new("nbdkit")
            .args(["--foreground", "--unix"])
            .arg(&socket)
            .args(["--filter=fua", "file"])
            .arg(&image)
            .arg("fuamode=force")
            .stdin(Stdio::null())
            .spawn()
            .context("start nbdkit")?;
        let nbdkit = Nbdkit { process, socket };
        wait_for("the socket of nbdkit", || nbdkit.socket.exists())?;
        Ok(nbdkit)
    }
}

impl Target for Nbdkit {
    fn name(&self) -> &'static str {
        "nbdkit, 1 copy"
    }

    fn fio(&self, _depth: u32) -> Vec<String> {
        over_nbd(&self.socket)
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(vec![Process { name: "nbdkit".into(), pid: self.process.id() }])
    }
}

impl Drop for Nbdkit {
    fn drop(&mut self) {
        shut_down(&mut self.process);
    }
}

/// A volume with three replicas on three storage nodes of this host, attached by the agent.
pub struct Volume {
    name: &'static str,
    supervisor: Child,
    holdfast: PathBuf,
    dir: PathBuf,
    socket: PathBuf,
}

impl Volume {
    /// `name` is the name in the report. `dir` is a directory that does not exist yet.
    pub fn start(name: &'static str, dir: PathBuf, holdfast: &Path, size_mib: u64) -> Result<Volume> {
        let volume = Volume::cluster(name, dir, holdfast, 2 * size_mib + 1024)?;
        volume.create(size_mib, &[], &[]).map(|()| volume)
    }

    pub fn encrypted(name: &'static str, dir: PathBuf, holdfast: &Path, size_mib: u64) -> Result<Volume> {
        let key = dir.join("wrapping.key").display().to_string();
        let volume = Volume::cluster(name, dir, holdfast, 2 * size_mib + 1024)?;
        volume.holdfast(&["backup", "key", "new", "--output", &key])?;
        volume.create(size_mib, &["--encrypt"], &["--wrapping-key", &key]).map(|()| volume)
    }

    fn cluster(name: &'static str, dir: PathBuf, holdfast: &Path, disk_mib: u64) -> Result<Volume> {
        std::fs::create_dir(&dir)?;
        let log = File::create(dir.join("up.log"))?;
        let mut supervisor = Command::new(holdfast)
            .args(["dev", "up", "--disk-size"])
            .arg(format!("{disk_mib}MiB"))
            .arg("--dir")
            .arg(&dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .with_context(|| holdfast.display().to_string())?;
        let mut first_line = String::new();
        let output = supervisor.stdout.take().context("the output is piped")?;
        let (socket, holdfast) = (dir.join("volume.sock"), holdfast.to_owned());
        let volume = Volume { name, supervisor, holdfast, socket, dir: dir.clone() };
        BufReader::new(output).read_line(&mut first_line)?;
        ensure!(
            first_line.contains("is up"),
            "dev up printed {first_line:?}; its log is {}",
            dir.join("up.log").display()
        );
        Ok(volume)
    }

    fn create(&self, size_mib: u64, options: &[&str], keys: &[&str]) -> Result<()> {
        self.holdfast(&[&["volume", "create", "bench", "--size", &format!("{size_mib}MiB")], options, keys].concat())?;
        let socket = self.socket.to_str().context("the path of the directory is not UTF-8")?;
        self.holdfast(&[&["attach", "bench", "--nbd-socket", socket], keys].concat()).map(drop)
    }

    /// Returns the resident memory of each process, in MiB.
    pub fn memory(&self) -> Result<Vec<(String, f64)>> {
        let processes = self.processes()?;
        processes.into_iter().map(|process| Ok((process.name, resident_mib(process.pid)?))).collect()
    }

    /// The names of the nodes.
    pub fn nodes(&self) -> Result<Vec<String>> {
        let file = self.file()?;
        let nodes = file["nodes"].as_array().context("nodes")?.iter();
        nodes.map(|node| Ok(node["name"].as_str().context("a name")?.to_owned())).collect()
    }

    pub fn pid(&self, name: &str) -> Result<u32> {
        let file = self.file()?;
        let node = file["nodes"].as_array().and_then(|nodes| nodes.iter().find(|node| node["name"] == name));
        let pid = node.and_then(|node| node["pid"].as_u64()).filter(|pid| *pid > 1);
        Ok(u32::try_from(pid.with_context(|| format!("{name} is not running"))?)?)
    }

    /// Returns the output of `volume get`.
    pub fn seen(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.holdfast(&["volume", "get", "bench", "--json"])?)?)
    }

    fn file(&self) -> Result<Value> {
        Ok(serde_json::from_str(&std::fs::read_to_string(self.dir.join("cluster.json"))?)?)
    }

    /// Runs a holdfast command and returns its output.
    pub fn holdfast(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.holdfast);
        command.arg("--cluster").arg(&self.dir).args(arguments).stdin(Stdio::null()).stderr(Stdio::inherit());
        let output = command.output().with_context(|| self.holdfast.display().to_string())?;
        ensure!(output.status.success(), "holdfast {}: {}", arguments.join(" "), output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Target for Volume {
    fn name(&self) -> &'static str {
        self.name
    }

    fn fio(&self, _depth: u32) -> Vec<String> {
        over_nbd(&self.socket)
    }

    fn processes(&self) -> Result<Vec<Process>> {
        with_argument(&self.dir)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The agent continues to run without clients and without the cluster until the volume is detached.
        if let Err(error) = self.holdfast(&["detach", "bench"]) {
            eprintln!("{error:#}");
        }
        shut_down(&mut self.supervisor);
        for process in self.processes().unwrap_or_default() {
            let _ = signal("-TERM", process.pid);
        }
    }
}

fn over_nbd(socket: &Path) -> Vec<String> {
    vec!["--ioengine=nbd".into(), format!("--uri=nbd+unix:///?socket={}", socket.display())]
}

fn shut_down(process: &mut Child) {
    let _ = signal("-TERM", process.id());
    let _ = process.wait();
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let until = Instant::now() + START_WITHIN;
    while !condition() {
        if Instant::now() > until {
            bail!("{what} does not exist after {} s", START_WITHIN.as_secs());
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
