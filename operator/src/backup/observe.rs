//! Reads what one reconcile of a VolumeBackup needs from the caches.

use holdfast_crds::VolumeBackup;
use holdfast_reasons::Obstacle;

use super::plan;
use super::source::{Sources, not_ready};
use crate::backup_store::{access, mover};
use crate::context::{Context, Mover};

/// The mover of the store and the sources, if the object may use them.
pub fn observe<'a>(context: &'a Context, backup: &'a VolumeBackup) -> Result<(Mover, Sources<'a>), Obstacle> {
    let namespace = backup.metadata.namespace.as_deref().unwrap_or_default();
    access::check_allowed(context, &backup.spec.store, namespace, plan::writes(backup))?;
    let mover = mover::of(context, &backup.spec.store)?;
    let client = context.running(&mover.cluster).ok_or_else(|| not_ready("the StorageCluster is not ready"))?.client;
    let sources = Sources { context, namespace, cluster: mover.cluster.clone(), client };
    Ok((mover, sources))
}
