//! Keeps the addresses of replicas and the wrapped keys up to date in the VolumeAttachments of Kubernetes.
//!
//! Kubernetes stores what the driver returned when the volume was attached, and passes it to the node whenever the
//! volume is mounted there, even months later. All replicas may be on other storage nodes by then, and a host that
//! has restarted knows no others. The key that wrapped the volume's key may be gone too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_wire_api::v1;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use super::Inner;
use super::error::ControllerError;
use super::objects::{is_not_found, within};
use super::publishing::publish_context;
use crate::{context, rpc};

/// A volume moves to other storage nodes within minutes at the earliest.
const INTERVAL: Duration = Duration::from_secs(60);

/// Never returns.
pub async fn keep(inner: Arc<Inner>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = update(&inner).await {
            tracing::warn!(error = rpc::text(&error), "failed to update the addresses in VolumeAttachments, retrying");
        }
    }
}

async fn update(inner: &Inner) -> Result<(), ControllerError> {
    let attachments: Api<VolumeAttachment> = Api::all(inner.objects.client.clone());
    let mut ours = inner.objects.attachments().await?;
    ours.retain(|attachment| attachment.metadata.deletion_timestamp.is_none());
    if ours.is_empty() {
        return Ok(());
    }
    let volumes = inner.cluster.attached().await?;
    for attachment in ours {
        let metadata = attachment.status.as_ref().and_then(|status| status.attachment_metadata.as_ref());
        let Some(changed) = metadata.and_then(|metadata| outdated(metadata, &volumes)) else { continue };
        let name = attachment.name_any();
        tracing::info!(attachment = name, fields = ?changed.keys(), "updating a VolumeAttachment whose volume has changed");
        let patch = Patch::Merge(json!({ "status": { "attachmentMetadata": changed } }));
        match within(attachments.patch_status(&name, &PatchParams::default(), &patch)).await {
            // The volume was detached in the meantime.
            Err(ControllerError::Kubernetes(error)) if is_not_found(&error) => {}
            result => drop(result?),
        }
    }
    Ok(())
}

/// The fields that differ from those of the attachment, if any. `None` also if the attachment has ended.
fn outdated(
    metadata: &BTreeMap<String, String>,
    volumes: &BTreeMap<String, v1::Volume>,
) -> Option<BTreeMap<String, String>> {
    let volume = volumes.get(metadata.get(context::VOLUME_ID).or(metadata.get(context::ENCRYPTED_VOLUME_ID))?)?;
    let epoch = metadata.get(context::EPOCH)?.parse().ok().filter(|_| !volume.replicas.is_empty())?;
    let attachment = volume.holders().into_iter().find(|attachment| attachment.epoch == epoch)?;
    let mut changed = publish_context(volume, epoch, attachment.access());
    changed.retain(|field, value| metadata.get(field) != Some(value));
    Some(changed).filter(|changed| !changed.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(nodes: &[&str]) -> v1::Volume {
        let replica = |node: &&str| v1::ReplicaStatus {
            node_id: (*node).to_owned(),
            peer_address: format!("{node}:7700"),
            ..v1::ReplicaStatus::default()
        };
        let replicas = nodes.iter().map(replica).collect();
        v1::Volume {
            volume_id: "v".into(),
            attached_to: "worker-1".into(),
            epoch: 3,
            replicas,
            ..v1::Volume::default()
        }
    }

    #[test]
    fn an_attachment_gets_a_key_that_was_wrapped_anew_and_former_plugins_cannot_use_it() {
        let encrypted = |key: &str| v1::Volume { wrapped_key: key.into(), ..volume(&["a"]) };
        let metadata = publish_context(&encrypted("old"), 3, v1::Access::Exclusive);
        assert!(!metadata.contains_key(context::VOLUME_ID));
        let changed = outdated(&metadata, &BTreeMap::from([("v".to_owned(), encrypted("new"))]));
        assert_eq!(changed, Some([(context::WRAPPED_KEY.to_owned(), "new".to_owned())].into()));
    }

    #[test]
    fn an_attachment_gets_the_addresses_of_replicas_that_have_moved() {
        let metadata = publish_context(&volume(&["a", "b", "c"]), 3, v1::Access::Exclusive);
        let now = |volume: v1::Volume| outdated(&metadata, &BTreeMap::from([(volume.volume_id.clone(), volume)]));
        assert_eq!(now(volume(&["c", "a", "b"])), None, "in another order they are the same");
        let moved = now(volume(&["d", "e", "f"])).unwrap();
        assert_eq!(
            moved[context::NODES],
            publish_context(&volume(&["d", "e", "f"]), 3, v1::Access::Exclusive)[context::NODES]
        );
        assert_eq!(now(v1::Volume { epoch: 4, ..volume(&["d"]) }), None, "another attachment has replaced it");
        assert_eq!(now(volume(&[])), None, "the replicas are not known");
        assert_eq!(outdated(&metadata, &BTreeMap::new()), None);
    }
}
