//! Decides whether a holder of a volume, as its log names it, is still entitled to it: which host is behind the name,
//! and whether Kubernetes still needs the volume there.
//!
//! The holder in a volume's log is the name of a Kubernetes node. Such names are reused: a host may be replaced by
//! another one, while the old one keeps running, cut off from the network, with the volume's epoch. And Kubernetes may
//! lose attachments: after it was restored to an older state, it never ends those that it no longer knows. Without the
//! checks here, the volume would stay attached forever in both cases.
//!
//! Kubernetes does not wait for a detach before it uses a shared volume on another node. So a virtual machine that is
//! started again after its node went silent could write beside its former self, unless that node is fenced here.

use std::collections::BTreeMap;

use holdfast_crds::Volume;
use holdfast_types::block::HOLDERS_MAX;
use holdfast_wire_api::v1;
use kube::ResourceExt as _;

use super::error::ControllerError;
use super::objects::{KnownEpochs, Objects};
use crate::bugs;

/// Annotation of a Volume: the epochs that were granted last, and the hosts that got them, as `EPOCH HOST` with commas
/// between them.
pub const ATTACHED_HOST: &str = "holdfast.dev/attached-machine";

/// A node that is to get a volume.
pub struct Applicant<'a> {
    pub node: &'a str,
    /// The host behind the name of the node.
    pub host: &'a str,
    pub access: v1::Access,
}

/// The annotation's value after the applicant was granted this epoch.
pub fn note(volume: &Volume, cluster_volume: &v1::Volume, applicant: &Applicant<'_>, epoch: u64) -> String {
    let others = cluster_volume.holders().into_iter().filter(|other| other.holder != applicant.node);
    let others = others.filter(|other| other.access().is_shared() && applicant.access.is_shared());
    let mut hosts: BTreeMap<u64, &str> =
        others.filter_map(|other| Some((other.epoch, host_of_epoch(volume.annotations(), other.epoch)?))).collect();
    hosts.insert(epoch, applicant.host);
    hosts.iter().map(|(epoch, host)| format!("{epoch} {host}")).collect::<Vec<_>>().join(",")
}

/// Whether another host has this epoch. The storage cluster returns the same one for the same name of a node.
pub fn belongs_to_another_host(volume: &Volume, applicant: &Applicant<'_>, epoch: u64) -> bool {
    host_of_epoch(volume.annotations(), epoch).is_some_and(|host| host != applicant.host)
}

/// The host that was granted this epoch.
fn host_of_epoch(annotations: &BTreeMap<String, String>, epoch: u64) -> Option<&str> {
    let mut entries = annotations.get(ATTACHED_HOST)?.split(',').filter_map(|entry| entry.split_once(' '));
    entries.find(|(noted, _)| noted.parse() == Ok(epoch)).map(|(_, node_host)| node_host)
}

/// Whether the answer names every holder. A storage node of a former version names only the latest of a shared volume.
pub fn are_all_known(volume: &Volume, cluster_volume: &v1::Volume) -> bool {
    let is_shared = volume.annotations().get(ATTACHED_HOST).is_some_and(|note| note.contains(','));
    !is_shared || cluster_volume.attached_to.is_empty() || !cluster_volume.attachments.is_empty()
}

/// The nodes that the volume is attached to, for lists. The attacher attaches volumes again that are missing there. So an
/// attachment is omitted if its epoch is not annotated, or if the VolumeAttachment has another one, with which no node can
/// stage the volume. This happens after Kubernetes was restored to an older state, and if the attacher did not receive
/// the answer to its last request.
pub fn published(volume: &Volume, cluster_volume: &v1::Volume, known: &KnownEpochs) -> Vec<String> {
    let is_known = |attachment: &v1::Attachment| {
        let of_kubernetes = known.get(&(volume.name_any(), attachment.holder.clone()));
        host_of_epoch(volume.annotations(), attachment.epoch).is_some()
            && of_kubernetes.is_none_or(|epoch| *epoch == attachment.epoch)
    };
    cluster_volume.holders().into_iter().filter(is_known).map(|attachment| attachment.holder).collect()
}

/// The attachments that have to end before the applicant can get the volume, each with the reason.
///
/// # Errors
/// Another node is entitled to the volume, or the API server does not answer.
pub async fn obstacles(
    objects: &Objects,
    volume: &Volume,
    cluster_volume: &v1::Volume,
    applicant: &Applicant<'_>,
) -> Result<Vec<(v1::Attachment, String)>, ControllerError> {
    let (attachments, mut obstacles) = (cluster_volume.holders(), Vec::new());
    let is_full = attachments.len() >= HOLDERS_MAX;
    for attachment in attachments {
        let can_share = attachment.access().is_shared() && applicant.access.is_shared();
        let why = if attachment.holder == applicant.node {
            match host_of_epoch(volume.annotations(), attachment.epoch) {
                Some(host) if host != applicant.host => {
                    Some(format!("another host had the node name {} before ({host})", applicant.node))
                }
                // No node has got this epoch. A leader of a former version grants exclusive access whatever is requested.
                None if applicant.access.is_shared() && !attachment.access().is_shared() => {
                    Some("it was not requested".to_owned())
                }
                _ => None,
            }
        } else if !can_share || is_full && is_forgotten(objects, volume, &attachment).await? {
            Some(why_unneeded(objects, volume, &attachment).await?)
        } else {
            why_abandoned(objects, volume, &attachment).await?
        };
        obstacles.extend(why.map(|why| (attachment, why)));
    }
    Ok(obstacles)
}

/// Why an attachment is no longer needed, so that it may be ended.
///
/// # Errors
/// The holder is entitled to the volume, or the API server does not answer.
pub async fn why_unneeded(
    objects: &Objects,
    volume: &Volume,
    attachment: &v1::Attachment,
) -> Result<String, ControllerError> {
    let holder = &attachment.holder;
    if is_forgotten(objects, volume, attachment).await? && !bugs::FORGOTTEN_ATTACHMENT_STAYS.is_planted() {
        return Ok(format!("there is no VolumeAttachment for it on node {holder}"));
    }
    Err(ControllerError::Attached { name: volume.name_any(), node: holder.clone() })
}

async fn is_forgotten(
    objects: &Objects,
    volume: &Volume,
    attachment: &v1::Attachment,
) -> Result<bool, ControllerError> {
    Ok(is_ours(objects, volume, attachment).await?
        && !objects.has_attachment(&volume.name_any(), &attachment.holder).await?)
}

/// Why a writer has to be fenced although it could share the volume; `None` if it stays.
async fn why_abandoned(
    objects: &Objects,
    volume: &Volume,
    attachment: &v1::Attachment,
) -> Result<Option<String>, ControllerError> {
    let node = &attachment.holder;
    if attachment.access() == v1::Access::Reader
        || objects.is_node_ready(node).await?
        || !is_ours(objects, volume, attachment).await?
    {
        return Ok(None);
    }
    let Some((namespace, claim)) = objects.claim_of(&volume.name_any()).await? else { return Ok(None) };
    let is_used = objects.is_claim_used_on(&namespace, &claim, node).await?;
    Ok((!is_used).then(|| format!("node {node} is not ready, and no pod there uses the claim {namespace}/{claim}")))
}

/// An attachment that was made without Kubernetes has to be ended without it, too.
async fn is_ours(objects: &Objects, volume: &Volume, attachment: &v1::Attachment) -> Result<bool, ControllerError> {
    Ok(host_of_epoch(volume.annotations(), attachment.epoch).is_some()
        || objects.node_host(&attachment.holder).await?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(note: &str) -> Volume {
        let spec = serde_json::json!({ "clusterRef": { "namespace": "storage", "name": "main" }, "size": "1Gi" });
        let mut volume = Volume::new("pvc-1", serde_json::from_value(spec).unwrap());
        volume.annotations_mut().insert(ATTACHED_HOST.into(), note.into());
        volume
    }

    #[test]
    fn an_attachment_whose_epoch_kubernetes_does_not_know_is_omitted() {
        let cluster_volume = v1::Volume { epoch: 3, attached_to: "worker-1".into(), ..v1::Volume::default() };
        let known = |epoch| KnownEpochs::from([(("pvc-1".to_owned(), "worker-1".to_owned()), epoch)]);
        assert_eq!(published(&volume("3 4c4c-44"), &cluster_volume, &known(3)), ["worker-1"]);
        assert_eq!(published(&volume("3 4c4c-44"), &cluster_volume, &KnownEpochs::new()), ["worker-1"]);
        assert!(published(&volume("3 4c4c-44"), &cluster_volume, &known(1)).is_empty());
        assert!(published(&volume("2 4c4c-44"), &cluster_volume, &known(3)).is_empty());
    }

    #[test]
    fn a_host_does_not_get_the_epoch_of_another_one_with_the_same_name() {
        let applicant = Applicant { node: "a", host: "B", access: v1::Access::Writer };
        let is_taken = [2, 3, 4].map(|epoch| belongs_to_another_host(&volume("2 A,3 B"), &applicant, epoch));
        assert_eq!(is_taken, [true, false, false]);
    }

    #[test]
    fn the_annotation_keeps_the_hosts_of_the_epochs_that_stay() {
        let writer =
            |holder: &str, epoch| v1::Attachment { holder: holder.into(), epoch, access: v1::Access::Writer.into() };
        let shared = v1::Volume { attachments: vec![writer("a", 2), writer("b", 3)], ..v1::Volume::default() };
        let noted = |node, access| note(&volume("1 x,2 A,3 B"), &shared, &Applicant { node, host: "C", access }, 4);
        assert_eq!(noted("c", v1::Access::Reader), "2 A,3 B,4 C");
        assert_eq!(noted("a", v1::Access::Writer), "3 B,4 C");
        assert_eq!(noted("c", v1::Access::Exclusive), "4 C");
    }

    #[test]
    fn a_node_of_a_former_version_does_not_know_all_holders_of_a_shared_volume() {
        let reported = v1::Volume { epoch: 3, attached_to: "b".into(), ..v1::Volume::default() };
        assert!(are_all_known(&volume("3 B"), &reported) && !are_all_known(&volume("2 A,3 B"), &reported));
    }
}
