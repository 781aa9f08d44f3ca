//! Tests that need more than Rust. They have the name of their tier (`needs_root`, `needs_fuse`) in their own name or as a
//! module. A tier that this host cannot run is skipped with a message, never silently.

use std::fs;

use anyhow::Result;

use crate::offline::{CONTROL_PLANE, path_with_programs};
use crate::run;
use crate::tasks::{backup_tools, suites};
use crate::workspace::Workspace;

/// A group of tests with the same requirement on the host.
pub struct Tier {
    /// Text that the path of each test contains.
    name: &'static str,
    /// Returns why this host cannot run the tests; `None` if it can.
    obstacle: fn(&Workspace) -> Option<String>,
}

/// Tiers that need rights, or programs that can be installed ready-made.
pub const READY_MADE: [Tier; 6] = [
    Tier { name: "needs_root", obstacle: |_| run::not_root() },
    Tier { name: "needs_fuse", obstacle: |_| no_fuse() },
    Tier { name: "needs_mkfs", obstacle: |workspace| not_in_path(workspace, &FILE_SYSTEM_TOOLS) },
    Tier { name: NEEDS_NBD, obstacle: |_| no_nbd() },
    Tier { name: "needs_postgres", obstacle: |_| no_postgres() },
    Tier { name: "needs_python", obstacle: |workspace| not_installed(workspace, backup_tools::PYTHON, "Python 3") },
];

/// Tiers whose programs have to be compiled first.
pub const COMPILED: [Tier; 3] = [
    Tier { name: "needs_apiserver", obstacle: no_apiserver },
    Tier { name: "needs_suites", obstacle: no_suites },
    Tier { name: "needs_s3", obstacle: |workspace| not_installed(workspace, backup_tools::S3_SERVER, "Go") },
];

/// The compiled tiers that every change must pass.
pub const COMPILED_SHORT: &[Tier] = COMPILED.split_at(1).0;
/// The other compiled tiers.
pub const COMPILED_LONG: &[Tier] = COMPILED.split_at(1).1;

/// Tests that take minutes: the searches for planted bugs, the longest random runs, and the longest tests of processes.
const LONG_TESTS: &str = "(test(/planted|^chunk::tests::oracle::|the_largest_catalogue|events_in_any_order/) \
                          | (package(holdfast-ctl) & test(/^(stored|mixture|recover|killed_agents)::/)))";

/// Those of the long tests that every change must pass: what released versions have stored still opens.
const TESTS_OF_RELEASED_DATA: &str = "(package(holdfast-ctl) & test(/^stored::/))";

/// One program of each package that creates or inspects file systems.
const FILE_SYSTEM_TOOLS: [&str; 3] = ["mkfs.ext4", "mkfs.xfs", "blkid"];

/// Nothing can be installed to give a kernel this driver, so the tier also belongs to the lane `kernels`, and CI may leave
/// it to that lane.
const NEEDS_NBD: &str = "needs_nbd";

/// Which tiers this host can run.
pub struct Obstacles {
    /// The names of the tiers that it cannot run, each with the reason.
    by_tier: Vec<(&'static str, String)>,
}

impl Obstacles {
    pub fn find(workspace: &Workspace) -> Obstacles {
        let obstacle_of = |tier: &Tier| Some((tier.name, (tier.obstacle)(workspace)?));
        Obstacles { by_tier: READY_MADE.iter().chain(&COMPILED).filter_map(obstacle_of).collect() }
    }

    /// Returns nextest's filter for the tests of `requested` that this host can run and that are in no tier of `excluded`. It
    /// is a single filter, because nextest takes the union of several.
    pub fn filter(&self, requested: &[Tier], excluded: &[Tier]) -> String {
        let impossible = self.by_tier.iter().map(|(name, _)| *name);
        format!("{} & not {}", any_of(names(requested)), any_of(names(excluded).chain(impossible)))
    }

    /// Returns nextest's filter for the tests that `./test` leaves out, that every change must pass, and that this host can run.
    pub fn filter_after_newcomers(&self) -> String {
        format!("({} & {TESTS_OF_RELEASED_DATA}) | ({})", self.long_tests(), self.filter(COMPILED_SHORT, COMPILED_LONG))
    }

    /// Returns nextest's filter for all other tests that `./test` leaves out and that this host can run.
    pub fn filter_for_long_suites(&self) -> String {
        format!("({} & not {TESTS_OF_RELEASED_DATA}) | ({})", self.long_tests(), self.filter(COMPILED_LONG, &[]))
    }

    /// The long tests that this host can run without compiled servers.
    fn long_tests(&self) -> String {
        format!("{LONG_TESTS} & ({} | ({}))", in_no_tier(), self.filter(&READY_MADE, &COMPILED))
    }

    /// Names those of the tiers that this host cannot run.
    pub fn report(&self, tiers: &[Tier]) -> Result<()> {
        for (name, obstacle) in self.by_tier.iter().filter(|(name, _)| names(tiers).any(|tier| tier == *name)) {
            if *name == NEEDS_NBD {
                eprintln!("== left out: the tests {name}: {obstacle}");
            } else {
                run::skip(&format!("the tests {name}"), obstacle)?;
            }
        }
        Ok(())
    }
}

/// Returns nextest's filter for the tests that are in no tier, without the long ones.
pub fn filter_for_rust_only() -> String {
    without_long_tests(&in_no_tier())
}

pub fn without_long_tests(filter: &str) -> String {
    format!("{filter} & not {LONG_TESTS}")
}

fn in_no_tier() -> String {
    format!("not {}", any_of(names(&READY_MADE).chain(names(&COMPILED))))
}

pub fn names(tiers: &[Tier]) -> impl Iterator<Item = &'static str> {
    tiers.iter().map(|tier| tier.name)
}

fn any_of(names: impl Iterator<Item = &'static str>) -> String {
    let filters: Vec<String> = names.map(|name| format!("test({name})")).collect();
    if filters.is_empty() { "none()".to_owned() } else { format!("({})", filters.join(" | ")) }
}

/// The tests need a control plane of plain processes, and root for a mount of their own.
fn no_apiserver(workspace: &Workspace) -> Option<String> {
    not_in_path(workspace, &CONTROL_PLANE).or_else(run::not_root)
}

fn no_suites(workspace: &Workspace) -> Option<String> {
    not_in_path(workspace, &suites::SUITES.map(|(program, _)| program)).or_else(run::not_root).or_else(no_fuse)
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

    #[test]
    fn tiers_that_cannot_run_are_excluded_by_one_filter() {
        let tier = |name| Tier { name, obstacle: |_| None };
        let obstacles = |names: &[&'static str]| Obstacles {
            by_tier: names.iter().map(|name| (*name, "absent".to_owned())).collect(),
        };
        let requested = [tier("needs_a"), tier("needs_b")];
        assert_eq!(obstacles(&[]).filter(&requested, &[]), "(test(needs_a) | test(needs_b)) & not none()");
        assert_eq!(
            obstacles(&["needs_a"]).filter(&requested, &[]),
            "(test(needs_a) | test(needs_b)) & not (test(needs_a))"
        );
        assert_eq!(
            obstacles(&["needs_a", "needs_c"]).filter(&requested, &[tier("needs_d")]),
            "(test(needs_a) | test(needs_b)) & not (test(needs_d) | test(needs_a) | test(needs_c))"
        );
    }
}
