//! Reads the claims and the VolumeBackups of a schedule. I/O.

use std::collections::BTreeMap;

use holdfast_crds::names::LABEL_SCHEDULE;
use holdfast_crds::{VolumeBackup, VolumeBackupSchedule};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kube::core::Selector;

use crate::claims::{is_ending, select, service_of};
use crate::context::Context;
use crate::persistent_volumes::is_ours;

#[derive(Default)]
pub struct Objects {
    /// Names of the selected claims that are bound to volumes of Holdfast, sorted.
    pub claims: Vec<String>,
    /// Names of the selected claims that wait for a volume, or have lost it.
    pub unbound: Vec<String>,
    /// The store of each selected claim that is one of several parts.
    pub stores: BTreeMap<String, String>,
    pub backups: Vec<VolumeBackup>,
}

pub async fn observe(
    context: &Context,
    schedule: &VolumeBackupSchedule,
    selector: &Selector,
) -> Result<Objects, kube::Error> {
    let namespace = schedule.namespace().unwrap_or_default();
    let backups: Api<VolumeBackup> = Api::namespaced(context.client.clone(), &namespace);
    let own = ListParams::default().labels(&format!("{LABEL_SCHEDULE}={}", schedule.name_any()));
    let mut objects = Objects { backups: backups.list(&own).await?.items, ..Objects::default() };
    objects.backups.retain(|backup| backup.spec.store == schedule.spec.store && backup.spec.claim.is_some());
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &namespace);
    let claims = claims.list(&ListParams::default()).await?;
    for claim in select(&claims.items, selector).into_iter().filter(|claim| !is_ending(claim)) {
        objects.stores.extend(service_of(claim).map(|(_, store)| (claim.name_any(), store.clone())));
        let is_bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()).filter(|_| is_bound) {
            Some(disk) => objects.claims.extend(is_ours(context, disk).await?.then(|| claim.name_any())),
            None => objects.unbound.push(claim.name_any()),
        }
    }
    objects.claims.sort();
    Ok(objects)
}
