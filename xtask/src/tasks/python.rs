//! Environments of Python, in the directory of the tools.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::tasks::packages;
use crate::tasks::tools::utf8;
use crate::workspace::Workspace;

/// Checks the sources in the current directory, and writes nothing there.
pub const CHECKS: &str = "ruff check --no-cache && ruff format --no-cache --check && mypy --cache-dir /dev/null .";

/// Returns the directory of its programs. `None`: Python is not installed, and cannot be.
pub fn provide(workspace: &Workspace, name: &str, requirements_path: &str) -> Result<Option<PathBuf>> {
    let environment = run::tools_directory(workspace).join(name);
    let (requirements, installed) =
        (fs::read_to_string(workspace.root.join(requirements_path))?, environment.join("requirements.txt"));
    if !fs::read_to_string(&installed).is_ok_and(|installed| installed == requirements) {
        // Debian's python3 cannot create an environment without the package python3-venv.
        let probe = Command::new("python3").args(["-c", "import ensurepip"]).output();
        if !probe.is_ok_and(|probe| probe.status.success()) && !packages::install_named(workspace, &["python3-venv"])? {
            return Ok(None);
        }
        let script =
            r#"python3 -m venv --clear "$0" && "$0/bin/pip" install --quiet --disable-pip-version-check -r "$1""#;
        let arguments = ["-c", script, utf8(&environment)?, requirements_path];
        Step::program(workspace, &format!("install {requirements_path}"), "sh", &arguments).run()?;
        fs::write(&installed, requirements).with_context(|| installed.display().to_string())?;
    }
    Ok(Some(environment.join("bin")))
}
