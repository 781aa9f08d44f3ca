//! [`History`]: how each suite ended when it last ran with this target directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
pub struct History {
    #[serde(skip)]
    path: PathBuf,
    /// The number of the present run, counted from 1.
    pub run: u64,
    suites: BTreeMap<String, LastRun>,
}

#[derive(Deserialize, Serialize)]
pub struct LastRun {
    pub run: u64,
    pub commit: String,
    pub has_passed: bool,
}

impl History {
    /// Begins the next run. Without a readable file, no suite has run yet.
    pub fn open(target: &Path) -> History {
        let path = target.join("suites.json");
        let stored: History = serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        History { path, run: stored.run + 1, suites: stored.suites }
    }

    pub fn last_run(&self, suite: &str) -> Option<&LastRun> {
        self.suites.get(suite)
    }

    /// The commit at which any suite ran last.
    pub fn last_commit(&self) -> Option<&str> {
        self.suites.values().max_by_key(|last| last.run).map(|last| last.commit.as_str())
    }

    pub fn record(&mut self, suite: &str, commit: &str, has_passed: bool) -> Result<()> {
        self.suites.insert(suite.to_owned(), LastRun { run: self.run, commit: commit.to_owned(), has_passed });
        fs::write(&self.path, serde_json::to_vec_pretty(self)?).with_context(|| self.path.display().to_string())
    }
}
