//! `cargo xtask test`: runs the tests with cargo-nextest, first those that need only Rust. It compiles no server of
//! others, and ends by naming what it has left out.

use std::ffi::{OsStr, OsString};
use std::thread;

use anyhow::Result;

use crate::offline::{self, path_with_programs};
use crate::run::Step;
use crate::tasks::tiers::{self, COMPILED, COMPILED_LONG, COMPILED_SHORT, Obstacles, READY_MADE};
use crate::tasks::{backup_tools, packages, suites, tools};
use crate::workspace::Workspace;

/// With `nextest` arguments, only the tests that they select run, and no tier is skipped.
pub fn run(workspace: &Workspace, nextest: &[OsString]) -> Result<()> {
    if nextest.is_empty() {
        run_for_newcomers(workspace)?;
        let tiers = tiers::names(&COMPILED).collect::<Vec<_>>().join(", ");
        eprintln!("== left out: the tests {tiers}, whose programs have to be compiled first");
        eprintln!("== left out: the tests that take minutes, such as the searches for planted bugs");
        eprintln!("== left out: the simulator's search, the lanes on Kubernetes, clippy and the other checks");
        eprintln!("== to run these: cargo xtask verify --after-test, and cargo xtask verify --long");
        return Ok(());
    }
    tools::provide(workspace, &tools::NEXTEST)?;
    backup_tools::install_python(workspace)?;
    backup_tools::install_s3_server(workspace)?;
    suites::install(workspace)?;
    nextest_step(workspace, "tests", nextest).run()
}

pub fn run_for_newcomers(workspace: &Workspace) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    build(workspace)?;
    run_filtered(workspace, "tests that need only Rust", &tiers::filter_for_rust_only())?;
    packages::install(workspace)?;
    backup_tools::install_python(workspace)?;
    let obstacles = Obstacles::find(workspace);
    let filter = tiers::without_long_tests(&obstacles.filter(&READY_MADE, &COMPILED));
    run_filtered(workspace, "tests that need rights or other programs", &filter)?;
    obstacles.report(&READY_MADE)
}

/// Runs the tests that [`run_for_newcomers`] leaves out, and that every change must pass.
pub fn run_after_newcomers(workspace: &Workspace) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    build(workspace)?;
    offline::build_programs(workspace)?;
    let obstacles = Obstacles::find(workspace);
    let filter = obstacles.filter_after_newcomers();
    run_filtered(workspace, "tests with an API server or the data of released versions", &filter)?;
    obstacles.report(COMPILED_SHORT)
}

/// Runs all tests that neither of the two above runs.
pub fn run_long_ones(workspace: &Workspace) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    build(workspace)?;
    packages::install(workspace)?;
    backup_tools::install_python(workspace)?;
    backup_tools::install_s3_server(workspace)?;
    suites::install(workspace)?;
    let obstacles = Obstacles::find(workspace);
    let filter = obstacles.filter_for_long_suites();
    run_filtered(workspace, "long tests, and those with an S3 server or a suite", &filter)?;
    obstacles.report(&READY_MADE)?;
    obstacles.report(COMPILED_LONG)
}

/// Runs `cargo nextest run` with these arguments.
pub fn nextest_step<A: AsRef<OsStr>>(workspace: &Workspace, title: &str, arguments: &[A]) -> Step {
    let mut all_arguments = ["nextest", "run", "--locked"].map(OsStr::new).to_vec();
    all_arguments.extend(arguments.iter().map(AsRef::as_ref));
    // More threads than processors, because tests of whole clusters mostly wait.
    let threads = thread::available_parallelism().map_or(1, usize::from) + 3;
    Step::cargo(workspace, title, &all_arguments)
        .env("PATH", path_with_programs(workspace))
        .env("NEXTEST_TEST_THREADS", threads.to_string())
}

/// Tests start the programs of other packages, which nextest does not build.
pub fn build(workspace: &Workspace) -> Result<()> {
    Step::cargo(workspace, "build the programs and tests", &["build", "--workspace", "--all-targets", "--locked"]).run()
}

fn run_filtered(workspace: &Workspace, title: &str, filter: &str) -> Result<()> {
    nextest_step(workspace, title, &["--workspace", "--no-tests=warn", "--filterset", filter]).run()
}
