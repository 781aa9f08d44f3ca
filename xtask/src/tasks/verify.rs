//! `cargo xtask verify`: runs everything that a change must pass.
//!
//! It never changes the source tree: every cargo command runs with `--locked`, and formatting is only compared. The checks
//! that take seconds come first, and then the tests. Everything else that only computes runs beside the lanes on
//! Kubernetes, in the time that they wait.
//!
//! It has to end within 90 minutes on two slow processors that begin with nothing. What does not fit is in [`run_long`].

use anyhow::{Result, ensure};

use crate::checks::{RULES, Rule, layers};
use crate::run::{self, Step};
use crate::tasks::cluster::{Cluster, Options};
use crate::tasks::{alerts, chart, console, e2e, packages, s3_clients, test, tools};
use crate::workspace::Workspace;

/// The lanes that every change must pass.
const LANES: [&str; 7] = ["smoke", "kills", "shares", "keyspaces", "buckets", "mirrors", "console"];
/// The lanes of `--long`. The others take longer still, and run with `cargo xtask e2e`.
const LONG_LANES: [&str; 1] = ["sanity"];
/// The arguments of the simulator. A seed takes about a second on two processors.
const SEEDS: [&str; 2] = ["--seeds", "60"];
const LONG_SEEDS: [&str; 3] = ["--seeds", "300", "--complete"];
/// Checks the scripts that run the checks and tests.
const SHELLCHECK: &str =
    "shellcheck --external-sources test .ci/run e2e/apt-get e2e/*.sh e2e/s3/*.sh e2e/etcd/*.sh e2e/etcd/*/*.sh";
/// The other files are vetted when their suites are built.
const GO_CHECKS: &str = "! gofmt -l e2e/etcd | grep . && go vet e2e/etcd/shim/main.go";

/// With `is_after_test`, the tests of `cargo xtask test` are not run again.
pub fn run(workspace: &Workspace, is_after_test: bool, options: &Options) -> Result<()> {
    quick_checks(workspace)?;
    if !is_after_test {
        test::run_for_newcomers(workspace)?;
    }
    test::run_after_newcomers(workspace)?;
    s3_clients::run_short_ones(workspace)?;
    console::verify(workspace)?;
    let mut steps = slow_checks(workspace)?;
    steps.push(simulator(workspace, &SEEDS));
    run_beside_lanes(workspace, options, &LANES, steps)?;
    eprintln!("== left out: the long suites, which `cargo xtask verify --long` runs");
    Ok(())
}

/// Runs the suites that [`run`] leaves out.
pub fn run_long(workspace: &Workspace, options: &Options) -> Result<()> {
    test::run_long_ones(workspace)?;
    let release = Step::cargo(workspace, "build the program for release", &["build", "--release", "--locked"]);
    let steps = vec![documentation(workspace), simulator(workspace, &LONG_SEEDS), release];
    run_beside_lanes(workspace, options, &LONG_LANES, steps)?;
    // After the lanes, because they count loop devices.
    Step::cargo(workspace, "the demo", &["run", "--release", "--locked", "--", "demo"]).run()?;
    eprintln!("== left out: the long lanes on Kubernetes, which `cargo xtask e2e --tested` runs");
    Ok(())
}

fn run_beside_lanes(workspace: &Workspace, options: &Options, lanes: &[&str], steps: Vec<Step>) -> Result<()> {
    let cluster = Cluster::find(workspace, options)?;
    if let Some(obstacle) = cluster.obstacle() {
        steps.into_iter().try_for_each(Step::run)?;
        return run::skip(&format!("the lanes {}", lanes.join(", ")), &obstacle);
    }
    let lanes = e2e::prepare(workspace, &cluster, &e2e::Arguments::with_tested_programs(lanes), None)?;
    // An idle cluster would take processor time from the steps that are left.
    run::beside(steps, || lanes.run().and_then(|()| cluster.down()))
}

/// Runs all checks and no tests.
pub fn checks(workspace: &Workspace) -> Result<()> {
    quick_checks(workspace)?;
    slow_checks(workspace)?.into_iter().chain([documentation(workspace)]).try_for_each(Step::run)
}

/// Checks for published vulnerabilities. This is not part of `verify`, which needs no network beyond the registry and
/// whose result depends only on the change.
pub fn advisories(workspace: &Workspace) -> Result<()> {
    tools::provide(workspace, &tools::DENY)?;
    let arguments = ["deny", "--locked", "--workspace", "check", "advisories"];
    Step::cargo(workspace, "dependencies: advisories", &arguments).run()
}

/// Checks the rules of the workspace, or only the rule with this name. Fails after all violations are printed.
pub fn rules(workspace: &Workspace, only: Option<&str>) -> Result<()> {
    let is_chosen = |rule: &&Rule| only.is_none_or(|name| rule.name == name);
    let rules: Vec<&Rule> = RULES.iter().filter(is_chosen).collect();
    let names: Vec<&str> = rules.iter().map(|rule| rule.name).collect();
    ensure!(!names.is_empty(), "no such rule; rules are {}", RULES.map(|rule| rule.name).join(", "));
    eprintln!("== rules: {}", names.join(", "));
    let mut count = 0;
    for rule in rules {
        for violation in (rule.check)(workspace)? {
            eprintln!("error: {violation}");
            count += 1;
        }
    }
    ensure!(count == 0, "{count} violations of the rules of the workspace, listed above");
    Ok(())
}

/// The checks that compile nothing.
fn quick_checks(workspace: &Workspace) -> Result<()> {
    rules(workspace, None)?;
    Step::cargo(workspace, "format", &["fmt", "--all", "--check"]).run()?;
    packages::install_these(workspace, &[("shellcheck", "shellcheck")])?;
    if run::is_installed("shellcheck") {
        Step::program(workspace, "shell scripts", "sh", &["-c", SHELLCHECK]).run()?;
    } else {
        run::skip("the checks of shell scripts", "shellcheck is not installed")?;
    }
    if run::is_installed("go") {
        Step::program(workspace, "Go", "sh", &["-c", GO_CHECKS]).run()?;
    } else {
        run::skip("the checks of Go", "go is not installed")?;
    }
    s3_clients::check(workspace)?;
    chart::check(workspace)?;
    alerts::check(workspace)?;
    tools::provide(workspace, &tools::DENY)?;
    let deny = ["deny", "--locked", "--workspace", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"];
    Step::cargo(workspace, "dependencies: bans, licenses, sources", &deny).run()
}

fn slow_checks(workspace: &Workspace) -> Result<Vec<Step>> {
    let clippy = ["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"];
    Ok(vec![
        Step::cargo(workspace, "clippy", &clippy),
        clippy_for_pure_crates(workspace)?,
        check_as_released(workspace),
    ])
}

/// Without debug assertions the planted bugs are not compiled in, so this is other code than the tests have built. The crates
/// of others keep their assertions, and `--examples` gives them the features of the tests, so clippy has checked them already.
fn check_as_released(workspace: &Workspace) -> Step {
    let settings = ["profile.dev.debug-assertions=false", r#"profile.dev.package."*".debug-assertions=true"#];
    let mut arguments = vec!["check", "--workspace", "--bins", "--examples", "--locked"];
    arguments.extend(settings.into_iter().flat_map(|setting| ["--config", setting]));
    Step::cargo(workspace, "check the programs without debug assertions", &arguments)
}

fn documentation(workspace: &Workspace) -> Step {
    let arguments = ["doc", "--workspace", "--no-deps", "--document-private-items", "--locked"];
    Step::cargo(workspace, "documentation", &arguments).env("RUSTDOCFLAGS", "-D warnings")
}

fn simulator(workspace: &Workspace, arguments: &[&str]) -> Step {
    let title = format!("the simulator with {}", arguments.join(" "));
    Step::program(workspace, &title, workspace.target.join("debug/holdfast-sim"), arguments)
}

/// Runs clippy on the pure crates again, with clocks, files, sockets, threads and unordered maps disallowed. Only the
/// libraries are checked, because tests may use all of these.
fn clippy_for_pure_crates(workspace: &Workspace) -> Result<Step> {
    let packages = layers::pure_packages(workspace)?;
    let mut arguments = vec!["clippy", "--lib", "--no-deps", "--locked"];
    arguments.extend(packages.iter().flat_map(|package| ["-p", package]));
    arguments.extend(["--", "-D", "warnings"]);
    let step = Step::cargo(workspace, "clippy for pure crates", &arguments);
    Ok(step.env("CLIPPY_CONF_DIR", workspace.root.join(".config/pure")))
}
