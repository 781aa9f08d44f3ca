//! [`Counter`]: the allocations and copies of all processes of a cluster.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

const LIBRARY_SOURCE: &str = include_str!("../examples/counter.rs");

/// It has to live as long as the processes that it counts.
pub struct Counter {
    directory: TempDir,
}

/// Sums since the first process started.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    pub allocations: u64,
    /// Bytes that were copied in user space, in pieces of at least 2 KiB.
    pub copied_bytes: u64,
}

impl Counter {
    /// Compiles the library that counts, which takes a second.
    pub fn new() -> Result<Counter> {
        let counter = Counter { directory: tempfile::Builder::new().prefix("holdfast-").tempdir()? };
        fs::write(counter.path("counts"), [0; 16])?;
        fs::write(counter.path("counter.rs"), LIBRARY_SOURCE)?;
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "--crate-type=cdylib", "-O", "-o"]);
        let output = rustc.args(["counter.so", "counter.rs"].map(|name| counter.path(name))).output();
        let output = output.context("start rustc")?;
        ensure!(output.status.success(), "rustc: {}", String::from_utf8_lossy(&output.stderr));
        Ok(counter)
    }

    /// The variables for the processes to count. They do not poll, because what polling costs depends on the timing.
    pub fn environment(&self) -> [(&'static str, &'static str); 3] {
        let path = |name| &*self.path(name).display().to_string().leak();
        [("LD_PRELOAD", path("counter.so")), ("HOLDFAST_COUNTS", path("counts")), ("HOLDFAST_POLL_MICROSECONDS", "0")]
    }

    pub fn read(&self) -> Result<Counts> {
        let bytes = fs::read(self.path("counts"))?;
        let ([allocations, copied_bytes], []) = bytes.as_chunks() else {
            anyhow::bail!("the counts have another size")
        };
        Ok(Counts { allocations: u64::from_ne_bytes(*allocations), copied_bytes: u64::from_ne_bytes(*copied_bytes) })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

impl Counts {
    /// What was counted since `before`: allocations for each operation, and copies of each byte of its data.
    pub fn each_since(self, before: Counts, operations: u64, bytes_each: u64) -> (f64, f64) {
        let each = |count: u64| count as f64 / operations.max(1) as f64;
        (each(self.allocations - before.allocations), each(self.copied_bytes - before.copied_bytes) / bytes_each as f64)
    }
}
