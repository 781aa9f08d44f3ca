//! Packages of npm, for sources that were copied to the directory of the tools.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::workspace::Workspace;

/// As `engines` in each `package.json`. Debian's is too old to run TypeScript, so it is not installed from there.
const NODE_VERSION_MIN: u32 = 26;

/// Returns why this host cannot run the sources; `None` if it can.
pub fn obstacle() -> Option<String> {
    let script = format!("process.exit(parseInt(process.versions.node) >= {NODE_VERSION_MIN} ? 0 : 1)");
    let probe = Command::new("node").args(["--eval", &script]).output();
    if probe.is_ok_and(|probe| probe.status.success()) && run::is_installed("npm") {
        return None;
    }
    Some(format!("Node.js {NODE_VERSION_MIN} or later must be installed, with npm"))
}

/// Installs what the lock file in this directory names, unless that is installed already.
pub fn install(workspace: &Workspace, directory: &Path) -> Result<()> {
    let lock = fs::read(directory.join("package-lock.json"))?;
    let installed_lock = directory.join("node_modules/installed-lock");
    if fs::read(&installed_lock).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    let arguments = ["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"];
    Step::program(workspace, "install the packages of npm", "npm", &arguments).directory(directory).run()?;
    fs::write(&installed_lock, lock).with_context(|| installed_lock.display().to_string())
}
