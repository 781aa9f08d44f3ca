//! Backups to an S3 server behind a proxy that injects faults, and encrypted volumes.

mod disaster;
mod encryption;
mod outages;
mod restores;
mod world;

use crate::lanes::Cases;

pub async fn run(cases: &mut Cases<'_>) {
    let environment = cases.environment;
    let mut key = String::new();
    if !cases.case("backup begin", async || world::begin(environment).await.map(|new| key = new)).await {
        return;
    }
    cases.case("backup to wrong stores", async || restores::wrong_stores(environment).await).await;
    cases.case("backup and a restore that is cut", async || restores::cut(environment).await).await;
    cases.case("backup as a VolumeSnapshot", async || restores::snapshot_class(environment).await).await;
    cases.case("backup of a group", async || restores::group(environment).await).await;
    cases.case("backup killed while frozen", async || outages::frozen(environment).await).await;
    cases.case("backup to a store that hangs", async || outages::hanging(environment).await).await;
    cases.case("backup with a KMS that is away", async || encryption::kms(environment).await).await;
    cases.case("backup with a new wrapping key", async || encryption::rotation(environment).await).await;
    cases.case("backup of postgres to a new installation", async || disaster::run(environment, &key).await).await;
    cases.case("backup end", async || world::end(environment).await).await;
}
