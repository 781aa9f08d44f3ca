//! [`Process`]: a process of this host, as `/proc` shows it.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result, ensure};

#[derive(Clone, Debug)]
pub struct Process {
    pub pid: u32,
    /// Without the program.
    pub arguments: Vec<String>,
}

impl Process {
    /// `None` if the process has ended.
    pub fn with_pid(pid: u32) -> Option<Process> {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok().filter(|line| !line.is_empty())?;
        Some(Process { pid, arguments: line.split_terminator('\0').skip(1).map(str::to_owned).collect() })
    }

    /// The first argument, such as `agent`.
    pub fn subcommand(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// The value that follows the first option of this name.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.arguments.iter().skip_while(|argument| *argument != name).nth(1).map(String::as_str)
    }

    pub fn has_option(&self, name: &str, value: &str) -> bool {
        self.arguments.windows(2).any(|pair| pair == [name, value])
    }

    pub fn has_open(&self, file: &str) -> bool {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).any(|target| target == Path::new(file))
    }
}

/// Returns the other processes with an argument that is `directory` or a path below it. That finds daemons too, which
/// are nobody's children.
pub fn processes_naming(directory: &Path) -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let processes = pids.filter(|pid| *pid != std::process::id()).filter_map(Process::with_pid);
    processes.filter(|process| process.arguments.iter().any(|word| Path::new(word).starts_with(directory))).collect()
}

/// Sends a signal, such as `libc::SIGKILL`, to one process.
///
/// # Errors
/// The process has ended.
pub fn signal(pid: u32, signal: libc::c_int) -> Result<()> {
    // To kill(2), 0 means the whole process group.
    ensure!(pid > 1, "there is no process to signal");
    // SAFETY: kill(2) touches no memory.
    match unsafe { libc::kill(libc::pid_t::try_from(pid)?, signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()).with_context(|| format!("signal process {pid}")),
    }
}
