//! `cargo xtask test`: runs the documentation tests, and then all other tests with cargo-nextest while the simulator
//! runs.
//!
//! Some tests need more than a compiler. They have the name of their tier (`needs_root`, `needs_fuse`) in their own
//! name or as a module. A tier that this host cannot run is skipped with a message, never silently.

use std::ffi::OsString;
use std::fs;
use std::thread;

use anyhow::Result;

use crate::offline::{CONTROL_PLANE, path_with_programs};
use crate::run::{self, Step};
use crate::tasks::backup_tools;
use crate::tasks::tools::{self, utf8};
use crate::workspace::Workspace;

/// A group of tests with the same requirement on the host.
struct Tier {
    /// Text that the path of each test contains.
    name: &'static str,
    /// Returns why this host cannot run the tests; `None` if it can.
    obstacle: fn(&Workspace) -> Option<String>,
}

const TIERS: [Tier; 7] = [
    Tier { name: "needs_root", obstacle: |_| not_root() },
    Tier { name: "needs_fuse", obstacle: |_| no_fuse() },
    Tier { name: "needs_nbd", obstacle: |_| no_nbd() },
    Tier { name: "needs_postgres", obstacle: |_| no_postgres() },
    Tier { name: "needs_apiserver", obstacle: no_apiserver },
    Tier { name: "needs_s3", obstacle: |workspace| not_installed(workspace, backup_tools::S3_SERVER, "Go") },
    Tier { name: "needs_python", obstacle: |workspace| not_installed(workspace, backup_tools::PYTHON, "Python 3") },
];

/// Number of seeds for the simulator. They take two to four minutes on two idle processors.
const SEEDS: &str = "300";

/// With `nextest` arguments, only the tests that they select run: no documentation tests are run, and no tier is
/// skipped.
pub fn run(workspace: &Workspace, nextest: &[OsString]) -> Result<()> {
    tools::run(workspace)?;
    backup_tools::install(workspace)?;
    let mut arguments: Vec<OsString> = ["nextest", "run", "--locked"].map(OsString::from).into();
    if nextest.is_empty() {
        Step::cargo(workspace, "documentation tests", &["test", "--workspace", "--doc", "--locked", "--quiet"])
            .run()?;
        arguments.push("--workspace".into());
        if let Some(filter) = leave_out(workspace, &TIERS) {
            arguments.extend(["--filterset".into(), filter.into()]);
        }
    }
    arguments.extend(nextest.iter().cloned());
    // One thread more than there are processors, because tests of whole clusters mostly wait.
    let threads = thread::available_parallelism().map_or(1, usize::from) + 1;
    let tests = Step::cargo(workspace, "tests", &arguments)
        .env("PATH", path_with_programs(workspace))
        .env("NEXTEST_TEST_THREADS", threads.to_string());
    if nextest.is_empty() { seeds_beside(workspace, tests) } else { tests.run() }
}

/// Runs the simulator at low priority, in the time in which the tests wait.
fn seeds_beside(workspace: &Workspace, tests: Step) -> Result<()> {
    let build = ["build", "--workspace", "--all-targets", "--locked"];
    Step::cargo(workspace, "build the programs and tests", &build).run()?;
    let program = workspace.target.join("debug/holdfast-sim");
    let title = format!("{SEEDS} seeds of the simulator");
    let arguments = ["-n", "19", utf8(&program)?, "--seeds", SEEDS, "--complete"];
    Step::program(workspace, &title, "nice", &arguments).run_beside(|| tests.run())
}

/// Prints the tiers that this host cannot run, and returns the nextest filter for all other tests. It is a single
/// filter, because nextest takes the union of several.
fn leave_out(workspace: &Workspace, tiers: &[Tier]) -> Option<String> {
    let mut impossible = Vec::new();
    for tier in tiers {
        if let Some(obstacle) = (tier.obstacle)(workspace) {
            eprintln!("== skipped tests: {}: {obstacle}", tier.name);
            impossible.push(format!("test(/{}/)", tier.name));
        }
    }
    (!impossible.is_empty()).then(|| format!("not ({})", impossible.join(" | ")))
}

pub fn not_root() -> Option<String> {
    match fs::read_to_string("/proc/self/status") {
        Ok(status) if effective_user(&status) == Some(0) => None,
        Ok(_) => Some("the effective user is not root".to_owned()),
        Err(error) => Some(format!("/proc/self/status: {error}")),
    }
}

/// Returns the second number of the `Uid:` line of proc(5), whose numbers are the real, effective, saved and file
/// system user.
fn effective_user(status: &str) -> Option<u32> {
    status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().nth(1)?.parse().ok()
}

/// The tests need a control plane of plain processes, and root for a mount of their own.
fn no_apiserver(workspace: &Workspace) -> Option<String> {
    let path = path_with_programs(workspace);
    let missing: Vec<&str> = CONTROL_PLANE.into_iter().filter(|program| !run::is_in(&path, program)).collect();
    if missing.is_empty() { not_root() } else { Some(format!("not in PATH: {}", missing.join(", "))) }
}

fn not_installed(workspace: &Workspace, program: &str, needed: &str) -> Option<String> {
    (!run::is_in(&path_with_programs(workspace), program)).then(|| format!("{needed} is needed to install {program}"))
}

fn no_fuse() -> Option<String> {
    ["/dev/fuse", "/dev/loop-control"].into_iter().find_map(|device| {
        let opened = fs::OpenOptions::new().read(true).write(true).open(device);
        opened.err().map(|error| format!("{device}: {error}"))
    })
}

fn no_nbd() -> Option<String> {
    let obstacle = "the kernel's nbd driver is not loaded; `cargo xtask e2e --lane kernels` runs them in an emulator";
    fs::metadata("/sys/module/nbd").err().map(|_| obstacle.to_owned())
}

/// The tests use the layout of Debian's packages: one directory for each version, and a user named postgres.
fn no_postgres() -> Option<String> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found = versions.into_iter().any(|version| version.path().join("bin/pgbench").exists());
    (!found).then(|| "/usr/lib/postgresql: no version with pgbench (Debian: postgresql)".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effective_user_is_the_second_number() {
        assert_eq!(effective_user("Name:\tx\nUid:\t1000\t0\t1000\t1000\nGid:\t5\t5\t5\t5\n"), Some(0));
        assert_eq!(effective_user("Uid:\t0\t1000\t0\t0\n"), Some(1000));
        assert_eq!(effective_user("Name:\tx\n"), None);
    }

    #[test]
    fn tiers_that_cannot_run_are_excluded_by_one_filter() {
        let workspace = Workspace::load().unwrap();
        let possible = || Tier { name: "needs_nothing", obstacle: |_| None };
        let impossible = |name| Tier { name, obstacle: |_| Some("absent".to_owned()) };
        assert_eq!(leave_out(&workspace, &[possible()]), None);
        assert_eq!(
            leave_out(&workspace, &[impossible("needs_a"), possible()]),
            Some("not (test(/needs_a/))".to_owned())
        );
        let both = Some("not (test(/needs_a/) | test(/needs_b/))".to_owned());
        assert_eq!(leave_out(&workspace, &[impossible("needs_a"), possible(), impossible("needs_b")]), both);
    }
}
