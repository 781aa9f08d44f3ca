//! What one reconcile observed of a StorageCluster: the input of all decisions about it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_reasons::Reason;
use holdfast_service_names::pool_of;
use holdfast_types::id::NodeId;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::jiff::Timestamp;

use super::bootstrap::{Record, Reported};
use super::layout::Layout;
use super::validate::ValidCluster;
use crate::bugs;

/// Reclaim policy of a PersistentVolume that keeps the disk when its claim is deleted.
pub const RETAIN: &str = "Retain";

/// The result of one observation.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Pods of storage nodes, by name.
    pub pods: BTreeMap<String, Pod>,
    /// Identifiers of the members, by name.
    pub node_ids: BTreeMap<String, NodeId>,
    /// Other pods of the cluster: component, name, pod.
    pub others: Vec<(String, String, Pod)>,
    /// Current number of pods in the spec of each group's StatefulSet.
    pub replicas: BTreeMap<String, i32>,
    /// Kubernetes nodes; read only if a group stores its data on their own disks.
    pub kube_nodes: Vec<KubeNode>,
    /// All Kubernetes nodes; read at least while a pool has servers.
    pub server_hosts: Vec<ServerHost>,
    /// The size in the claim template of each group's StatefulSet. It is immutable.
    pub template_bytes: BTreeMap<String, u64>,
    /// When a person last requested new pods with `kubectl rollout restart`, by group or component.
    pub restarted: BTreeMap<String, String>,
    /// Claims, by name.
    pub claims: BTreeMap<String, Claim>,
    /// PersistentVolumes that storage nodes use or used through claims, by name.
    pub disks: BTreeMap<String, Disk>,
    /// The device paths in the PersistentVolumes for disks of Kubernetes nodes, by name. They are immutable.
    pub local_paths: BTreeMap<String, String>,
    /// Those of these PersistentVolumes that no claim has or had, with their resource versions.
    pub spare_disks: BTreeMap<String, String>,
    /// Kubernetes nodes with an agent, keeper or plugin that are not ready themselves.
    pub unready_nodes: BTreeSet<String>,
    /// The PodDisruptionBudget exists although the spec asks for none.
    pub has_stale_budget: bool,
    /// StorageNode objects, by name.
    pub shown: BTreeMap<String, Shown>,
    /// State that each member reported.
    pub reported: BTreeMap<String, Reported>,
    /// Versions of the members, by name, as far as they were reported.
    pub versions: BTreeMap<String, String>,
    /// The bootstrap record; `None`: the storage cluster was not bootstrapped, as far as Kubernetes knows.
    pub record: Option<Record>,
    /// The catalogue of the metadata plane, or why it could not be read; `None` before the bootstrap.
    pub catalogue: Option<Result<Catalogue, CallError>>,
    /// Since when this process has observed the metadata plane as available.
    pub observed_since: Timestamp,
    /// Certificates of all trusted authorities, PEM.
    pub trust_pem: String,
    /// Whether the CSI driver serves this cluster.
    pub csi: Csi,
    pub snapshots: Snapshots,
    /// CSI workloads that are not ready, with the reason; empty: all are ready.
    pub csi_waits: Vec<String>,
}

/// Whether the cluster has volumes for a pool of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    None,
    /// Servers still run.
    NoneAnyMore,
    Some,
}

impl Observed {
    /// The storage node for which the disk of this claim is kept.
    pub fn node_of_claim(&self, claim: &str) -> Option<NodeId> {
        let disk = self.disks.get(self.claims.get(claim)?.disk.as_ref()?)?;
        Some(disk.kept.as_ref()?.node)
    }

    /// Whether the process of this member still has an identifier that was removed permanently. A restart does not change
    /// that, because its certificate is kept with its disk.
    pub fn runs_as_removed(&self, member: &str) -> bool {
        let Some(Reported::Empty { node_id } | Reported::Formatted { node_id, .. }) = self.reported.get(member) else {
            return false;
        };
        self.known().is_some_and(|known| node_id.parse().is_ok_and(|id| known.retired().contains(&id)))
    }

    /// The component of a pool has the name of the pool. While the catalogue is unknown, servers neither start nor stop.
    pub fn demand(&self, pool: &str) -> Demand {
        let has_servers = self.has_pods_of(pool);
        match self.known().map(|known| known.volumes.iter().any(|volume| pool_of(&volume.labels) == Some(pool))) {
            Some(true) => Demand::Some,
            Some(false) if has_servers => Demand::NoneAnyMore,
            None if has_servers => Demand::Some,
            Some(false) | None => Demand::None,
        }
    }

    pub fn has_pods_of(&self, component: &str) -> bool {
        self.others.iter().any(|(known, ..)| known == component)
    }

    /// The catalogue, if the metadata plane answered.
    pub fn known(&self) -> Option<&Catalogue> {
        self.catalogue.as_ref().and_then(|catalogue| catalogue.as_ref().ok())
    }

    /// Lines of the address of a storage node, its host name, and the name of all.
    pub fn hosts(&self, layout: &Layout) -> String {
        let line = |(name, pod): (&String, &Pod)| {
            let host = layout.host_of(name);
            Some(format!("{} {host} {}\n", pod.address.as_ref()?, host.split_once('.')?.1))
        };
        self.pods.iter().filter_map(line).collect()
    }

    /// Whether the Kubernetes node of the pod is down, so that nothing happens to the pod.
    pub fn is_stranded(&self, pod: &Pod) -> bool {
        pod.kube_node.as_ref().is_some_and(|node| self.unready_nodes.contains(node))
    }

    /// Names of all storage nodes that have or should have a pod, according to Kubernetes alone.
    pub fn members(&self, cluster: &ValidCluster) -> BTreeSet<String> {
        let requested = cluster.members().into_iter().map(|(name, _)| name);
        let of_sets = self
            .replicas
            .iter()
            .flat_map(|(group, count)| (0..*count).map(|ordinal| cluster.layout.pod(group, ordinal)));
        requested.chain(self.pods.keys().cloned()).chain(of_sets).collect()
    }

    /// The storage nodes of the spec in their order, each with its zone as far as that is known.
    pub fn zones(&self, cluster: &ValidCluster) -> Vec<(String, Option<String>)> {
        let of_pod = |name: &str| self.pods.get(name)?.zone.clone();
        let members = cluster.members().into_iter();
        members.map(|(name, group)| (name.clone(), group.zone.clone().or_else(|| of_pod(&name)))).collect()
    }

    /// Whether this group may have storage nodes that Kubernetes does not know, so that only their disks show them: the group
    /// has no StatefulSet yet, or the metadata plane does not answer and the StatefulSet may be from an older backup.
    pub fn may_lack_members(&self, group: &str) -> bool {
        !self.replicas.contains_key(group) || matches!(self.catalogue, Some(Err(_)))
    }

    /// Of the disks that were kept when a claim of this name was deleted, the one that was used last.
    pub fn former_disk(&self, claim: &str) -> Option<(&String, &Disk)> {
        let kept = self.disks.iter().filter(|(_, disk)| disk.claim == claim && disk.released && disk.kept.is_some());
        kept.max_by_key(|(_, disk)| disk.used_since())
    }

    /// Whether the claim was deleted and disappears as soon as no pod uses it.
    pub fn is_claim_leaving(&self, claim: &str) -> bool {
        self.claims.get(claim).is_some_and(|claim| claim.leaving)
    }
}

/// Whether the CSI driver serves this cluster or another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Csi {
    #[default]
    Here,
    Elsewhere {
        cluster: String,
    },
}

/// The claim of a storage node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The claim was deleted, but a pod still uses it.
    pub leaving: bool,
    /// The PersistentVolume that it is bound to.
    pub disk: Option<String>,
    pub class: Option<String>,
    pub requested_bytes: Option<u64>,
}

/// The PersistentVolume of a storage node's claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Name of the claim that is or was bound to it.
    pub claim: String,
    /// That claim was deleted.
    pub released: bool,
    pub created: Timestamp,
    pub class: String,
    pub size: String,
    pub mode: String,
    /// Reclaim policy: what Kubernetes does with the disk when its claim is deleted.
    pub policy: String,
    /// What the operator recorded in the annotations, if it keeps the disk.
    pub kept: Option<Kept>,
}

/// Annotations of a disk that is kept when its claim is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The storage node for which it was formatted.
    pub node: NodeId,
    /// Its reclaim policy before the operator changed that to keep it.
    pub policy: String,
    /// When its storage node returned to it from a disk that was created later.
    pub resumed: Option<Timestamp>,
}

impl Disk {
    /// Of the disks that were bound to one claim, the one with the latest time has the data.
    pub fn used_since(&self) -> Timestamp {
        let resumed = self.kept.as_ref().and_then(|kept| kept.resumed);
        resumed.filter(|_| !bugs::NEWEST_DISK_CLAIMED.is_planted()).unwrap_or(self.created)
    }
}

/// Contents of a StorageNode object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub id: Option<NodeId>,
    /// When the storage node was disconnected; `None`: it is connected.
    pub disconnected_since: Option<Timestamp>,
}

/// Which snapshot kinds Kubernetes supports. Their CRDs are installed separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Snapshots {
    #[default]
    Unknown,
    OfVolumes,
    OfVolumesAndGroups,
}

/// A Kubernetes node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KubeNode {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Paths of devices that PersistentVolumes of others stand for. Observed only if rules select devices.
    pub reserved_devices: BTreeSet<String>,
}

/// A Kubernetes node as a place for the servers of pools.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerHost {
    pub labels: BTreeMap<String, String>,
    /// A node that is cordoned or not ready has one too.
    pub taints: Vec<Taint>,
    /// The components that have a ready pod there.
    pub components: BTreeSet<String>,
}

/// A storage node's pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// The Kubernetes node, once the pod is scheduled.
    pub kube_node: Option<String>,
    pub address: Option<String>,
    /// It has the label that takes it out of the PodDisruptionBudget.
    pub is_unprotected: bool,
    /// Failure domain of that node, if Kubernetes copies the label to pods.
    pub zone: Option<String>,
    pub ready: bool,
    /// Its containers run, whether they are ready or not.
    pub running: bool,
    pub terminating: bool,
    /// Fingerprint of the template that it was created from.
    pub template: String,
    /// Why the pod is not ready, for people; empty if it is.
    pub waits: String,
    /// Why its Kubernetes node cannot serve devices; empty if it can, and for pods that do not check that.
    pub host_unfit: String,
    /// The kind of devices that its Kubernetes node serves, if the pod has checked that.
    pub host_devices: Option<String>,
    /// Changes with every start of its process.
    pub life: String,
    /// The image of its Holdfast process.
    pub image: Option<String>,
    /// It reads its private key from a Secret, as pods of former versions do.
    pub reads_key: bool,
}

/// What the metadata plane reported.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    pub nodes: Vec<v1::ClusterNode>,
    pub volumes: Vec<v1::Volume>,
    /// Overcommit ratio of the disks, in percent.
    pub overcommit_percent: u32,
    /// `None`: its leader has a version without a balancer.
    pub balance: Option<super::balance::Reported>,
    /// Which replicas of the metadata plane itself are missing; `None`: none is.
    pub lacks: Option<String>,
    /// The metadata plane has its quorum only with a replica that is behind, or on a disk that was given up.
    pub is_at_risk: bool,
}

impl Catalogue {
    /// Identifiers of nodes that were removed permanently.
    pub fn retired(&self) -> BTreeSet<NodeId> {
        let removed = self.nodes.iter().filter(|node| node.state() == v1::NodeState::Removed);
        removed.filter_map(|node| node.node_id.parse().ok()).collect()
    }

    /// Identifiers of all other nodes, by name.
    pub fn ids(&self) -> impl Iterator<Item = (String, NodeId)> {
        let there = self.nodes.iter().filter(|node| node.state() != v1::NodeState::Removed);
        there.filter_map(|node| Some((node.name.clone(), node.node_id.parse().ok()?)))
    }

    pub fn knows(&self, id: NodeId) -> bool {
        let id = id.to_string();
        self.nodes.iter().any(|node| node.node_id == id)
    }

    /// State of the node that has this name now. A removed node counts only if no other one has the name.
    pub fn state_of(&self, name: &str) -> Option<v1::NodeState> {
        let named = self.nodes.iter().filter(|node| node.name == name).map(v1::ClusterNode::state);
        named.max_by_key(|state| *state != v1::NodeState::Removed)
    }

    pub fn node(&self, name: &str) -> Option<&v1::ClusterNode> {
        self.nodes.iter().find(|node| node.name == name && node.state() != v1::NodeState::Removed)
    }
}

/// State of a node, whose code is also its text in the API.
pub fn node_state(node: &v1::ClusterNode) -> Reason {
    match node.state() {
        v1::NodeState::Active => Reason::Active,
        v1::NodeState::Draining => Reason::Draining,
        v1::NodeState::Removing => Reason::Removing,
        v1::NodeState::Removed => Reason::Removed,
        v1::NodeState::Away => Reason::Away,
        v1::NodeState::Unspecified => Reason::Unknown,
    }
}

/// Whether the catalogue has given the disk up permanently.
pub fn is_gone(disk: &v1::ClusterDisk) -> bool {
    matches!(disk.life(), v1::DiskLife::Lost | v1::DiskLife::Removed)
}
