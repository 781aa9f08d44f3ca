//! Checks that each reason code has a class, and that a test carries out the remedy of each that means unavailable,
//! degraded or full. Such a test calls `advice_for(Reason::NAME, …)`, which fails unless the product reports the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::source::{self, Kind, Token};
use crate::workspace::Workspace;

const TABLE: &str = "base/reasons/src/table.rs";
const CLASSES: &str = "xtask/testdata/remedies.toml";
/// The length of the list `missing`. It is never raised.
const MISSING_COUNT: usize = 3;
/// Only the codes of this release may be in that list.
const RELEASED_CODES: &str = "e2e/testkit/released/c57f2c60/reasons.txt";
/// Calls count in these files and in the modules that they declare.
const TEST_ROOTS: [&str; 7] = [
    "csi-driver/tests/csi/main.rs",
    "ctl/tests/cluster/main.rs",
    "ctl/tests/device/main.rs",
    "operator/src/cluster/plan/tests/remedies.rs",
    "operator/src/remedies/mod.rs",
    "operator/src/simulation/remedies.rs",
    "operator/tests/control_plane/main.rs",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Classes {
    missing: BTreeSet<String>,
    needs_test: BTreeMap<String, Vec<String>>,
    needs_no_test: BTreeMap<String, Vec<String>>,
}

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let read = |path: &'static str| fs::read_to_string(workspace.root.join(path)).context(path);
    let classes: Classes = toml::from_str(&read(CLASSES)?).context(CLASSES)?;
    let reasons = defined_reasons(&source::production_tokens(&read(TABLE)?)?);
    let mut tested = BTreeSet::new();
    for root in TEST_ROOTS {
        for file in source::production_files(&workspace.root.join(root))? {
            tested.extend(tested_reasons(&file.tokens));
        }
    }
    let mut violations = compare(&classes, &reasons, &tested);
    violations.extend(growth(&classes.missing, MISSING_COUNT, &read(RELEASED_CODES)?));
    Ok(violations.into_iter().map(|violation| format!("{CLASSES}: {violation}")).collect())
}

/// The names of the entries `NAME "CODE" { … }`.
fn defined_reasons(tokens: &[Token]) -> BTreeSet<String> {
    let name = |window: &[Token]| match [&window[0].kind, &window[1].kind, &window[2].kind] {
        [Kind::Word(name), Kind::Literal, Kind::Open('{')] => Some(name.clone()),
        _ => None,
    };
    tokens.windows(3).filter_map(name).collect()
}

fn tested_reasons(tokens: &[Token]) -> BTreeSet<String> {
    let call = [Kind::Word("advice_for".into()), Kind::Open('('), Kind::Word("Reason".into()), Kind::PathSeparator];
    let name = |window: &[Token]| match &window[call.len()].kind {
        Kind::Word(name) if window.iter().zip(&call).all(|(token, kind)| token.kind == *kind) => Some(name.clone()),
        _ => None,
    };
    tokens.windows(call.len() + 1).filter_map(name).collect()
}

fn compare(classes: &Classes, reasons: &BTreeSet<String>, tested: &BTreeSet<String>) -> Vec<String> {
    let mut violations = Vec::new();
    let names: Vec<&String> = classes.needs_test.values().chain(classes.needs_no_test.values()).flatten().collect();
    for reason in reasons {
        if names.iter().filter(|name| **name == reason).count() != 1 {
            violations.push(format!("{reason} must have exactly one class"));
        }
    }
    for name in names.into_iter().filter(|name| !reasons.contains(*name)) {
        violations.push(format!("{name} must be a reason of {TABLE}"));
    }
    let untested: BTreeSet<String> =
        classes.needs_test.values().flatten().filter(|reason| !tested.contains(*reason)).cloned().collect();
    for reason in untested.difference(&classes.missing) {
        violations.push(format!("{reason} must have a test that calls advice_for(Reason::{reason}, …) and follows it"));
    }
    for reason in classes.missing.difference(&untested) {
        violations.push(format!("{reason} must leave `missing`, because it has a test or needs none"));
    }
    violations
}

fn growth(missing: &BTreeSet<String>, expected_count: usize, released_codes: &str) -> Vec<String> {
    let new_reasons = missing.iter().filter(|reason| !released_codes.lines().any(|code| code == *reason));
    let mut violations: Vec<String> =
        new_reasons.map(|reason| format!("{reason} is new and must have a test")).collect();
    if missing.len() > expected_count {
        violations.push("`missing` must not grow: write the test".to_owned());
    } else if missing.len() < expected_count {
        violations.push(format!("`missing` has shrunk: lower MISSING_COUNT in {} to {}", file!(), missing.len()));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRIES: &str = r#"Full "Full" {} Gone "Gone" {} Ready "Ready" {}"#;
    const CALL: &str = "cluster.advice_for(Reason::Full, command, step);";

    /// The reason that each violation names.
    fn faulty_reasons(table: &str, test: &str) -> Vec<String> {
        let classes = "missing = ['Gone']\nneeds_test.a = ['Full', 'Gone']\nneeds_no_test.b = ['Ready']";
        let reasons = defined_reasons(&source::production_tokens(table).unwrap());
        let tested = tested_reasons(&source::production_tokens(test).unwrap());
        let violations = compare(&toml::from_str(classes).unwrap(), &reasons, &tested);
        violations.iter().map(|violation| violation.split(' ').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn only_a_call_counts_as_a_test() {
        assert_eq!(faulty_reasons(ENTRIES, CALL), [""; 0]);
        for test in [format!("// {CALL}"), format!("{CALL:?}"), "other(Reason::Full)".to_owned()] {
            assert_eq!(faulty_reasons(ENTRIES, &test), ["Full"]);
        }
    }

    #[test]
    fn the_classes_have_exactly_the_reasons_of_the_table() {
        assert_eq!(faulty_reasons(&ENTRIES.replace("Ready", "New"), CALL), ["New", "Ready"]);
    }

    #[test]
    fn the_list_of_missing_tests_only_shrinks() {
        assert_eq!(faulty_reasons(ENTRIES, &format!("{CALL} advice_for(Reason::Gone)")), ["Gone"]);
        let missing = ["Gone".to_owned()].into();
        assert_eq!([0, 1, 2].map(|count| growth(&missing, count, "Full\nGone\n").len()), [1, 0, 1]);
        assert_eq!(growth(&missing, 1, "Full\n"), ["Gone is new and must have a test"]);
    }
}
