//! Environments of Python, in the directory of the tools.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::workspace::Workspace;

/// Checks the sources in the current directory, and writes nothing there.
pub const CHECKS: &str = "ruff check --no-cache && ruff format --no-cache --check && mypy --cache-dir /dev/null .";
pub const OBSTACLE: &str = "python3 must be Python 3.15 or later, with the module ensurepip";
/// The version of `.python-version`. Debian's is older, so it is not installed from there.
const PROBE: &str = "import ensurepip, sys; sys.exit(sys.version_info < (3, 15))";

/// Returns the directory of its programs; `None`, after a message, if the host has no such Python.
pub fn provide(workspace: &Workspace, name: &str, requirements_path: &str) -> Result<Option<PathBuf>> {
    let environment = run::tools_directory(workspace).join(name);
    // The probe is part of the record, so that an environment of an older Python is replaced.
    let requirements = format!("# {PROBE}\n{}", fs::read_to_string(workspace.root.join(requirements_path))?);
    let installed = environment.join("requirements.txt");
    if !fs::read_to_string(&installed).is_ok_and(|installed| installed == requirements) {
        let probe = Command::new("python3").args(["-c", PROBE]).current_dir(&workspace.root).output();
        if !probe.is_ok_and(|probe| probe.status.success()) {
            eprintln!("== not installed: {requirements_path}: {OBSTACLE}");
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
