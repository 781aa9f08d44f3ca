//! Installs the Debian packages whose programs the tests use.
//!
//! As root, missing packages are installed. Otherwise the command that installs them is printed, and the tests that
//! need them are skipped with a message.

use std::path::Path;

use anyhow::Result;

use crate::run::{self, Step, path_with_tools};
use crate::workspace::Workspace;

/// Programs, each with the package that contains it.
const PACKAGES: [(&str, &str); 5] = [
    ("curl", "curl"),
    ("ip", "iproute2"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("blkid", "util-linux"),
];

pub fn install(workspace: &Workspace) -> Result<()> {
    install_these(workspace, &PACKAGES)
}

pub fn install_postgres(workspace: &Workspace) -> Result<()> {
    // This program is in `PATH`, unlike those of the server itself.
    install_these(workspace, &[("pg_lsclusters", "postgresql")])
}

/// Installs those of the packages whose program is missing.
pub fn install_these(workspace: &Workspace, packages: &[(&str, &'static str)]) -> Result<()> {
    let path = path_with_tools(workspace);
    let missing = missing(packages, |program| run::is_in(&path, program));
    if missing.is_empty() { Ok(()) } else { install_named(workspace, &missing).map(drop) }
}

/// Returns false, after a message, if this host or this user cannot install Debian packages.
pub fn install_named(workspace: &Workspace, packages: &[&str]) -> Result<bool> {
    let names = packages.join(" ");
    if !Path::new("/usr/bin/apt-get").exists() {
        eprintln!(
            "== not installed: the programs of the Debian packages {names}; tests that need them are skipped or fail"
        );
        return Ok(false);
    }
    if let Some(obstacle) = run::not_root() {
        eprintln!("== not installed: {names} ({obstacle}); to run the tests that need them:");
        eprintln!("   sudo apt-get install --yes {names}");
        return Ok(false);
    }
    apt_get(workspace, "update the package lists, to install missing packages for the tests", &["update", "-qq"])
        .run()?;
    let arguments = ["install", "-qq", "--yes", "--no-install-recommends"];
    apt_get(workspace, &format!("install Debian packages: {names}"), &[&arguments[..], packages].concat()).run()?;
    Ok(true)
}

/// Runs apt-get once no other process has its locks.
pub fn apt_get(workspace: &Workspace, title: &str, arguments: &[&str]) -> Step {
    Step::program(workspace, title, workspace.root.join("e2e/apt-get"), arguments)
}

fn missing(packages: &[(&str, &'static str)], is_there: impl Fn(&str) -> bool) -> Vec<&'static str> {
    packages.iter().filter(|(program, _)| !is_there(program)).map(|(_, package)| *package).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Finds its lock taken at the first call, succeeds at the second, and fails otherwise afterwards.
    const APT_GET: &str = r#"#!/bin/sh
        echo >>calls
        case $(wc -l <calls) in
        1) echo "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)" >&2 ;;
        2) echo "$@" && exit ;;
        esac
        exit 100"#;

    #[test]
    fn a_lock_of_apt_is_waited_for_and_no_other_failure_is_repeated() {
        let workspace = Workspace::load().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("apt-get");
        fs::write(&program, APT_GET).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
        let update =
            || apt_get(&workspace, "update", &["update"]).directory(directory.path()).env("PATH", &path).output();
        assert_eq!(update().unwrap(), "update\n");
        assert!(update().unwrap_err().to_string().ends_with("exit status: 100"));
        assert_eq!(fs::read_to_string(directory.path().join("calls")).unwrap().lines().count(), 3);
    }

    #[test]
    fn packages_of_missing_programs_are_named() {
        assert_eq!(missing(&PACKAGES, |_| true), [""; 0]);
        assert_eq!(missing(&PACKAGES, |program| !program.starts_with("mkfs")), ["e2fsprogs", "xfsprogs"]);
    }
}
