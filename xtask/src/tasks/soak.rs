//! `cargo xtask soak`: builds the soak, and a release of `holdfast` unless a program is given, and runs it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{Step, path_with_tools};
use crate::tasks::packages;
use crate::workspace::Workspace;

pub fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let has_option = |name: &str| arguments.iter().any(|word| word.to_string_lossy().split('=').next() == Some(name));
    Step::cargo(workspace, "build the soak", &["build", "--quiet", "--locked", "-p", "holdfast-soak"]).run()?;
    let mut command = Command::new(workspace.target.join("debug/holdfast-soak"));
    command.args(arguments).env("PATH", path_with_tools(workspace));
    if !has_option("--help") && !has_option("-h") {
        packages::install(workspace)?;
        if !has_option("--program") {
            Step::cargo(workspace, "build holdfast", &["build", "--locked", "--release", "-p", "holdfast-ctl"])
                .run()?;
            command.arg("--program").arg(workspace.target.join("release/holdfast"));
        }
    }
    // It replaces this process, so that it gets all signals, and the shell waits until it has cleaned up.
    Err(command.exec()).context("start the soak")
}
