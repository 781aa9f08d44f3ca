//! Metrics of a process, as a table.

use std::collections::{BTreeMap, BTreeSet};

use super::markdown::Table;

#[derive(Default)]
struct Metric<'a> {
    kind: &'a str,
    help: &'a str,
    labels: Vec<&'a str>,
}

/// Lists the metrics in an answer to `/metrics`, sorted by name. `source` is the code that exports them.
///
/// # Panics
/// `source` names a metric that the answer does not have. Such a metric has no series in the data of the test.
pub fn metrics(answer: &str, source: &str) -> String {
    let metrics = parse(answer);
    let missing: BTreeSet<&str> = names(source).filter(|name| !metrics.contains_key(name)).collect();
    assert!(missing.is_empty(), "the answer has no series of {missing:?}");
    let mut table = Table::new(&["Metric", "Type", "Labels", "Meaning"]);
    for (name, Metric { kind, help, labels }) in metrics {
        let total = if kind == "counter" { "_total" } else { "" };
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        table.row(&[&format!("`{name}{total}`"), kind, &labels.join(", "), help]);
    }
    table.text().to_owned()
}

/// Parses the OpenMetrics text format. Label values must not contain quotes.
fn parse(answer: &str) -> BTreeMap<&str, Metric<'_>> {
    let mut metrics: BTreeMap<&str, Metric<'_>> = BTreeMap::new();
    let mut current = "";
    for line in answer.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            metrics.entry(name).or_default().help = help;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            metrics.entry(name).or_default().kind = kind;
            current = name;
        } else if let Some((labels, _)) = line.split_once('{').and_then(|(_, rest)| rest.split_once('}')) {
            let names = labels.split('"').step_by(2).map(|name| name.trim_matches([',', '=']));
            // `le` is the upper bound of a bucket of a histogram.
            let names = names.filter(|name| !name.is_empty() && *name != "le").collect();
            metrics.entry(current).or_default().labels = names;
        }
    }
    metrics
}

/// Names of metrics among the string literals of a source file.
fn names(source: &str) -> impl Iterator<Item = &str> {
    let literals = source.match_indices("\"holdfast_").map(|(at, _)| &source[at + 1..]);
    literals.filter_map(|rest| Some(rest.split_once('"')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: &str = "\
# HELP holdfast_reads Reads that were answered.
# TYPE holdfast_reads counter
holdfast_reads_total 7
# HELP holdfast_delay_seconds Time until the answer.
# TYPE holdfast_delay_seconds histogram
holdfast_delay_seconds_sum{volume=\"a\",code=\"OK\"} 1.5
holdfast_delay_seconds_bucket{le=\"+Inf\",volume=\"a\",code=\"OK\"} 2
# EOF
";

    #[test]
    fn metrics_are_listed_as_queries_name_them() {
        let expected = "\
| Metric | Type | Labels | Meaning |
|---|---|---|---|
| `holdfast_delay_seconds` | histogram | `volume`, `code` | Time until the answer. |
| `holdfast_reads_total` | counter |  | Reads that were answered. |
";
        assert_eq!(metrics(ANSWER, "page.counter(\"holdfast_reads\", help)"), expected);
    }

    #[test]
    #[should_panic(expected = "holdfast_writes")]
    fn a_metric_without_a_series_is_reported() {
        metrics(ANSWER, "page.gauge(\"holdfast_writes\", help)");
    }
}
