//! `cargo xtask console`: the checks of the console's script and style sheet, and its tests in Chromium (`e2e/console`).
//!
//! They run in a copy in the directory of the tools, so that the source tree gets no packages of npm.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::tasks::{build, npm, packages};
use crate::workspace::Workspace;

const SOURCE: &str = "e2e/console";
const PACKAGES: [(&str, &str); 2] = [("chromium", "chromium"), ("fc-list", "fontconfig")];
const OBSTACLE: &str = "Chromium, Node.js 26 and npm must be installed";
const COPY: &str = r#"mkdir -p "$0" && rm -rf "$0"/*.ts "$0/assets" \
    && cp -R e2e/console/. console/server/assets "$0""#;
const CHECKS: &str = "node_modules/.bin/biome ci --error-on-warnings && node_modules/.bin/tsc \
    && node_modules/.bin/tsc --project tsconfig.page.json";
const FIXES: &str =
    r#"node_modules/.bin/biome check --write; cp *.ts "$0/e2e/console" && cp -R assets "$0/console/server""#;

#[derive(clap::Args)]
pub struct Arguments {
    /// Instead draw every page into this directory, and the picture of the README
    #[arg(long, value_name = "DIR")]
    pictures: Option<PathBuf>,
    /// Instead measure a release build with this many storage nodes and 5,000 volumes
    #[arg(long, value_name = "NODES", conflicts_with = "pictures")]
    measure: Option<u16>,
}

pub fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let directory = prepare(workspace)?.context("the console's tests need Chromium, Node.js 26 and npm")?;
    if let Some(nodes) = arguments.measure {
        Step::cargo(workspace, "build the program for release", &["build", "--release", "--locked"]).run()?;
        return node(workspace, &directory, "release", &["measure.ts", &nodes.to_string()]).run();
    }
    build::programs_and_tests(workspace)?;
    let Some(pictures) = &arguments.pictures else { return run_tests(workspace, &directory) };
    let (pictures, of_readme) = (std::path::absolute(pictures)?, workspace.root.join("docs/console.png"));
    node(workspace, &directory, "debug", &["pictures.ts", utf8(&pictures)?, utf8(&of_readme)?]).run()
}

/// Checks the sources, and tests the program that the tests have built on a cluster of `dev up`.
pub fn verify(workspace: &Workspace) -> Result<()> {
    match prepare(workspace)? {
        Some(directory) => run_tests(workspace, &directory),
        None => run::skip("the tests of the console", OBSTACLE),
    }
}

/// Checks only the sources.
pub fn check(workspace: &Workspace) -> Result<()> {
    match prepare(workspace)? {
        Some(_) => Ok(()),
        None => run::skip("the checks of the console", OBSTACLE),
    }
}

/// Formats the sources.
pub fn fix(workspace: &Workspace) -> Result<()> {
    let Some(directory) = copy(workspace)? else { return Ok(()) };
    let arguments = ["-c", FIXES, utf8(&workspace.root)?];
    Step::program(workspace, "format the console's sources", "sh", &arguments).directory(&directory).run()
}

/// Checks the sources. Returns their directory; `None`: a program is missing, and cannot be installed.
pub fn prepare(workspace: &Workspace) -> Result<Option<PathBuf>> {
    let Some(directory) = copy(workspace)? else { return Ok(None) };
    Step::program(workspace, "TypeScript, JavaScript and CSS", "sh", &["-c", CHECKS]).directory(&directory).run()?;
    Ok(Some(directory))
}

fn copy(workspace: &Workspace) -> Result<Option<PathBuf>> {
    packages::install_these(workspace, &PACKAGES)?;
    if npm::obstacle().is_some() || !PACKAGES.iter().all(|(program, _)| run::is_installed(program)) {
        return Ok(None);
    }
    let directory = run::tools_directory(workspace).join("console");
    Step::program(workspace, &format!("copy {SOURCE}"), "sh", &["-c", COPY, utf8(&directory)?]).run()?;
    npm::install(workspace, &directory)?;
    Ok(Some(directory))
}

fn run_tests(workspace: &Workspace, directory: &Path) -> Result<()> {
    node(workspace, directory, "debug", &["--test-reporter=spec", "standalone.test.ts"]).run()
}

fn node(workspace: &Workspace, directory: &Path, profile: &str, arguments: &[&str]) -> Step {
    let program = workspace.target.join(profile).join("holdfast");
    Step::program(workspace, "the console in Chromium", "node", arguments).directory(directory).env("HOLDFAST", program)
}
