//! Runs programs with a time limit. Arguments are separated by spaces, so no path of a run has one.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::wait_for;

pub fn parse(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).stdin(Stdio::null());
    command
}

/// Returns what the program prints. The error of a program that fails has all its output.
pub fn run(line: &str) -> Result<String> {
    // Files, because a pipe stays open in a process that cannot be killed.
    let stdout = tempfile::tempfile()?;
    let stderr = tempfile::tempfile()?;
    let child = parse(line).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn();
    let mut child = child.with_context(|| format!("start {line}"))?;
    let status = wait_for(line, || child.try_wait()?.context("it still runs")).inspect_err(|_| _ = child.kill())?;
    let output = text_of(stdout)?;
    ensure!(status.success(), "{line}: {status}: {} {output}", text_of(stderr)?);
    Ok(output)
}

fn text_of(mut file: File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
