//! A store grows from one part to eight, under transactions and kills, while it is backed up and mirrored.

use std::thread;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_tables::accounts::Accounts;
use serde_json::Value;

use super::{SERVE, check_at_rest, new_key_file, words};
use crate::harness::{Cluster, signal, temporary_directory};

/// A backup or a point asks for a repetition if a part is added at its instant.
fn repeat(cluster: &Cluster, line: &str) -> Result<Value> {
    wait_for(line, || {
        let output = cluster.run(&words(&format!("{line} --json")));
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    })
}

fn ensure_even(cluster: &Cluster) -> Result<()> {
    let store = cluster.json(&words("tables get bank --json"));
    let parts = store["status"]["parts"].as_array().context("it has no parts")?;
    let mut sizes: Vec<_> = parts.iter().filter_map(|part| part["usedBytes"].as_u64()).collect();
    sizes.sort_unstable();
    ensure!(sizes.len() == 8 && sizes[7] <= sizes[0] + sizes[0] / 5, "{sizes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn transfers_keep_their_sum_in_a_growing_store_and_in_all_its_copies() -> Result<()> {
    let home = temporary_directory();
    let environment = [
        ("HOLDFAST_BACKUP_STORE", &*home.path().join("store").display().to_string().leak()),
        ("HOLDFAST_BACKUP_KEY_FILE", new_key_file(home.path())?),
    ];
    let east = Cluster::start_with_disks("8GiB", &[SERVE], &environment);
    let west = Cluster::start_with_disks("48GiB", &[SERVE, "--nodes=1"], &environment);
    east.must(&words("backup store create"));
    east.must(&words("tables create bank --size 64Mi --replicas 1"));
    east.must(&words("tables key create bank clerk"));
    // Each of eight parts then has so much that the least move of the planner is under a fifth of it.
    let accounts = Accounts { table: "accounts".into(), count: 600, padding_bytes: 8000 };
    let mut workload = accounts.start(&east.table_store("bank", "clerk").0).await?;
    east.must(&words("mirror create dr tables/bank"));
    west.must(&words("mirror create dr --standby"));

    let mut backups = Vec::new();
    let mut copies = Vec::new();
    // The first victim gives items and plans the moves, and the second one receives items.
    for (parts, victim) in [(3, 0), (8, 7)] {
        workload.wait_for_writes(30).await?;
        thread::scope(|scope| {
            scope.spawn(|| east.must(&words(&format!("tables set bank --parts {parts}"))));
            repeat(&east, "backup create tables/bank").map(|backup| backups.push(backup))
        })?;
        signal(east.table_store("bank", "clerk").1[victim].pid, libc::SIGKILL);
        repeat(&east, "mirror sync dr")?;
        west.must(&words("mirror sync dr"));
        west.must(&words(&format!("mirror drill dr --suffix point-{parts}")));
        copies.push(format!("bank-point-{parts}"));
    }
    workload.wait_for_writes(30).await?;
    // A scan that meets a move must return each account once too.
    println!("{:?}", accounts.finish(workload, &east.table_store("bank", "clerk").0).await?);

    for (number, backup) in backups.iter().enumerate() {
        let name = format!("restored-{number}");
        west.must(&[
            "backup",
            "restore",
            backup["backup"].as_str().context("it has no identifier")?,
            "--service",
            &name,
        ]);
        copies.push(name);
    }
    for copy in &copies {
        let (client, _) = west.table_store(copy, "clerk");
        check_at_rest(&west, copy);
        let balances = accounts.balances(&client).await.with_context(|| copy.clone())?;
        assert!(balances.iter().any(|balance| *balance != 0), "{copy} has no transfer");
    }
    wait_for("the parts are within a fifth of each other", || ensure_even(&east))?;
    check_at_rest(&east, "bank");
    Ok(())
}
