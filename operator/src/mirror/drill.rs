//! Creates and deletes the claims of a drill. I/O.
//!
//! The status records the snapshots first, so that all clones are of one point however often this is interrupted. A claim
//! is created before its PersistentVolume, and that before its Volume, so that deleting the claim always deletes the rest.

use holdfast_backup_mirror::{Snapshot, Volume as Member};
use holdfast_crds::names::{CSI_DRIVER, LABEL_DRILL_OF, condition};
use holdfast_crds::{Drill, DrillClaim, Service, Volume, VolumeSource, VolumeSpec};
use holdfast_reasons::Reason;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use super::claims::Claims;
use crate::apply::{self, fingerprint};
use crate::backup::plan::volume_of;
use crate::claims::bound_disk;
use crate::conditions::Obstacle;

const DISK_PREFIX: &str = "drill-";

pub fn begin(name: &str, held: Vec<(Member, Snapshot)>) -> Drill {
    let claim = |(volume, snapshot): (Member, Snapshot)| {
        let member = volume.member.name;
        DrillClaim { name: format!("{member}-{name}"), member, snapshot: snapshot.id }
    };
    Drill { name: name.to_owned(), ready: false, claims: held.into_iter().map(claim).collect() }
}

/// Deletes the claims of all drills but this one.
pub async fn end_others(claims: &Claims<'_>, drill: Option<&str>) -> Result<(), kube::Error> {
    let own = ListParams::default().labels(&format!("{LABEL_DRILL_OF}={}", claims.mirror.name_any()));
    for claim in claims.api().list(&own).await? {
        if claim.annotations().get(LABEL_DRILL_OF).map(String::as_str) != drill {
            apply::ignore_missing(claims.api().delete(&claim.name_any(), &DeleteParams::default()).await.map(drop))?;
        }
    }
    Ok(())
}

/// Returns whether all clones exist.
pub async fn create(claims: &Claims<'_>, drill: &Drill) -> Result<bool, Obstacle> {
    let mut is_ready = true;
    for claim in &drill.claims {
        let failed =
            |why: String| Obstacle::new(Reason::DrillFailed, format!("the claim {} of the drill: {why}", claim.name));
        is_ready &= create_one(claims, &drill.name, claim).await.map_err(|error| failed(error.to_string()))?;
    }
    Ok(is_ready)
}

async fn create_one(
    claims: &Claims<'_>,
    drill: &str,
    DrillClaim { name, member, snapshot }: &DrillClaim,
) -> anyhow::Result<bool> {
    let (client, mirror) = (&claims.sources.context.client, claims.mirror);
    let (disks, volumes) = (Api::<PersistentVolume>::all(client.clone()), Api::<Volume>::all(client.clone()));
    let member = claims.api().get(member).await?;
    let Some(original) = bound_disk(&member) else { return Ok(false) };
    let mut spec = member.spec.unwrap_or_default();
    let mut disk = disks.get(&original).await?.spec.unwrap_or_default();
    let claim = match claims.api().get_opt(name).await? {
        Some(claim) => claim,
        None => {
            let unique = format!("{:?} {name} {}", mirror.uid(), claims.sources.context.now());
            spec.volume_name = Some(format!("{DISK_PREFIX}{:016x}", fingerprint(&unique)));
            (spec.data_source, spec.data_source_ref, spec.selector) = (None, None, None);
            let (labels, annotations) =
                (json!({ LABEL_DRILL_OF: mirror.name_any() }), json!({ LABEL_DRILL_OF: drill }));
            let claim =
                json!({ "metadata": { "name": name, "labels": labels, "annotations": annotations }, "spec": spec });
            claims
                .api()
                .create(&PostParams::default(), &serde_json::from_value::<PersistentVolumeClaim>(claim)?)
                .await?
        }
    };
    let own = claim.spec.as_ref().and_then(|spec| spec.volume_name.clone()).unwrap_or_default();
    let is_own = claim.labels().get(LABEL_DRILL_OF) == Some(&mirror.name_any()) && own.starts_with(DISK_PREFIX);
    anyhow::ensure!(is_own, "another claim has this name; choose another spec.drill");
    // That of a former drill with this name is still in use.
    if claim.metadata.deletion_timestamp.is_some() {
        return Ok(false);
    }
    if let Some(status) = volumes.get_opt(&own).await?.map(|volume| volume.status.unwrap_or_default()) {
        let stalled = condition::holding(&status.conditions, condition::STALLED);
        stalled.map_or(Ok(()), |stalled| Err(anyhow::Error::msg(stalled.message.clone())))?;
        return Ok(matches!(status.state.as_deref(), Some("Detached" | "Attached")));
    }
    let source = disk.csi.get_or_insert_default();
    let origin = volumes.get(&std::mem::replace(&mut source.volume_handle, own.clone())).await?;
    // A user who may write the status must not get a clone of another volume.
    let volume_id = origin.status.as_ref().and_then(|status| status.volume_id.as_deref());
    anyhow::ensure!(
        volume_id == Some(volume_of(snapshot)),
        "its snapshot is of another volume; choose another spec.drill"
    );
    let mut reference = claim.object_ref(&());
    reference.resource_version = None;
    (disk.claim_ref, disk.persistent_volume_reclaim_policy) = (Some(reference), Some("Delete".into()));
    let metadata = json!({ "name": own, "annotations": { "pv.kubernetes.io/provisioned-by": CSI_DRIVER } });
    match disks
        .create(&PostParams::default(), &serde_json::from_value(json!({ "metadata": metadata, "spec": disk }))?)
        .await
    {
        Err(error) if !apply::is_conflict(&error) => return Err(error.into()),
        _ => {}
    }
    let source = Some(VolumeSource { snapshot: Some(snapshot.clone()), ..VolumeSource::default() });
    // A keyspace or a part of an S3 store needs an object of its own to be served.
    let service = origin.spec.service.filter(|service| *service == Service::Share);
    let mut volume = Volume::new(&own, VolumeSpec { source, service, ..origin.spec });
    let about = [("pv", own.as_str()), ("pvc", name), ("pvc-namespace", claims.sources.namespace)];
    volume.annotations_mut().extend(about.map(|(key, value)| (format!("holdfast.dev/{key}"), value.to_owned())));
    volumes.create(&PostParams::default(), &volume).await?;
    Ok(false)
}
