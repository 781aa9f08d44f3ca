//! `holdfast support-bundle`. The plugin for kubectl adds the objects, events and logs of Kubernetes to the same state.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use chrono::{DateTime, Utc};
use holdfast_service_metrics::ACCESS_LOG;
use holdfast_service_names::Kind;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::args::{ClusterOptions, SupportBundle};
use crate::client::{self, block_on};
use crate::filling::create_file;
use crate::output::{print_error, print_json, print_line};
use crate::volume::local_agent::{agent_dir, agent_names};

/// Besides the list of each kind of service. None of these prints a key.
const QUERIES: [&str; 4] = ["status", "explain cluster", "balance plan", "snapshot list"];
const QUERY_WITHIN: Duration = Duration::from_secs(60);
/// The one directory in the archive.
const TOP: &str = "holdfast-support";
/// Of a longer log, only the end is taken.
const LOG_BYTES_MAX: u64 = 16 << 20;

pub fn run(cluster: &ClusterOptions, options: SupportBundle) -> Result<()> {
    // A cluster that does not answer gets a bundle, but wrong arguments do not.
    client::open(cluster.clone())?;
    block_on(async {
        if options.json {
            return print_json(&state(cluster).await);
        }
        let path = options.to.unwrap_or_else(|| format!("{TOP}-{}.tar.gz", now().format("%Y%m%dT%H%M%SZ")).into());
        create_file(&path, 0, async |archive| write(cluster, archive).await).await?;
        print_line!("wrote {}", path.display());
        Ok(())
    })
}

async fn write(cluster: &ClusterOptions, archive: File) -> Result<()> {
    let staging = tempfile::tempdir().context("create a temporary directory")?;
    let logs = staging.path().join(TOP).join("logs");
    fs::create_dir_all(&logs).with_context(|| format!("create {}", logs.display()))?;
    fs::write(logs.with_file_name("state.json"), format!("{:#}\n", state(cluster).await)).context("write the state")?;
    if let Some(dir) = &cluster.dir {
        copy_logs(dir, &logs).with_context(|| format!("copy the logs of {}", dir.display()))?;
    } else {
        print_error("warning: the logs of this cluster are on other hosts; add them yourself");
    }
    let mut tar = Command::new("tar");
    tar.args(["-czf", "-", TOP]).current_dir(staging.path()).stdout(archive);
    let status = tar.status().await.context("cannot start tar; install it, and gzip")?;
    ensure!(status.success(), "tar has failed: {status}");
    Ok(())
}

async fn state(cluster: &ClusterOptions) -> Value {
    let mut state = json!({ "version": env!("CARGO_PKG_VERSION"), "time": now().to_rfc3339() });
    let lists = Kind::ALL.map(|kind| format!("{} list", kind.command()));
    let queries = QUERIES.into_iter().chain(lists.iter().map(String::as_str));
    let answers = futures::future::join_all(queries.clone().map(|words| query(cluster, words))).await;
    for (words, answer) in queries.zip(answers) {
        state[words] = answer.unwrap_or_else(|error| json!({ "error": format!("{error:#}") }));
    }
    state
}

async fn query(cluster: &ClusterOptions, words: &str) -> Result<Value> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast").args(cluster.arguments()).args(words.split(' ')).arg("--json").kill_on_drop(true);
    let output = tokio::time::timeout(QUERY_WITHIN, command.output()).await.context("no answer within a minute")??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// It does not search the directory, because volumes may be mounted below it.
fn copy_logs(cluster_dir: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(cluster_dir)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") && entry.file_type()?.is_file() {
            copy_end(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    for agent in agent_names(cluster_dir) {
        let log = agent_dir(cluster_dir, &agent).join("agent.log");
        if log.exists() {
            copy_end(&log, &to.join(format!("agent-{agent}.log")))?;
        }
    }
    Ok(())
}

/// Without the access log, which has the names of users' objects. Nor is the rest of a line copied, which may be one of those.
fn copy_end(from: &Path, to: &Path) -> io::Result<()> {
    let mut log = File::open(from)?;
    let start = log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut end = Vec::new();
    log.take(LOG_BYTES_MAX).read_to_end(&mut end)?;
    let end = String::from_utf8_lossy(&end);
    let lines = end.split_inclusive('\n').skip(usize::from(start > 0)).filter(|line| !line.contains(ACCESS_LOG));
    fs::write(to, lines.collect::<String>())
}

fn now() -> DateTime<Utc> {
    SystemTime::now().into()
}
