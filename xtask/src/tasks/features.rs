//! `cargo xtask features`: checks that each package by itself gives its libraries the features that they have in the whole
//! workspace, so that nothing is compiled twice. `base/features` says how.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::run::Step;
use crate::workspace::Workspace;

const WITHOUT_TESTS: &str = "normal,build";
const WITH_TESTS: &str = "normal,build,dev";
/// The crates that other projects use.
const CLIENT_CRATES: [&str; 3] = ["holdfast-crds", "holdfast-wire-api", "holdfast-attach-handle"];

pub fn check(workspace: &Workspace) -> Result<()> {
    let of_workspace = libraries(workspace, "--workspace", WITH_TESTS)?;
    let mut count = 0;
    for package in workspace.manifests.keys() {
        let selection = format!("--package={package}");
        let mut of_package = libraries(workspace, &selection, WITHOUT_TESTS)?;
        of_package.extend(libraries(workspace, &selection, WITH_TESTS)?);
        for line in of_package.difference(&of_workspace) {
            let library = line.split_inclusive('[').next().unwrap_or(line);
            let expected: Vec<&String> = of_workspace.iter().filter(|other| other.starts_with(library)).collect();
            eprintln!("error: {package} by itself compiles {line}, and the workspace {expected:?}");
            count += 1;
        }
    }
    ensure!(
        count == 0,
        "libraries must have one set of features: add the missing ones to base/features or base/pure-features, and let the \
         package depend on that crate"
    );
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

/// One line for each crate that is compiled, with its version and its features.
fn libraries(workspace: &Workspace, selection: &str, edges: &str) -> Result<BTreeSet<String>> {
    let arguments =
        ["tree", "--frozen", "--color=never", selection, "--edges", edges, "--prefix=none", "--format={p} [{f}]"];
    let tree = Step::cargo(workspace, "list the features", &arguments).output()?;
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
