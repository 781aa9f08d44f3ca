//! Runs the programs that the tasks consist of.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::cargo;
use crate::durations::Durations;
use crate::workspace::Workspace;

static SKIPS: AtomicUsize = AtomicUsize::new(0);

/// A program that a task runs. It runs at the root of the workspace without standard input. Its title is printed first,
/// then its duration, because the whole of the checks has a time limit. If it fails, the error contains its command
/// line.
pub struct Step {
    title: String,
    command: Command,
    durations: Durations,
}

impl Step {
    pub fn cargo<A: AsRef<OsStr>>(workspace: &Workspace, title: &str, arguments: &[A]) -> Step {
        Step::of(workspace, title, cargo::command(), arguments)
    }

    pub fn program<A: AsRef<OsStr>>(
        workspace: &Workspace,
        title: &str,
        program: impl AsRef<OsStr>,
        arguments: &[A],
    ) -> Step {
        Step::of(workspace, title, Command::new(program), arguments)
    }

    fn of<A: AsRef<OsStr>>(workspace: &Workspace, title: &str, mut command: Command, arguments: &[A]) -> Step {
        command
            .args(arguments)
            .current_dir(&workspace.root)
            .env("PATH", path_with_tools(workspace))
            .stdin(Stdio::null());
        Step { title: title.to_owned(), command, durations: Durations::of(&workspace.cache) }
    }

    pub fn env(mut self, variable: &str, value: impl AsRef<OsStr>) -> Step {
        self.command.env(variable, value);
        self
    }

    /// Redirects the program's output to standard error, for tasks whose own output is used by other programs.
    pub fn stdout_to_stderr(mut self) -> Step {
        self.command.stdout(std::io::stderr());
        self
    }

    pub fn stdout_to(mut self, file: File) -> Step {
        self.command.stdout(file);
        self
    }

    /// Runs the program in this directory instead of the root of the workspace.
    pub fn directory(mut self, directory: &Path) -> Step {
        self.command.current_dir(directory);
        self
    }

    pub fn run(mut self) -> Result<()> {
        let last = self.durations.last_seconds(&self.title).map(|seconds| format!(" (last time {seconds} s)"));
        eprintln!("== {}{}", self.title, last.unwrap_or_default());
        let started = Instant::now();
        let status = self.command.status().with_context(|| format!("cannot start {:?}", self.command.get_program()))?;
        if !status.success() {
            bail!("{}: {}: {status}", self.title, self.command_line());
        }
        self.durations.note(&self.title, started.elapsed());
        eprintln!("== {}: {:.0} s", self.title, started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Runs the program without a title, and returns its standard output.
    pub fn output(mut self) -> Result<String> {
        let output = self.command.stderr(Stdio::inherit()).output();
        let output = output.with_context(|| format!("cannot start {:?}", self.command.get_program()))?;
        ensure!(output.status.success(), "{}: {}: {}", self.title, self.command_line(), output.status);
        String::from_utf8(output.stdout).with_context(|| self.command_line())
    }

    /// As [`Step::output`], but a program that fails returns what it has written to standard error.
    pub fn output_or_errors(mut self) -> Result<Result<String, String>> {
        let output = self.command.stdout(Stdio::piped()).output();
        let output = output.with_context(|| format!("cannot start {:?}", self.command.get_program()))?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ok(if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) })
    }

    fn command_line(&self) -> String {
        let program = Path::new(self.command.get_program()).file_name().unwrap_or_default();
        let words: Vec<_> = [program].into_iter().chain(self.command.get_args()).map(OsStr::to_string_lossy).collect();
        words.join(" ")
    }
}

/// Returns the output of git, without the last line break.
pub fn git(workspace: &Workspace, arguments: &[&str]) -> Result<String> {
    Ok(Step::program(workspace, "git", "git", arguments).output()?.trim().to_owned())
}

/// Says that this host cannot run something. In CI that is an error, because nobody reads the output of a run that passes.
pub fn skip(what: &str, obstacle: &str) -> Result<()> {
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false");
    ensure!(!is_ci, "CI must not skip {what}: {obstacle}");
    eprintln!("== skipped: {what}: {obstacle}");
    SKIPS.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// How often this process has called [`skip`].
pub fn skip_count() -> usize {
    SKIPS.load(Ordering::Relaxed)
}

/// Returns whether a directory of this `PATH` contains the program.
pub fn is_in(path: &OsStr, program: &str) -> bool {
    env::split_paths(path).any(|directory| directory.join(program).is_file())
}

/// Returns whether the `PATH` of this process contains the program.
pub fn is_installed(program: &str) -> bool {
    is_in(&env::var_os("PATH").unwrap_or_default(), program)
}

/// Returns why this process is not root; `None` if it is.
pub fn not_root() -> Option<String> {
    match fs::read_to_string("/proc/self/status") {
        Ok(status) if effective_user(&status) == Some(0) => None,
        Ok(_) => Some("the effective user is not root".to_owned()),
        Err(error) => Some(format!("/proc/self/status: {error}")),
    }
}

/// Returns the second number of the `Uid:` line of proc(5), whose numbers are the real, effective, saved and file
/// system user.
fn effective_user(status: &str) -> Option<u32> {
    status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().nth(1)?.parse().ok()
}

/// The directory in which `cargo xtask tools` installs.
pub fn tools_directory(workspace: &Workspace) -> PathBuf {
    workspace.cache.join("tools")
}

/// `PATH` with the installed tools first, so that they replace older versions of the host. The directories of programs such as
/// `mkfs.ext4` come last, because Debian does not include them in the `PATH` of users.
pub fn path_with_tools(workspace: &Workspace) -> OsString {
    let mut path = tools_directory(workspace).join("bin").into_os_string();
    if let Some(rest) = env::var_os("PATH") {
        path.push(":");
        path.push(rest);
    }
    path.push(":/usr/sbin:/sbin");
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effective_user_is_the_second_number() {
        assert_eq!(effective_user("Name:\tx\nUid:\t1000\t0\t1000\t1000\nGid:\t5\t5\t5\t5\n"), Some(0));
        assert_eq!(effective_user("Uid:\t0\t1000\t0\t0\n"), Some(1000));
        assert_eq!(effective_user("Name:\tx\n"), None);
    }
}
