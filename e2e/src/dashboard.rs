//! Asks a Prometheus server the queries of the chart's dashboard. The answers are stored with the dashboard, so that
//! `e2e/monitoring/draw` can show them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::command::{REQUEST_TIMEOUT, run as command};

/// Grafana replaces this variable by four times the scrape interval.
const RATE_INTERVAL: &str = "$__rate_interval";
/// Panels that are empty while nothing is wrong.
const EMPTY_WITHOUT_FAULT: [&str; 4] =
    ["Volumes that are not healthy", "Stalled requests", "Data left to rebuild", "Failed CSI calls"];
/// Panels that are empty in a cluster that has only volumes.
const EMPTY_WITHOUT_SERVICES: [&str; 6] = [
    "Requests of clients",
    "Latency of services (p99)",
    "Errors of services",
    "Fullest services",
    "Lag of mirrors",
    "Size of the last point",
];

#[derive(Args)]
pub struct Options {
    /// The dashboard of the chart
    #[arg(long)]
    dashboard: PathBuf,
    /// URL of the Prometheus server
    #[arg(long)]
    server: String,
    /// The program promtool
    #[arg(long, default_value = "promtool")]
    promtool: PathBuf,
    /// Period to show, which ends now
    #[arg(long, default_value_t = 15)]
    minutes: u64,
    /// Time between two scrapes in seconds
    #[arg(long, default_value_t = 30)]
    interval: u64,
    /// File to write the dashboard with the answers to
    #[arg(long)]
    output: PathBuf,
}

pub async fn run(options: &Options) -> Result<()> {
    let server = Server {
        promtool: options.promtool.clone(),
        url: options.server.clone(),
        interval: Duration::from_secs(options.interval),
    };
    let mut dashboard = read(&options.dashboard)?;
    server.answer(&mut dashboard, Duration::from_secs(60 * options.minutes)).await?;
    write(&options.output, &dashboard)?;
    let problems = problems(&dashboard)?;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

pub struct Server {
    pub promtool: PathBuf,
    pub url: String,
    /// Time between two scrapes.
    pub interval: Duration,
}

impl Server {
    /// Adds the answer to each query of the dashboard, for a period that ends now.
    pub async fn answer(&self, dashboard: &mut Value, period: Duration) -> Result<()> {
        let end = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?.as_secs();
        let panels = dashboard["panels"].as_array_mut().context("the dashboard has no panels")?;
        for target in panels.iter_mut().filter_map(|panel| panel.get_mut("targets")?.as_array_mut()).flatten() {
            let query = target["expr"].as_str().context("a target has no query")?;
            let answer = self.range(query, end - period.as_secs(), end).await?;
            target["answer"] = answer;
            target["step"] = json!(self.interval.as_secs());
        }
        Ok(())
    }

    async fn range(&self, query: &str, start: u64, end: u64) -> Result<Value> {
        let seconds = self.interval.as_secs();
        let query = query.replace(RATE_INTERVAL, &format!("{}s", 4 * seconds));
        let (start, end) = (format!("--start={start}"), format!("--end={end}"));
        let step = format!("--step={seconds}s");
        let promtool = self.promtool.to_str().context("the path of promtool is not UTF-8")?;
        let words = ["query", "--format=json", "range", &start, &end, &step, &self.url, &query];
        let answer = command(promtool, &words, REQUEST_TIMEOUT).await?;
        serde_json::from_str(&answer).with_context(|| format!("the answer to {query}"))
    }
}

pub fn read(path: &Path) -> Result<Value> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    serde_json::from_str(&text).with_context(|| path.display().to_string())
}

pub fn write(path: &Path, dashboard: &Value) -> Result<()> {
    fs::write(path, serde_json::to_string(dashboard)?).with_context(|| path.display().to_string())
}

/// Returns the queries without data, except for those that have data only after a fault or with services, and the
/// legends without a name.
pub fn problems(dashboard: &Value) -> Result<Vec<String>> {
    let panels = dashboard["panels"].as_array().context("the dashboard has no panels")?;
    let mut problems = Vec::new();
    for panel in panels {
        let title = panel["title"].as_str().context("a panel has no title")?;
        for target in panel["targets"].as_array().into_iter().flatten() {
            let (query, legend) = (&target["expr"], target["legendFormat"].as_str().unwrap_or_default());
            let answer = target["answer"].as_array().with_context(|| format!("{title}: {query} was not asked"))?;
            if !answer.iter().any(has_number) && !optional_panels().any(|optional| optional == title) {
                problems.push(format!("{title}: no data for {query}"));
            }
            let nameless = answer.iter().find(|series| !is_named(series, legend));
            problems.extend(nameless.map(|series| format!("{title}: {legend} is empty for {}", series["metric"])));
        }
    }
    Ok(problems)
}

fn optional_panels() -> impl Iterator<Item = &'static str> {
    EMPTY_WITHOUT_FAULT.into_iter().chain(EMPTY_WITHOUT_SERVICES)
}

/// Quantiles of nothing are NaN.
fn has_number(series: &Value) -> bool {
    let values = series["values"].as_array().into_iter().flatten();
    values.filter_map(|value| value[1].as_str()).any(|value| value != "NaN")
}

/// Returns whether the series has each label of a legend such as `{{method}} {{code}}`.
fn is_named(series: &Value, legend: &str) -> bool {
    let mut labels = legend.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
    labels.all(|(label, _)| series["metric"][label].as_str().is_some_and(|value| !value.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(title: &str, answer: &Value) -> Value {
        json!({"panels": [
            {"type": "row", "title": "Row"},
            {"title": title, "targets": [{"expr": "up", "legendFormat": "{{node}}", "answer": answer}]},
        ]})
    }

    #[test]
    fn a_query_without_numbers_is_a_problem() {
        let numbers = json!([{"metric": {"node": "a"}, "values": [[1, "NaN"], [2, "0"]]}]);
        assert_eq!(problems(&with("Disks", &numbers)).unwrap(), [""; 0]);
        for answer in [json!([]), json!([{"metric": {"node": "a"}, "values": [[1, "NaN"]]}])] {
            assert_eq!(problems(&with("Disks", &answer)).unwrap(), ["Disks: no data for \"up\""]);
            assert_eq!(problems(&with(EMPTY_WITHOUT_FAULT[0], &answer)).unwrap(), [""; 0]);
        }
    }

    #[test]
    fn a_series_without_a_name_is_a_problem() {
        let answer = json!([{"metric": {"instance": "a"}, "values": [[1, "1"]]}]);
        let expected = "Disks: {{node}} is empty for {\"instance\":\"a\"}";
        assert_eq!(problems(&with("Disks", &answer)).unwrap(), [expected]);
    }

    #[test]
    fn the_panels_that_may_be_empty_exist() {
        let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/holdfast/dashboards/holdfast.json");
        let dashboard = read(&chart).unwrap();
        let titles: Vec<&str> =
            dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["title"].as_str()).collect();
        assert!(optional_panels().all(|title| titles.contains(&title)), "{titles:?}");
    }
}
