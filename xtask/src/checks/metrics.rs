//! Checks that pages and alerts name only metrics that exist: those in `docs/reference/metrics.md`, which is generated
//! from the code that exports them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::workspace::Workspace;

const REFERENCE: &str = "docs/reference/metrics.md";
/// Directories whose files name metrics, with the extension of these files.
const PLACES: [(&str, &str); 2] = [("docs", "md"), ("charts/holdfast/templates/monitoring", "yaml")];
const PREFIX: &str = "holdfast_";
const TYPES: [&str; 3] = ["counter", "gauge", "histogram"];

/// The labels of each metric.
pub type Exported<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let read = |path: &Path| fs::read_to_string(path).with_context(|| path.display().to_string());
    let reference = reference(workspace)?;
    let exported = exported(&reference);
    let mut violations = Vec::new();
    for (directory, extension) in PLACES {
        for file in workspace.files(&workspace.root.join(directory), extension)? {
            let shown = file.trim_prefix(&workspace.root).display();
            let text = read(&file)?;
            let unknown = names(&text).filter(|(_, name)| !is_exported(&exported, name));
            violations.extend(unknown.map(|(line, name)| format!("{shown}:{line}: no process exports {name}")));
        }
    }
    Ok(violations)
}

pub fn reference(workspace: &Workspace) -> Result<String> {
    fs::read_to_string(workspace.root.join(REFERENCE)).context(REFERENCE)
}

/// The metrics in the tables of the reference, whose columns are name, type, labels and meaning.
pub fn exported(reference: &str) -> Exported<'_> {
    let rows = reference.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let metrics = rows.filter_map(|(name, rest)| {
        let mut columns = rest.split('|');
        let kind = columns.next()?.trim();
        let labels = columns.next().unwrap_or_default().split('`').skip(1).step_by(2).collect();
        TYPES.contains(&kind).then_some((name, labels))
    });
    metrics.collect()
}

/// Whether the name is a metric, or a series of a histogram.
fn is_exported(exported: &Exported<'_>, name: &str) -> bool {
    let histogram = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
    exported.contains_key(name) || histogram.is_some_and(|histogram| exported.contains_key(histogram))
}

/// Returns the names of metrics with their line numbers, counted from 1. A name before `=` is a crate in a log filter.
fn names(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().flat_map(|(number, line)| {
        let starts = line.match_indices(PREFIX).map(|(start, _)| &line[start..]);
        starts.filter_map(move |rest| {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
            (!rest[end..].starts_with('=')).then_some((number + 1, &rest[..end]))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exported_metrics_and_their_series_are_known() {
        let exported =
            exported("| Metric |\n|---|\n| `holdfast_reads_total` | counter |\n| `holdfast_took` | histogram |\n");
        let known = ["holdfast_reads_total", "holdfast_took", "holdfast_took_bucket"];
        assert!(known.iter().all(|name| is_exported(&exported, name)));
        assert!(!is_exported(&exported, "holdfast_reads"));
    }

    #[test]
    fn the_third_column_has_the_labels() {
        let exported = exported("| `a` | gauge | `volume`, `state` | A `b`. |\n| `c` | gauge |  | C. |\n");
        assert_eq!(exported["a"], BTreeSet::from(["state", "volume"]));
        assert_eq!(exported["c"], BTreeSet::new());
    }

    #[test]
    fn names_are_found_in_expressions_and_text() {
        let text =
            "rate(holdfast_took_sum[5m]) / holdfast_up{a=\"b\"}\nRUST_LOG=holdfast_operator=debug\n`holdfast_x`\n";
        let found: Vec<(usize, &str)> = names(text).collect();
        assert_eq!(found, [(1, "holdfast_took_sum"), (1, "holdfast_up"), (3, "holdfast_x")]);
    }
}
