//! What a target is, and the two that need no cluster.
//! Each target starts the processes that it needs, and stops them when it is dropped.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use holdfast_testkit_cluster::wait_for;

use crate::processes::{Process, Server};

pub trait Target {
    fn name(&self) -> &'static str;

    /// Returns the options with which fio accesses the target, with `depth` requests at a time.
    fn fio(&self, depth: u32) -> Vec<String>;

    /// Variables that fio needs for it.
    fn environment(&self) -> Option<(&'static str, PathBuf)> {
        None
    }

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
        durable_file(&self.file, depth)
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(Vec::new())
    }
}

/// nbdkit over a Unix socket: one copy of the data in a file, with every write forced to the disk.
pub struct Nbdkit {
    process: Server,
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
            .context("start nbdkit; apt-get install nbdkit")?;
        let nbdkit = Nbdkit { process: Server(process), socket };
        wait_for("nbdkit has its socket", || Ok(nbdkit.socket.metadata()?))?;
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
        Ok(vec![Process { name: "nbdkit".into(), pid: self.process.0.id() }])
    }
}

pub fn durable_file(file: &Path, depth: u32) -> Vec<String> {
    // With one durable write at a time, plain system calls are fastest: for asynchronous writes, the kernel hands the
    // sync to a worker thread.
    let engine = if depth == 1 { "psync" } else { "libaio" };
    vec![
        format!("--ioengine={engine}"),
        "--direct=1".into(),
        "--sync=dsync".into(),
        format!("--filename={}", file.display()),
    ]
}

pub fn over_nbd(socket: &Path) -> Vec<String> {
    vec!["--ioengine=nbd".into(), format!("--uri=nbd+unix:///?socket={}", socket.display())]
}
