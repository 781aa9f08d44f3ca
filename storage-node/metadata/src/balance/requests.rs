//! The moves that requests cause: one that a person names, those for a growth, and those of a removal.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_types::units::format_size_up;

use super::search::{Move, is_whole};
use super::{can_advance, has_duties};
use crate::catalogue::{Catalogue, Placement};
use crate::layout::{LaidDisk, Layout, Subject, TARGET_PERCENT, Weight};
use crate::lint::Finding;
use crate::load::Loads;
use crate::planner::{choose_replacement, is_repair};
use crate::spec::{BalanceMode, Goal, Policy, VolumeSpec};

/// Why a replica cannot move as requested.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    #[error("{volume} has no replica on {node}; its replicas are on {nodes}")]
    NoReplica { volume: String, node: String, nodes: String },
    #[error("all replicas of {volume} must be healthy before one moves; see: holdfast explain cluster")]
    NotWhole { volume: String },
    #[error("{0}")]
    Nowhere(String),
}

/// The move of a volume's replica from this node, to the best of the disks that `is_named` accepts.
///
/// # Panics
/// The volume does not exist.
pub fn named_move(
    catalogue: &Catalogue,
    loads: &Loads,
    volume: VolumeId,
    from: NodeId,
    is_named: &dyn Fn(NodeId, DiskId) -> bool,
) -> Result<Move, MoveError> {
    let layout = Layout::new(catalogue, loads);
    let placement = catalogue.placement(volume).expect("the caller has found the volume");
    let label = catalogue.volume_label(volume);
    let Some(member) = placement.members.iter().find(|member| member.node == from) else {
        let nodes: Vec<String> = placement.members.iter().map(|member| catalogue.node_label(member.node)).collect();
        return Err(MoveError::NoReplica { volume: label, node: catalogue.node_label(from), nodes: nodes.join(", ") });
    };
    let Some(source) = member.disk.filter(|_| is_whole(&layout, &placement)) else {
        return Err(MoveError::NotWhole { volume: label });
    };
    let subject = layout.subject(&placement, Some(member.replica));
    if let Some(to) = lasting_target(&layout, &subject, |disk| is_named(disk.node, disk.id)) {
        let bytes = subject.weight.used_bytes;
        return Ok(Move { volume, replica: member.replica, from: source, to, goal: Goal::Requested, bytes });
    }
    let named = layout.disks.iter().filter(|disk| is_named(disk.node, disk.id));
    let why = |disk: &LaidDisk<'_>| {
        format!("{} {}; ", catalogue.node_label(disk.node), unfitness(&layout, &placement, &subject, disk, source))
    };
    let causes: BTreeSet<String> = named.filter(|disk| !catalogue.disks()[&disk.id].state.is_gone()).map(why).collect();
    let causes: String = causes.into_iter().take(16).collect();
    Err(MoveError::Nowhere(format!("the replica of {label} cannot move: {causes}name another node, or add one")))
}

/// The moves after which a volume can grow to this size, besides those in progress. `None` if there are no such moves.
pub fn room_for_growth(catalogue: &Catalogue, loads: &Loads, volume: VolumeId, size_bytes: u64) -> Option<Vec<Move>> {
    let mut layout = Layout::when_finished(catalogue, loads);
    let placement = layout.placement(volume).filter(|_| catalogue.balance().mode.allows(Goal::Room))?;
    let growth_bytes = size_bytes.saturating_sub(placement.size_bytes);
    let disks: Vec<DiskId> = placement.members.iter().filter_map(|member| member.disk).collect();
    disks.iter().for_each(|disk| layout.burden(*disk, Weight::of_promise(growth_bytes)));
    let mut moves = Vec::new();
    for disk in disks {
        while !layout.disk(disk).space.allows_growth(growth_bytes) {
            let (subject, eviction) = next_eviction(&layout, disk, volume, growth_bytes)?;
            layout.assume_moved(&subject, eviction.to);
            moves.push(eviction);
            if eviction.volume == volume {
                break;
            }
        }
    }
    Some(moves)
}

/// The first of these moves that may start beside the replacements in progress.
pub fn first_startable(catalogue: &Catalogue, loads: &Loads, moves: &[Move]) -> Option<Move> {
    let layout = Layout::new(catalogue, loads);
    let running = || {
        catalogue.moves().filter(|placement| placement.goal() == Some(Goal::Room) && can_advance(&layout, placement))
    };
    if has_duties(&layout) || running().count() >= catalogue.balance().moves as usize {
        return None;
    }
    let busy: BTreeSet<DiskId> = running().flat_map(|placement| placement.end_disks()).collect();
    let mut on_idle_disks = moves.iter().filter(|planned| !busy.contains(&planned.from) && !busy.contains(&planned.to));
    on_idle_disks.find(|planned| catalogue.volumes()[&planned.volume].replacement.is_none()).copied()
}

/// Whether a clone may begin on disks that cannot promise it its size, because the balancer can move it to others.
pub fn has_room_for_clone(
    catalogue: &Catalogue,
    loads: &Loads,
    origin: VolumeId,
    spec: &VolumeSpec,
    policy: &Policy,
) -> bool {
    let layout = Layout::new(catalogue, loads);
    // The room may be meant for an earlier clone.
    let is_overdrawn = |disk: &LaidDisk<'_>| disk.is_active && disk.space.is_overdrawn();
    if catalogue.balance().mode == BalanceMode::Off || layout.disks.iter().any(is_overdrawn) {
        return false;
    }
    let Some(origin) = catalogue.placement(origin) else { return false };
    // The promise to the clone would take the spare space on which such snapshots live.
    let mut origin_loads = origin.members.iter().filter_map(|member| loads.disks.get(&member.disk?));
    if origin_loads.any(|load| load.excess_bytes > 0) {
        return false;
    }
    let zones: BTreeSet<_> = origin.members.iter().map(|member| &catalogue.nodes()[&member.node].zone).collect();
    let mut subject = layout.new_subject(spec, policy);
    subject.weight.used_bytes = loads.footprint_bytes(origin.volume).min(spec.size_bytes);
    for placed in 0..usize::from(spec.replicas) {
        let best = layout.targets(&subject).min_by_key(|disk| subject.rank_of(disk)).map(|disk| disk.id);
        // No move gives up a zone for space.
        match best.map(|disk| layout.disk(disk)) {
            Some(disk) if placed >= zones.len() || subject.others_in(disk.zone) == 0 => subject.place_on(disk),
            _ => return false,
        }
    }
    true
}

/// The first replica on these disks whose blocks no other disk has space for. `lint` knows only the sizes.
pub fn check_removal(catalogue: &Catalogue, loads: &Loads, disks: &BTreeSet<DiskId>) -> Result<(), Finding> {
    let mut layout = Layout::when_finished(catalogue, loads);
    disks.iter().for_each(|disk| layout.disk_mut(*disk).is_active = false);
    for volume in catalogue.volumes().keys() {
        let Some(placement) = layout.placement(*volume).filter(|it| it.members.len() <= it.desired) else { continue };
        let leaving = placement.members.iter().find(|member| member.disk.is_some_and(|disk| disks.contains(&disk)));
        let old = leaving.map(|member| member.replica);
        if old.is_none() || is_repair(&layout, &placement, old) {
            continue;
        }
        match choose_replacement(&layout, &placement, old, &BTreeSet::new(), None) {
            Ok((_, to)) => layout.assume_moved(&layout.subject(&placement, old), to),
            // No disk is allowed at all, which `lint` explains.
            Err(nodes) if nodes.is_empty() => {}
            Err(nodes) => return Err(Finding::NowhereToGo { what: catalogue.volume_label(*volume), nodes }),
        }
    }
    Ok(())
}

/// The best target from which no need would move the replica back.
fn lasting_target(
    layout: &Layout<'_>,
    subject: &Subject<'_>,
    accepts: impl Fn(&LaidDisk<'_>) -> bool,
) -> Option<DiskId> {
    let targets = layout.targets(subject).filter(|disk| accepts(disk) && goal_against(layout, subject, disk).is_none());
    targets.min_by_key(|disk| subject.rank_of(disk)).map(|disk| disk.id)
}

fn goal_against(layout: &Layout<'_>, subject: &Subject<'_>, target: &LaidDisk<'_>) -> Option<Goal> {
    let (goal, _) = subject.cost_on(target).gain(layout.present_cost(subject))?;
    (!goal.is_optional() && layout.catalogue.balance().mode.allows(goal)).then_some(goal)
}

/// Continues the name of the disk's node.
fn unfitness(
    layout: &Layout<'_>,
    placement: &Placement<'_>,
    subject: &Subject<'_>,
    disk: &LaidDisk<'_>,
    source: DiskId,
) -> String {
    let has_other = placement.members.iter().any(|member| member.node == disk.node && member.disk != Some(source));
    let is_deleting =
        layout.catalogue.tombstones().values().any(|it| it.volume == placement.volume && it.disk == disk.id);
    let cause = match goal_against(layout, subject, disk) {
        _ if disk.id == source || has_other => "has a replica of it",
        _ if !disk.is_active => "takes no new replicas",
        _ if !disk.is_working => "does not answer, is slow, or has a former version",
        _ if !subject.has_class_of(disk) => "has a disk of another class",
        _ if is_deleting => "has not deleted a former replica yet",
        Some(Goal::Apart) => "has volumes that it must stay apart from",
        Some(Goal::Zones) => "is in a zone with another replica",
        _ if !subject.may_be_on(disk) => "is not in a zone of its own",
        _ => {
            let size = format_size_up(subject.weight.promised_bytes);
            let data = format_size_up(subject.weight.used_bytes);
            return format!("cannot promise {size}, or would be over {TARGET_PERCENT} % full with {data} more");
        }
    };
    cause.to_owned()
}

/// The replica with the least data whose leaving is enough, or else the largest one.
fn next_eviction<'a>(
    layout: &Layout<'a>,
    disk: DiskId,
    growing: VolumeId,
    growth_bytes: u64,
) -> Option<(Subject<'a>, Move)> {
    let mut candidates = Vec::new();
    for mut placement in layout.catalogue.volumes().keys().filter_map(|volume| layout.placement(*volume)) {
        let member = placement.members.iter().find(|member| member.disk == Some(disk));
        let member = member.filter(|_| !layout.loads.cancelled.contains(&placement.volume));
        let Some(replica) = member.filter(|_| is_whole(layout, &placement)).map(|member| member.replica) else {
            continue;
        };
        let volume = placement.volume;
        if volume == growing {
            placement.size_bytes += growth_bytes;
        }
        let subject = layout.subject(&placement, Some(replica));
        let left = layout.disk(disk).space.without(layout.freed_weight(volume, subject.weight, disk));
        let is_enough = volume == growing || left.allows_growth(growth_bytes);
        let effort = if is_enough { subject.weight.used_bytes } else { u64::MAX };
        candidates.push(((effort, Reverse(placement.size_bytes)), volume, replica, subject));
    }
    candidates.sort_by_key(|(order, ..)| *order);
    candidates.into_iter().find_map(|(_, volume, replica, subject)| {
        let to = lasting_target(layout, &subject, |_| true)?;
        let bytes = subject.weight.used_bytes;
        Some((subject, Move { volume, replica, from: disk, to, goal: Goal::Room, bytes }))
    })
}
