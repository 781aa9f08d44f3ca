//! Builds the programs and tests, and lists what a build consists of.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::Value;

use crate::run::Step;
use crate::workspace::Workspace;

/// Tests start the programs of other packages, which nextest does not build.
pub const PROGRAMS_AND_TESTS: &[&str] = &["--workspace", "--bins", "--tests"];

/// One build of a crate. The names of its files have a hash of its features, settings and dependencies.
#[derive(PartialEq, Eq)]
pub struct Artifact {
    pub name: String,
    pub last_file: PathBuf,
}

pub fn programs_and_tests(workspace: &Workspace) -> Result<()> {
    let arguments = [&["build", "--locked"], PROGRAMS_AND_TESTS].concat();
    Step::cargo(workspace, "build the programs and tests", &arguments).run()
}

/// Builds the selection, and returns all that it consists of.
pub fn artifacts(workspace: &Workspace, selection: &[&str]) -> Result<Vec<Artifact>> {
    let arguments = [&["build", "--quiet", "--frozen", "--message-format=json"], selection].concat();
    Ok(artifacts_in(&Step::cargo(workspace, "list what is compiled", &arguments).output()?))
}

/// Reads the messages that cargo prints as JSON.
pub fn artifacts_in(messages: &str) -> Vec<Artifact> {
    let artifact = |line: &str| {
        let message: Value = serde_json::from_str(line).ok()?;
        let last_file = message["filenames"].as_array()?.last()?.as_str()?.into();
        Some(Artifact { name: message["target"]["name"].as_str()?.to_owned(), last_file })
    };
    messages.lines().filter_map(artifact).collect()
}
