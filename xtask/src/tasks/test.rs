//! `cargo xtask test`: runs the tests with cargo-nextest, and installs only what the selected ones need. All tiers are in one
//! run, so that none hides another, and those that wait run beside those that compute.

use std::ffi::{OsStr, OsString};
use std::thread;

use anyhow::{Result, ensure};

use crate::offline::path_with_programs;
use crate::report::Report;
use crate::run::Step;
use crate::selection::suites::TestGroup;
use crate::selection::{areas, changes};
use crate::tasks::tiers::{self, union};
use crate::tasks::{build, tools};
use crate::workspace::Workspace;

/// The tests in `ctl/tests`, which start whole clusters.
const CLUSTER_TESTS: &str = "(package(holdfast-ctl) & kind(test))";

#[derive(clap::Args)]
#[group(multiple = false)]
pub struct Arguments {
    /// A path such as `services/s3`, for its short tests; or else a part of the names of tests, also of long ones
    #[arg(value_name = "PATH|NAME")]
    selection: Vec<String>,
    /// Run the short tests that the changes since this commit concern (default: those that are not committed)
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Arguments for `cargo nextest run`, such as `-p holdfast-storage-node-store`; no tier is skipped then
    #[arg(last = true)]
    nextest: Vec<OsString>,
}

pub fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    if !arguments.nextest.is_empty() {
        return run_with_arguments(workspace, &arguments.nextest);
    }
    let short = tiers::filter_for(TestGroup::Short);
    if let Some(commit) = &arguments.changed {
        let paths = changes::since(workspace, commit)?;
        ensure!(!paths.is_empty(), "no file differs from {commit}: name an earlier commit, such as --changed HEAD~1");
        let filters = paths.iter().map(|path| filter_for_path(workspace, path, "rdeps"));
        return run_filtered(workspace, "tests of the changes", &format!("{short} & {}", union(filters)));
    }
    if !arguments.selection.is_empty() {
        let filters = arguments.selection.iter().map(|word| match relative_path(workspace, word) {
            Some(path) => format!("({short} & {})", filter_for_path(workspace, &path, "package")),
            None => format!("test(~{word})"),
        });
        return run_filtered(workspace, &format!("tests of {}", arguments.selection.join(", ")), &union(filters));
    }
    let outcome = run_filtered(workspace, "short tests", &short);
    eprintln!(
        "== left out: the long tests, those whose servers have to be compiled, the simulator, the lanes and the checks"
    );
    eprintln!("== to run these: cargo xtask verify --after-test; `--plan` lists them");
    outcome
}

/// Runs those tests of a filter that this host can run, and names the tiers that it cannot.
pub fn run_filtered(workspace: &Workspace, title: &str, filter: &str) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    build::programs_and_tests(workspace)?;
    let tests = list(workspace, &["--workspace", "--filterset", filter])?;
    ensure!(!tests.is_empty(), "there are no {title}: give a path of this repository, or a part of a test's name");
    let tiers = tiers::occurring_in(&tests);
    let mut report = Report::default();
    let mut obstacles = Vec::new();
    for tier in tiers {
        report.note(&format!("install the tools of {}", tier.name), (tier.install)(workspace));
        obstacles.extend((tier.obstacle)(workspace).map(|obstacle| (tier, obstacle)));
    }
    let filter = tiers::without(filter, obstacles.iter().map(|(tier, _)| tier.name));
    let arguments = ["--workspace", "--no-tests=warn", "--filterset", &filter];
    report.note(title, nextest_step(workspace, title, &arguments).run());
    for (tier, obstacle) in obstacles {
        report.note(tier.name, tier.skip(&obstacle));
    }
    report.finish()
}

fn run_with_arguments(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    // `nextest list` refuses the options that only `run` has.
    let tests = list(workspace, arguments).unwrap_or_else(|_| {
        eprintln!("== no tools are installed for the tests, because these arguments cannot list them");
        String::new()
    });
    for tier in tiers::occurring_in(&tests) {
        (tier.install)(workspace)?;
    }
    nextest_step(workspace, "tests", arguments).run()
}

/// The names of the tests that these arguments of nextest select.
fn list<A: AsRef<OsStr>>(workspace: &Workspace, arguments: &[A]) -> Result<String> {
    let mut all_arguments = ["nextest", "list", "--locked"].map(OsStr::new).to_vec();
    all_arguments.extend(arguments.iter().map(AsRef::as_ref));
    Step::cargo(workspace, "list the tests", &all_arguments).output()
}

/// The path from the root of the workspace, if it exists. That of a directory ends with a slash.
fn relative_path(workspace: &Workspace, text: &str) -> Option<String> {
    let path = workspace.root.join(text).canonicalize().ok()?;
    let relative = path.strip_prefix(&workspace.root).ok()?.to_str()?;
    Some(if path.is_dir() && !relative.is_empty() { format!("{relative}/") } else { relative.to_owned() })
}

/// The tests of the crates at a path, and those of whole clusters that it concerns. `predicate` is nextest's `package`, or
/// `rdeps` to add the users of these crates.
fn filter_for_path(workspace: &Workspace, path: &str, predicate: &str) -> String {
    let packages = workspace.packages_at(path);
    // Any crate may read a file outside of the crates, such as a page or the chart.
    let of_crates = if packages.is_empty() {
        "all()".to_owned()
    } else {
        union(packages.iter().map(|package| format!("{predicate}(={package})")))
    };
    let of_clusters = if areas::cluster_tests(path).any(|word| word == areas::ALL) {
        "all()".to_owned()
    } else {
        tiers::any_of(areas::cluster_tests(path))
    };
    format!("({of_crates} & not {CLUSTER_TESTS} | {of_clusters} & {CLUSTER_TESTS})")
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
        // At their usual, lowest priority, backups and mirrors would wait for all other tests.
        .env("HOLDFAST_BACKUP_KEEP_PRIORITY", "1")
}
