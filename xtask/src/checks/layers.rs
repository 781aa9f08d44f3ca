//! Checks the layers. Their list is the table in `docs/internals/crates.md`: it has a row for each crate, which says whether
//! it is pure, and its directories stand in order from the bottom up.
//!
//! Dev-dependencies are not checked: a test may use crates that the crate itself must not depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result};

use crate::workspace::{Crates, Workspace};

const PAGE: &str = "docs/internals/crates.md";

/// Pure crates that may depend on no crates of others but these.
const CLOSED: [(&str, &[&str]); 5] = [
    ("base/types", &["bytes", "serde", "smallvec", "thiserror", "twox-hash"]),
    ("base/planted", &[]),
    ("base/random", &[]),
    ("base/oracle", &["bytes", "crc32c", "thiserror"]),
    ("storage-node/consensus", &["thiserror"]),
];

/// The crates that would bring in system calls, sockets, runtimes, randomness and TLS.
const IMPURE: [&str; 13] = [
    "getrandom",
    "hyper",
    "io-uring",
    "libc",
    "mio",
    "nix",
    "rand",
    "rcgen",
    "rustix",
    "rustls",
    "socket2",
    "tokio",
    "tonic",
];
/// A pure crate may reach those through these. Hash functions ask `cpufeatures` which instructions the processor has.
const HARMLESS: [&str; 1] = ["cpufeatures"];

/// A row of the table. Crates are named by their paths.
#[derive(Debug, PartialEq, Eq)]
struct Row<'a> {
    path: &'a str,
    /// It uses no I/O, clock or randomness, and does not depend on any of [`IMPURE`], directly or indirectly.
    is_pure: bool,
}

/// The packages of the pure crates, whose source code must not use I/O, clocks or randomness of the standard library either.
pub fn pure_packages(workspace: &Workspace) -> Result<Vec<String>> {
    let page = read_page(workspace)?;
    let rows = rows(&page);
    let mut paths = paths(workspace)?;
    paths.retain(|_, path| rows.iter().any(|row| row.path == path && row.is_pure));
    Ok(paths.into_keys().collect())
}

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    Ok(compare(&rows(&read_page(workspace)?), &paths(workspace)?, &workspace.crates))
}

/// The path of each package.
fn paths(workspace: &Workspace) -> Result<BTreeMap<String, String>> {
    let mut paths = BTreeMap::new();
    for (package, manifest) in &workspace.manifests {
        let directory = manifest.parent().context("a manifest has a directory")?;
        paths.insert(package.clone(), directory.strip_prefix(&workspace.root)?.display().to_string());
    }
    Ok(paths)
}

fn read_page(workspace: &Workspace) -> Result<String> {
    fs::read_to_string(workspace.root.join(PAGE)).context(PAGE)
}

/// The columns are the path, what the crate is, and what it must never contain.
fn rows(page: &str) -> Vec<Row<'_>> {
    page.lines().filter_map(row).collect()
}

fn row(line: &str) -> Option<Row<'_>> {
    let cells: Vec<&str> = line.strip_prefix("| `")?.split('|').map(str::trim).collect();
    let [path, description, _, ""] = cells[..] else { return None };
    Some(Row { path: path.strip_suffix('`')?, is_pure: description.ends_with("; pure") })
}

/// `paths` has the path of each package of the workspace.
fn compare(rows: &[Row<'_>], paths: &BTreeMap<String, String>, crates: &Crates) -> Vec<String> {
    let mut violations = Vec::new();
    for (package, path) in paths {
        let dependencies = [&crates.normal, &crates.build].into_iter().filter_map(|kind| kind.get(package)).flatten();
        let (own, foreign): (Vec<&String>, Vec<&String>) = dependencies.partition(|name| paths.contains_key(*name));
        let uses: BTreeSet<&str> = own.into_iter().map(|name| paths[name].as_str()).collect();
        let Some(row) = rows.iter().find(|row| row.path == path) else {
            violations.push(format!("{PAGE} must have a row for `{path}`"));
            continue;
        };
        let upward = uses.iter().filter(|used| is_below(rows, path, used));
        violations.extend(upward.map(|used| format!("{path} must not use {used}, whose directory is above its own")));
        if let Some((_, allowed)) = CLOSED.iter().find(|(closed, _)| closed == path) {
            let others = foreign.iter().filter(|name| !allowed.contains(&name.as_str()));
            violations
                .extend(others.map(|name| format!("{path} must not use {name}: its list of outside crates is closed")));
        }
        if row.is_pure {
            let chains = IMPURE.iter().filter_map(|impure| crates.chain(package, impure, &HARMLESS));
            violations.extend(chains.map(|chain| format!("{path} is pure, but reaches: {}", chain.join(" -> "))));
        }
    }
    let unknown = rows.iter().filter(|row| !paths.values().any(|path| path == row.path));
    violations.extend(unknown.map(|row| format!("{PAGE} has `{}`, which is not a crate", row.path)));
    violations
}

/// Whether the directory of the first crate comes before that of the second in the table.
fn is_below(rows: &[Row<'_>], path: &str, other_path: &str) -> bool {
    let level = |path: &str| rows.iter().position(|row| directory_of(row.path) == directory_of(path));
    level(path).zip(level(other_path)).is_some_and(|(level, other_level)| level < other_level)
}

fn directory_of(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "# A\ntext\n\n| Crate | Is | Never |\n|---|---|---|\n\
                       | `base/types` | a `b`; pure | c |\n| `e2e/testkit/api` | d; pure | |\n";
    const TYPES: &str = "holdfast-types";
    const API: &str = "holdfast-api";

    type Dependencies<'a> = &'a [(&'a str, &'a [&'a str])];

    /// The violations of a workspace with the two crates of [`MAP`].
    fn violations(map: &str, normal: Dependencies<'_>, build: Dependencies<'_>) -> Vec<String> {
        let owned = |dependencies: Dependencies<'_>| {
            let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            dependencies.iter().map(|(package, used)| ((*package).to_owned(), names(used))).collect()
        };
        let paths = [(TYPES, "base/types"), (API, "e2e/testkit/api")];
        let paths = paths.map(|(package, path)| (package.to_owned(), path.to_owned())).into();
        compare(&rows(map), &paths, &Crates { normal: owned(normal), build: owned(build) })
    }

    #[test]
    fn the_rows_of_the_code_map_are_read() {
        let types = Row { path: "base/types", is_pure: true };
        assert_eq!(rows(MAP), [types, Row { path: "e2e/testkit/api", is_pure: true }]);
        assert!(!rows(&MAP.replace("d; pure", "d"))[1].is_pure);
    }

    #[test]
    fn a_downward_arrow_is_allowed() {
        assert_eq!(violations(MAP, &[(API, &[TYPES, "bytes"]), (TYPES, &["bytes"])], &[]), [""; 0]);
    }

    #[test]
    fn an_upward_arrow_is_a_violation_also_into_the_testkit() {
        let expected = ["base/types must not use e2e/testkit/api, whose directory is above its own"];
        assert_eq!(violations(MAP, &[(TYPES, &[API])], &[]), expected);
    }

    #[test]
    fn an_upward_arrow_from_a_build_script_is_a_violation() {
        let expected = ["base/types must not use e2e/testkit/api, whose directory is above its own"];
        assert_eq!(violations(MAP, &[(API, &[TYPES])], &[(TYPES, &[API])]), expected);
    }

    #[test]
    fn a_closed_list_is_closed() {
        let expected = ["base/types must not use regex: its list of outside crates is closed"];
        assert_eq!(violations(MAP, &[(API, &[TYPES]), (TYPES, &["regex"])], &[]), expected);
    }

    #[test]
    fn a_pure_crate_reaches_no_runtime_at_any_depth() {
        let expected = ["e2e/testkit/api is pure, but reaches: holdfast-api -> http -> tokio"];
        assert_eq!(violations(MAP, &[(API, &[TYPES, "http"]), ("http", &["tokio"])], &[]), expected);
    }

    #[test]
    fn crates_and_rows_match_one_to_one() {
        let expected = [
            "docs/internals/crates.md must have a row for `e2e/testkit/api`",
            "docs/internals/crates.md has `ctl`, which is not a crate",
        ];
        assert_eq!(violations(&MAP.replace("`e2e/testkit/api`", "`ctl`"), &[(API, &[TYPES])], &[]), expected);
    }
}
