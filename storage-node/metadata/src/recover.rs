//! Builds a catalogue from the data on the disks, for a cluster whose metadata plane is permanently lost.
//!
//! Pure: the data found on the disks goes in; the catalogue comes out, or the reason why it cannot be built. It never
//! guesses. A volume is included if a majority of its members is whole, according to the newest configuration found in
//! any of their logs: at least one replica of a majority has every committed entry, and so every later configuration.
//! If a volume's members are being changed, or fewer than a majority are whole, that is an error, and the volume is
//! left out only on request; its data stays on the disks. On request it is included as it is, so that it can be salvaged.
//!
//! The disks do not show: labels of missing nodes and disks, deletions that were not confirmed (their replicas stay),
//! and which nodes were being removed. Nodes register their names and addresses again when they start.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::{ClusterId, DiskId, NodeId, ReplicaId, VolumeId};

use crate::catalogue::{
    BootstrapError, Catalogue, Disk, DiskState, InitialMember, Member, Node, NodeState, Replacement, ReplicaLocation,
    Tombstone, Volume, VolumeMember, VolumeState,
};
use crate::spec::{Description, Name, SpecError, Spread, VolumeSpec};
use crate::state::StateError;

/// The log index of the state that is built. Not 0, which is the bootstrap state, with which a new replica starts.
pub const RECOVERED_AT: u64 = 1;
/// Maximum number of members of the metadata group; with fewer than three disks it has one.
pub const MEMBERS_MAX: usize = 3;
/// Address of a lost node; nothing connects to it.
const NOWHERE: &str = "lost.invalid:1";

/// A storage node's disk, read while no node runs.
#[derive(Clone, Debug)]
pub struct FoundDisk {
    pub node: NodeId,
    pub name: Name,
    pub peer_address: String,
    pub api_address: String,
    pub disk: DiskId,
    /// See [`Disk::number`].
    pub number: u8,
    pub capacity_bytes: u64,
    pub found_replicas: Vec<FoundReplica>,
    /// The metadata group's replica on this disk, if it is whole and was ever used.
    pub metadata: Option<FoundMetadata>,
}

impl FoundDisk {
    /// The identifier under which groups know the disk.
    fn shard(&self) -> NodeId {
        self.node.of_disk(self.number)
    }
}

/// A replica of the metadata group, as found on a disk.
#[derive(Clone, Debug)]
pub struct FoundMetadata {
    pub replica: ReplicaId,
    /// Term and index of the last entry.
    pub last: (u64, u64),
    /// According to the last configuration in its log.
    pub voters: BTreeMap<ReplicaId, NodeId>,
}

/// A volume's replica, as found on a disk.
#[derive(Clone, Debug)]
pub struct FoundReplica {
    pub volume: VolumeId,
    pub replica: ReplicaId,
    pub name: String,
    /// Size in the state that is known to be committed.
    pub size_bytes: u64,
    /// Size after all entries of the log.
    pub desired_bytes: u64,
    pub logical_block_bytes: u32,
    pub description: Option<Description>,
    /// Term and index of the last entry.
    pub last: (u64, u64),
    /// No part of its log is lost, and it is not being rebuilt.
    pub whole: bool,
    /// According to the last configuration in its log.
    pub voters: BTreeMap<ReplicaId, NodeId>,
    pub learners: BTreeMap<ReplicaId, NodeId>,
    /// The members are being changed.
    pub changing: bool,
}

/// Losses that the caller accepts.
#[derive(Clone, Debug, Default)]
pub struct Concessions {
    /// Nodes whose disks are permanently lost.
    pub lost: BTreeSet<NodeId>,
    /// Volumes to leave out, by name or identifier.
    pub without: BTreeSet<String>,
    /// Include volumes whose replicas do not prove their members. Their groups are not changed, and may have no quorum.
    pub salvage: bool,
    /// Those of the lost nodes that may join again with empty disks. The others are removed.
    pub returning: Vec<ReturningNode>,
}

/// A node that has lost its disks, with its last known addresses.
#[derive(Clone, Debug)]
pub struct ReturningNode {
    pub node: NodeId,
    pub peer_address: String,
    pub api_address: String,
}

impl Concessions {
    fn is_lost(&self, shard: NodeId) -> bool {
        self.lost.iter().any(|node| node.disk_number(shard).is_some())
    }
}

/// The catalogue to bootstrap the metadata plane with.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub catalogue: Catalogue,
    /// Volumes that were left out.
    pub left_out: Vec<String>,
    /// Volumes that are included only to be salvaged.
    pub to_salvage: Vec<String>,
}

/// Why no catalogue can be built. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("no disk was given")]
    NoDisk,
    #[error("two disks belong to node {node}: leave out the one that it does not use any more")]
    TwoDisks { node: NodeId },
    #[error(
        "the metadata plane is not lost: {found} of its {members} replicas are whole, which is a majority; start their \
         nodes"
    )]
    NotLost { found: usize, members: usize },
    #[error(
        "the metadata plane has a replica on node {node}, whose disk was not given, and may still have a quorum: give \
         it too, or pass --lost {node} if it is permanently lost"
    )]
    MetadataMissing { node: NodeId },
    #[error(
        "volume {volume} has a replica on node {node}, whose disk was not given: give it too, or pass --lost {node} if \
         it is permanently lost"
    )]
    DiskMissing { volume: String, node: NodeId },
    #[error(
        "only {found} of {members} replicas of volume {volume} are whole, fewer than a majority: acknowledged writes \
         may be missing; give the disks of the others, keep what is left with --salvage, or leave the volume out with \
         --without {volume}; it cannot be added later"
    )]
    BelowQuorum { volume: String, found: usize, members: usize },
    #[error(
        "the members of volume {volume} were being changed: start all nodes for a minute, stop them, and try \
         again; or keep it as it is with --salvage; or leave the volume out with --without {volume}; it cannot be \
         added later"
    )]
    Changing { volume: String },
    #[error(
        "replicas of volume {volume} have different {what}; leave the volume out with --without {volume}, and \
         report this"
    )]
    Contradiction { volume: String, what: &'static str },
    #[error(
        "two volumes are named {name}: leave one out by passing --without with its identifier, {first} or {second}"
    )]
    NameTwice { name: String, first: VolumeId, second: VolumeId },
    #[error("the data on the disks gives no valid catalogue")]
    Spec(#[from] SpecError),
    #[error("the data on the disks gives no valid catalogue")]
    InitialMembers(#[from] BootstrapError),
    #[error("the data on the disks gives no valid catalogue")]
    State(#[from] StateError),
}

/// Builds the catalogue. `fresh` are identifiers for the new replicas of the metadata group, [`MEMBERS_MAX`] of them.
/// The first disks get these replicas.
pub fn catalogue(
    cluster: ClusterId,
    disks: &[FoundDisk],
    concessions: &Concessions,
    fresh: &[ReplicaId],
) -> Result<Recovered, RecoverError> {
    check_lost(disks, concessions)?;
    let mut made = with_disks(cluster, disks, fresh)?;
    let mut left_out = Vec::new();
    let mut to_salvage = Vec::new();
    for ReturningNode { node, peer_address, api_address } in concessions.returning.iter().cloned() {
        let away = Node { name: lost_name(node)?, peer_address, api_address, zone: None, state: NodeState::Away };
        made.nodes.entry(node).or_insert(away);
    }
    for found in volumes_on(disks) {
        if found.is_left_out(concessions)? {
            left_out.push(found.newest.name.clone());
        } else {
            made.add_volume(disks, &found, concessions)?;
            to_salvage.extend(found.check_members().is_err().then(|| found.newest.name.clone()));
        }
    }
    // Without settings, no disk would get its detected class again, and such a volume no repair.
    made.balance = made.volumes().values().any(|volume| volume.policy.class.is_some()).then(Default::default);
    made.check()?;
    Ok(Recovered { catalogue: made, left_out, to_salvage })
}

fn check_lost(disks: &[FoundDisk], concessions: &Concessions) -> Result<(), RecoverError> {
    if disks.is_empty() {
        return Err(RecoverError::NoDisk);
    }
    let mut nodes = BTreeSet::new();
    if let Some(twice) = disks.iter().find(|disk| !nodes.insert(disk.shard())) {
        return Err(RecoverError::TwoDisks { node: twice.node });
    }
    let found_replicas = || disks.iter().filter_map(|disk| disk.metadata.as_ref());
    // A replica that was removed from the group while its node was away may believe that it is the whole group, so the
    // newest configuration decides.
    let Some(newest) = found_replicas().max_by_key(|found_replica| found_replica.last) else { return Ok(()) };
    let found = found_replicas().filter(|found_replica| newest.voters.contains_key(&found_replica.replica)).count();
    let members = newest.voters.len();
    if found > members / 2 {
        return Err(RecoverError::NotLost { found, members });
    }
    // The state of replicas on missing disks is unknown. Together they may be a majority, and may start again one day.
    let is_missing = |node: &&NodeId| !nodes.contains(*node) && !concessions.is_lost(**node);
    let missing: Vec<&NodeId> = newest.voters.values().filter(is_missing).collect();
    match missing.first() {
        Some(node) if found + missing.len() > members / 2 => Err(RecoverError::MetadataMissing { node: **node }),
        _ => Ok(()),
    }
}

/// A catalogue with the given disks, their nodes and a new metadata group, without volumes.
fn with_disks(cluster: ClusterId, disks: &[FoundDisk], fresh: &[ReplicaId]) -> Result<Catalogue, RecoverError> {
    let mut nodes = BTreeSet::new();
    let firsts: Vec<&FoundDisk> = disks.iter().filter(|disk| nodes.insert(disk.node)).collect();
    let count = if firsts.len() >= MEMBERS_MAX { MEMBERS_MAX } else { 1 };
    let initial_members: Vec<InitialMember> =
        firsts.iter().zip(fresh).take(count).map(|(disk, replica)| initial_member(disk, *replica)).collect();
    let mut made = Catalogue::bootstrap(cluster, &initial_members)?;
    (made.applied, made.forgotten_at) = (RECOVERED_AT, RECOVERED_AT);
    for disk in disks {
        let InitialMember { name, peer_address, api_address, zone, .. } = initial_member(disk, fresh[0]);
        let node = Node { name, peer_address, api_address, zone, state: NodeState::Active };
        made.nodes.insert(disk.node, node);
        let (capacity_bytes, state) = (disk.capacity_bytes, DiskState::Active);
        made.disks.insert(
            disk.disk,
            Disk { node: disk.node, capacity_bytes, free_bytes: capacity_bytes, state, number: disk.number },
        );
    }
    for member in &mut made.metadata.members {
        member.disk = firsts.iter().find(|disk| disk.node == member.node).map(|disk| disk.disk);
    }
    Ok(made)
}

fn initial_member(disk: &FoundDisk, replica: ReplicaId) -> InitialMember {
    InitialMember {
        node: disk.node,
        replica,
        name: disk.name.clone(),
        peer_address: disk.peer_address.clone(),
        api_address: disk.api_address.clone(),
        zone: None,
    }
}

/// A volume, as the replicas on all disks show it.
struct FoundVolume<'a> {
    id: VolumeId,
    /// Never empty.
    replicas: Vec<&'a FoundReplica>,
    /// The replica whose log decides about the members. Among the whole ones, that with the last entry: if a majority
    /// of the members is whole, one of them has every committed entry, and so every configuration.
    newest: &'a FoundReplica,
    /// All volumes with this name, this one included, in the order of their identifiers.
    namesakes: Vec<VolumeId>,
}

/// The volumes that have a replica on any of the disks, in the order of their identifiers.
fn volumes_on(disks: &[FoundDisk]) -> Vec<FoundVolume<'_>> {
    let mut by_volume: BTreeMap<VolumeId, Vec<&FoundReplica>> = BTreeMap::new();
    for replica in disks.iter().flat_map(|disk| &disk.found_replicas) {
        by_volume.entry(replica.volume).or_default().push(replica);
    }
    let mut volumes = Vec::new();
    let mut by_name: BTreeMap<&str, Vec<VolumeId>> = BTreeMap::new();
    for (id, replicas) in by_volume {
        let newest = replicas.iter().max_by_key(|replica| (replica.whole, replica.last)).expect("one at least");
        by_name.entry(&newest.name).or_default().push(id);
        volumes.push(FoundVolume { id, newest, replicas, namesakes: Vec::new() });
    }
    for volume in &mut volumes {
        volume.namesakes.clone_from(&by_name[volume.newest.name.as_str()]);
    }
    volumes
}

impl FoundVolume<'_> {
    /// How errors name the volume, and how the caller names it to leave it out: by its name if that is unique, else by
    /// its identifier.
    fn label(&self) -> String {
        if self.namesakes.len() > 1 { self.id.to_string() } else { self.newest.name.clone() }
    }

    fn is_left_out(&self, concessions: &Concessions) -> Result<bool, RecoverError> {
        if concessions.without.contains(&self.label()) || concessions.without.contains(&self.id.to_string()) {
            return Ok(true);
        }
        match self.namesakes[..] {
            [first, second, ..] if concessions.without.contains(&self.newest.name) => {
                Err(RecoverError::NameTwice { name: self.newest.name.clone(), first, second })
            }
            _ => Ok(false),
        }
    }

    /// Whether the replicas prove who the members are: a majority of them is whole, and their change is complete.
    fn check_members(&self) -> Result<(), RecoverError> {
        let (volume, members) = (self.label(), self.newest.voters.len());
        let is_whole_member =
            |replica: &&&FoundReplica| replica.whole && self.newest.voters.contains_key(&replica.replica);
        let found = self.replicas.iter().filter(is_whole_member).count();
        if found <= members / 2 {
            return Err(RecoverError::BelowQuorum { volume, found, members });
        }
        if self.newest.changing {
            return Err(RecoverError::Changing { volume });
        }
        Ok(())
    }

    fn check_agreement(&self) -> Result<(), RecoverError> {
        let volume = self.label();
        if self.replicas.iter().any(|replica| replica.name != self.newest.name) {
            return Err(RecoverError::Contradiction { volume, what: "names" });
        }
        if self.replicas.iter().any(|replica| replica.logical_block_bytes != self.newest.logical_block_bytes) {
            return Err(RecoverError::Contradiction { volume, what: "block sizes" });
        }
        Ok(())
    }
}

impl Catalogue {
    fn add_volume(
        &mut self,
        disks: &[FoundDisk],
        found: &FoundVolume<'_>,
        concessions: &Concessions,
    ) -> Result<(), RecoverError> {
        for node in found.newest.voters.values().chain(found.newest.learners.values()) {
            self.note_lost(*node, found, concessions)?;
        }
        if !concessions.salvage || found.newest.voters.is_empty() {
            found.check_members()?;
        }
        found.check_agreement()?;
        let volume = self.volume_of(found)?;
        if let Some((first, _)) = self.volume_named(volume.name.as_str()) {
            return Err(RecoverError::NameTwice { name: volume.name.to_string(), first, second: found.id });
        }
        // Otherwise a replica that seems to be a former one may have the latest data.
        if found.check_members().is_ok() {
            self.bury_former(disks, found.id, &volume);
        }
        self.volumes.insert(found.id, volume);
        self.more_volumes |= self.taken_volumes() > self.volumes_max();
        Ok(())
    }

    /// The disk that groups know by this identifier, with its node.
    fn find_shard(&self, shard: NodeId) -> Option<(NodeId, DiskId)> {
        let mut disks = self.disks.iter().map(|(id, disk)| (disk.node, *id));
        disks.find(|(node, disk)| self.shard(*node, Some(*disk)) == shard)
    }

    /// Records a node whose disk was not given as lost, with a placeholder disk, so that its replicas are created
    /// again.
    fn note_lost(
        &mut self,
        node: NodeId,
        found: &FoundVolume<'_>,
        concessions: &Concessions,
    ) -> Result<(), RecoverError> {
        if self.find_shard(node).is_some() {
            return Ok(());
        }
        if !concessions.is_lost(node) {
            return Err(RecoverError::DiskMissing { volume: found.label(), node });
        }
        let lost = |node: NodeId, number: u8| Disk {
            node,
            capacity_bytes: 0,
            free_bytes: 0,
            state: DiskState::Failed,
            number,
        };
        if let Some((of, number)) = self.nodes.keys().find_map(|of| Some((*of, of.disk_number(node)?))) {
            self.disks.insert(unknown_disk(node), lost(of, number));
            return Ok(());
        }
        let name = lost_name(node)?;
        let (peer_address, api_address) = (NOWHERE.to_owned(), NOWHERE.to_owned());
        self.nodes.insert(node, Node { name, peer_address, api_address, zone: None, state: NodeState::Removed });
        self.disks.insert(unknown_disk(node), lost(node, 0));
        Ok(())
    }

    /// Adds tombstones for replicas that were removed from the volume while their node was away: a disk can have only
    /// one replica of each volume.
    fn bury_former(&mut self, disks: &[FoundDisk], id: VolumeId, volume: &Volume) {
        let stays =
            |replica| volume.members.iter().chain(volume.incoming()).any(|entry| entry.member.replica == replica);
        let (size_bytes, generation) = (volume.spec.size_bytes, volume.generation);
        for disk in disks {
            let former = disk
                .found_replicas
                .iter()
                .filter(|found_replica| found_replica.volume == id && !stays(found_replica.replica));
            self.tombstones.extend(former.map(|found_replica| {
                (
                    found_replica.replica,
                    Tombstone { volume: id, node: disk.node, disk: disk.disk, size_bytes, generation },
                )
            }));
        }
    }

    fn volume_of(&self, found: &FoundVolume<'_>) -> Result<Volume, RecoverError> {
        let newest = found.newest;
        let (members, replacement) = self.members_of(found);
        let described = newest.description.as_ref();
        let desired = described.map_or(u8::try_from(members.len()).unwrap_or(u8::MAX), |described| described.replicas);
        Ok(Volume {
            name: Name::new(&newest.name)?,
            spec: VolumeSpec {
                size_bytes: newest.desired_bytes,
                logical_block_bytes: newest.logical_block_bytes,
                replicas: desired,
                spread: described.map_or(Spread::Node, |described| described.spread),
            },
            labels: described.map(|described| described.labels.clone()).unwrap_or_default(),
            origin: None,
            provisioned_bytes: newest.size_bytes,
            founding_bytes: described.map_or(newest.size_bytes, |described| described.founding_bytes),
            members,
            replacement,
            state: VolumeState::Ready,
            generation: 1,
            limits: described.map(|described| described.limits).unwrap_or_default(),
            noted: described.map(|described| described.replicas),
            key: described.and_then(|described| described.key.clone()),
            updates: described.map_or(0, |described| described.updates),
            policy: described.map(|described| described.policy.clone()).unwrap_or_default(),
        })
    }

    /// The voters of the volume, and the replacement that repairs its members or continues an interrupted one.
    fn members_of(&self, found: &FoundVolume<'_>) -> (Vec<VolumeMember>, Option<Replacement>) {
        let member = |(replica, shard): (&ReplicaId, &NodeId)| {
            let (node, disk) = self.find_shard(*shard).expect("every member's disk is recorded");
            VolumeMember { member: Member { replica: *replica, node, disk }, created: true, obstacle: None }
        };
        // Members on lost disks are replaced by the upkeep of the new catalogue, like all others on such disks.
        let is_here = |entry: &VolumeMember| {
            found.replicas.iter().any(|replica| replica.replica == entry.member.replica)
                || !self.counts(&ReplicaLocation::from(entry.member))
        };
        let mut voters: Vec<VolumeMember> = found.newest.voters.iter().map(member).collect();
        voters.sort_by_key(|entry| entry.member);
        // If a member's disk has no data of it left, that member is removed first, and then another is created.
        let gone = voters.iter().find(|entry| !is_here(entry)).map(|entry| entry.member.replica);
        let replacement = match (gone, found.newest.learners.iter().map(member).find(is_here)) {
            (Some(old), _) => Some(Replacement { old: Some(old), new: None, ..Replacement::default() }),
            (None, Some(new)) if self.counts(&ReplicaLocation::from(new.member)) => {
                Some(Replacement { old: None, new: Some(new), ..Replacement::default() })
            }
            (None, _) => None,
        };
        (voters, replacement)
    }
}

fn lost_name(node: NodeId) -> Result<Name, SpecError> {
    Name::new(&format!("lost-{:.8}", node.to_string()))
}

/// Derived from the node's identifier, because the disk's own identifier is lost with it.
fn unknown_disk(node: NodeId) -> DiskId {
    DiskId::from_bytes(node.to_bytes()).expect("an identifier is not all zeroes")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn replica(number: u8) -> ReplicaId {
        ReplicaId::from_bytes([number; 16]).unwrap()
    }

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16]).unwrap()
    }

    /// The disk of a node, with the metadata group's replica of the same number.
    fn disk(number: u8, index: u64, voters: &[u8]) -> FoundDisk {
        let voters = voters.iter().map(|number| (replica(*number), node(*number))).collect();
        FoundDisk {
            node: node(number),
            name: Name::new(&format!("node-{number}")).unwrap(),
            peer_address: format!("10.0.0.{number}:7700"),
            api_address: format!("10.0.0.{number}:7701"),
            disk: DiskId::from_bytes([number; 16]).unwrap(),
            number: 0,
            capacity_bytes: 1 << 30,
            found_replicas: Vec::new(),
            metadata: Some(FoundMetadata { replica: replica(number), last: (1, index), voters }),
        }
    }

    fn recovered(disks: &[FoundDisk]) -> Result<Recovered, RecoverError> {
        recovered_with(disks, &Concessions::default())
    }

    fn recovered_with(disks: &[FoundDisk], concessions: &Concessions) -> Result<Recovered, RecoverError> {
        let cluster = ClusterId::from_bytes([9; 16]).unwrap();
        catalogue(cluster, disks, concessions, &[replica(11), replica(12), replica(13)])
    }

    fn lost(nodes: &[u8]) -> Concessions {
        Concessions { lost: nodes.iter().map(|number| node(*number)).collect(), ..Concessions::default() }
    }

    /// A replica of the volume with that number; its identifier contains the numbers of the volume and the node.
    fn found_replica(volume: u8, on: u8, voters: &[u8], index: u64) -> FoundReplica {
        let id = |on: u8| replica(volume * 16 + on);
        FoundReplica {
            volume: VolumeId::from_bytes([volume; 16]).unwrap(),
            replica: id(on),
            name: "data".into(),
            size_bytes: 1 << 20,
            desired_bytes: 1 << 20,
            logical_block_bytes: 4096,
            description: None,
            last: (1, index),
            whole: true,
            voters: voters.iter().map(|number| (id(*number), node(*number))).collect(),
            learners: BTreeMap::new(),
            changing: false,
        }
    }

    #[test]
    fn the_metadata_plane_is_lost_if_its_newest_members_have_no_majority() {
        // The initial member was replaced while it was away, and knows no other voter.
        let initial_member = disk(1, 5, &[1]);
        let (second, third) = (disk(2, 90, &[2, 3, 4]), disk(3, 80, &[2, 3, 4]));
        recovered_with(&[initial_member.clone(), second.clone()], &lost(&[3, 4]))
            .expect("one of three is not a majority");
        for disks in [vec![second.clone(), third.clone()], vec![initial_member.clone(), second, third]] {
            let refused = recovered(&disks);
            assert_matches!(refused, Err(RecoverError::NotLost { found: 2, members: 3 }));
        }
        let alone = recovered(&[initial_member]);
        assert_matches!(alone, Err(RecoverError::NotLost { found: 1, members: 1 }));
    }

    #[test]
    fn a_node_with_two_disks_is_found_by_either() {
        let second = FoundDisk {
            disk: DiskId::from_bytes([5; 16]).unwrap(),
            number: 1,
            found_replicas: vec![found_replica(1, 1, &[1], 3)],
            ..disk(1, 0, &[])
        };
        let mut disks = [second, disk(1, 0, &[]), disk(2, 0, &[]), disk(3, 0, &[])]
            .map(|disk| FoundDisk { metadata: None, ..disk });
        disks[0].found_replicas[0].voters = [(replica(17), node(1).of_disk(1))].into();
        let made = recovered(&disks).expect("all disks are here").catalogue;
        let members: Vec<NodeId> = made.metadata().members.iter().map(|location| location.node).collect();
        assert_eq!((made.nodes().len(), made.disks().len(), members), (3, 4, vec![node(1), node(2), node(3)]));
        let volume = made.volumes().values().next().expect("the volume");
        assert_eq!(volume.members[0].member, Member { replica: replica(17), node: node(1), disk: disks[0].disk });
        let alone = recovered(&disks[1..]).expect("the other disk has no volume").catalogue;
        assert!(alone.volumes().is_empty());

        disks[1].found_replicas = vec![found_replica(1, 2, &[2, 3], 3)];
        disks[1].found_replicas[0].voters = [(replica(18), node(1)), (replica(17), node(1).of_disk(1))].into();
        let refused = recovered(&disks[1..]);
        assert_matches!(refused, Err(RecoverError::DiskMissing { .. }));
    }

    /// The replicas on the missing disks could start again one day, with a majority.
    #[test]
    fn a_metadata_plane_that_may_live_on_missing_disks_is_not_lost() {
        let disks = [disk(1, 9, &[1, 2, 3]), FoundDisk { metadata: None, ..disk(4, 0, &[]) }];
        for concessions in [Concessions::default(), lost(&[3])] {
            let refused = recovered_with(&disks, &concessions);
            assert_matches!(refused, Err(RecoverError::MetadataMissing { .. }));
        }
        recovered_with(&disks, &lost(&[2, 3])).expect("one of three is left");
    }

    #[test]
    fn a_former_replica_is_deleted_from_a_disk_that_was_away() {
        let with = |number: u8, found_replica| FoundDisk {
            metadata: None,
            found_replicas: vec![found_replica],
            ..disk(number, 0, &[])
        };
        let disks = [1, 2, 3].map(|on| with(on, found_replica(1, on, &[1, 2, 3], 9)));
        let former = with(4, found_replica(1, 4, &[1, 2, 4], 5));
        let made = recovered(&[disks.to_vec(), vec![former]].concat()).unwrap().catalogue;
        assert_eq!(made.tombstones().keys().copied().collect::<Vec<_>>(), [replica(16 + 4)]);
    }

    #[test]
    fn a_volume_below_its_quorum_is_included_only_on_request_and_loses_no_replica() {
        let disks = [
            FoundDisk { found_replicas: vec![found_replica(1, 1, &[1, 2, 3], 9)], ..disk(1, 9, &[1, 2, 3]) },
            FoundDisk { found_replicas: vec![found_replica(1, 4, &[1, 2, 4], 5)], metadata: None, ..disk(4, 0, &[]) },
        ];
        let refused = recovered_with(&disks, &lost(&[2, 3])).unwrap_err();
        assert!(refused.to_string().contains("--salvage"), "{refused}");
        let made = recovered_with(&disks, &Concessions { salvage: true, ..lost(&[2, 3]) }).unwrap();
        assert_eq!(made.to_salvage, ["data"]);
        assert_eq!(made.catalogue.volume_named("data").unwrap().1.members.len(), 3);
        assert!(made.catalogue.tombstones().is_empty());
    }

    /// A volume was deleted while a node was away, and another volume took its name.
    #[test]
    fn an_error_advises_to_leave_out_the_right_volume() {
        let mut disks = [1, 2, 3].map(|on| FoundDisk {
            metadata: None,
            found_replicas: vec![found_replica(2, on, &[1, 2, 3], 9)],
            ..disk(on, 0, &[])
        });
        disks[2].found_replicas.push(found_replica(1, 3, &[1, 2, 3], 5));
        let refused = recovered(&disks).unwrap_err();
        let RecoverError::BelowQuorum { volume: advised, .. } = &refused else { panic!("{refused}") };
        let without = |text: &str| Concessions { without: [text.to_owned()].into(), ..Concessions::default() };
        let made = recovered_with(&disks, &without(advised)).unwrap().catalogue;
        assert_eq!(made.volumes().keys().copied().collect::<Vec<_>>(), [VolumeId::from_bytes([2; 16]).unwrap()]);
        let refused = recovered_with(&disks, &without("data"));
        assert_matches!(refused, Err(RecoverError::NameTwice { .. }));
    }

    #[test]
    fn a_catalogue_is_built_from_disks_without_any() {
        let disks = [1, 2, 3].map(|number| FoundDisk { metadata: None, ..disk(number, 0, &[]) });
        assert_eq!(recovered(&disks).unwrap().catalogue.nodes().len(), 3);
    }
}
