//! Backups to an S3 server behind a proxy that injects faults, and encrypted volumes.
//!
//! The case with a store that hangs waits for minutes of a schedule, so it runs beside others, in a [`World`] of its own.
//! More cases at a time would overload two cores, because every writer writes as fast as it can.

pub mod directory_store;
mod disaster;
mod encryption;
pub mod mirrors;
mod objects;
mod outages;
mod restores;
mod servers;
mod world;

use anyhow::Result;

pub use self::world::{World, run_plugin};
use crate::environment::Environment;
use crate::lanes::Cases;
use crate::objects::WORK;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    let alone = World::new(environment.clone(), "offsite");
    let main = World::new(environment.beside_others(WORK), "offsite");
    let hanging = World::new(environment.beside_others("holdfast-e2e-hanging"), "hanging");
    let mut key = String::new();
    let open_stores = async || begin(environment, [&main, &hanging]).await.map(|new_key| key = new_key);
    if !cases.case("backup begin", open_stores).await {
        return;
    }
    cases.case("backup killed while frozen", async || outages::frozen(&alone).await).await;
    cases.case("backup and a restore that is cut", async || restores::cut(&alone).await).await;
    cases.case("backup with a new wrapping key", async || encryption::rotation(&alone).await).await;
    cases.case("backup of a group", async || restores::group(&alone).await).await;
    let meanwhile = async {
        cases.case("backup to wrong stores", async || restores::wrong_stores(&main).await).await;
        cases.case("backup as a VolumeSnapshot", async || restores::snapshot_class(&main).await).await;
        cases.case("backup with a KMS that is away", async || encryption::kms(&main).await).await;
    };
    tokio::join!(meanwhile, cases.case("backup to a store that hangs", async || outages::hanging(&hanging).await));
    let close_store = async || {
        environment.no_volume_is_left().await?;
        hanging.close().await
    };
    cases.case("backup leftovers", close_store).await;
    cases.case("backup of postgres to a new installation", async || disaster::run(&alone, &key).await).await;
    cases.case("backup end", async || servers::remove(environment).await).await;
}

/// Starts the servers and opens the stores. Returns their key.
async fn begin(environment: &Environment<'_>, [first, second]: [&World<'_>; 2]) -> Result<String> {
    servers::start(environment).await?;
    let key = objects::new_key(environment).await?;
    tokio::try_join!(first.open(&key), second.open(&key))?;
    servers::wait_for_rollout(environment).await?;
    Ok(key)
}
