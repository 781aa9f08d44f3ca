//! `cargo xtask features`: checks that, once the tests are built, no package by itself compiles anything again.
//! `base/features` says how.

use anyhow::{Result, ensure};

use crate::run::Step;
use crate::tasks::build::{self, PROGRAMS_AND_TESTS, artifacts};
use crate::workspace::Workspace;

/// The crates that other projects use.
const CLIENT_CRATES: [&str; 3] = ["holdfast-crds", "holdfast-wire-api", "holdfast-attach-handle"];

pub fn check(workspace: &Workspace) -> Result<()> {
    build::programs_and_tests(workspace)?;
    let of_workspace = artifacts(workspace, PROGRAMS_AND_TESTS)?;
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
