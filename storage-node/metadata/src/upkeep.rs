//! Maintenance by the metadata leader: it moves replicas away from disks and nodes that are being removed, creates lost
//! ones again elsewhere, adds missing replicas, removes surplus ones, and marks disks and nodes as removed when they
//! are empty.
//!
//! Pure; called after every change for the next command, until there is none. What is due follows from the catalogue
//! and from which nodes are connected, so a new leader continues where the former one stopped.
//!
//! Nothing that cannot finish blocks the rest. A volume without enough replicas on connected nodes waits, and does not
//! count against [`REPLACEMENTS_MAX`]. If a node refuses a new replica, or disappears before creating it, the replica
//! is created elsewhere. If a removal would leave no quorum, an absent member is removed instead. Pending deletions on
//! nodes that are away block neither the removal of a volume nor that of a node.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};

use crate::availability::{is_out_of_service, is_unused, lacks_replica, takes_part};
use crate::bugs;
use crate::catalogue::{
    Catalogue, DiskState, LEFT_BEHIND_MAX, Member, NodeState, Obstacle, Placement, ReplicaLocation, Tombstone,
    VOLUMES_MAX_AT_FIRST, Volume, VolumeMember, VolumeState,
};
use crate::clones;
use crate::command::{
    AllowMoreVolumes, Command, ForgetVolume, MORE_VOLUMES_VERSION, MOVES_VERSION, MoveReplica, NewReplica,
    OTHER_REMOVAL_VERSION, ReplaceReplica, SetDiskState, SetNodeState,
};
use crate::layout::Layout;
use crate::lint;
use crate::load::Loads;
use crate::planner::{
    NodeShortfall, Shortfall, choose_replacement, fitting_in_any_zone, plan_removal, plan_replacement,
};
use crate::spec::Goal;

/// Volumes that may have a replacement at the same time; each may copy the whole volume. A repair waits only for
/// this many other repairs, and the moves of the balancer do not count.
pub const REPLACEMENTS_MAX: usize = 8;
/// From this many volumes on their limit is raised. Not earlier, because older nodes cannot read the catalogue then.
const MORE_VOLUMES_FROM: usize = VOLUMES_MAX_AT_FIRST - 500;

/// What the metadata leader knows besides the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// Nodes that have been disconnected for a while.
    pub absent: BTreeSet<NodeId>,
    /// Nodes that have been disconnected for a few seconds.
    pub disconnected: BTreeSet<NodeId>,
    /// Volumes whose new replica was just moved to another disk. The next disk gets time to create it.
    pub sent_elsewhere: BTreeSet<VolumeId>,
    /// Volumes whose group has not confirmed yet that it has the catalogue's members: see [`awaits_members`].
    pub unconfirmed: BTreeSet<VolumeId>,
    /// The lowest version among the connected nodes.
    pub version: u16,
    pub loads: Arc<Loads>,
}

impl Observations {
    /// Whether a replica at this place can take part in its group.
    fn sees(&self, catalogue: &Catalogue, location: &ReplicaLocation) -> bool {
        if bugs::HOPELESS_REPLACEMENTS_QUEUE.is_planted() {
            return catalogue.counts(location);
        }
        takes_part(catalogue, location, &self.absent)
    }

    /// Whether the node is not expected back: it is away, removed, or absent while it is being removed.
    fn is_gone(&self, catalogue: &Catalogue, node: NodeId) -> bool {
        if bugs::DEAD_NODE_WAITED_FOR.is_planted() {
            return false;
        }
        match catalogue.nodes().get(&node).map(|node| node.state) {
            Some(NodeState::Active | NodeState::Draining) => false,
            Some(NodeState::Removing) => self.absent.contains(&node),
            Some(NodeState::Away | NodeState::Removed) | None => true,
        }
    }

    /// Whether the disk is not expected back: its node is gone, or runs without it.
    fn is_disk_gone(&self, catalogue: &Catalogue, disk: DiskId) -> bool {
        self.is_gone(catalogue, catalogue.disks()[&disk].node) || is_unused(catalogue, disk)
    }

    /// Whether the volume has a replacement that can make progress. Moves do not count.
    fn is_replacing(&self, catalogue: &Catalogue, volume: &Volume) -> bool {
        let Some(replacement) = volume.replacement.as_ref().filter(|it| it.goal.is_none()) else { return false };
        let sees = |entry: &VolumeMember| self.sees(catalogue, &ReplicaLocation::from(entry.member));
        let present_count = volume.members.iter().filter(|entry| sees(entry)).count();
        replacement.new.as_ref().is_none_or(sees) && present_count > volume.members.len() / 2
    }

    /// Whether a clone that lacks no replica can wait until its origin has left the same disk.
    fn awaits_origin(&self, catalogue: &Catalogue, placement: &Placement<'_>, old: &ReplicaLocation) -> bool {
        let is_copied = |origin: &Volume| {
            let incoming = origin.replacement.as_ref().and_then(|replacement| replacement.new.as_ref());
            incoming.is_some_and(|new| new.obstacle.is_none()) && self.is_replacing(catalogue, origin)
        };
        old.disk.is_some_and(|disk| clones::ancestors_on(catalogue, placement.volume, disk).any(is_copied))
            && catalogue.is_leaving(old)
            && placement.replacement.is_none()
            && self.quorum(catalogue, placement).0 >= placement.desired
    }

    /// Members that can take part, and how many of them form a quorum.
    fn quorum(&self, catalogue: &Catalogue, placement: &Placement<'_>) -> (usize, usize) {
        let (_, needed) = placement.quorum(catalogue);
        (placement.members.iter().filter(|location| self.sees(catalogue, location)).count(), needed)
    }
}

/// A change that a group's members need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Another replica replaces this one.
    Replace(ReplicaLocation),
    /// There is one replica too few.
    Add,
    /// There is one replica too many, and this one is chosen to be removed.
    Remove(ReplicaLocation),
}

impl MemberChange {
    fn old(self) -> Option<ReplicaId> {
        match self {
            MemberChange::Replace(location) | MemberChange::Remove(location) => Some(location.replica),
            MemberChange::Add => None,
        }
    }
}

/// What the replacement of a group does at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplacementInProgress {
    /// There is no replacement, or the group only returns to its members.
    None,
    Adding,
    /// This member is removed without a successor.
    Removing(ReplicaId),
    /// A new replica takes over from this member.
    Replacing(ReplicaId),
    /// The disk of the new replica is lost, so the change has to start again. `old` is the member that it was to
    /// replace, if any.
    Lost {
        old: Option<ReplicaId>,
    },
}

impl ReplacementInProgress {
    fn of(catalogue: &Catalogue, placement: &Placement<'_>) -> ReplacementInProgress {
        let Some(replacement) = placement.replacement else { return Self::None };
        match (replacement.old, &replacement.new) {
            (old, Some(_)) if replacement.is_lost(catalogue) => Self::Lost { old },
            (Some(old), Some(_)) => Self::Replacing(old),
            (None, Some(_)) => Self::Adding,
            (Some(old), None) => Self::Removing(old),
            (None, None) => Self::None,
        }
    }
}

/// How many volumes have a replacement that is making progress.
#[derive(Clone, Copy)]
struct ActiveReplacements {
    all: usize,
    /// Those of volumes that lack a replica.
    repairs: usize,
}

/// Why a change is not being carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// Another change of the same volume, or of its origin, must finish first.
    Busy(&'static str),
    /// Too few replicas are left, or on connected nodes, for a quorum.
    BelowQuorum { left: usize, needed: usize },
    /// No node can take the new replica.
    Nowhere(Vec<NodeShortfall>),
    /// The maximum number of volumes is being changed already.
    Queue,
}

/// The next command that is due. `fresh_replica` is an identifier for a new replica, in case the command creates one.
pub fn next(catalogue: &Catalogue, observations: &Observations, fresh_replica: ReplicaId) -> Option<Command> {
    finish_removal(catalogue, observations)
        .or_else(|| start_replacement(catalogue, observations, fresh_replica))
        .or_else(|| retarget_replacement(catalogue, observations, fresh_replica))
        .or_else(|| cancel_replacement(catalogue, observations))
        .or_else(|| drop_uncreated_replica(catalogue, observations))
        .or_else(|| forget_deleted_volume(catalogue, observations))
        .or_else(|| allow_more_volumes(catalogue, observations))
        // Last, because it waits as long as the version of an absent member of the metadata group is not known.
        .or_else(|| retarget_removal(catalogue, observations))
}

fn allow_more_volumes(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    let is_needed = !catalogue.more_volumes && catalogue.taken_volumes() >= MORE_VOLUMES_FROM;
    (is_needed && observations.version >= MORE_VOLUMES_VERSION)
        .then_some(Command::AllowMoreVolumes(AllowMoreVolumes {}))
}

/// Starts the first change that can be carried out.
fn start_replacement(catalogue: &Catalogue, observations: &Observations, fresh_replica: ReplicaId) -> Option<Command> {
    let mut changes = waiting_changes(catalogue, observations);
    // Volumes with the fewest usable replicas come first: they are closest to losing data. Origins precede clones.
    changes.sort_by_key(|(volume, member_change)| {
        let placement = catalogue.placement(*volume).expect("listed from the catalogue");
        let is_drain = matches!(member_change, MemberChange::Replace(old) if observations.sees(catalogue, old));
        let ancestor_count = match member_change {
            MemberChange::Replace(ReplicaLocation { disk: Some(disk), .. }) => {
                clones::ancestors_on(catalogue, *volume, *disk).count()
            }
            _ => 0,
        };
        (placement.quorum(catalogue).0, ancestor_count, *volume, is_drain)
    });
    let active_replacements = count_active_replacements(catalogue, observations);
    changes.into_iter().find_map(|(volume, member_change)| {
        let placement = catalogue.placement(volume)?;
        plan_change(catalogue, observations, &placement, member_change, active_replacements, fresh_replica)
    })
}

fn plan_change(
    catalogue: &Catalogue,
    observations: &Observations,
    placement: &Placement<'_>,
    member_change: MemberChange,
    active_replacements: ActiveReplacements,
    fresh_replica: ReplicaId,
) -> Option<Command> {
    if must_queue(catalogue, placement, member_change, active_replacements) {
        return None;
    }
    let new = choose_target(catalogue, observations, placement, member_change, active_replacements).ok()?;
    if let Some(((_, planned), old)) = new.zip(member_change.old()).filter(|_| observations.version >= MOVES_VERSION) {
        let layout = Layout::new(catalogue, &observations.loads);
        if !layout.fits(&layout.subject(placement, Some(old)), layout.disk(planned))
            && let Some((node, disk)) = fitting_in_any_zone(&layout, placement, old, planned)
        {
            // Only a move may take a zone that has a replica while another zone could promise the size.
            let new = Member { replica: fresh_replica, node, disk };
            let planned_at = catalogue.revision();
            let start = MoveReplica { volume: placement.volume, old, new, planned_at, goal: Goal::Pressure };
            return Some(Command::MoveReplica(start)).filter(|command| lint::check(catalogue, command).is_ok());
        }
    }
    let new = new.map(|(node, disk)| Member { replica: fresh_replica, node, disk });
    let volume = placement.volume;
    let planned_at = catalogue.revision();
    let replace = ReplaceReplica { volume, old: member_change.old(), new, planned_at, lost: false, instead_of: None };
    Some(Command::ReplaceReplica(replace)).filter(|command| lint::check(catalogue, command).is_ok())
}

/// A replacement that is blocked does not count.
fn count_active_replacements(catalogue: &Catalogue, observations: &Observations) -> ActiveReplacements {
    let active = catalogue.changing_volumes().filter(|(_, volume)| observations.is_replacing(catalogue, volume));
    let placements: Vec<_> = active.filter_map(|(id, _)| catalogue.placement(*id)).collect();
    let repairs = placements.iter().filter(|placement| lacks_replica(catalogue, placement)).count();
    ActiveReplacements { all: placements.len(), repairs }
}

/// If the disk of a new replica refuses it or is gone, the replica is created on another disk, if there is
/// one.
fn retarget_replacement(
    catalogue: &Catalogue,
    observations: &Observations,
    fresh_replica: ReplicaId,
) -> Option<Command> {
    if bugs::LOST_TARGET_WAITED_FOR.is_planted() {
        return None;
    }
    placements(catalogue).find_map(|placement| {
        let VolumeMember { member, created, obstacle } = placement.incoming()?;
        let volume = placement.volume;
        let is_refused = match obstacle {
            Some(Obstacle::NoSpace | Obstacle::DiskFailed | Obstacle::DiskUnknown | Obstacle::TooManyReplicas) => {
                !created && !observations.sent_elsewhere.contains(&volume)
            }
            Some(Obstacle::OriginGone | Obstacle::Conflict | Obstacle::Internal) | None => false,
        };
        if !is_refused && !observations.is_disk_gone(catalogue, member.disk) {
            return None;
        }
        send_elsewhere(catalogue, observations, &placement, fresh_replica)
    })
}

/// Creates the new replica of a replacement on another disk than planned.
fn send_elsewhere(
    catalogue: &Catalogue,
    observations: &Observations,
    placement: &Placement<'_>,
    fresh_replica: ReplicaId,
) -> Option<Command> {
    // The balancer cancels a move, and plans anew.
    let old = placement.replacement.filter(|replacement| replacement.goal.is_none() && !replacement.is_cancelling)?.old;
    let layout = Layout::new(catalogue, &observations.loads);
    let refused = placement.target()?.disk;
    let (node, disk) = choose_replacement(&layout, placement, old, &observations.disconnected, refused).ok()?;
    if is_out_of_service(&catalogue.disks()[&disk]) {
        return None;
    }
    let replace = ReplaceReplica {
        volume: placement.volume,
        old,
        new: Some(Member { replica: fresh_replica, node, disk }),
        planned_at: catalogue.revision(),
        lost: false,
        instead_of: Some(placement.incoming()?.member.replica),
    };
    Some(Command::ReplaceReplica(replace)).filter(|command| lint::check(catalogue, command).is_ok())
}

/// If the disk or node of a new replica is gone, and the replica is not needed any more or cannot be placed elsewhere,
/// the group returns to its former members, so that the next change can start.
fn cancel_replacement(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    if bugs::UNNEEDED_TARGET_STAYS.is_planted() {
        return None;
    }
    placements(catalogue).find_map(|placement| {
        let member = placement.incoming()?.member;
        // A replica on a lost disk has no vote. One on a node that is gone may have a vote, which the others must not
        // need.
        let lost = placement.replacement.is_some_and(|replacement| replacement.is_lost(catalogue));
        if !lost && !observations.is_disk_gone(catalogue, member.disk) {
            return None;
        }
        let volume = placement.volume;
        if observations.unconfirmed.contains(&volume) {
            return None;
        }
        let planned_at = catalogue.revision();
        let cancellation =
            ReplaceReplica { volume, old: None, new: None, planned_at, lost, instead_of: Some(member.replica) };
        Some(Command::ReplaceReplica(cancellation)).filter(|command| lint::check(catalogue, command).is_ok())
    })
}

/// The volumes whose replacement may be cancelled only after their group has confirmed the catalogue's members.
///
/// The catalogue forgets a replacement at once if its new replica was never created. But it may have taken the place of
/// another one whose replica has a vote by now, and the group would keep that replica for ever. A group without a quorum
/// cannot confirm anything, and is not waited for.
pub fn awaits_members<'a>(catalogue: &'a Catalogue, observations: &Observations) -> Vec<Placement<'a>> {
    let awaits = |placement: &Placement<'_>| {
        let Some(new) = placement.incoming().filter(|new| !new.created) else { return false };
        let is_hopeless = !catalogue.counts(&ReplicaLocation::from(new.member))
            || observations.is_disk_gone(catalogue, new.member.disk);
        let (left, needed) = observations.quorum(catalogue, placement);
        is_hopeless && left >= needed
    };
    placements(catalogue).filter(awaits).collect()
}

/// If the members that are to stay have no quorum without one that is absent or lost, that one is removed instead.
fn retarget_removal(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    if observations.version < OTHER_REMOVAL_VERSION {
        return None;
    }
    let is_present = |location: &ReplicaLocation| observations.sees(catalogue, location);
    placements(catalogue).find_map(|placement| {
        let has_quorum_without = |removed: ReplicaId| {
            let staying = placement.members.iter().filter(|location| location.replica != removed);
            2 * staying.filter(|location| is_present(location)).count() >= placement.members.len()
        };
        // A replica that is removed from a group without a surplus has lost its data, and cannot stay.
        let is_stuck =
            |surplus: &ReplicaId| placement.members.len() > placement.desired && !has_quorum_without(*surplus);
        let instead_of = Some(placement.surplus().filter(is_stuck)?);
        let old = Some(
            plan_removal(catalogue, &observations.loads, &placement, is_present)
                .filter(|other| has_quorum_without(*other))?,
        );
        let planned_at = catalogue.revision();
        let removal = ReplaceReplica { volume: placement.volume, old, new: None, planned_at, lost: false, instead_of };
        Some(Command::ReplaceReplica(removal)).filter(|command| lint::check(catalogue, command).is_ok())
    })
}

/// A new volume starts without a replica whose node does not have the snapshot any more that the volume is created from,
/// or is disconnected while the other replicas are a quorum. Another replica is added later.
fn drop_uncreated_replica(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    let is_being_created =
        |volume: &Volume| volume.state == VolumeState::Creating && !bugs::SNAPSHOT_WAITED_FOR.is_planted();
    let new_volumes = catalogue.changing_volumes().filter(|(_, volume)| is_being_created(volume));
    new_volumes.filter(|(_, volume)| volume.replacement.is_none()).find_map(|(id, volume)| {
        let is_hopeless = |entry: &&VolumeMember| {
            let Member { node, disk, .. } = entry.member;
            let is_unreachable = observations.disconnected.contains(&node) || is_unused(catalogue, disk);
            entry.obstacle == Some(Obstacle::OriginGone) || !entry.created && is_unreachable && volume.members.len() > 2
        };
        let old = Some(volume.members.iter().find(is_hopeless)?.member.replica);
        let planned_at = catalogue.revision();
        let removal = ReplaceReplica { volume: *id, old, new: None, planned_at, lost: true, instead_of: None };
        Some(Command::ReplaceReplica(removal)).filter(|command| lint::check(catalogue, command).is_ok())
    })
}

/// Removes a volume that is being deleted, if all replicas that are left are on nodes or disks that are gone for now.
fn forget_deleted_volume(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    let is_awaited = |tombstone: &&Tombstone| !observations.is_disk_gone(catalogue, tombstone.disk);
    let awaited_volumes: BTreeSet<VolumeId> =
        catalogue.tombstones().values().filter(is_awaited).map(|tombstone| tombstone.volume).collect();
    let deleted_volumes = catalogue.changing_volumes().filter(|(_, volume)| volume.state == VolumeState::Deleting);
    let (volume, _) = deleted_volumes.into_iter().find(|(id, _)| !awaited_volumes.contains(id))?;
    let fits = catalogue.left_behind() + catalogue.tombstones_of(*volume) <= LEFT_BEHIND_MAX;
    fits.then_some(Command::ForgetVolume(ForgetVolume { volume: *volume }))
}

/// The command for a replica of which `node` has no usable data left: it is removed, if the others have a quorum
/// without it. After that there is one replica too few, and [`next`] adds another.
pub fn give_up(catalogue: &Catalogue, node: NodeId, volume: VolumeId, replica: ReplicaId) -> Option<Command> {
    let placement = catalogue.placement(volume)?;
    let planned_at = catalogue.revision();
    let removal = ReplaceReplica { volume, old: None, new: None, planned_at, lost: true, instead_of: None };
    let (member, created, removal) = match placement.incoming().filter(|new| new.member.replica == replica) {
        // The group may count on this replica already, although it is not a member in the catalogue yet.
        Some(new) => {
            (ReplicaLocation::from(new.member), new.created, ReplaceReplica { instead_of: Some(replica), ..removal })
        }
        None => {
            let member = *placement.members.iter().find(|location| location.replica == replica)?;
            let entry = catalogue.volumes().get(&volume).map(|volume| volume.member(replica));
            // A replica that was never created cannot be lost.
            let created = entry.is_none_or(|entry| entry.is_some_and(|entry| entry.created));
            // It is removed in place of a healthy one that is only surplus.
            let has_surplus = placement.members.len() > placement.desired;
            let instead_of = placement.surplus().filter(|surplus| has_surplus && *surplus != replica);
            (member, created, ReplaceReplica { old: Some(replica), instead_of, ..removal })
        }
    };
    let command = Command::ReplaceReplica(removal);
    if member.node != node || !created {
        return None;
    }
    if lint::check(catalogue, &command).is_ok() { Some(command) } else { cancel_move(&placement) }
}

/// Ends the move of a group that needs a repair.
fn cancel_move(placement: &Placement<'_>) -> Option<Command> {
    let target = placement.target().filter(|_| placement.goal().is_some() && !placement.is_cancelling())?;
    Some(Command::CancelMove(NewReplica { volume: placement.volume, replica: target.replica }))
}

/// The next command that moves a replica off a disk that is out of service, or has been stalled for long.
///
/// The disk keeps its state, because it may recover, and each replica on it stays until its successor has caught up. A
/// replica without which the others have no quorum is not moved: the move could not end, and would only keep those of
/// other volumes waiting.
pub fn leave_stalled_disk(catalogue: &Catalogue, disk: DiskId, fresh_replica: ReplicaId) -> Option<Command> {
    let observations = Observations::default();
    let active_replacements = count_active_replacements(catalogue, &observations);
    catalogue.group_ids().filter_map(|volume| catalogue.placement(volume)).find_map(|placement| {
        if placement.incoming().is_some_and(|new| new.member.disk == disk) {
            return send_elsewhere(catalogue, &observations, &placement, fresh_replica);
        }
        let stalled = placement.members.iter().find(|location| location.disk == Some(disk))?;
        let (left, needed) = observations.quorum(catalogue, &placement);
        if left - usize::from(observations.sees(catalogue, stalled)) < needed {
            return None;
        }
        if placement.goal().is_some() && !lacks_replica(catalogue, &placement) {
            return cancel_move(&placement);
        }
        // A stalled disk reports no free space. That keeps volumes away from it, but not the catalogue, which reserves none.
        let (_, target) = plan_replacement(catalogue, &placement, Some(stalled.replica)).ok()?;
        catalogue.disks().get(&target).filter(|target| target.free_bytes > 0)?;
        let change = MemberChange::Replace(*stalled);
        plan_change(catalogue, &observations, &placement, change, active_replacements, fresh_replica)
    })
}

/// Changes that the volume's members still need, and what blocks each of them; `Ok` if nothing does.
pub fn remaining(catalogue: &Catalogue, volume: VolumeId) -> Vec<(MemberChange, Result<(), Blocked>)> {
    let Some(placement) = catalogue.placement(volume) else { return Vec::new() };
    let observations = Observations::default();
    let active_replacements = count_active_replacements(catalogue, &observations);
    let member_changes = member_changes(catalogue, &observations, &placement).into_iter();
    member_changes
        .map(|member_change| {
            (
                member_change,
                choose_target(catalogue, &observations, &placement, member_change, active_replacements).map(|_| ()),
            )
        })
        .collect()
}

/// Marks a node or disk that is being removed as removed if it has no replicas left. If it only has pending deletions
/// that will never be confirmed, its disk is declared lost.
fn finish_removal(catalogue: &Catalogue, observations: &Observations) -> Option<Command> {
    let removes_a_node = catalogue.nodes().values().any(|node| node.state == NodeState::Removing);
    if !removes_a_node && catalogue.disks().values().all(|disk| disk.state != DiskState::Removing) {
        return None;
    }
    let nodes_with_replicas: BTreeSet<_> = catalogue.replica_locations().map(|location| location.node).collect();
    let nodes_with_tombstones: BTreeSet<_> = catalogue.tombstones().values().map(|tombstone| tombstone.node).collect();
    let node = catalogue.nodes().iter().find(|(id, node)| {
        node.state == NodeState::Removing && !nodes_with_replicas.contains(id) && !nodes_with_tombstones.contains(id)
    });
    if let Some((node, _)) = node {
        return Some(Command::SetNodeState(SetNodeState { node: *node, state: NodeState::Removed }));
    }
    let leaving_disks = catalogue.disks().iter().filter(|(_, disk)| disk.state == DiskState::Removing);
    if let Some(disk) = leaving_disks.map(|(id, _)| *id).find(|disk| !catalogue.disk_has_replicas(*disk)) {
        return Some(Command::SetDiskState(SetDiskState { disk, state: DiskState::Removed }));
    }
    let disks_in_use: BTreeSet<DiskId> = catalogue.replica_locations().filter_map(|location| location.disk).collect();
    let is_unconfirmable = |tombstone: &&Tombstone| {
        let is_leaving = catalogue.disks()[&tombstone.disk].state == DiskState::Removing
            || catalogue.nodes()[&tombstone.node].state == NodeState::Removing;
        is_leaving && observations.is_disk_gone(catalogue, tombstone.disk) && !disks_in_use.contains(&tombstone.disk)
    };
    let disk = catalogue.tombstones().values().find(is_unconfirmable)?.disk;
    Some(Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed }))
}

/// The placements that may need a change, the metadata group's own first.
fn placements(catalogue: &Catalogue) -> impl Iterator<Item = Placement<'_>> {
    let must_be_left = |id: &DiskId| catalogue.must_leave(catalogue.disks()[id].node, Some(*id));
    let volumes: Vec<VolumeId> = match catalogue.volumes.placed().keys().any(must_be_left) {
        true => catalogue.volumes().keys().copied().collect(),
        false => catalogue.changing_volumes().map(|(id, _)| *id).collect(),
    };
    [catalogue.metadata_id()].into_iter().chain(volumes).filter_map(|id| catalogue.placement(id))
}

fn waiting_changes(catalogue: &Catalogue, observations: &Observations) -> Vec<(VolumeId, MemberChange)> {
    placements(catalogue)
        .flat_map(|placement| {
            let volume = placement.volume;
            member_changes(catalogue, observations, &placement)
                .into_iter()
                .map(move |member_change| (volume, member_change))
        })
        .collect()
}

/// Changes that the group's members need and that are not in progress, in the order in which they are carried out. A
/// surplus replica is removed before replicas on leaving disks are replaced, because that may make a replacement
/// unnecessary.
fn member_changes(catalogue: &Catalogue, observations: &Observations, placement: &Placement<'_>) -> Vec<MemberChange> {
    // The volume is being deleted: its replicas are tombstones, and none is missing.
    if placement.members.is_empty() {
        return Vec::new();
    }
    let in_progress = ReplacementInProgress::of(catalogue, placement);
    let member_count = placement.members.len();
    let leaving_count = usize::from(matches!(in_progress, ReplacementInProgress::Removing(_)));
    let has_surplus = member_count > placement.desired + leaving_count;
    let is_present = |location: &ReplicaLocation| observations.sees(catalogue, location);
    let surplus_replica =
        has_surplus.then(|| plan_removal(catalogue, &observations.loads, placement, is_present)).flatten();
    let is_surplus = |member: &&ReplicaLocation| Some(member.replica) == surplus_replica;
    let needs_replacement = |member: &&ReplicaLocation| match in_progress {
        ReplacementInProgress::Lost { old: Some(old) } if old == member.replica && placement.goal().is_none() => true,
        ReplacementInProgress::Removing(old) | ReplacementInProgress::Replacing(old) if old == member.replica => false,
        _ => catalogue.is_leaving(member),
    };
    let removal = placement.members.iter().find(is_surplus).copied().map(MemberChange::Remove);
    let members_to_replace = placement.members.iter().filter(|member| needs_replacement(member) && !is_surplus(member));
    let mut member_changes = Vec::from_iter(removal);
    member_changes.extend(members_to_replace.copied().map(MemberChange::Replace));
    let incoming_count = usize::from(in_progress == ReplacementInProgress::Adding);
    if member_count + incoming_count < placement.desired {
        member_changes.push(MemberChange::Add);
    }
    member_changes
}

/// The disk for the new replica; `None` if the change adds none.
fn choose_target(
    catalogue: &Catalogue,
    observations: &Observations,
    placement: &Placement<'_>,
    member_change: MemberChange,
    active_replacements: ActiveReplacements,
) -> Result<Option<(NodeId, DiskId)>, Blocked> {
    let old = member_change.old();
    if let Some(busy) = lint::replacing_waits_for(catalogue, placement, old) {
        return Err(Blocked::Busy(busy));
    }
    let (left, needed) = observations.quorum(catalogue, placement);
    if left < needed {
        return Err(Blocked::BelowQuorum { left, needed });
    }
    if let MemberChange::Remove(_) = member_change {
        return Ok(None);
    }
    if matches!(&member_change, MemberChange::Replace(old) if observations.awaits_origin(catalogue, placement, old)) {
        return Err(Blocked::Busy("its origin moves first, so that their blocks stay shared"));
    }
    plan_replacement(catalogue, placement, old).map_err(Blocked::Nowhere)?;
    let layout = Layout::new(catalogue, &observations.loads);
    let target = choose_replacement(&layout, placement, old, &observations.disconnected, None);
    let target = target.map_err(Blocked::Nowhere)?;
    // The catalogue reserves no space, so the planner takes a disk without capacity for it if there is no other.
    if is_out_of_service(&catalogue.disks()[&target.1]) {
        let node = catalogue.node_label(target.0);
        return Err(Blocked::Nowhere(vec![NodeShortfall { node, why: Shortfall::DiskFailed }]));
    }
    if must_queue(catalogue, placement, member_change, active_replacements) {
        return Err(Blocked::Queue);
    }
    Ok(Some(target))
}

fn must_queue(
    catalogue: &Catalogue,
    placement: &Placement<'_>,
    member_change: MemberChange,
    active_replacements: ActiveReplacements,
) -> bool {
    let starts_copy = !matches!(member_change, MemberChange::Remove(_)) && placement.replacement.is_none();
    let ahead = if lacks_replica(catalogue, placement) { active_replacements.repairs } else { active_replacements.all };
    // The metadata group is small, and everything else depends on it: it does not wait for the replacements of volumes.
    starts_copy && placement.volume != catalogue.metadata_id() && ahead >= REPLACEMENTS_MAX
}
