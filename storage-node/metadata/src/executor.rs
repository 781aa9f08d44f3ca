//! Derives the instructions to nodes from the catalogue alone, and turns the nodes' answers into commands. Each one is
//! for the shard of one disk.
//!
//! Nothing is remembered here: an intent is due until the catalogue shows that it is done. The leader sends due intents
//! to the nodes that it can reach, repeats them after a pause, and proposes the commands that [`on_reply`] returns.

use std::collections::BTreeSet;

use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};

use crate::catalogue::{Catalogue, Member, Placement, ReplicaLocation, Volume, VolumeMember, VolumeState};
use crate::clones;
use crate::command::{
    Command, NewReplica, ReplicaReplaced, VolumeDescribed, VolumeReplicaCreated, VolumeReplicaDeleted,
    VolumeReplicaRefused, VolumeResized,
};
use crate::intent::{
    Action, CancelChange, ChangeMembers, CreateMetadataReplica, CreateReplica, DeleteReplica, DescribeGroup, Intent,
    IntentReply, IntentResult, ResizeGroup, Voter,
};
use crate::pairs::Pair;
use crate::spec::Description;

/// All due intents: volumes in the order of their identifiers, then tombstones in the order of replicas.
pub fn due(catalogue: &Catalogue) -> Vec<Intent> {
    let mut intents = Vec::new();
    for (id, volume) in catalogue.changing_volumes() {
        replace_replica(catalogue, *id, &mut intents);
        match volume.state {
            VolumeState::Creating => create_replicas(catalogue, *id, volume, &mut intents),
            VolumeState::Ready if volume.is_resizing() => resize_group(catalogue, *id, volume, &mut intents),
            VolumeState::Ready if volume.noted != Some(volume.spec.replicas) => {
                describe_group(catalogue, *id, volume, &mut intents);
            }
            VolumeState::Ready | VolumeState::Deleting => {}
        }
    }
    replace_replica(catalogue, catalogue.metadata_id(), &mut intents);
    for (replica, tombstone) in catalogue.tombstones() {
        let group = catalogue.group(tombstone.volume);
        intents.push(Intent {
            node: catalogue.shard(tombstone.node, Some(tombstone.disk)),
            revision: catalogue.revision(),
            generation: tombstone.generation,
            action: Action::DeleteReplica(DeleteReplica { group, replica: *replica, disk: tombstone.disk }),
        });
    }
    intents
}

/// Instructs the groups of these volumes to have the catalogue's members, whatever earlier replacements have made of them.
pub fn return_to_members(catalogue: &Catalogue, volumes: &BTreeSet<VolumeId>) -> Vec<Intent> {
    let placements = volumes.iter().filter_map(|volume| catalogue.placement(*volume));
    placements
        .flat_map(|placement| change_members(catalogue, &placement, &members_action(catalogue, &placement)))
        .collect()
}

/// Whether this answers [`return_to_members`] for the group's present generation, and reports that it is done.
pub fn confirms_members(catalogue: &Catalogue, reply: &IntentReply) -> bool {
    let Some(placement) = catalogue.placement(reply.action.group().volume) else { return false };
    reply.result == IntentResult::Done
        && reply.generation == placement.generation
        && reply.action == members_action(catalogue, &placement)
}

fn members_action(catalogue: &Catalogue, placement: &Placement<'_>) -> Action {
    Action::ChangeMembers(present_members(catalogue, placement))
}

fn present_members(catalogue: &Catalogue, placement: &Placement<'_>) -> ChangeMembers {
    let voter = |location: &ReplicaLocation| (location.replica, catalogue.shard(location.node, location.disk));
    let mut voters: Vec<(ReplicaId, NodeId)> = placement.members.iter().map(voter).collect();
    voters.sort_unstable();
    ChangeMembers { group: catalogue.group(placement.volume), voters }
}

/// Sends a change of members to every shard that may have the group's leader.
fn change_members(catalogue: &Catalogue, placement: &Placement<'_>, action: &Action) -> Vec<Intent> {
    // Members on lost disks are included: as long as such a disk works, the leader may be there.
    let members = placement.members.iter().map(|location| catalogue.shard(location.node, location.disk));
    let incoming = placement.incoming().filter(|new| new.created).map(|new| shard(catalogue, new.member));
    // So are replicas that were given up while they were being added, until they are deleted.
    let former = catalogue.tombstones().values().filter(|tombstone| tombstone.volume == placement.volume);
    let former = former.map(|tombstone| catalogue.shard(tombstone.node, Some(tombstone.disk)));
    let nodes: BTreeSet<NodeId> = members.chain(incoming).chain(former).collect();
    let (revision, generation) = (catalogue.revision(), placement.generation);
    nodes.into_iter().map(|node| Intent { node, revision, generation, action: action.clone() }).collect()
}

/// The shard that has the replica: it gets the intents, and the groups know it as the replica's node.
fn shard(catalogue: &Catalogue, member: Member) -> NodeId {
    catalogue.shard(member.node, Some(member.disk))
}

fn is_member(catalogue: &Catalogue, volume: &Volume, from: NodeId) -> bool {
    volume.members.iter().any(|entry| shard(catalogue, entry.member) == from)
}

fn create_replicas(catalogue: &Catalogue, id: VolumeId, volume: &Volume, intents: &mut Vec<Intent>) {
    let members: Vec<(ReplicaId, NodeId)> =
        volume.members.iter().map(|entry| (entry.member.replica, shard(catalogue, entry.member))).collect();
    let due = |entry: &&VolumeMember| !entry.created && catalogue.counts(&ReplicaLocation::from(entry.member));
    for entry in volume.members.iter().filter(due) {
        let create = CreateReplica {
            group: Volume::group(id),
            replica: entry.member.replica,
            disk: entry.member.disk,
            members: members.clone(),
            name: volume.name.clone(),
            size_bytes: volume.founding_bytes,
            logical_block_bytes: volume.spec.logical_block_bytes,
            origin: volume.origin,
        };
        intents.push(Intent {
            node: shard(catalogue, entry.member),
            revision: catalogue.revision(),
            generation: volume.generation,
            action: Action::CreateReplica(create),
        });
    }
}

fn resize_group(catalogue: &Catalogue, id: VolumeId, volume: &Volume, intents: &mut Vec<Intent>) {
    let resize = ResizeGroup { group: Volume::group(id), size_bytes: volume.spec.size_bytes };
    instruct_members(catalogue, volume, &Action::ResizeGroup(resize), intents);
}

fn describe_group(catalogue: &Catalogue, id: VolumeId, volume: &Volume, intents: &mut Vec<Intent>) {
    let describe = DescribeGroup { group: Volume::group(id), description: volume.description() };
    instruct_members(catalogue, volume, &Action::DescribeGroup(describe), intents);
}

fn instruct_members(catalogue: &Catalogue, volume: &Volume, action: &Action, intents: &mut Vec<Intent>) {
    let (revision, generation) = (catalogue.revision(), volume.generation);
    let nodes = volume.members.iter().map(|entry| shard(catalogue, entry.member));
    intents.extend(nodes.map(|node| Intent { node, revision, generation, action: action.clone() }));
}

/// First creates the new replica, if there is one. Then instructs all members to change the group's members, which the
/// leader does.
fn replace_replica(catalogue: &Catalogue, id: VolumeId, intents: &mut Vec<Intent>) {
    let Some(placement) = catalogue.placement(id) else { return };
    let Some(replacement) = placement.replacement else { return };
    let group = catalogue.group(id);
    let revision = catalogue.revision();
    let generation = placement.generation;
    if let Some(Pair { survivor, lost, .. }) = Pair::given_up(catalogue, &placement) {
        let action = Action::GoOnWithout(Voter { group, replica: lost.replica });
        intents.push(Intent { node: catalogue.shard(survivor.node, survivor.disk), revision, generation, action });
    }
    if let Some(new) = placement.target().filter(|_| replacement.is_cancelling) {
        let cancel = CancelChange { former: present_members(catalogue, &placement), new: new.replica };
        return intents.extend(change_members(catalogue, &placement, &Action::CancelChange(cancel)));
    }
    let Some(VolumeMember { member, obstacle, .. }) = replacement.new.as_ref().filter(|new| !new.created) else {
        let voters = placement.voters(catalogue).into_iter().collect();
        let action = Action::ChangeMembers(ChangeMembers { group, voters });
        return intents.extend(change_members(catalogue, &placement, &action));
    };
    let members = placement.members.iter();
    let members = members.map(|location| (location.replica, catalogue.shard(location.node, location.disk))).collect();
    let Member { replica, disk, .. } = *member;
    // A replica without a predecessor may follow one that was removed from this disk for damage, which the snapshot may
    // have too. Nodes of former versions refuse an origin whose snapshot is deleted.
    let may_share = replacement.old.is_some() && obstacle.is_none();
    let create = match catalogue.volumes().get(&id) {
        Some(volume) => Action::CreateReplica(CreateReplica {
            group,
            replica,
            disk,
            members,
            name: volume.name.clone(),
            size_bytes: volume.founding_bytes,
            logical_block_bytes: volume.spec.logical_block_bytes,
            origin: clones::origin_on(catalogue, id, disk).filter(|_| may_share),
        }),
        None => {
            let initial_members = catalogue.initial_members().to_vec();
            Action::CreateMetadataReplica(CreateMetadataReplica { group, replica, disk, members, initial_members })
        }
    };
    intents.push(Intent { node: shard(catalogue, *member), revision, generation, action: create });
}

/// The command that records an answer; `None` if the answer is not new, or if `from` is not the shard concerned. The
/// sender is checked, because a confirmed deletion frees a replica's space, and a confirmed creation makes the volume
/// available.
pub fn on_reply(catalogue: &Catalogue, from: NodeId, reply: &IntentReply) -> Option<Command> {
    match (&reply.action, &reply.result) {
        (Action::CancelChange(cancel), result) => on_cancellation_reply(catalogue, from, cancel, result),
        (_, IntentResult::Stale | IntentResult::NotLeader | IntentResult::UnderWay { .. } | IntentResult::TooLate)
        | (Action::GoOnWithout(_), _) => None,
        (Action::CreateReplica(CreateReplica { group, replica, .. }), result)
        | (Action::CreateMetadataReplica(CreateMetadataReplica { group, replica, .. }), result) => {
            on_creation_reply(catalogue, from, *group, *replica, result)
        }
        (Action::ChangeMembers(change), IntentResult::Done) => {
            let volume = change.group.volume;
            let placement = catalogue.placement(volume)?;
            let replica = placement.replacement?.replica()?;
            let voters = placement.voters(catalogue);
            // Only the members that are desired now count; an answer to a former change is late.
            let awaited = voters.iter().map(|(replica, node)| (*replica, *node)).eq(change.voters.iter().copied());
            let members = placement.members.iter().map(|location| catalogue.shard(location.node, location.disk));
            let member = voters.values().copied().chain(members).any(|shard| shard == from);
            (awaited && member && change.group == catalogue.group(volume))
                .then_some(Command::ReplicaReplaced(ReplicaReplaced { volume, replica }))
        }
        (Action::DeleteReplica(delete), IntentResult::Done) => {
            let tombstone = catalogue.tombstones().get(&delete.replica)?;
            let volume = delete.group.volume;
            let shard = catalogue.shard(tombstone.node, Some(tombstone.disk));
            let ours = shard == from && delete.group == catalogue.group(tombstone.volume);
            ours.then_some(Command::VolumeReplicaDeleted(VolumeReplicaDeleted { volume, replica: delete.replica }))
        }
        (Action::ResizeGroup(resize), IntentResult::Done) => {
            let id = resize.group.volume;
            let volume = catalogue.volumes().get(&id)?;
            let member = is_member(catalogue, volume, from);
            let awaited = volume.is_resizing() && volume.spec.size_bytes == resize.size_bytes;
            (member && awaited && resize.group == Volume::group(id))
                .then_some(Command::VolumeResized(VolumeResized { volume: id, size_bytes: resize.size_bytes }))
        }
        (Action::DescribeGroup(describe), IntentResult::Done) => {
            let volume = describe.group.volume;
            let Description { replicas, limits, updates, .. } = describe.description;
            let found = catalogue.volumes().get(&volume)?;
            let member = is_member(catalogue, found, from);
            let is_current = (found.spec.replicas, found.limits, found.updates) == (replicas, limits, updates);
            let awaited = found.noted != Some(replicas) && is_current;
            (member && awaited && describe.group == Volume::group(volume))
                .then_some(Command::VolumeDescribed(VolumeDescribed { volume, replicas, limits, updates }))
        }
        // The cause is in the node's log. The catalogue keeps waiting, and reports for which node.
        (
            Action::DeleteReplica(_) | Action::ResizeGroup(_) | Action::ChangeMembers(_) | Action::DescribeGroup(_),
            IntentResult::Refused(_),
        ) => None,
    }
}

fn on_cancellation_reply(
    catalogue: &Catalogue,
    from: NodeId,
    cancel: &CancelChange,
    result: &IntentResult,
) -> Option<Command> {
    let volume = cancel.former.group.volume;
    let placement = catalogue.placement(volume).filter(Placement::is_cancelling)?;
    let new = placement.target().filter(|new| new.replica == cancel.new)?;
    if placement.members.iter().chain([&new]).all(|member| catalogue.shard(member.node, member.disk) != from) {
        return None;
    }
    match result {
        IntentResult::Done => Some(Command::MoveCancelled(NewReplica { volume, replica: new.replica })),
        IntentResult::TooLate => Some(Command::ReplicaReplaced(ReplicaReplaced { volume, replica: new.replica })),
        _ => None,
    }
}

/// The answer to the creation of a replica: of a volume's first members, or of one that is being added to a group.
fn on_creation_reply(
    catalogue: &Catalogue,
    from: NodeId,
    group: GroupId,
    replica: ReplicaId,
    result: &IntentResult,
) -> Option<Command> {
    let volume = group.volume;
    let member = catalogue.volumes().get(&volume).and_then(|found| found.member(replica));
    let incoming = || catalogue.placement(volume)?.replacement?.new.as_ref();
    let entry = member.or_else(|| incoming().filter(|new| new.member.replica == replica))?;
    if shard(catalogue, entry.member) != from || entry.created || group != catalogue.group(volume) {
        return None;
    }
    match result {
        IntentResult::Refused(obstacle) if entry.obstacle == Some(*obstacle) => None,
        IntentResult::Refused(obstacle) => {
            Some(Command::VolumeReplicaRefused(VolumeReplicaRefused { volume, replica, obstacle: *obstacle }))
        }
        _ => Some(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume, replica })),
    }
}
