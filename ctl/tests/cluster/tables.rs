//! Table stores, through the API of DynamoDB.

mod commands;
mod growth;

use anyhow::Result;
use futures::future::select_ok;
use holdfast_testkit_tables::counters;
use serde_json::Value;

use crate::harness::{Cluster, holdfast, signal, wait_for};

const SERVE: &str = "--serve=tables";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns its path.
fn new_key_file(dir: &std::path::Path) -> Result<&'static str> {
    let path = dir.join("key").display().to_string().leak();
    assert!(holdfast().args(["backup", "key", "new", "--output", path]).output()?.status.success());
    Ok(path)
}

/// Waits until the parts can be compared with each other. It fails the test if the store has a problem.
fn check_at_rest(cluster: &Cluster, store: &str) -> Value {
    let check = || cluster.json(&["tables", "check", store, "--json"]);
    wait_for("the store is at rest", || Some(check()).filter(|check| check["complete"] == true))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_add_counts_once_while_holders_are_killed_and_paused() -> Result<()> {
    let cluster = Cluster::start_with_disks("4GiB", &[SERVE], &[]);
    let (client, _) = cluster.table_store("default", "admin");
    let mut workload = counters::start(&client, "counters").await?;
    for (fault, part) in [(libc::SIGKILL, 0), (libc::SIGSTOP, 1), (libc::SIGKILL, 2)] {
        let (client, holders) = cluster.table_store("default", "admin");
        workload.wait_for_writes(100).await?;
        signal(holders[part].pid, fault);
        if fault == libc::SIGSTOP {
            // All workers may be waiting for the paused gateway.
            let scans = (0..3).map(|endpoint| client.at(endpoint));
            select_ok(scans.map(|client| Box::pin(async move { client.scan("counters", "id").await }))).await?;
            signal(holders[part].pid, libc::SIGCONT);
        }
        workload.wait_for_writes(100).await?;
    }
    // This one is not started again. It has the first endpoint.
    let (client, holders) = cluster.table_store("default", "admin");
    signal(holders[0].pid, libc::SIGTERM);
    workload.wait_for_writes(100).await?;
    println!("{:?}", counters::finish(workload, &client.at(1), "counters").await?);
    check_at_rest(&cluster, "default");
    Ok(())
}
