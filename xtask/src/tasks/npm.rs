//! Packages of npm, for sources that were copied to the directory of the tools.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::run::Step;
use crate::workspace::Workspace;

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
