//! The catalogue: the replicated state itself, and queries on it. Only `apply` changes it.

mod location;
mod placement;
mod volumes;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use holdfast_types::id::{ClusterId, DiskId, GroupId, NODE_DISKS_MAX, NodeId, ReplicaId, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};

pub use self::location::ReplicaLocation;
pub use self::placement::{Placement, Replacement};
use self::volumes::Volumes;
use crate::error::ApplyError;
use crate::spec::{
    BalanceSettings, Description, Labels, Limits, Name, OVERCOMMIT_PERCENT_MIN, Policy, SpecError, Spread, VolumeSpec,
    WrappedKey, check_address, check_zone, is_default,
};

/// Limits of one cluster. Together they keep an encoded state below [`crate::state::STATE_BYTES_MAX`]. Removed nodes
/// and their disks stay in the catalogue and count.
pub const NODES_MAX: usize = 1024;
pub const DISKS_MAX: usize = 4096;
pub const VOLUMES_MAX: usize = 10_000;
/// The limit until it is raised; nodes before [`crate::command::MORE_VOLUMES_VERSION`] know no other.
pub const VOLUMES_MAX_AT_FIRST: usize = 6000;
/// Replacements of volumes that are not being deleted: in progress, or with a former replica that is not deleted yet.
pub const REPLACED_MAX: usize = 8192;
/// Replicas of deleted volumes on nodes that are away. They are deleted when their nodes are back.
pub const LEFT_BEHIND_MAX: usize = 2048;
/// This many of them count as one volume against [`VOLUMES_MAX`].
const LEFT_BEHIND_PER_VOLUME: usize = 8;
/// Keys, policies and counts of updates with this many bytes together count as one volume against [`VOLUMES_MAX`].
const EXTRA_BYTES_PER_VOLUME: usize = 2048;
/// So do the classes of this many disks.
const CLASSES_PER_VOLUME: usize = 16;
/// Volumes that stay apart from each other. Placing one takes time for each of the others.
pub const APART_VOLUMES_MAX: usize = 256;
/// Initial members of the metadata group.
pub const INITIAL_MEMBERS_MAX: usize = 5;

/// A twentieth of each disk's capacity is not used for volumes: space for rebuilds, checkpoints and data that is being
/// deleted.
const RESERVE_DIVISOR: u64 = 20;

/// Everything that the metadata plane knows. See the crate for its invariants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalogue {
    pub(crate) cluster: ClusterId,
    /// Log index of the last command applied; 0 before the first. Plans and intents call it the revision.
    pub(crate) applied: u64,
    /// Log index at which a volume was last removed from the catalogue. A placement that was planned before it is
    /// refused, so that no delayed command reuses identifiers whose tombstones are removed.
    pub(crate) forgotten_at: u64,
    /// The initial members, from which the state at index 0 is created again for a replica that starts there.
    #[serde(rename = "founding")]
    pub(crate) initial_members: Vec<InitialMember>,
    /// Where the replicas of the metadata group are.
    pub(crate) metadata: MetadataPlane,
    /// How much of each disk may be promised to volumes, in percent of its capacity.
    #[serde(default = "no_overcommit", skip_serializing_if = "is_no_overcommit")]
    pub(crate) overcommit_percent: u16,
    /// `None` until they are set, so that an upgraded cluster can return to its former version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) balance: Option<BalanceSettings>,
    /// All nodes that have ever joined; removed ones stay.
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// All disks that have ever joined; removed and failed ones stay.
    pub(crate) disks: BTreeMap<DiskId, Disk>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) disk_classes: BTreeMap<DiskId, Name>,
    /// Volumes that exist or are being deleted.
    pub(crate) volumes: Volumes,
    /// Their limit is [`VOLUMES_MAX`], not [`VOLUMES_MAX_AT_FIRST`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) more_volumes: bool,
    /// Replicas that their nodes must still delete. A tombstone is removed when the node confirms, or when its disk is
    /// lost.
    pub(crate) tombstones: BTreeMap<ReplicaId, Tombstone>,
    /// Set by the first command that this build cannot decode; nothing is applied after it. Not part of the encoded
    /// state, so that a newer version continues from the same state.
    #[serde(skip)]
    pub(crate) stopped: Option<ApplyError>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Unique among the nodes that are not removed.
    pub name: Name,
    /// `host:port` for other nodes and for agents.
    pub peer_address: String,
    /// `host:port` of the control API.
    pub api_address: String,
    /// Failure domain above the node.
    pub zone: Option<String>,
    pub state: NodeState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Active,
    /// Gets no new replicas.
    Draining,
    /// As `Draining`, and its replicas are moved elsewhere. Changes to `Removed` when no replica is left.
    Removing,
    /// Has no replicas, and never returns under this identifier.
    Removed,
    /// Absent for so long that its replicas are created again elsewhere. Changes to `Active` as soon as the node is
    /// back.
    Away,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disk {
    pub node: NodeId,
    /// Bytes available for data, after the log's and the format's share.
    pub capacity_bytes: u64,
    /// Free bytes as last reported; at most the capacity.
    pub free_bytes: u64,
    pub state: DiskState,
    /// Distinguishes the disks that a node uses at the same time: from 0, below [`NODE_DISKS_MAX`]. A disk that replaces
    /// another one has the same number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub number: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    Active,
    /// Gets no new replicas, and its replicas are moved elsewhere. Changes to `Removed` when no replica is left.
    Removing,
    /// Has no replicas, and never returns under this identifier.
    Removed,
    /// It failed, or was declared lost. Permanent: such a disk returns only under a new identifier.
    Failed,
}

impl DiskState {
    /// Whether the disk's replicas are lost or removed, so that none of them counts any more.
    pub fn is_gone(self) -> bool {
        matches!(self, DiskState::Removed | DiskState::Failed)
    }
}

/// Where the replicas of the metadata group are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetadataPlane {
    /// Sorted by replica.
    pub members: Vec<ReplicaLocation>,
    pub replacement: Option<Replacement>,
    /// Starts at 1 and rises with every change of the members.
    pub generation: u64,
}

/// The snapshot that a volume was created from. The snapshot and its volume may be deleted since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Origin {
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// Size of the snapshot. Encoded under a short name, because a full catalogue is close to its size limit.
    #[serde(rename = "bytes")]
    pub size_bytes: u64,
    /// The snapshot was taken only to create this volume, and can be deleted once the volume exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    /// Unique among all volumes, including those being deleted.
    pub name: Name,
    /// The desired state. While the size is larger than `provisioned_bytes`, a resize is in progress. While the number
    /// of members differs from `replicas`, members are added or removed.
    pub spec: VolumeSpec,
    /// Cleared when the volume is being deleted.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// Cleared when the volume is being deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The size that the volume's group has confirmed.
    pub provisioned_bytes: u64,
    /// The size at creation. A replica that starts at the beginning of the log starts with it.
    pub founding_bytes: u64,
    /// Sorted by replica. Empty when the volume is being deleted: the tombstones show what is left.
    pub members: Vec<VolumeMember>,
    /// Set while a replica is added, moved, created again or removed.
    pub replacement: Option<Replacement>,
    pub state: VolumeState,
    /// Starts at 1 and rises with every change of the specification or the state.
    pub generation: u64,
    #[serde(default, skip_serializing_if = "Limits::are_none")]
    pub limits: Limits,
    /// The number of replicas in the description that the volume's group last recorded; see
    /// [`crate::spec::Description`]. `None` if another part of the description has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub noted: Option<u8>,
    /// `None`: the volume is not encrypted, or is being deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<WrappedKey>,
    /// How often the key, the labels or the policy have changed. It identifies them in the answer to a description.
    #[serde(default, skip_serializing_if = "is_default")]
    pub updates: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: Policy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeMember {
    pub member: Member,
    /// The node has confirmed that the replica exists.
    pub created: bool,
    /// Why the node last refused to create it; cleared when it is created.
    pub obstacle: Option<Obstacle>,
}

/// Where one replica of a volume is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub disk: DiskId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeState {
    /// Its replicas are being created.
    Creating,
    /// Every replica was created; the volume can be attached.
    Ready,
    /// Its replicas are being deleted.
    Deleting,
}

/// Why a node cannot carry out an instruction. Kept small, because every member may contain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    NoSpace,
    DiskFailed,
    /// The node does not have the disk that the instruction names.
    DiskUnknown,
    /// The snapshot that the volume is created from does not exist any more.
    OriginGone,
    /// The node has the maximum number of replicas.
    TooManyReplicas,
    /// The replica exists with another size, block size or membership.
    Conflict,
    /// Any other reason; see the node's log.
    Internal,
}

/// The instruction to delete one replica's data, until its node confirms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tombstone {
    pub volume: VolumeId,
    pub node: NodeId,
    pub disk: DiskId,
    /// Counts against the disk's space until the node confirms.
    pub size_bytes: u64,
    /// The volume's generation when the deletion was requested.
    pub generation: u64,
}

/// An initial member of the metadata group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialMember {
    pub node: NodeId,
    /// Its replica of the metadata group.
    pub replica: ReplicaId,
    pub name: Name,
    pub peer_address: String,
    pub api_address: String,
    pub zone: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error("a cluster is bootstrapped with 1, 3 or 5 nodes, not with {count}")]
    Count { count: usize },
    #[error("two initial members have the same node id, replica id or name: {name}")]
    Twice { name: Name },
    #[error(transparent)]
    Spec(#[from] SpecError),
}

/// How to reach a node; see [`Catalogue::peers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer<'a> {
    pub name: &'a Name,
    pub peer_address: &'a str,
    pub api_address: &'a str,
}

/// What is promised on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Placed {
    /// Sum of the sizes of all volumes with a replica on the disk, including those being deleted.
    pub bytes: u64,
    pub replicas: u32,
}

impl Catalogue {
    /// Creates the state at index 0. Equal on every initial member: the order of `initial_members` does not matter.
    pub fn bootstrap(cluster: ClusterId, initial_members: &[InitialMember]) -> Result<Catalogue, BootstrapError> {
        if !matches!(initial_members.len(), 1 | 3 | INITIAL_MEMBERS_MAX) {
            return Err(BootstrapError::Count { count: initial_members.len() });
        }
        let mut catalogue = Catalogue {
            cluster,
            applied: 0,
            forgotten_at: 0,
            initial_members: initial_members.to_vec(),
            metadata: MetadataPlane { members: Vec::new(), replacement: None, generation: 1 },
            overcommit_percent: no_overcommit(),
            balance: None,
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            disk_classes: BTreeMap::new(),
            volumes: Volumes::default(),
            more_volumes: false,
            tombstones: BTreeMap::new(),
            stopped: None,
        };
        catalogue.initial_members.sort_by_key(|initial_member| initial_member.replica);
        let (mut names, mut replicas) = (BTreeSet::new(), BTreeSet::new());
        for initial_member in initial_members {
            check_address(&initial_member.peer_address)?;
            check_address(&initial_member.api_address)?;
            initial_member.zone.as_deref().map_or(Ok(()), check_zone)?;
            let node = Node {
                name: initial_member.name.clone(),
                peer_address: initial_member.peer_address.clone(),
                api_address: initial_member.api_address.clone(),
                zone: initial_member.zone.clone(),
                state: NodeState::Active,
            };
            let fresh = names.insert(&initial_member.name)
                && catalogue.nodes.insert(initial_member.node, node).is_none()
                && replicas.insert(initial_member.replica);
            if !fresh {
                return Err(BootstrapError::Twice { name: initial_member.name.clone() });
            }
            catalogue.metadata.members.push(ReplicaLocation {
                replica: initial_member.replica,
                node: initial_member.node,
                disk: None,
            });
        }
        catalogue.metadata.members.sort();
        Ok(catalogue)
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Log index of the last command applied.
    pub fn revision(&self) -> u64 {
        self.applied
    }

    /// Why no command is applied any more; `None` on a healthy replica.
    pub fn stopped(&self) -> Option<&ApplyError> {
        self.stopped.as_ref()
    }

    /// The initial members, sorted by replica.
    pub fn initial_members(&self) -> &[InitialMember] {
        &self.initial_members
    }

    pub fn metadata(&self) -> &MetadataPlane {
        &self.metadata
    }

    /// How much of each disk may be promised to volumes, in percent of its capacity.
    pub fn overcommit_percent(&self) -> u16 {
        self.overcommit_percent
    }

    pub fn balance(&self) -> BalanceSettings {
        self.balance.unwrap_or_default()
    }

    pub fn has_balance_settings(&self) -> bool {
        self.balance.is_some()
    }

    pub fn disk_class(&self, disk: DiskId) -> Option<&Name> {
        self.disk_classes.get(&disk)
    }

    /// The volume identifier that commands and tombstones use for the metadata group. No volume has it.
    pub fn metadata_id(&self) -> VolumeId {
        GroupId::metadata(self.cluster).volume
    }

    pub fn group(&self, volume: VolumeId) -> GroupId {
        if volume == self.metadata_id() { GroupId::metadata(self.cluster) } else { Volume::group(volume) }
    }

    /// Where the replicas of a volume, or of the metadata group, are and should be.
    pub fn placement(&self, volume: VolumeId) -> Option<Placement<'_>> {
        if volume == self.metadata_id() {
            return Some(Placement {
                volume,
                members: self.metadata.members.clone(),
                replacement: self.metadata.replacement.as_ref(),
                desired: self.desired_metadata_members(),
                // The reserve of every disk has space for it.
                size_bytes: 0,
                spread: Spread::Node,
                policy: Policy::NONE,
                generation: self.metadata.generation,
            });
        }
        let found = self.volumes.get(&volume)?;
        Some(Placement {
            volume,
            members: found.members.iter().map(|entry| ReplicaLocation::from(entry.member)).collect(),
            replacement: found.replacement.as_ref(),
            desired: usize::from(found.spec.replicas),
            size_bytes: found.spec.size_bytes,
            spread: found.spec.spread,
            policy: &found.policy,
            generation: found.generation,
        })
    }

    /// The number of members that the metadata group should have: 1, 3 or 5, depending on the number of nodes. It grows
    /// and shrinks with the cluster, but never from three to fewer: with fewer, no replica may be lost.
    fn desired_metadata_members(&self) -> usize {
        let stays = |node: &NodeId| !matches!(self.nodes[node].state, NodeState::Removing | NodeState::Removed);
        // A node that has never had a disk cannot have a replica.
        let with_disk = self.disks.values().map(|disk| disk.node);
        let nodes: BTreeSet<NodeId> =
            self.metadata.members.iter().map(|location| location.node).chain(with_disk).collect();
        let nodes = nodes.into_iter().filter(stays).count();
        let fit = [INITIAL_MEMBERS_MAX, 3].into_iter().find(|members| *members <= nodes).unwrap_or(1);
        fit.max(self.metadata.members.len().min(3))
    }

    /// The name of a volume, or of the metadata plane, in messages.
    pub fn volume_label(&self, volume: VolumeId) -> String {
        match self.volumes.get(&volume) {
            Some(found) => format!("volume {}", found.name),
            None if volume == self.metadata_id() => "the metadata plane".into(),
            None => format!("volume {volume}"),
        }
    }

    /// The same as the subject of a reason.
    pub fn subject_of(&self, volume: VolumeId) -> String {
        self.volumes.get(&volume).map_or_else(|| "metadata".to_owned(), |found| format!("volume/{}", found.name))
    }

    /// Whether the replica at this place still counts: its disk is not known to be lost or removed.
    pub fn counts(&self, location: &ReplicaLocation) -> bool {
        location.disk.and_then(|disk| self.disks.get(&disk)).is_none_or(|disk| !disk.state.is_gone())
    }

    /// The identifier under which the shard of this disk is a member of groups, see [`NodeId::of_disk`]. The first disk
    /// of an initial member is not registered yet, and has number 0.
    pub fn shard(&self, node: NodeId, disk: Option<DiskId>) -> NodeId {
        let disk = disk.and_then(|disk| self.disks.get(&disk));
        node.of_disk(disk.map_or(0, |disk| disk.number.min(NODE_DISKS_MAX - 1)))
    }

    /// The identifiers of the shards that a node has, or had last.
    pub fn shards(&self, node: NodeId) -> BTreeSet<NodeId> {
        let disks = self.disks.iter().filter(|(_, disk)| disk.node == node && !disk.state.is_gone());
        disks.map(|(id, _)| self.shard(node, Some(*id))).chain([node]).collect()
    }

    /// Whether the replica at this place must be moved, or created again elsewhere.
    pub fn is_leaving(&self, location: &ReplicaLocation) -> bool {
        self.must_leave(location.node, location.disk)
    }

    pub(crate) fn must_leave(&self, node: NodeId, disk: Option<DiskId>) -> bool {
        let disk = disk.and_then(|disk| self.disks.get(&disk));
        let node = self.nodes.get(&node);
        disk.is_some_and(|disk| disk.state != DiskState::Active)
            || node.is_some_and(|node| !matches!(node.state, NodeState::Active | NodeState::Draining))
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.nodes
    }

    pub fn disks(&self) -> &BTreeMap<DiskId, Disk> {
        &self.disks
    }

    pub fn volumes(&self) -> &BTreeMap<VolumeId, Volume> {
        &self.volumes
    }

    pub fn tombstones(&self) -> &BTreeMap<ReplicaId, Tombstone> {
        &self.tombstones
    }

    pub fn volume_named(&self, name: &str) -> Option<(VolumeId, &Volume)> {
        self.volumes.named(name)
    }

    /// The volumes for which something is due or in progress, apart from replicas that have to leave their disks.
    pub(crate) fn changing_volumes(&self) -> impl Iterator<Item = (&VolumeId, &Volume)> {
        self.volumes.changing()
    }

    pub(crate) fn volumes_max(&self) -> usize {
        if self.more_volumes { VOLUMES_MAX } else { VOLUMES_MAX_AT_FIRST }
    }

    /// Finds a node by name. Removed nodes keep their name in the catalogue, but are not found.
    pub fn node_named(&self, name: &str) -> Option<(NodeId, &Node)> {
        let live = |node: &Node| node.state != NodeState::Removed;
        self.nodes.iter().find(|(_, node)| node.name.as_str() == name && live(node)).map(|(id, node)| (*id, node))
    }

    /// The address book: every node that is not removed.
    pub fn peers(&self) -> BTreeMap<NodeId, Peer<'_>> {
        let live = self.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        live.map(|(id, node)| {
            let peer = Peer { name: &node.name, peer_address: &node.peer_address, api_address: &node.api_address };
            (*id, peer)
        })
        .collect()
    }

    /// What is promised on every disk that has or will have a replica.
    pub fn placed(&self) -> BTreeMap<DiskId, Placed> {
        let mut placed = self.volumes.placed();
        for tombstone in self.tombstones.values() {
            let entry = placed.entry(tombstone.disk).or_default();
            entry.bytes = entry.bytes.saturating_add(tombstone.size_bytes);
            entry.replicas += 1;
        }
        placed
    }

    /// Bytes that new volumes may claim on a disk: the capacity less the reserve, times the overcommit ratio, less what
    /// is promised already; but at most the free space times the overcommit ratio.
    pub fn placeable_bytes(&self, disk: &Disk, placed: Placed) -> u64 {
        self.promised_bytes_max(disk).saturating_sub(placed.bytes).min(self.overcommitted(disk.free_bytes))
    }

    pub(crate) fn promised_bytes_max(&self, disk: &Disk) -> u64 {
        self.overcommitted(disk.capacity_bytes - disk.capacity_bytes / RESERVE_DIVISOR)
    }

    fn overcommitted(&self, bytes: u64) -> u64 {
        u64::try_from(u128::from(bytes) * u128::from(self.overcommit_percent) / 100).unwrap_or(u64::MAX)
    }

    /// Replicas of deleted volumes that their nodes must still delete.
    pub fn left_behind(&self) -> usize {
        let is_gone = |tombstone: &&Tombstone| {
            tombstone.volume != self.metadata_id() && !self.volumes.contains_key(&tombstone.volume)
        };
        self.tombstones.values().filter(is_gone).count()
    }

    /// How much of [`VOLUMES_MAX`] is used.
    pub(crate) fn taken_volumes(&self) -> usize {
        let extra = self.volumes.extra_bytes() / EXTRA_BYTES_PER_VOLUME + self.disk_classes.len() / CLASSES_PER_VOLUME;
        self.volumes.len() + self.left_behind() / LEFT_BEHIND_PER_VOLUME + extra
    }

    /// Whether the node has replicas, or replicas that it must still delete.
    pub fn node_has_replicas(&self, node: NodeId) -> bool {
        self.replica_locations().any(|location| location.node == node)
            || self.tombstones.values().any(|tombstone| tombstone.node == node)
    }

    /// The same as `node_has_replicas`, for a disk.
    pub fn disk_has_replicas(&self, disk: DiskId) -> bool {
        self.replica_locations().any(|location| location.disk == Some(disk))
            || self.tombstones.values().any(|tombstone| tombstone.disk == disk)
    }

    /// Every replica that is, or will be, a member of a group.
    pub fn replica_locations(&self) -> impl Iterator<Item = ReplicaLocation> {
        let volumes =
            self.volumes.values().flat_map(|volume| volume.members.iter().chain(incoming(&volume.replacement)));
        self.metadata_places().chain(volumes.map(|entry| ReplicaLocation::from(entry.member)))
    }

    /// Whether the replica is among [`Catalogue::replica_locations`], without a walk over all volumes.
    pub(crate) fn has_replica(&self, replica: ReplicaId) -> bool {
        self.volumes.has_replica(replica) || self.metadata_places().any(|location| location.replica == replica)
    }

    fn metadata_places(&self) -> impl Iterator<Item = ReplicaLocation> {
        self.metadata.members.iter().copied().chain(incoming(&self.metadata.replacement).map(|new| new.member.into()))
    }

    /// The node's name in messages; its identifier if the catalogue does not have it.
    pub fn node_label(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string())
    }
}

pub(crate) fn is_zero(number: &u8) -> bool {
    *number == 0
}

fn no_overcommit() -> u16 {
    OVERCOMMIT_PERCENT_MIN
}

fn is_no_overcommit(percent: &u16) -> bool {
    *percent == no_overcommit()
}

fn incoming(replacement: &Option<Replacement>) -> impl Iterator<Item = &VolumeMember> {
    replacement.iter().filter_map(|replacement| replacement.new.as_ref())
}

impl Volume {
    pub fn group(id: VolumeId) -> GroupId {
        GroupId::first(id)
    }

    pub fn is_resizing(&self) -> bool {
        self.state == VolumeState::Ready && self.provisioned_bytes != self.spec.size_bytes
    }

    /// What the catalogue alone knows of the volume, for its replicas to store.
    pub fn description(&self) -> Description {
        Description {
            replicas: self.spec.replicas,
            spread: self.spec.spread,
            labels: self.labels.clone(),
            limits: self.limits,
            founding_bytes: self.founding_bytes,
            key: self.key.clone(),
            updates: self.updates,
            policy: self.policy.clone(),
        }
    }

    /// The replica that is being added.
    pub fn incoming(&self) -> Option<&VolumeMember> {
        incoming(&self.replacement).next()
    }

    pub fn member(&self, replica: ReplicaId) -> Option<&VolumeMember> {
        self.members.iter().find(|member| member.member.replica == replica)
    }
}
