//! `holdfast s3 snapshot`. Unlike `holdfast snapshot create`, it refuses a name that is taken.

use anyhow::{Result, ensure};
use holdfast_service_names::Kind;

use crate::args::Format;
use crate::client::{Cluster, block_on};
use crate::named::Named;
use crate::snapshot;

pub fn create(cluster: &Cluster, store: &str, name: &str, format: Format) -> Result<()> {
    let named = block_on(find(cluster, store))?;
    ensure!(
        snapshot::with_name(&named, name).is_empty(),
        "the store {store} has a snapshot {name} already: choose another name, or delete it with \
         `holdfast s3 snapshot {store} {name} --delete`"
    );
    snapshot::print_all(&block_on(named.take_snapshots(cluster, name))?, format)
}

/// The volumes of a store, with all their snapshots.
pub async fn find(cluster: &Cluster, store: &str) -> Result<Named> {
    let named = Named::service(cluster, Kind::S3Store, store).await?;
    named.ensure_led()?;
    Ok(named)
}
