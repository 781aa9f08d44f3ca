//! What the scripts in `e2e/offline` build from package registries: a node image of kind for hosts that reach no
//! container registry, and the Kubernetes programs that checks and tests use.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::run::{Step, is_installed, path_with_tools};
use crate::workspace::Workspace;

/// The programs of a control plane that runs as plain processes, and those that install the chart and serve volumes
/// there.
pub const CONTROL_PLANE: [&str; 9] = [
    "etcd",
    "kube-apiserver",
    "kubectl",
    "helm",
    "unshare",
    "csi-provisioner",
    "csi-attacher",
    "csi-resizer",
    "csi-snapshotter",
];

/// The names of what the scripts build, whether it exists or not.
pub struct Offline {
    /// Directory of the programs.
    pub programs: PathBuf,
    /// The node image.
    pub image: String,
}

impl Offline {
    pub fn names(workspace: &Workspace) -> Result<Offline> {
        let script = workspace.root.join("e2e/offline/node-image");
        let output = Command::new(&script).arg("--names").stderr(Stdio::inherit()).output();
        let output = output.with_context(|| script.display().to_string())?;
        let names = String::from_utf8(output.stdout).context("node-image --names")?;
        let value = |key: &str| {
            let line = names.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            line.map(str::to_owned).with_context(|| format!("node-image --names does not print {key}"))
        };
        Ok(Offline { programs: value("bin")?.into(), image: value("image")? })
    }

    pub fn prepare(&self, workspace: &Workspace) -> Result<()> {
        prepare_host(workspace)?;
        offline_script(workspace, "build the node image from package registries", "node-image").stdout_to_stderr().run()
    }
}

/// Returns a `kind` that was built for any version of Kubernetes. Each can delete the clusters of the others.
pub fn any_kind(cache: &Path) -> Option<PathBuf> {
    let directories = fs::read_dir(cache).ok()?.flatten();
    let programs = directories.filter(|directory| directory.file_name().to_string_lossy().starts_with("bin-"));
    programs.map(|directory| directory.path().join("kind")).find(|kind| kind.is_file())
}

/// Installs what kind needs and starts the docker daemon, if necessary.
pub fn prepare_host(workspace: &Workspace) -> Result<()> {
    offline_script(workspace, "prepare this host for kind", "prepare-host").run()
}

fn offline_script(workspace: &Workspace, title: &str, name: &str) -> Step {
    let none: [&str; 0] = [];
    Step::program(workspace, title, workspace.root.join("e2e/offline").join(name), &none)
}

/// Returns the directory of the Kubernetes programs that `e2e/offline` has built, if it has.
pub fn programs(workspace: &Workspace) -> Option<PathBuf> {
    let directory = Offline::names(workspace).ok()?.programs;
    directory.join("sidecars.complete").exists().then_some(directory)
}

/// Builds the programs of a control plane, which tests use, unless the host has them. They are built once for each pinned
/// version. Without Go nothing is built.
pub fn build_programs(workspace: &Workspace) -> Result<()> {
    if programs(workspace).is_some() || CONTROL_PLANE.into_iter().all(is_installed) || !is_installed("go") {
        return Ok(());
    }
    let script = workspace.root.join("e2e/offline/node-image");
    let title = "build a Kubernetes control plane for the tests (once, about 15 minutes)";
    Step::program(workspace, title, script, &["--programs"]).run()
}

/// `PATH` with the installed tools first, and with the Kubernetes programs that were built for the tests last.
pub fn path_with_programs(workspace: &Workspace) -> OsString {
    let mut path = path_with_tools(workspace);
    if let Some(programs) = programs(workspace) {
        path.push(":");
        path.push(programs);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_is_found_among_the_programs_of_another_version() {
        let cache = tempfile::tempdir().unwrap();
        for directory in ["bin-1.34.0-a", "bin-1.37.1-b"] {
            fs::create_dir(cache.path().join(directory)).unwrap();
        }
        assert_eq!(any_kind(cache.path()), None);
        let kind = cache.path().join("bin-1.37.1-b/kind");
        fs::write(&kind, "").unwrap();
        assert_eq!(any_kind(cache.path()), Some(kind));
    }
}
