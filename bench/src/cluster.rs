//! A cluster of `holdfast dev up` with three storage nodes, used as from the command line.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::processes::{Process, Server, output, signal, with_argument};

pub struct Cluster {
    supervisor: Option<Server>,
    holdfast: PathBuf,
    pub dir: PathBuf,
}

impl Cluster {
    /// `dir` does not exist yet. `options`: further ones of `dev up`.
    pub fn start(dir: PathBuf, holdfast: &Path, disk_mib: u64, options: &[&str]) -> Result<Cluster> {
        std::fs::create_dir(&dir)?;
        let log = dir.join("up.log");
        let mut command = Command::new(holdfast);
        command.args(["dev", "up", "--disk-size", &format!("{disk_mib}MiB")]).args(options).arg("--dir").arg(&dir);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut supervisor = command.spawn().with_context(|| holdfast.display().to_string())?;
        let printed = supervisor.stdout.take().context("the output is piped")?;
        let cluster = Cluster { supervisor: Some(Server(supervisor)), holdfast: holdfast.to_owned(), dir };
        let mut first_line = String::new();
        BufReader::new(printed).read_line(&mut first_line)?;
        ensure!(first_line.contains("is up"), "dev up failed: {}", std::fs::read_to_string(log)?.trim());
        Ok(cluster)
    }

    /// Runs a command of holdfast, and returns its output.
    pub fn holdfast(&self, arguments: &[&str]) -> Result<String> {
        output(Command::new(&self.holdfast).arg("--cluster").arg(&self.dir).args(arguments))
    }

    /// The output of `volume get`.
    pub fn seen(&self, volume: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.holdfast(&["volume", "get", volume, "--json"])?)?)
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

    /// The largest figure among the nodes.
    pub fn most_of_a_node(&self, figure: impl Fn(u32) -> Result<f64>) -> Result<f64> {
        self.nodes()?.iter().try_fold(0.0, |most, node| Ok(figure(self.pid(node)?)?.max(most)))
    }

    pub fn processes(&self) -> Result<Vec<Process>> {
        with_argument(&self.dir)
    }

    fn file(&self) -> Result<Value> {
        Ok(serde_json::from_str(&std::fs::read_to_string(self.dir.join("cluster.json"))?)?)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        drop(self.supervisor.take());
        // The agent outlasts its cluster.
        for process in self.processes().unwrap_or_default() {
            let _ = signal("-TERM", process.pid);
        }
    }
}
