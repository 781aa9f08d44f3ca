//! Tests that need more than Rust. They have the name of their tier (`needs_root`, `needs_fuse`) in their own name or as a
//! module. A tier that this host cannot run is skipped with a message, never silently.

use std::fs;

use anyhow::Result;

use crate::offline::{self, CONTROL_PLANE, path_with_programs};
use crate::run;
use crate::selection::suites::TestGroup;
use crate::tasks::{backup_tools, file_system_suites, packages};
use crate::workspace::Workspace;

/// A group of tests with the same requirement on the host.
pub struct Tier {
    /// Text that the path of each test contains.
    pub name: &'static str,
    /// Installs what the tests need, if this host allows it.
    pub install: fn(&Workspace) -> Result<()>,
    /// Returns why this host cannot run the tests; `None` if it can.
    pub obstacle: fn(&Workspace) -> Option<String>,
}

/// Tiers that need rights, or programs that can be installed ready-made.
const READY_MADE: &[Tier] = &[
    Tier { name: "needs_root", install: packages::install, obstacle: |_| run::not_root() },
    Tier { name: "needs_fuse", install: |_| Ok(()), obstacle: |_| no_fuse() },
    Tier {
        name: "needs_mkfs",
        install: packages::install,
        obstacle: |workspace| not_in_path(workspace, &FILE_SYSTEM_TOOLS),
    },
    Tier { name: NEEDS_NBD, install: |_| Ok(()), obstacle: |_| no_nbd() },
    Tier { name: "needs_postgres", install: packages::install_postgres, obstacle: |_| no_postgres() },
    Tier {
        name: "needs_rsync",
        install: |workspace| packages::install_these(workspace, &[("rsync", "rsync")]),
        obstacle: |workspace| not_in_path(workspace, &["rsync"]),
    },
    Tier {
        name: "needs_python",
        install: backup_tools::install_python,
        obstacle: |workspace| not_installed(workspace, backup_tools::PYTHON, "Python 3"),
    },
];

/// Tiers whose programs have to be compiled first.
const COMPILED: &[Tier] = &[
    Tier { name: "needs_apiserver", install: offline::build_programs, obstacle: no_apiserver },
    Tier { name: "needs_suites", install: file_system_suites::install, obstacle: no_suites },
    Tier {
        name: "needs_s3",
        install: backup_tools::install_s3_server,
        obstacle: |workspace| not_installed(workspace, backup_tools::S3_SERVER, "Go"),
    },
];

/// Tests that take minutes: the searches for planted bugs, the longest random runs, and the longest tests of processes.
const LONG_TESTS: &str = "(test(/planted|^chunk::tests::oracle::|the_largest_catalogue|events_in_any_order/) \
                          | test(/^balancing::.*(five_hundred_nodes|for_a_day)|^moving::a_cancellation/) \
                          | test(/^(node::)?remedies::/) \
                          | (package(holdfast-ctl) \
                          & (test(/^(stored|mixture|recover|killed_agents|addresses|salvage|services::life|tables::growth)::/) \
                          | test(/::(small_objects_free|tables_read_and_delete_on|a_pool_spreads)/))))";

/// One program of each package that creates or inspects file systems.
const FILE_SYSTEM_TOOLS: [&str; 3] = ["mkfs.ext4", "mkfs.xfs", "blkid"];

/// Nothing can be installed to give a kernel this driver, so the tier also belongs to the lane `kernels`, and CI may leave
/// it to that lane.
const NEEDS_NBD: &str = "needs_nbd";

impl Tier {
    /// Says that this host cannot run the tests.
    pub fn skip(&self, obstacle: &str) -> Result<()> {
        if self.name == NEEDS_NBD {
            eprintln!("== left out: the tests {}: {obstacle}", self.name);
            return Ok(());
        }
        run::skip(&format!("the tests {}", self.name), obstacle)
    }
}

/// The tiers that occur in a list of tests.
pub fn occurring_in(tests: &str) -> Vec<&'static Tier> {
    READY_MADE.iter().chain(COMPILED).filter(|tier| tests.contains(tier.name)).collect()
}

/// Returns nextest's filter for a group.
pub fn filter_for(group: TestGroup) -> String {
    let cores = "package(holdfast-storage-node*)";
    let processes = "package(holdfast-ctl)";
    let released_data = "test(/^stored::/)";
    let filter = match group {
        TestGroup::Compiled(tier) => return format!("test({tier})"),
        TestGroup::Short => format!("not {LONG_TESTS}"),
        TestGroup::ReleasedData => format!("{processes} & {released_data}"),
        TestGroup::LongProcesses => format!("{LONG_TESTS} & {processes} & not {released_data}"),
        TestGroup::LongCores => format!("{LONG_TESTS} & {cores}"),
        TestGroup::LongOthers => format!("{LONG_TESTS} & not ({cores} | {processes})"),
    };
    without(&filter, COMPILED.iter().map(|tier| tier.name))
}

/// Removes tiers from a filter. The result is a single filter, because nextest takes the union of several.
pub fn without(filter: &str, tiers: impl Iterator<Item = &'static str>) -> String {
    format!("({filter}) & not {}", any_of(tiers))
}

/// Returns nextest's filter for the tests that have one of these words in their path.
pub fn any_of(names: impl Iterator<Item = &'static str>) -> String {
    union(names.map(|name| format!("test({name})")))
}

/// Returns the filter for the tests that any of these selects.
pub fn union(filters: impl Iterator<Item = String>) -> String {
    let mut filters: Vec<String> = filters.collect();
    filters.sort();
    filters.dedup();
    if filters.is_empty() { "none()".to_owned() } else { format!("({})", filters.join(" | ")) }
}

/// The tests need a control plane of plain processes, and root for a mount of their own.
fn no_apiserver(workspace: &Workspace) -> Option<String> {
    not_in_path(workspace, &CONTROL_PLANE).or_else(run::not_root)
}

fn no_suites(workspace: &Workspace) -> Option<String> {
    not_in_path(workspace, &file_system_suites::SUITES.map(|(program, _)| program))
        .or_else(run::not_root)
        .or_else(no_fuse)
}

fn not_in_path(workspace: &Workspace, programs: &[&str]) -> Option<String> {
    let path = path_with_programs(workspace);
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !run::is_in(&path, program)).collect();
    (!missing.is_empty()).then(|| format!("not in PATH: {}", missing.join(", ")))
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
    use crate::selection::suites::{SUITES, Work};

    #[test]
    fn tiers_that_cannot_run_are_excluded_by_one_filter() {
        assert_eq!(without("test(a) | test(b)", [].into_iter()), "(test(a) | test(b)) & not none()");
        assert_eq!(
            without("test(a) | test(b)", ["needs_c", "needs_d"].into_iter()),
            "(test(a) | test(b)) & not (test(needs_c) | test(needs_d))"
        );
    }

    #[test]
    fn only_the_tiers_of_the_selected_tests_are_installed() {
        let tiers = occurring_in("holdfast-ctl::cluster backups::locks_needs_s3\nholdfast-ctl::cluster rot::repairs\n");
        assert_eq!(tiers.iter().map(|tier| tier.name).collect::<Vec<_>>(), ["needs_s3"]);
    }

    #[test]
    fn every_compiled_tier_is_a_suite() {
        for tier in COMPILED {
            assert!(
                SUITES.iter().any(|suite| suite.work == Work::Tests(TestGroup::Compiled(tier.name))),
                "{}",
                tier.name
            );
        }
    }
}
