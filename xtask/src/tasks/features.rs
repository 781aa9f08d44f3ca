//! `cargo xtask features`: checks that, once the tests are built, no package by itself compiles anything again.
//! `base/features` says how.

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::run::Step;
use crate::tasks::test;
use crate::workspace::Workspace;

/// The crates that other projects use.
const CLIENT_CRATES: [&str; 3] = ["holdfast-crds", "holdfast-wire-api", "holdfast-attach-handle"];

/// One build of a crate. The names of its files have a hash of its features, settings and dependencies.
#[derive(PartialEq, Eq)]
struct Artifact {
    name: String,
    last_file: String,
}

pub fn check(workspace: &Workspace) -> Result<()> {
    test::build(workspace)?;
    let of_workspace = artifacts(workspace, &["--workspace", "--bins", "--tests"])?;
    for package in workspace.manifests.keys() {
        for selection in [&["-p", package][..], &["-p", package, "--tests"]] {
            let mut further = artifacts(workspace, selection)?;
            further.retain(|artifact| !of_workspace.contains(artifact));
            let crates: Vec<&str> = further.iter().map(|artifact| artifact.name.as_str()).collect();
            ensure!(
                crates.is_empty(),
                "`cargo build {}` must compile nothing anew, but needs other builds of {}: add the first of these, with all \
                 its features, to base/features or base/pure-features, and let the package depend on that crate",
                selection.join(" "),
                crates.join(", ")
            );
        }
    }
    Ok(())
}

/// Compiles the crates for clients as another project does: without `cfg(holdfast_workspace)`, whose features could hide
/// that a manifest lacks one.
pub fn check_client_crates(workspace: &Workspace) -> Result<()> {
    for package in CLIENT_CRATES {
        Step::cargo(workspace, &format!("{package} outside of the workspace"), &["check", "--locked", "-p", package])
            .env("RUSTFLAGS", "")
            .env("CARGO_TARGET_DIR", workspace.target.join("clients"))
            .run()?;
    }
    Ok(())
}

/// Builds the selection, and returns all that it consists of.
fn artifacts(workspace: &Workspace, selection: &[&str]) -> Result<Vec<Artifact>> {
    let arguments = [&["build", "--quiet", "--frozen", "--message-format=json"], selection].concat();
    let messages = Step::cargo(workspace, "list what is compiled", &arguments).output()?;
    let artifact = |line: &str| {
        let message: Value = serde_json::from_str(line).ok()?;
        let last_file = message["filenames"].as_array()?.last()?.to_string();
        Some(Artifact { name: message["target"]["name"].as_str()?.to_owned(), last_file })
    };
    Ok(messages.lines().filter_map(artifact).collect())
}
