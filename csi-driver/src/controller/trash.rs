//! Keeps the volume of a deleted claim for the trash period of its class.
//!
//! All state is in the PersistentVolume, which stays `Released` with the policy `Retain`. Every change names the version of
//! the object that it was decided on, so of a restore and the end of the period only one takes effect.

use std::sync::Arc;
use std::time::Duration;

use holdfast_crds::{Service, Volume};
use holdfast_types::units::parse_interval;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::Inner;
use super::error::ControllerError;
use super::objects::{Objects, within};
use super::spec::TRASH_PERIOD;
use crate::{context, rpc};

/// Label of a PersistentVolume in the trash: the UID of the deleted claim. The plugin for kubectl uses it too.
const TRASH_OF: &str = "holdfast.dev/trash-of";
/// Annotation with the end of the period.
const TRASH_UNTIL: &str = "holdfast.dev/trash-until";
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// It has not been in the trash since its present or last claim was bound.
    Outside,
    Kept,
    Expired,
    /// A restore has reserved it for a claim that does not exist yet.
    Reserved,
}

/// Fails if the volume has to stay, and moves it to the trash if it is not there yet.
pub(super) async fn intercept_deletion(objects: &Objects, volume: &Volume) -> Result<(), ControllerError> {
    // The operator sets the policy of the parts of an S3 store, which is deleted only without buckets.
    if volume.spec.service == Some(Service::S3) {
        return Ok(());
    }
    let disk = objects.persistent_volume(&volume.name_any()).await?;
    let Some(disk) = disk.filter(|disk| disk.metadata.deletion_timestamp.is_none()) else { return Ok(()) };
    let now = Timestamp::now();
    match standing(&disk, now) {
        Standing::Expired if !is_retained(&disk) => return Ok(()),
        Standing::Outside => {
            let period = period(&disk)?;
            if period.is_zero() {
                return Ok(());
            }
            if is_released(&disk) && !is_retained(&disk) {
                let until = format!("{:.0}", now + period);
                let metadata =
                    json!({ "labels": { TRASH_OF: claim_uid(&disk) }, "annotations": { TRASH_UNTIL: until } });
                change(objects, &disk, "Retain", metadata).await?;
            }
        }
        Standing::Kept | Standing::Expired | Standing::Reserved => {}
    }
    Err(ControllerError::InTrash(volume.name_any()))
}

/// Lets Kubernetes delete the volumes whose period is over, and gives restored ones their policy back.
pub async fn keep(inner: Arc<Inner>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        if let Err(error) = sweep(&inner.objects).await {
            tracing::warn!(error = rpc::text(&error), "failed to empty the trash, retrying");
        }
    }
}

async fn sweep(objects: &Objects) -> Result<(), ControllerError> {
    let disks = Api::<PersistentVolume>::all(objects.client.clone());
    let mut result = Ok(());
    for disk in within(disks.list(&ListParams::default().labels(TRASH_OF).match_any())).await? {
        let metadata = match standing(&disk, Timestamp::now()) {
            Standing::Expired if is_retained(&disk) => json!({}),
            Standing::Outside => json!({ "labels": { TRASH_OF: null }, "annotations": { TRASH_UNTIL: null } }),
            Standing::Kept | Standing::Expired | Standing::Reserved => continue,
        };
        result = result.and(change(objects, &disk, "Delete", metadata).await);
    }
    result
}

async fn change(
    objects: &Objects,
    disk: &PersistentVolume,
    policy: &str,
    mut metadata: Value,
) -> Result<(), ControllerError> {
    metadata["resourceVersion"] = json!(disk.resource_version());
    let patch = Patch::Merge(json!({ "metadata": metadata, "spec": { "persistentVolumeReclaimPolicy": policy } }));
    let disks = Api::<PersistentVolume>::all(objects.client.clone());
    within(disks.patch(&disk.name_any(), &PatchParams::default(), &patch)).await.map(drop)
}

fn standing(disk: &PersistentVolume, now: Timestamp) -> Standing {
    let Some(deleted_claim) = disk.labels().get(TRASH_OF) else { return Standing::Outside };
    let until = disk.annotations().get(TRASH_UNTIL).and_then(|time| time.parse::<Timestamp>().ok());
    match claim_uid(disk) {
        None => Standing::Reserved,
        Some(claim) if claim != deleted_claim => Standing::Outside,
        Some(_) if until.is_some_and(|until| until <= now) => Standing::Expired,
        Some(_) => Standing::Kept,
    }
}

/// An annotation overrides the class.
fn period(disk: &PersistentVolume) -> Result<Duration, ControllerError> {
    let of_class = || disk.spec.as_ref()?.csi.as_ref()?.volume_attributes.as_ref()?.get(context::TRASH_PERIOD);
    let Some(text) = disk.annotations().get(TRASH_PERIOD).or_else(of_class) else { return Ok(Duration::ZERO) };
    let seconds =
        parse_interval(text).map_err(|expected| ControllerError::TrashPeriod { name: disk.name_any(), expected })?;
    Ok(Duration::from_secs(seconds.into()))
}

fn claim_uid(disk: &PersistentVolume) -> Option<&String> {
    disk.spec.as_ref()?.claim_ref.as_ref()?.uid.as_ref()
}

fn is_released(disk: &PersistentVolume) -> bool {
    disk.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Released"))
}

fn is_retained(disk: &PersistentVolume) -> bool {
    disk.spec.as_ref().is_some_and(|spec| spec.persistent_volume_reclaim_policy.as_deref() == Some("Retain"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_only_for_the_claim_whose_deletion_began_it() {
        let standing_of = |claim: Option<&str>, until: &str| {
            let metadata = json!({ "labels": { TRASH_OF: "first" }, "annotations": { TRASH_UNTIL: until } });
            let disk = json!({ "metadata": metadata, "spec": { "claimRef": { "uid": claim } } });
            standing(&serde_json::from_value(disk).unwrap(), "2027-01-02T00:00:00Z".parse().unwrap())
        };
        assert_eq!(standing_of(Some("first"), "2027-01-03T00:00:00Z"), Standing::Kept);
        assert_eq!(standing_of(Some("first"), "yesterday"), Standing::Kept);
        assert_eq!(standing_of(Some("first"), "2027-01-01T00:00:00Z"), Standing::Expired);
        assert_eq!(standing_of(None, "2027-01-01T00:00:00Z"), Standing::Reserved);
        assert_eq!(standing_of(Some("second"), "2027-01-01T00:00:00Z"), Standing::Outside);
    }
}
