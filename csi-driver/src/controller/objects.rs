//! Creates, finds, grows, deletes and watches Volume objects in the Kubernetes API, each with a timeout.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use holdfast_crds::names::{APART, CSI_DRIVER, LABEL_CLUSTER, VOLUME_FINALIZER, condition};
use holdfast_crds::{ClusterRef, Placement, Qos, StorageNode, Volume, pods, quantity};
use holdfast_reasons::Reason;
use k8s_openapi::api::core::v1::{
    Event, EventSource, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use kube::runtime::watcher;
use kube::{Api, Client};
use serde_json::json;

use super::error::ControllerError;
use super::outcome::{self, Outcome};
use super::spec::DesiredVolume;
use crate::capability::Access;
use crate::context;
use crate::csi::CreateVolumeRequest;

/// Timeout of one API call.
const CALL_WITHIN: Duration = Duration::from_secs(20);
/// How long the operator and the cluster may take to create, grow or delete a volume. The sidecars time out after two
/// minutes and then repeat the call, which continues where this one stopped.
pub const DONE_WITHIN: Duration = Duration::from_secs(90);
/// Pause before a broken watch is started again.
const WATCH_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The epochs that VolumeAttachments have for kubelets, by PersistentVolume and node.
pub type KnownEpochs = BTreeMap<(String, String), u64>;

pub struct Objects {
    pub(super) client: Client,
    volumes: Api<Volume>,
    nodes: Api<Node>,
    /// How long the operator and the cluster may take to carry out a change of an object.
    pub(super) patience: Duration,
}

impl Objects {
    pub fn new(client: Client, patience: Duration) -> Objects {
        Objects { volumes: Api::all(client.clone()), nodes: Api::all(client.clone()), client, patience }
    }

    pub async fn volume(&self, name: &str) -> Result<Option<Volume>, ControllerError> {
        // For a name that is invalid for objects, the API server would refuse the path instead of reporting that
        // nothing was found.
        if !crate::names::is_label(name) {
            return Ok(None);
        }
        within(self.volumes.get_opt(name)).await
    }

    pub async fn volumes(&self) -> Result<Vec<Volume>, ControllerError> {
        Ok(within(self.volumes.list(&ListParams::default())).await?.items)
    }

    /// Identifies the host behind a node name, which may be used again for another host; `None`: Kubernetes has no such
    /// node.
    pub async fn node_host(&self, name: &str) -> Result<Option<String>, ControllerError> {
        if name.is_empty() || name.contains('/') {
            return Ok(None);
        }
        let identify = |node: Node| {
            let information = node.status.and_then(|status| status.node_info);
            let system = information.map(|information| information.system_uuid).filter(|id| !id.is_empty());
            // A node that is registered again is another object, but the same host; so the system's UUID is preferred
            // to the object's.
            system.or(node.metadata.uid).unwrap_or_default()
        };
        Ok(within(self.nodes.get_opt(name)).await?.map(identify))
    }

    /// Whether the node exists, and its kubelet is known to work.
    pub async fn is_node_ready(&self, name: &str) -> Result<bool, ControllerError> {
        if name.contains('/') {
            return Ok(false);
        }
        let conditions = within(self.nodes.get_opt(name)).await?.and_then(|node| node.status?.conditions);
        Ok(conditions.iter().flatten().any(|condition| condition.type_ == "Ready" && condition.status == "True"))
    }

    /// Whether a pod on the node uses the claim, and is neither ended nor being deleted.
    pub async fn is_claim_used_on(&self, namespace: &str, claim: &str, node: &str) -> Result<bool, ControllerError> {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        let pods = within(pods.list(&ListParams::default().fields(&format!("spec.nodeName={node}")))).await?;
        let mut staying =
            pods.items.iter().filter(|pod| !pods::has_ended(pod) && pod.metadata.deletion_timestamp.is_none());
        Ok(staying.any(|pod| pods::claims_of(pod).iter().any(|used| used == claim)))
    }

    /// Whether any Kubernetes node has the label.
    pub async fn is_some_node_labelled(&self, label: &str) -> Result<bool, ControllerError> {
        let labelled = ListParams::default().labels(label).limit(1);
        Ok(!within(self.nodes.list_metadata(&labelled)).await?.items.is_empty())
    }

    /// Whether Kubernetes has a VolumeAttachment for the volume on the node: it needs the volume there, or is not
    /// informed yet that it was detached.
    pub async fn has_attachment(&self, volume: &str, node: &str) -> Result<bool, ControllerError> {
        let there = self.attachments().await?.into_iter().filter(|found| found.spec.node_name == node);
        for disk in there.filter_map(|found| found.spec.source.persistent_volume_name) {
            // A PersistentVolume of the provisioner has the volume's name, one that was created manually has any.
            if disk == volume || self.handle_of(&disk).await?.as_deref() == Some(volume) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The epochs that the VolumeAttachments of attached volumes have.
    pub async fn known_epochs(&self) -> Result<KnownEpochs, ControllerError> {
        let known = |found: VolumeAttachment| {
            let status = found.status.filter(|status| status.attached)?;
            let epoch = status.attachment_metadata?.get(context::EPOCH)?.parse().ok()?;
            Some(((found.spec.source.persistent_volume_name?, found.spec.node_name), epoch))
        };
        Ok(self.attachments().await?.into_iter().filter_map(known).collect())
    }

    /// The VolumeAttachments of this driver.
    pub(super) async fn attachments(&self) -> Result<Vec<VolumeAttachment>, ControllerError> {
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        let mut ours = within(attachments.list(&ListParams::default())).await?.items;
        ours.retain(|found| found.spec.attacher == CSI_DRIVER);
        Ok(ours)
    }

    async fn handle_of(&self, disk: &str) -> Result<Option<String>, ControllerError> {
        let disks: Api<PersistentVolume> = Api::all(self.client.clone());
        let disk = within(disks.get_opt(disk)).await?;
        Ok(disk.and_then(|disk| Some(disk.spec?.csi?.volume_handle)))
    }

    /// Namespace and name of the claim that the volume is bound to.
    pub async fn claim_of(&self, volume: &str) -> Result<Option<(String, String)>, ControllerError> {
        let claim = self.persistent_volume(volume).await?.and_then(|disk| disk.spec?.claim_ref);
        Ok(claim.and_then(|claim| claim.namespace.zip(claim.name)))
    }

    /// Whether the claim of the volume is deleted, and the volume is to be deleted too.
    pub async fn is_to_be_deleted(&self, volume: &str) -> Result<bool, ControllerError> {
        let PersistentVolume { spec, status, .. } = self.persistent_volume(volume).await?.unwrap_or_default();
        let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy);
        let phase = status.and_then(|status| status.phase);
        Ok((policy.as_deref(), phase.as_deref()) == (Some("Delete"), Some("Released")))
    }

    pub async fn persistent_volume(&self, volume: &str) -> Result<Option<PersistentVolume>, ControllerError> {
        let disks: Api<PersistentVolume> = Api::all(self.client.clone());
        // A PersistentVolume of the provisioner has the volume's name, one that was created manually has any.
        let found = match within(disks.get_opt(volume)).await? {
            Some(disk) => vec![disk],
            None => within(disks.list(&ListParams::default())).await?.items,
        };
        Ok(found.into_iter().find(|disk| {
            let source = disk.spec.as_ref().and_then(|spec| spec.csi.as_ref());
            source.is_some_and(|csi| csi.driver == CSI_DRIVER && csi.volume_handle == volume)
        }))
    }

    pub async fn annotate(&self, name: &str, key: &str, value: &str) -> Result<(), ControllerError> {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { key: value } } }));
        within(self.volumes.patch_metadata(name, &PatchParams::default(), &patch)).await.map(drop)
    }

    /// The cluster's storage nodes.
    pub async fn storage_nodes(&self, cluster: &ClusterRef) -> Result<Vec<StorageNode>, ControllerError> {
        let nodes: Api<StorageNode> = Api::namespaced(self.client.clone(), &cluster.namespace);
        // A slightly outdated list is good enough.
        let of_cluster = ListParams::default().labels(&format!("{LABEL_CLUSTER}={}", cluster.name)).match_any();
        Ok(within(nodes.list(&of_cluster)).await?.items)
    }

    /// Identifiers of the cluster's storage nodes on a Kubernetes node.
    pub async fn storage_nodes_on(
        &self,
        cluster: &ClusterRef,
        node_host: &str,
    ) -> Result<Vec<String>, ControllerError> {
        let nodes = self.storage_nodes(cluster).await?;
        let there =
            |node: &StorageNode| node.status.as_ref().and_then(|status| status.node.as_deref()) == Some(node_host);
        Ok(nodes.into_iter().filter(there).map(|node| node.spec.node_id).collect())
    }

    /// Creates the object, or returns the existing one.
    pub async fn create(&self, desired: &DesiredVolume) -> Result<Volume, ControllerError> {
        let mut volume = Volume::new(&desired.object, desired.spec.clone());
        volume.metadata = ObjectMeta {
            annotations: Some(desired.annotations.clone()),
            labels: Some(desired.labels.clone()).filter(|labels| !labels.is_empty()),
            // Otherwise the operator would first add the finalizer, and start only with the next event.
            finalizers: Some(vec![VOLUME_FINALIZER.to_owned()]),
            ..volume.metadata
        };
        match within(self.volumes.create(&PostParams::default(), &volume)).await {
            Err(ControllerError::Kubernetes(error)) if is_conflict(&error) => {
                let present = self.volume(&desired.object).await?;
                present.ok_or_else(|| ControllerError::UnknownVolume(desired.object.clone()))
            }
            result => result,
        }
    }

    /// Follows the annotations of the claim, and makes a raw device the volume of a service if it has the labels of one.
    pub async fn read_claim(
        &self,
        desired: &mut DesiredVolume,
        request: &CreateVolumeRequest,
    ) -> Result<(), ControllerError> {
        let is_block = Access::of_all(&request.volume_capabilities)?.iter().all(Access::is_block);
        let Some((namespace, name)) = claim_in(&request.parameters) else { return Ok(()) };
        let claim =
            within(Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &namespace).get_opt(&name)).await?;
        let ObjectMeta { labels, annotations, .. } = claim.unwrap_or_default().metadata;
        if is_block {
            desired.assign_service(&namespace, &labels.unwrap_or_default());
        }
        if let Some(set) = annotations.unwrap_or_default().get(APART) {
            desired.keep_apart(&namespace, set)?;
        }
        Ok(())
    }

    /// Records an event on the claim about unknown parameters of its class, which do not prevent the volume.
    pub async fn report_unknown_parameters(&self, desired: &DesiredVolume, parameters: &BTreeMap<String, String>) {
        let Some((namespace, name)) = claim_in(parameters) else { return };
        if desired.unknown.is_empty() {
            return;
        }
        let message = format!(
            "the StorageClass parameters {} are unknown to {CSI_DRIVER} and were ignored",
            desired.unknown.join(", ")
        );
        let claim = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            name: Some(name),
            namespace: Some(namespace),
            // `kubectl describe` finds events by this.
            uid: desired.object.strip_prefix("pvc-").map(str::to_owned),
            ..ObjectReference::default()
        };
        self.report(claim, Reason::UnknownParameters, message).await;
    }

    /// Records an event on a claim.
    pub async fn report(&self, claim: ObjectReference, reason: Reason, message: String) {
        let (namespace, name) = (claim.namespace.clone().unwrap_or_default(), claim.name.clone().unwrap_or_default());
        let is_normal = matches!(reason, Reason::Restoring | Reason::Restored);
        let now = Some(Time(Timestamp::now()));
        let event = Event {
            metadata: ObjectMeta { generate_name: Some(format!("{name}.")), ..ObjectMeta::default() },
            involved_object: claim,
            type_: Some(if is_normal { "Normal" } else { "Warning" }.into()),
            reason: Some(reason.to_string()),
            message: Some(message),
            source: Some(EventSource { component: Some(CSI_DRIVER.into()), host: None }),
            count: Some(1),
            first_timestamp: now.clone(),
            last_timestamp: now,
            ..Event::default()
        };
        let events: Api<Event> = Api::namespaced(self.client.clone(), &namespace);
        if let Err(error) = within(events.create(&PostParams::default(), &event)).await {
            tracing::warn!(%error, namespace, claim = name, %reason, "failed to record an event");
        }
    }

    pub async fn grow(&self, name: &str, bytes: u64) -> Result<Volume, ControllerError> {
        let patch = Patch::Merge(json!({ "spec": { "size": quantity::exact(bytes) } }));
        within(self.volumes.patch(name, &PatchParams::default(), &patch)).await
    }

    pub async fn set_replicas(&self, name: &str, replicas: i32) -> Result<Volume, ControllerError> {
        let patch = Patch::Merge(json!({ "spec": { "replicas": replicas } }));
        within(self.volumes.patch(name, &PatchParams::default(), &patch)).await
    }

    pub async fn set_placement(&self, name: &str, placement: &Placement) -> Result<Volume, ControllerError> {
        let patch = Patch::Merge(json!({ "spec": { "placement": placement } }));
        within(self.volumes.patch(name, &PatchParams::default(), &patch)).await
    }

    pub async fn set_limits(&self, name: &str, qos: &Qos) -> Result<Volume, ControllerError> {
        // Removed limits have to be listed as null: a merge patch leaves missing fields as they are.
        let qos = json!({
            "maxReadIops": qos.max_read_iops,
            "maxWriteIops": qos.max_write_iops,
            "maxReadBps": qos.max_read_bps,
            "maxWriteBps": qos.max_write_bps,
        });
        let patch = Patch::Merge(json!({ "spec": { "qos": qos } }));
        within(self.volumes.patch(name, &PatchParams::default(), &patch)).await
    }

    /// Requests the deletion of exactly this object; succeeds if it no longer exists.
    pub async fn delete(&self, volume: &Volume) -> Result<(), ControllerError> {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let uid = Preconditions { uid: volume.metadata.uid.clone(), ..Preconditions::default() };
        let parameters = DeleteParams { preconditions: Some(uid), ..DeleteParams::default() };
        match within(self.volumes.delete(name, &parameters)).await {
            // Conflict: another object has the name now.
            Err(ControllerError::Kubernetes(error)) if is_not_found(&error) || is_conflict(&error) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Waits until `judge` finds the volume done, or refused. Returns its size.
    pub async fn done(&self, name: &str, judge: impl Fn(&Volume) -> Outcome) -> Result<u64, ControllerError> {
        let mut why = "no status was received".to_owned();
        let seen = self.watch(name, |volume| {
            let Some(volume) = volume else { return Some(Err(ControllerError::UnknownVolume(name.to_owned()))) };
            match judge(&volume) {
                Outcome::Done { bytes } => Some(Ok(bytes)),
                Outcome::Refused { code, message } => {
                    Some(Err(ControllerError::Refused { name: name.to_owned(), code, message }))
                }
                Outcome::Waiting(reason) => {
                    why = reason;
                    None
                }
            }
        });
        match tokio::time::timeout(self.patience, seen).await {
            Ok(result) => result,
            Err(_) => Err(ControllerError::Pending { name: name.to_owned(), within: self.patience, why }),
        }
    }

    /// Waits until the object is deleted, or only snapshots keep it. Returns whether they do.
    pub async fn wait_until_deleted(&self, name: &str) -> Result<bool, ControllerError> {
        let mut why = "no status was received".to_owned();
        let seen = self.watch(name, |volume| {
            let Some(volume) = volume else { return Some(false) };
            if outcome::is_kept_for_snapshots(&volume) {
                return Some(true);
            }
            let conditions = volume.status.map(|status| status.conditions).unwrap_or_default();
            let blocked = conditions.iter().find(|condition| condition.type_ == condition::DELETION_BLOCKED);
            why = blocked.map_or("its replicas are being deleted".into(), |condition| condition.message.clone());
            None
        });
        match tokio::time::timeout(self.patience, seen).await {
            Ok(is_kept) => Ok(is_kept),
            Err(_) => Err(ControllerError::Pending { name: name.to_owned(), within: self.patience, why }),
        }
    }

    /// Passes the object to `inspect` now and after each change, until `inspect` returns a result. A broken watch is started
    /// again.
    async fn watch<T>(&self, name: &str, mut inspect: impl FnMut(Option<Volume>) -> Option<T>) -> T {
        loop {
            let mut changes = pin!(watcher::watch_object(self.volumes.clone(), name));
            loop {
                match changes.try_next().await {
                    Ok(Some(volume)) => {
                        if let Some(enough) = inspect(volume) {
                            return enough;
                        }
                    }
                    Ok(None) => break,
                    Err(error) => {
                        tracing::debug!(name, %error, "the watch of a Volume object failed; starting it again");
                        break;
                    }
                }
            }
            tokio::time::sleep(WATCH_AGAIN_AFTER).await;
        }
    }
}

/// Namespace and name of the claim, which the provisioner adds to the parameters of its class.
fn claim_in(parameters: &BTreeMap<String, String>) -> Option<(String, String)> {
    let claim = |key: &str| parameters.get(&format!("csi.storage.k8s.io/pvc/{key}")).filter(|value| !value.is_empty());
    claim("namespace").cloned().zip(claim("name").cloned())
}

pub(super) async fn within<T>(call: impl Future<Output = Result<T, kube::Error>>) -> Result<T, ControllerError> {
    let begun = Instant::now();
    match tokio::time::timeout(CALL_WITHIN, call).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(ControllerError::Silent(begun.elapsed())),
    }
}

pub(super) fn is_conflict(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409)
}

pub(super) fn is_not_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}
