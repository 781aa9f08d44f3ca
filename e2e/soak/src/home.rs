//! [`Home`]: the directory of a run, through which its processes communicate.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::SystemTime;

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::command;

/// The record with the number of episodes that have begun.
pub const EPISODES: &str = "episodes";
const FAULTS: &str = "faults.txt";

#[derive(Clone)]
pub struct Home {
    pub directory: PathBuf,
}

impl Home {
    pub fn new(directory: PathBuf) -> Home {
        Home { directory }
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// The files and directories of the cluster and of its standby.
    pub fn cluster_paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        let mut directories = vec![self.directory.join("cluster"), self.directory.join("standby")];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(entry.path());
                }
                paths.push(entry.path());
            }
        }
        paths
    }

    pub fn load<T: DeserializeOwned>(&self, record: &str) -> Result<T> {
        let path = self.path(&format!("{record}.json"));
        Ok(serde_json::from_slice(&fs::read(&path).context(path)?)?)
    }

    /// One line for each check that has failed, which begins with the number of its episode.
    pub fn faults(&self) -> String {
        fs::read_to_string(self.path(FAULTS)).unwrap_or_default()
    }

    /// Replaces a record atomically. Each has one writer at a time.
    pub fn save(&self, record: &str, value: &impl Serialize) -> Result<()> {
        let new_path = self.path(&format!("{record}.new"));
        fs::write(&new_path, serde_json::to_vec(value)?)?;
        Ok(fs::rename(new_path, self.path(&format!("{record}.json")))?)
    }

    /// Makes the run fail at its end.
    pub fn report_fault(&self, fault: &str) -> Result<()> {
        let line = format!("{} {}\n", self.load::<usize>(EPISODES)?, fault.replace('\n', " "));
        self.append_to(FAULTS)?.write_all(line.as_bytes())?;
        note(&format!("FAULT: {fault}"));
        Ok(())
    }

    /// Chooses the program for all commands and daemons from now on.
    pub fn install(&self, program: &Path) -> Result<()> {
        let program = program.canonicalize().with_context(|| program.display().to_string())?;
        symlink(program, self.path("holdfast.new"))?;
        Ok(fs::rename(self.path("holdfast.new"), self.path("holdfast"))?)
    }

    pub fn holdfast(&self, arguments: &str) -> Result<String> {
        command::run(&format!("{} --cluster {} {arguments}", self.path("holdfast"), self.path("cluster")))
    }

    pub fn json(&self, arguments: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.holdfast(&format!("{arguments} --json"))?)?)
    }

    pub fn list(&self, arguments: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.json(arguments)?)?)
    }

    pub fn spawn_daemon(&self, arguments: &[String], log: &str) -> Result<Child> {
        let log = self.append_to(log)?;
        let mut command = command::parse(&self.path("holdfast"));
        Ok(command.args(arguments).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    fn append_to(&self, name: &str) -> Result<File> {
        Ok(File::options().create(true).append(true).open(self.path(name))?)
    }
}

pub fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str> {
    object[field].as_str().with_context(|| format!("{object} must have the text {field}"))
}

/// Prints a line with the time of day in UTC, as in the logs of the cluster.
pub fn note(line: &str) {
    let seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    println!("{:02}:{:02}:{:02} {line}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
}
