//! `cargo xtask verify`: runs what every change must pass, and then as many suites as the time allows.
//!
//! It never changes the source tree: every cargo command runs with `--locked`, and formatting is only compared. No failure
//! hides a later part.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::checks::{RULES, Rule, layers};
use crate::report::Report;
use crate::run::{self, Step};
use crate::selection::schedule::Candidate;
use crate::selection::suites::{SUITES, Suite, TestGroup, Work, named};
use crate::tasks::cluster::Options;
use crate::tasks::{alerts, aws_clients, book, chart, console, etcd_clients, packages, suites, test, tiers, tools};
use crate::workspace::Workspace;

/// Checks the scripts that run the checks and tests.
const SHELLCHECK: &str = "shellcheck --external-sources test .ci/run e2e/apt-get e2e/*.sh e2e/*/*.sh e2e/etcd/*/*.sh";
/// The other files are vetted when their suites are built.
const GO_CHECKS: &str = "! gofmt -l e2e/etcd | grep . && go vet e2e/etcd/shim/main.go \
    && cd e2e/etcd/scale && export CGO_ENABLED=0 && go vet ./... && go test ./limits -count 1 -run Guide";
/// The compiler needs libraries from Maven, so it checks the types only when the client runs.
const JAVA_CHECKS: &str = "cd e2e/etcd/clients/java && checkstyle -c checkstyle.xml *.java";

#[derive(clap::Args)]
pub struct Arguments {
    /// Run only the checks, not the tests
    #[arg(long, group = "part")]
    skip_tests: bool,
    /// Leave out what `cargo xtask test` runs
    #[arg(long, group = "part")]
    after_test: bool,
    /// Run only the suites that need neither Kubernetes nor an emulator, and the lane `sanity`, however long they take
    #[arg(long, group = "part")]
    long: bool,
    /// Run only these suites or lanes, however long they take
    #[arg(long, group = "part", value_name = "NAME", value_delimiter = ',', value_parser = named)]
    suite: Vec<&'static Suite>,
    /// Only list the suites and lanes, the most urgent first
    #[arg(long)]
    plan: bool,
    /// Begin no suite that would end later than this, unless it has failed last time
    #[arg(long, default_value_t = 50, overrides_with = "minutes")]
    minutes: u16,
}

pub fn run(workspace: &Workspace, arguments: &Arguments, options: &Options) -> Result<()> {
    let deadline = Instant::now() + Duration::from_mins(arguments.minutes.into());
    let mut report = Report::default();
    if arguments.skip_tests && !arguments.plan {
        checks(workspace, &mut report);
        report.run("rustdoc", || suites::documentation(workspace));
        return report.finish();
    }
    let is_long = |suite: &&Suite| !matches!(suite.work, Work::Lane | Work::Kernels) || suite.name == "sanity";
    let requested = if arguments.long { SUITES.iter().filter(is_long).collect() } else { arguments.suite.clone() };
    let candidates = if requested.is_empty() {
        suites::candidates(workspace)?
    } else {
        requested.iter().copied().map(Candidate::requested).collect()
    };
    if arguments.plan {
        for candidate in &candidates {
            println!("{:>5} s  {}", candidate.suite.seconds, suites::title(candidate));
        }
        return Ok(());
    }
    if requested.is_empty() {
        checks(workspace, &mut report);
        let mut run_tests =
            |title, group| report.run(title, || test::run_filtered(workspace, title, &tiers::filter_for(group)));
        if !arguments.after_test {
            run_tests("short tests", TestGroup::Short);
        }
        run_tests("tests of released data", TestGroup::ReleasedData);
    }
    suites::run(workspace, options, candidates, deadline, &mut report)?;
    report.finish()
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

/// Those that compile nothing come first.
fn checks(workspace: &Workspace, report: &mut Report) {
    report.run("rules", || rules(workspace, None));
    report.run("format", || Step::cargo(workspace, "format", &["fmt", "--all", "--check"]).run());
    report.run("shell scripts", || {
        packages::install_these(workspace, &[("shellcheck", "shellcheck")])?;
        check_with(workspace, "shellcheck", SHELLCHECK)
    });
    report.run("workflows", || {
        tools::provide_go_tool(workspace, &tools::ACTIONLINT)?;
        Step::program(workspace, "workflows", "sh", &["-c", "actionlint .github/workflows/*.yml"]).run()
    });
    report.run("Go", || check_with(workspace, "go", GO_CHECKS));
    report.run("sources of the clients of S3", || aws_clients::check_s3(workspace));
    report.run("sources of the clients of DynamoDB", || aws_clients::check_tables(workspace));
    report.run("TypeScript", || console::check(workspace));
    report.run("Python in e2e/etcd", || etcd_clients::check_python(workspace));
    report.run("TypeScript in e2e/etcd", || etcd_clients::check_typescript(workspace));
    report.run("Java", || {
        packages::install_these(workspace, &[("checkstyle", "checkstyle")])?;
        check_with(workspace, "checkstyle", JAVA_CHECKS)
    });
    report.run("manual", || book::run(workspace));
    report.run("chart", || chart::check(workspace));
    report.run("alerts", || alerts::check(workspace));
    report.run("dependencies", || {
        tools::provide(workspace, &tools::DENY)?;
        let deny =
            ["deny", "--locked", "--workspace", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"];
        Step::cargo(workspace, "dependencies: bans, licenses, sources", &deny).run()
    });
    let clippy = ["clippy", "--workspace", "--all-targets", "--keep-going", "--locked", "--", "-D", "warnings"];
    report.run("clippy", || Step::cargo(workspace, "clippy", &clippy).run());
    report.run("clippy for pure crates", || clippy_for_pure_crates(workspace)?.run());
    report.run("programs without debug assertions", || check_as_released(workspace).run());
}

/// Runs a script that needs this program.
fn check_with(workspace: &Workspace, program: &str, script: &str) -> Result<()> {
    let title = format!("the checks with {program}");
    if !run::is_installed(program) {
        return run::skip(&title, "it is not installed");
    }
    Step::program(workspace, &title, "sh", &["-c", script]).run()
}

/// Without debug assertions the planted bugs are not compiled in, so this is other code than the tests have built. The crates
/// of others keep their assertions, so clippy has checked them already.
fn check_as_released(workspace: &Workspace) -> Step {
    let settings = ["profile.dev.debug-assertions=false", r#"profile.dev.package."*".debug-assertions=true"#];
    let mut arguments = vec!["check", "--workspace", "--bins", "--locked"];
    arguments.extend(settings.into_iter().flat_map(|setting| ["--config", setting]));
    Step::cargo(workspace, "check the programs without debug assertions", &arguments)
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
