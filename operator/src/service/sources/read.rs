//! Reads the objects that `spec.source` of a store names. All of them are in the namespace of its claims.

use holdfast_crds::names::LABEL_DRILL_OF;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Api, ResourceExt as _};

use super::{Sources, of_backups, of_drill, of_snapshots};
use crate::backup::source::snapshot_kind;
use crate::claims::requested_bytes;
use crate::context::{Context, cached, is_object_name};
use crate::kind::Kind as _;

pub async fn backups(context: &Context, kind: Kind, namespace: &str, names: &[String]) -> Result<Sources, kube::Error> {
    let mut backups = Vec::new();
    for name in names {
        match context.get(namespace, name).await? {
            Some(backup) => backups.push(backup),
            None => return Ok(Err(missing(namespace, "VolumeBackup", name))),
        }
    }
    Ok(of_backups(kind, &backups))
}

pub async fn snapshots(
    context: &Context,
    kind: Kind,
    namespace: &str,
    names: &[String],
) -> Result<Sources, kube::Error> {
    let api = Api::namespaced_with(context.client.clone(), namespace, &snapshot_kind("VolumeSnapshot"));
    let mut snapshots = Vec::new();
    for name in names {
        let snapshot = if is_object_name(name) { api.get_opt(name).await? } else { None };
        match snapshot {
            Some(snapshot) => snapshots.push(snapshot),
            None => return Ok(Err(missing(namespace, "VolumeSnapshot", name))),
        }
    }
    Ok(of_snapshots(kind, &snapshots))
}

/// `claims`: all of the namespace.
pub fn drill(context: &Context, kind: Kind, namespace: &str, name: &str, claims: &[PersistentVolumeClaim]) -> Sources {
    let mirrors =
        cached(&context.mirrors).into_iter().filter(|mirror| mirror.namespace().as_deref() == Some(namespace));
    let drills: Vec<_> = mirrors.filter_map(|mirror| mirror.last_status().drill).collect();
    let drill_claims = claims.iter().filter(|claim| claim.labels().contains_key(LABEL_DRILL_OF));
    let sizes = drill_claims.filter_map(|claim| Some((claim.name_any(), requested_bytes(claim)?))).collect();
    of_drill(kind, name, &drills, &sizes)
}

fn missing(namespace: &str, kind: &str, name: &str) -> Obstacle {
    Obstacle::new(Reason::InvalidSpec, format!("spec.source: the namespace {namespace} has no {kind} {name}"))
}
