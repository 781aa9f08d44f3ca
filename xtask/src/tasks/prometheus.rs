//! Provides Prometheus and promtool, which test the alerts and the dashboard, from the Debian package `prometheus`.
//!
//! The package is unpacked and not installed, because its installation starts a server that listens on all addresses.
//! The two programs need only the C library.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result};

use crate::directory::create_empty_directory;
use crate::run::{self, Step};
use crate::tasks::{packages, tools};
use crate::workspace::Workspace;

const PACKAGE: &str = "prometheus";
const PROGRAMS: [&str; 2] = ["prometheus", "promtool"];

/// Returns the directory of the programs, and unpacks them there if `PATH` does not contain them. `None`, after a
/// message: this host cannot.
pub fn programs(workspace: &Workspace) -> Result<Option<String>> {
    if let Some(directory) = directory(workspace) {
        return Ok(Some(tools::utf8(&directory)?.to_owned()));
    }
    if !run::is_installed("apt-get") {
        eprintln!("== not installed: prometheus and promtool, for the tests of the alerts");
        return Ok(None);
    }
    let directory = workspace.target.join(PACKAGE);
    create_empty_directory(&directory)?;
    if let Err(error) = unpack(workspace, &directory) {
        // Only root can update the package lists, so a download by others may fail without a fault.
        let Some(reason) = run::not_root() else { return Err(error) };
        eprintln!("== not installed: prometheus and promtool, for the tests of the alerts ({reason}): {error:#}");
        return Ok(None);
    }
    let programs = tools::programs_directory(workspace)?;
    for program in PROGRAMS {
        // Another copy of the repository may be running the present file, so it is replaced and not written to.
        let (from, to) = (directory.join("usr/bin").join(program), programs.join(program));
        let beside = programs.join(format!("{program}.{}", std::process::id()));
        fs::copy(&from, &beside).with_context(|| from.display().to_string())?;
        fs::rename(&beside, &to).with_context(|| to.display().to_string())?;
    }
    fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    Ok(Some(tools::utf8(&programs)?.to_owned()))
}

fn unpack(workspace: &Workspace, directory: &Path) -> Result<()> {
    if run::not_root().is_none() {
        let title = "update the package lists, to download Prometheus";
        packages::apt_get(workspace, title, &["update", "-qq"]).run()?;
    }
    // The user of apt, to which root would switch, cannot write to the directory.
    let download = format!("apt-get download -qq -o APT::Sandbox::User=root {PACKAGE}");
    let script = format!("cd \"$0\" && {download} && dpkg-deb --extract {PACKAGE}_*.deb .");
    Step::program(workspace, "download Prometheus", "sh", &["-c", &script, tools::utf8(directory)?]).run()
}

/// The directory of `PATH` that contains both programs.
fn directory(workspace: &Workspace) -> Option<PathBuf> {
    let path = run::path_with_tools(workspace);
    env::split_paths(&path).find(|directory| PROGRAMS.iter().all(|program| directory.join(program).is_file()))
}
