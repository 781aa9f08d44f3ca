//! The request to the API server that carries out an action. What has to be read for it is read with the user's token.

use std::collections::BTreeMap;

use holdfast_console_server::{Action, Change, Claim, Refusal, Target};
use holdfast_crds::names::GROUP;
use holdfast_crds::{Volume, VolumeBackup, quantity};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};

use crate::request::{Request, Verb, refusal};
use crate::rights::SNAPSHOTS;

/// The VolumeSnapshotClass that the operator creates.
const SNAPSHOT_CLASS: &str = "holdfast";
/// Leaves space for the time in the name of a backup.
const BACKUP_PREFIX_BYTES_MAX: usize = 200;

/// `None`: the action concerns no object.
pub async fn request(client: &Client, action: &Action) -> Result<Option<Request>, Refusal> {
    let claim = |namespace: &str, name: &str, spec| Request {
        resource: ApiResource::erase::<PersistentVolumeClaim>(&()),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
        verb: Verb::Create { spec },
    };
    let spec = |class: &str, bytes| json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": storage(bytes) });
    Ok(Some(match action {
        Action::Create { name, size_bytes, namespace, class, .. } => claim(namespace, name, spec(class, *size_bytes)),
        Action::Restore { backup, name, class } => {
            let mut spec = spec(class, backup.size_bytes);
            spec["dataSourceRef"] = json!({ "apiGroup": GROUP, "kind": "VolumeBackup", "name": backup.name });
            spec["volumeMode"] = json!(if backup.is_block { "Block" } else { "Filesystem" });
            claim(backup.namespace.as_deref().unwrap_or_default(), name, spec)
        }
        Action::Volume(target, Change::Replicas { count }) => of_volume(target, json!({ "replicas": count })),
        Action::Volume(target, Change::Limits(limits)) => {
            // In a merge patch, `null` removes a limit.
            let limit = |limit: u64| Some(limit).filter(|limit| *limit > 0);
            let qos = json!({
                "maxReadIops": limit(limits.read_iops),
                "maxWriteIops": limit(limits.write_iops),
                "maxReadBps": limit(limits.read_bytes_per_second).map(quantity::exact),
                "maxWriteBps": limit(limits.write_bytes_per_second).map(quantity::exact),
            });
            of_volume(target, json!({ "qos": qos }))
        }
        Action::Volume(target, change) => {
            let claim = target.claim.as_ref().ok_or(Refusal::new("the volume has no claim"))?;
            of_claim(client, target, claim, change).await?
        }
        Action::ReplaceDisk { .. } | Action::Drain { .. } | Action::CancelDrain { .. } => return Ok(None),
    }))
}

fn of_volume(target: &Target, spec: Value) -> Request {
    let verb = Verb::Patch { spec, uid: None };
    Request { resource: ApiResource::erase::<Volume>(&()), namespace: None, name: target.name.clone(), verb }
}

async fn of_claim(client: &Client, target: &Target, claim: &Claim, change: &Change) -> Result<Request, Refusal> {
    let present = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &claim.namespace).get(&claim.name).await;
    let present = present.map_err(refusal)?;
    if present.uid().as_ref() != Some(&claim.uid) {
        return Err(Refusal::new(format!("the claim {} is another one by now, with another volume", claim.name)));
    }
    let claims = ApiResource::erase::<PersistentVolumeClaim>(&());
    let request = |resource, name: &str, verb| Request {
        resource,
        namespace: Some(claim.namespace.clone()),
        name: name.into(),
        verb,
    };
    let patch = |spec| request(claims.clone(), &claim.name, Verb::Patch { spec, uid: Some(claim.uid.clone()) });
    Ok(match change {
        Change::Snapshot { name } => {
            let spec = json!({ "volumeSnapshotClassName": SNAPSHOT_CLASS, "source": { "persistentVolumeClaimName": claim.name } });
            request(snapshots(), name, Verb::Create { spec })
        }
        Change::Clone { name, snapshot } => {
            let source = match snapshot {
                Some(snapshot) => {
                    let (name, _) = volume_snapshot(client, claim, snapshot).await?;
                    json!({ "apiGroup": SNAPSHOTS.0, "kind": "VolumeSnapshot", "name": name })
                }
                None => json!({ "kind": "PersistentVolumeClaim", "name": claim.name }),
            };
            let of = present.spec.unwrap_or_default();
            let spec = json!({
                "storageClassName": of.storage_class_name,
                "accessModes": of.access_modes,
                "volumeMode": of.volume_mode,
                "resources": storage(target.size_bytes),
                "dataSource": source,
            });
            request(claims.clone(), name, Verb::Create { spec })
        }
        Change::Grow { size_bytes } => patch(json!({ "resources": storage(*size_bytes) })),
        Change::Class { name } => patch(json!({ "volumeAttributesClassName": name })),
        Change::BackUp { store } => {
            let prefix = &claim.name[..claim.name.len().min(BACKUP_PREFIX_BYTES_MAX)];
            let name = format!("{}-{}", prefix.trim_end_matches('.'), Timestamp::now().strftime("%Y%m%d-%H%M%S"));
            let spec = json!({ "store": store, "claim": claim.name });
            request(ApiResource::erase::<VolumeBackup>(&()), &name, Verb::Create { spec })
        }
        Change::DeleteSnapshot { name } => {
            let (name, uid) = volume_snapshot(client, claim, name).await?;
            request(snapshots(), &name, Verb::Delete { uid })
        }
        Change::Delete => request(claims.clone(), &claim.name, Verb::Delete { uid: claim.uid.clone() }),
        Change::Replicas { .. } | Change::Limits(_) => unreachable!("they concern the Volume"),
    })
}

/// The name and the uid of each VolumeSnapshot of a namespace, by the name of its snapshot in the storage cluster.
pub async fn volume_snapshots(
    client: &Client,
    namespace: &str,
) -> Result<BTreeMap<String, (String, String)>, kube::Error> {
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &snapshots());
    let objects = api.list_metadata(&ListParams::default()).await?.items.into_iter().map(|object| object.metadata);
    Ok(objects.filter_map(|it| Some((format!("snapshot-{}", it.uid.as_ref()?), (it.name?, it.uid?)))).collect())
}

async fn volume_snapshot(client: &Client, claim: &Claim, name: &str) -> Result<(String, String), Refusal> {
    let message = "this snapshot has no VolumeSnapshot of its own: it belongs to a backup or to a group, or was taken \
                   with kubectl holdfast";
    volume_snapshots(client, &claim.namespace).await.map_err(refusal)?.remove(name).ok_or(Refusal::new(message))
}

fn snapshots() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(SNAPSHOTS.0, "v1", "VolumeSnapshot"))
}

fn storage(bytes: u64) -> Value {
    json!({ "requests": { "storage": quantity::exact(bytes) } })
}
