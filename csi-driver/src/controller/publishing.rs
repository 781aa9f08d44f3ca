//! Attaches volumes to Kubernetes nodes, and ends these attachments.

use std::collections::BTreeMap;

use holdfast_crds::names::{SHARES, SHARES_DIRECTORY_PORT};
use holdfast_crds::{ClusterRef, Service, Volume};
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;
use kube::ResourceExt as _;

use super::error::ControllerError;
use super::holders::Applicant;
use super::{Inner, holders, present, volume_id};
use crate::capability::Access;
use crate::{context, csi};

type Context = BTreeMap<String, String>;

impl Inner {
    pub(super) async fn publish(
        &self,
        request: csi::ControllerPublishVolumeRequest,
    ) -> Result<csi::ControllerPublishVolumeResponse, ControllerError> {
        present("volume_id", &request.volume_id)?;
        present("node_id", &request.node_id)?;
        let mut access = Access::of(request.volume_capability.as_ref())?;
        let volume = self.must_volume(&request.volume_id).await?;
        check_kind(&volume, &access)?;
        access.is_shared |= volume.spec.service.is_some();
        let access = access.of_attachment();
        let Some(node_host) = self.objects.node_host(&request.node_id).await? else {
            return Err(ControllerError::UnknownNode(request.node_id));
        };
        let cluster_volume = self.of_cluster(&volume).await?;
        let cluster_volume = cluster_volume.ok_or_else(|| ControllerError::NotCreated(request.volume_id.clone()))?;
        if cluster_volume.labels.contains_key(RESTORE_LABEL) {
            return Err(ControllerError::NotCreated(request.volume_id));
        }
        if cluster_volume.is_held_by_mirror() {
            return Err(ControllerError::HeldByMirror(request.volume_id));
        }
        if cluster_volume.is_being_reverted() {
            return Err(ControllerError::Reverting(request.volume_id));
        }
        check_served(&cluster_volume)?;
        if !holders::are_all_known(&volume, &cluster_volume) {
            return Err(ControllerError::HoldersUnknown(request.volume_id));
        }
        let applicant = Applicant { node: &request.node_id, host: &node_host, access };
        let obstacles = holders::obstacles(&self.objects, &volume, &cluster_volume, &applicant).await?;
        // A holder may repeat its request even while the volume is being deleted.
        let leaves =
            volume.metadata.deletion_timestamp.is_some() || cluster_volume.state() == v1::VolumeState::Deleting;
        if leaves && cluster_volume.attached_to.is_empty() {
            return Err(ControllerError::Deleting(request.volume_id));
        }
        for (attachment, why) in &obstacles {
            self.fence(&cluster_volume, attachment, why).await?;
        }
        let (epoch, publish_context) = if cluster_volume.is_share() {
            if let Some(every) = request.volume_context.get(context::TRIM_EVERY).and_then(|text| text.parse().ok()) {
                self.cluster.set_share_trim(&cluster_volume.volume_id, every).await?;
            }
            self.admit(&cluster_volume, &applicant).await?
        } else {
            self.attach(&cluster_volume, &applicant).await?
        };
        // Without a leader, the list of holders may be outdated or empty. The next attempt fences the other host.
        if holders::belongs_to_another_host(&volume, &applicant, epoch) {
            return Err(ControllerError::NotLed(request.volume_id));
        }
        let note = holders::note(&volume, &cluster_volume, &applicant, epoch);
        if volume.annotations().get(holders::ATTACHED_HOST) != Some(&note) {
            self.objects.annotate(&request.volume_id, holders::ATTACHED_HOST, &note).await?;
        }
        Ok(csi::ControllerPublishVolumeResponse { publish_context })
    }

    async fn attach(&self, volume: &v1::Volume, applicant: &Applicant<'_>) -> Result<(u64, Context), ControllerError> {
        let beside = self.objects.storage_nodes_on(&self.ours, applicant.node).await;
        // If no such node is known, the volume works the same with a leader on another node, only with a longer way.
        let lead = beside.unwrap_or_default().into_iter().find(|id| volume.replicas.iter().any(|r| r.node_id == *id));
        let epoch = self.cluster.attach(&volume.volume_id, applicant.node, applicant.access, lead).await?;
        Ok((epoch, publish_context(volume, epoch, applicant.access)))
    }

    async fn admit(&self, share: &v1::Volume, applicant: &Applicant<'_>) -> Result<(u64, Context), ControllerError> {
        let is_read_only = applicant.access == v1::Access::Reader;
        let (epoch, server) = self.cluster.admit(&share.volume_id, applicant.node, is_read_only).await?;
        // DNS may not know a new pool yet, and the address of a pod is gone with it.
        let host = server.rsplit_once(':').map_or("", |(host, _)| host);
        let ClusterRef { namespace, name } = &self.ours;
        let servers = format!("{host}:{SHARES_DIRECTORY_PORT},{name}-{SHARES}.{namespace}.svc:{SHARES_DIRECTORY_PORT}");
        let entries = [
            (context::SHARE_ID, share.volume_id.clone()),
            (context::EPOCH, epoch.to_string()),
            (context::SERVERS, servers),
        ];
        let entries = entries.into_iter().chain(is_read_only.then(|| (context::READ_ONLY, "true".to_owned())));
        Ok((epoch, entries.map(|(name, value)| (name.to_owned(), value)).collect()))
    }

    /// Ends an attachment that its holder did not release.
    pub(super) async fn fence(
        &self,
        cluster_volume: &v1::Volume,
        attachment: &v1::Attachment,
        why: &str,
    ) -> Result<(), ControllerError> {
        let v1::Attachment { holder, epoch, .. } = attachment;
        tracing::warn!(volume = cluster_volume.name, holder, epoch, why, "fencing a holder of the volume");
        Ok(self.cluster.detach(cluster_volume, *epoch).await?)
    }

    pub(super) async fn unpublish(&self, name: &str, node: &str) -> Result<(), ControllerError> {
        let volume = self.objects.volume(name).await?;
        let id = volume.as_ref().and_then(volume_id);
        // The object may be missing because it was deleted, or because a restored backup of Kubernetes did not contain
        // it.
        let cluster_volume = self.cluster.volume(id.unwrap_or(name)).await?;
        // A volume that does not exist is not attached.
        let Some(cluster_volume) = cluster_volume else { return Ok(()) };
        if cluster_volume.leader_node_id.is_empty() {
            return Err(ControllerError::NotLed(name.to_owned()));
        }
        // Otherwise a share that no server can serve could never be deleted.
        if cluster_volume.unserved.is_some() && self.objects.is_to_be_deleted(name).await? {
            return Ok(());
        }
        check_served(&cluster_volume)?;
        if volume.is_some_and(|volume| !holders::are_all_known(&volume, &cluster_volume)) {
            return Err(ControllerError::HoldersUnknown(name.to_owned()));
        }
        // Without a node name, the volume is detached from every node.
        for attachment in cluster_volume.holders() {
            if node.is_empty() && cluster_volume.hold().is_none() || attachment.holder == node {
                self.cluster.detach(&cluster_volume, attachment.epoch).await?;
            }
        }
        Ok(())
    }
}

/// Checks that the volume is a share if it is to be used as one, and is not if it is to be used as a device.
pub(super) fn check_kind(volume: &Volume, access: &Access) -> Result<(), ControllerError> {
    match volume.spec.service {
        None if access.needs_share() => Err(ControllerError::NoShare(volume.name_any())),
        Some(Service::Share) if access.is_block() => Err(ControllerError::NoDevice(volume.name_any())),
        Some(service) if !service.kind().is_mounted() => Err(ControllerError::OnlyForServers(volume.name_any())),
        None | Some(_) => Ok(()),
    }
}

fn check_served(volume: &v1::Volume) -> Result<(), ControllerError> {
    let unserved =
        |reason: &v1::Reason| ControllerError::Unserved { name: volume.name.clone(), why: reason.message.clone() };
    volume.unserved.as_ref().map(unserved).map_or(Ok(()), Err)
}

/// Where the replicas of the volume are, as in [`context::NODES`].
fn addresses(volume: &v1::Volume) -> String {
    let node =
        |replica: &v1::ReplicaStatus| serde_json::json!({ "node": replica.node_id, "address": replica.peer_address });
    // A node that lost its replica is listed twice while a new one is created on it.
    let replicas: BTreeMap<&str, _> =
        volume.replicas.iter().map(|replica| (replica.node_id.as_str(), replica)).collect();
    serde_json::Value::Array(replicas.into_values().map(node).collect()).to_string()
}

pub(super) fn publish_context(volume: &v1::Volume, epoch: u64, access: v1::Access) -> Context {
    let key = Some(&volume.wrapped_key).filter(|key| !key.is_empty());
    let id = if key.is_some() { context::ENCRYPTED_VOLUME_ID } else { context::VOLUME_ID };
    let entries =
        [(id, volume.volume_id.clone()), (context::EPOCH, epoch.to_string()), (context::NODES, addresses(volume))];
    let entries = entries.into_iter().chain(key.map(|key| (context::WRAPPED_KEY, key.clone())));
    let entries = entries.chain((access == v1::Access::Reader).then(|| (context::READ_ONLY, "true".to_owned())));
    entries.map(|(name, value)| (name.to_owned(), value)).collect()
}
