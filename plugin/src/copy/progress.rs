//! [`Progress`]: how far a copy is. Its pod prints that as lines of JSON, and the command reads the last one.

use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const LINE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// It rises also with work that has no bytes, so that the command can distinguish that from a hang.
    pub updates: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Listing,
    Copying,
    Verifying,
}

pub struct Reporter<'a> {
    progress: Progress,
    printed_at: Instant,
    print: Box<dyn FnMut(&str) + 'a>,
}

impl<'a> Reporter<'a> {
    pub fn new(print: impl FnMut(&str) + 'a) -> Reporter<'a> {
        Reporter { progress: Progress::default(), printed_at: Instant::now(), print: Box::new(print) }
    }

    pub fn done_bytes(&self) -> u64 {
        self.progress.done_bytes
    }

    pub fn begin(&mut self, stage: Stage, total_bytes: u64) {
        self.progress = Progress { stage, done_bytes: 0, total_bytes, updates: self.progress.updates + 1 };
        self.print_line();
    }

    pub fn advance(&mut self, bytes: u64) {
        self.progress.done_bytes += bytes;
        self.progress.updates += 1;
        if self.printed_at.elapsed() >= LINE_INTERVAL {
            self.print_line();
        }
    }

    fn print_line(&mut self) {
        self.printed_at = Instant::now();
        (self.print)(&serde_json::to_string(&self.progress).expect("numbers and names are valid JSON"));
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Stage::Listing => "listing the files",
            Stage::Copying => "copying",
            Stage::Verifying => "verifying",
        })
    }
}
