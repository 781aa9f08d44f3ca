//! Creates and deletes the claims of a drill: observe, a pure plan, act.
//!
//! The status records the snapshots first, so that all clones are of one point however often this is interrupted. A claim
//! is created before its PersistentVolume, and that before its Volume, so that deleting the claim always deletes the rest.

use anyhow::{Context as _, bail, ensure};
use holdfast_backup_mirror::{Snapshot, Volume as Member};
use holdfast_crds::names::{CSI_DRIVER, LABEL_DRILL_OF, condition};
use holdfast_crds::{Drill, DrillClaim, Volume, VolumeMirror, VolumeSource, VolumeSpec};
use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec,
};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, ListParams};
use kube::{Resource as _, ResourceExt as _};

use super::claims::Claims;
use crate::apply::{self, fingerprint};
use crate::backup::plan::volume_of;
use crate::claims::bound_disk;
use crate::service::change::Change;

const DISK_PREFIX: &str = "drill-";

/// What exists of a member and of its clone.
struct Observed {
    member: PersistentVolumeClaimSpec,
    /// The PersistentVolume and the Volume of the member.
    original: PersistentVolumeSpec,
    origin: Volume,
    claim: Option<PersistentVolumeClaim>,
    has_persistent_volume: bool,
    volume: Option<Volume>,
}

enum Next {
    Create(Vec<Change>),
    Wait,
    Ready,
}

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

async fn create_one(claims: &Claims<'_>, drill: &str, claim: &DrillClaim) -> anyhow::Result<bool> {
    let context = claims.sources.context;
    // The second round has the identifier of the claim that the first one has created.
    for _ in 0..2 {
        let Some(observed) = observe(claims, claim).await? else { break };
        match plan(claims.mirror, drill, claim, observed, context.now())? {
            Next::Ready => return Ok(true),
            Next::Wait => break,
            Next::Create(changes) => {
                for change in changes {
                    change.carry_out(context).await?;
                }
            }
        }
    }
    Ok(false)
}

/// `None`: the member is not bound.
async fn observe(
    claims: &Claims<'_>,
    DrillClaim { name, member, .. }: &DrillClaim,
) -> Result<Option<Observed>, kube::Error> {
    let persistent_volumes = Api::<PersistentVolume>::all(claims.sources.context.client.clone());
    let volumes = Api::<Volume>::all(claims.sources.context.client.clone());
    let member = claims.api().get(member).await?;
    let Some(original) = bound_disk(&member) else { return Ok(None) };
    let original = persistent_volumes.get(&original).await?.spec.unwrap_or_default();
    let origin = volumes.get(&original.csi.clone().unwrap_or_default().volume_handle).await?;
    let claim = claims.api().get_opt(name).await?;
    let mut observed = Observed {
        member: member.spec.unwrap_or_default(),
        original,
        origin,
        claim,
        has_persistent_volume: false,
        volume: None,
    };
    if let Some(volume_name) = observed.claim.as_ref().and_then(volume_name_of) {
        observed.has_persistent_volume = persistent_volumes.get_opt(volume_name).await?.is_some();
        observed.volume = volumes.get_opt(volume_name).await?;
    }
    Ok(Some(observed))
}

/// Pure.
fn plan(
    mirror: &VolumeMirror,
    drill: &str,
    DrillClaim { name, snapshot, .. }: &DrillClaim,
    observed: Observed,
    now: Timestamp,
) -> anyhow::Result<Next> {
    let Some(claim) = &observed.claim else {
        let volume_name = format!("{DISK_PREFIX}{:016x}", fingerprint(&format!("{:?} {name} {now}", mirror.uid())));
        let spec = PersistentVolumeClaimSpec {
            volume_name: Some(volume_name),
            data_source: None,
            data_source_ref: None,
            selector: None,
            ..observed.member
        };
        let mut claim = PersistentVolumeClaim { spec: Some(spec), ..Default::default() };
        claim.metadata.name = Some(name.clone());
        claim.metadata.namespace = mirror.namespace();
        claim.labels_mut().insert(LABEL_DRILL_OF.into(), mirror.name_any());
        claim.annotations_mut().insert(LABEL_DRILL_OF.into(), drill.into());
        return Ok(Next::Create(vec![Change::create(&claim)]));
    };
    let volume_name = volume_name_of(claim).filter(|_| claim.labels().get(LABEL_DRILL_OF) == Some(&mirror.name_any()));
    let volume_name = volume_name.context("another claim has this name; choose another spec.drill")?;
    // That of a former drill with this name is still in use.
    if claim.metadata.deletion_timestamp.is_some() {
        return Ok(Next::Wait);
    }
    if let Some(status) = observed.volume.map(|volume| volume.status.unwrap_or_default()) {
        if let Some(stalled) = condition::holding(&status.conditions, condition::STALLED) {
            bail!("{}", stalled.message);
        }
        return Ok(if matches!(status.state.as_deref(), Some("Detached" | "Attached")) {
            Next::Ready
        } else {
            Next::Wait
        });
    }
    // A user who may write the status must not get a clone of another volume.
    let origin_id = observed.origin.status.as_ref().and_then(|status| status.volume_id.as_deref());
    ensure!(origin_id == Some(volume_of(snapshot)), "its snapshot is of another volume; choose another spec.drill");
    let mut changes = Vec::new();
    if !observed.has_persistent_volume {
        changes.push(Change::create(&persistent_volume(volume_name, claim, observed.original)));
    }
    changes.push(Change::create(&volume(volume_name, claim, observed.origin.spec, snapshot)));
    Ok(Next::Create(changes))
}

fn volume_name_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| name.starts_with(DISK_PREFIX))
}

fn persistent_volume(name: &str, claim: &PersistentVolumeClaim, mut spec: PersistentVolumeSpec) -> PersistentVolume {
    spec.csi.get_or_insert_default().volume_handle = name.into();
    spec.claim_ref = Some(ObjectReference { resource_version: None, ..claim.object_ref(&()) });
    spec.persistent_volume_reclaim_policy = Some("Delete".into());
    let mut object = PersistentVolume { spec: Some(spec), ..Default::default() };
    object.metadata.name = Some(name.into());
    object.annotations_mut().insert("pv.kubernetes.io/provisioned-by".into(), CSI_DRIVER.into());
    object
}

fn volume(name: &str, claim: &PersistentVolumeClaim, origin: VolumeSpec, snapshot: &str) -> Volume {
    let source = Some(VolumeSource { snapshot: Some(snapshot.into()), ..VolumeSource::default() });
    // A keyspace or a part of a store needs an object of its own to be served.
    let service = origin.service.filter(|service| service.object().is_none());
    let mut volume = Volume::new(name, VolumeSpec { source, service, ..origin });
    let about =
        [("pv", name.into()), ("pvc", claim.name_any()), ("pvc-namespace", claim.namespace().unwrap_or_default())];
    volume.annotations_mut().extend(about.map(|(key, value)| (format!("holdfast.dev/{key}"), value)));
    volume
}
