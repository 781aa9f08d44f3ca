//! A schedule backs up PostgreSQL under load while processes are killed. Then the namespace and Holdfast are deleted with
//! all data, and a new installation gets only the bucket and the key.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_e2e::command::run as command;
use holdfast_e2e::progress::now_ms;
use holdfast_testkit_random::Prng;
use serde_json::json;

use super::servers::s3_node;
use super::world::{World, run_plugin};
use crate::environment::{ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::faults;
use crate::lanes::postgres::{self, CLAIM, in_pod};
use crate::objects::{CLUSTER, WORK};
use crate::wait::{Seen, until};

const SCHEDULE: &str = "volumebackupschedule/minutely";

#[derive(Clone, Copy, Debug)]
enum Victim {
    Mover,
    StorageNode(u8),
    Store,
}

pub async fn run(world: &World<'_>, key: &str) -> Result<()> {
    // Backups must last long enough to be hit.
    world.set_store_limits(&json!({"readBps": "4Mi"})).await?;
    world.create_claim(CLAIM, "secret", "1Gi", None).await?;
    postgres::start(&world.environment).await?;
    in_pod(&["pgbench", "--initialize", "--quiet", "--scale", "5", "postgres"], ROLLOUT_TIMEOUT).await?;
    world.inject_fault("mixed").await?;
    let spec = json!({"schedule": "* * * * *", "keep": {"last": 2}, "restoreTest": {"schedule": "@daily"}});
    world.apply("VolumeBackupSchedule", "minutely", spec).await?;
    let load = in_pod(&["pgbench", "--client=2", "--rate=100", "--time=1500", "postgres"], 2 * ROLLOUT_TIMEOUT);
    let committed = tokio::select! {
        ended = load => anyhow::bail!("pgbench has ended: {ended:?}"),
        committed = back_up_under_fire(world) => committed?,
    };
    world.inject_fault("none").await?;
    world.delete(&[SCHEDULE]).await?;
    command("kubectl", &["delete", "namespace", WORK], ROLLOUT_TIMEOUT).await?;
    world.environment.no_leftovers().await?;
    let before = objects(world).await?;

    world.environment.uninstall().await?;
    world.environment.install(&world.environment.run.image).await?;
    world.inject_fault("lists-nothing").await?;
    world.open(key).await?;
    world.wait_for_field(&format!("backupstore/{}", world.store), ".status.backups", "0").await?;
    let after = objects(world).await?;
    ensure!(after.is_superset(&before), "objects are gone: {:?}", before.difference(&after));
    world.inject_fault("none").await?;

    // The claims of the other cases are in the store too.
    let restore = ["backup", "restore", "--all", "--namespace", WORK, "--storage-class", "holdfast"];
    println!("{}", run_plugin(&restore).await?.trim());
    // The new installation has no wrapping key, and an encrypted claim is restored in the clear only on request.
    let decrypt = ["annotate", "pvc", "--all", "--namespace", WORK, "holdfast.dev/decrypt=true"];
    command("kubectl", &decrypt, ROLLOUT_TIMEOUT).await?;
    postgres::start(&world.environment).await?;
    postgres::checked().await?;
    let restored = transactions().await?;
    ensure!(restored >= committed, "{committed} transactions were committed before the backup, which has {restored}");
    println!("the restored database has {restored} transactions, and pg_amcheck finds no error");
    world.environment.stop_writer(CLAIM).await?;
    world.delete(&["pvc,volumebackups", "--all"]).await?;
    world.environment.no_leftovers().await
}

/// Returns how many transactions the last backup must have.
async fn back_up_under_fire(world: &World<'_>) -> Result<u64> {
    let seed = now_ms();
    let mut dice = Prng::new(seed);
    let mut victims = [
        Victim::Mover,
        Victim::Mover,
        Victim::Store,
        Victim::StorageNode(0),
        Victim::StorageNode(1),
        Victim::StorageNode(2),
    ];
    dice.shuffle(&mut victims);
    println!("seed {seed}: {victims:?}");
    for (number, victim) in victims.into_iter().enumerate() {
        tokio::time::sleep(dice.duration(Duration::ZERO, Duration::from_secs(8))).await;
        wait_for_copying(world, &format!("between-{number}")).await?;
        match victim {
            Victim::Mover => world.kill_mover().await?,
            Victim::StorageNode(number) => {
                faults::kill_storage_node_named(&world.environment, &format!("{CLUSTER}-main-{number}")).await?;
            }
            Victim::Store => faults::kill(&s3_node(&world.environment).await?, "versitygw .*").await?,
        }
    }
    let committed = transactions().await?;
    // In the form of a time in a status, which has whole seconds.
    let since = command("date", &["--utc", "+%FT%TZ"], STEP_TIMEOUT).await?;
    until("a later backup is complete", ROLLOUT_TIMEOUT, async || {
        let last = world.field(SCHEDULE, ".status.claims[0].lastBackupTime").await?;
        Ok(if last.as_str() > since.trim() {
            Seen::Done(())
        } else {
            Seen::Not(world.field(SCHEDULE, ".status").await?)
        })
    })
    .await?;
    world.wait_for_reason(SCHEDULE, "RestoreTested", "RestoreTestPassed").await?;
    println!("{}", world.field(SCHEDULE, ".status.claims[0].restoreTest.message").await?);
    world.wait_for_field(SCHEDULE, ".status.claims[0].restoreTest.result", "Passed").await?;
    ensure!(committed > 0, "pgbench has committed nothing");
    Ok(committed)
}

/// Waits until a backup is being copied. If all are complete it starts one with this name, because the schedule begins the
/// next only at a full minute.
async fn wait_for_copying(world: &World<'_>, name: &str) -> Result<()> {
    until("a backup is being made", STEP_TIMEOUT, async || {
        let states = world.field("volumebackups", ".items[*].status.conditions[?(@.type==\"Ready\")].reason").await?;
        if states.contains("Copying") {
            return Ok(Seen::Done(()));
        }
        if !states.is_empty() && states.split(' ').all(|state| state == "Complete") {
            world.apply("VolumeBackup", name, json!({"claim": CLAIM})).await?;
        }
        Ok(Seen::Not(states))
    })
    .await
}

async fn transactions() -> Result<u64> {
    let count =
        ["psql", "--tuples-only", "--no-align", "--command", "select count(*) from pgbench_history", "postgres"];
    Ok(in_pod(&count, STEP_TIMEOUT).await?.trim().parse()?)
}

/// The manifests and the packs in the bucket.
async fn objects(world: &World<'_>) -> Result<BTreeSet<String>> {
    let find = format!(r"find {} -type f \( -path '*/b/*' -o -path '*/p/*' \)", world.bucket_directory());
    let files = world.on_s3_node(&find).await?;
    ensure!(!files.is_empty(), "the bucket is empty");
    Ok(files.lines().map(str::to_owned).collect())
}
