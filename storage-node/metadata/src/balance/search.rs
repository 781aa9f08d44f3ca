//! Finds the move that lowers the cost of a layout most for each copied byte.

use std::collections::BTreeSet;
use std::ops::Bound;

use holdfast_types::id::{DiskId, ReplicaId, VolumeId};

use crate::bugs;
use crate::catalogue::{Catalogue, Member, Placement, ReplicaLocation, VolumeState};
use crate::command::{Command, MoveReplica};
use crate::layout::{Cost, FILL_PER_PERCENT, LaidDisk, Layout, Subject};
use crate::spec::Goal;

/// For an even fill, a target starts this far below the source, and ends half as far below where the source was.
const UNEVEN_FROM: i64 = 10 * FILL_PER_PERCENT;
/// The work of one search, which runs on a thread that also serves volumes. The unit is the judging of one disk.
const WORK_MAX: usize = 10_000;
/// The work of judging a replica where it is.
const REPLICA_WORK: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub volume: VolumeId,
    pub replica: ReplicaId,
    pub from: DiskId,
    pub to: DiskId,
    pub goal: Goal,
    /// What has to be copied.
    pub bytes: u64,
}

/// Goes round all volumes, a part of them with each call.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The last volume that was examined.
    after: Option<VolumeId>,
    /// The volumes that were examined since a move was last found.
    pub fruitless: usize,
}

/// What the disks that take replicas have to offer. For most replicas that shows that none is worth judging.
pub(super) struct Prospects<'a> {
    zones: BTreeSet<Option<&'a str>>,
    lowest_fill: i64,
}

/// The lower one is better.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) struct Merit {
    goal: Goal,
    bytes_per_gain: f64,
    fill_change: i64,
}

impl Move {
    pub fn command(&self, catalogue: &Catalogue, fresh_replica: ReplicaId) -> Command {
        let new = Member { replica: fresh_replica, node: catalogue.disks()[&self.to].node, disk: self.to };
        let planned_at = catalogue.revision();
        Command::MoveReplica(MoveReplica { volume: self.volume, old: self.replica, new, planned_at, goal: self.goal })
    }
}

impl Search {
    /// The best permitted move of the catalogue's own group, or else of the next volumes.
    pub fn next(&mut self, layout: &Layout<'_>, permits: &dyn Fn(&Move) -> bool) -> Option<Move> {
        let prospects = Prospects::of(layout);
        let mut work = 0;
        if let Some((_, own)) = best_of_group(layout, &prospects, layout.catalogue.metadata_id(), permits, &mut work) {
            return Some(own);
        }
        let mut best: Option<(Merit, Move)> = None;
        for volume in volumes_after(layout.catalogue, self.after) {
            let found = best_of_group(layout, &prospects, volume, permits, &mut work);
            best = found.filter(|(merit, _)| best.is_none_or(|(other, _)| *merit < other)).or(best);
            self.after = Some(volume);
            self.fruitless += 1;
            if work >= WORK_MAX {
                break;
            }
        }
        if best.is_some() {
            self.fruitless = 0;
        }
        best.map(|(_, found)| found)
    }
}

impl<'a> Prospects<'a> {
    pub fn of(layout: &Layout<'a>) -> Prospects<'a> {
        let disks = layout.disks.iter().filter(|disk| disk.is_active && disk.is_working);
        Prospects {
            zones: disks.clone().map(|disk| disk.zone).collect(),
            lowest_fill: disks.map(|disk| disk.space.fill()).min().unwrap_or(i64::MAX),
        }
    }

    pub fn has_better_zone(&self, subject: &Subject<'_>, cost: Cost) -> bool {
        cost.zones > 0 && self.zones.iter().any(|zone| subject.others_in(*zone) < cost.zones)
    }

    fn may_improve(&self, subject: &Subject<'_>, cost: Cost, source: &LaidDisk<'_>) -> bool {
        [cost.class, cost.apart, cost.pressure, cost.distance].iter().any(|part| *part > 0)
            || self.has_better_zone(subject, cost)
            || source.space.fill() - self.lowest_fill >= uneven_from()
    }
}

/// Each volume once, beginning behind this one.
pub(super) fn volumes_after(catalogue: &Catalogue, after: Option<VolumeId>) -> impl Iterator<Item = VolumeId> {
    let volumes = catalogue.volumes();
    let later = volumes.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
    later.chain(volumes).take(volumes.len()).map(|(id, _)| *id)
}

/// Whether the group has all its members, on disks that answer and stay in use.
pub(super) fn is_whole(layout: &Layout<'_>, placement: &Placement<'_>) -> bool {
    let Layout { catalogue, loads, .. } = layout;
    let is_present = |member: &ReplicaLocation| {
        !catalogue.is_leaving(member) && member.disk.is_some_and(|disk| loads.disks.contains_key(&disk))
    };
    let is_ready = catalogue.volumes().get(&placement.volume).is_none_or(|volume| {
        let is_current = loads.volumes.get(&placement.volume).is_some_and(|load| load.is_current);
        volume.state == VolumeState::Ready && !volume.is_resizing() && is_current
    });
    is_ready && placement.members.len() == placement.desired && placement.members.iter().all(is_present)
}

pub(super) fn best_of_group(
    layout: &Layout<'_>,
    prospects: &Prospects<'_>,
    volume: VolumeId,
    permits: &dyn Fn(&Move) -> bool,
    work: &mut usize,
) -> Option<(Merit, Move)> {
    *work += REPLICA_WORK;
    let placement = layout.placement(volume).filter(|placement| is_whole(layout, placement))?;
    let mut best: Option<(Merit, Move)> = None;
    for member in &placement.members {
        let source = layout.disk(member.disk?);
        let subject = layout.subject(&placement, Some(member.replica));
        let present_cost = layout.present_cost(&subject);
        *work += REPLICA_WORK + subject.rival_count();
        if !prospects.may_improve(&subject, present_cost, source) {
            continue;
        }
        *work += layout.disks.len();
        let bytes = subject.weight.used_bytes;
        let is_mostly_shared = 2 * layout.freed_weight(volume, subject.weight, source.id).used_bytes < bytes;
        for target in layout.targets(&subject) {
            let cost = subject.cost_on(target);
            let Some((goal, gain)) = present_cost.gain(cost) else { continue };
            if goal == Goal::Even && (is_mostly_shared || !evens_enough(&subject, source, target)) {
                continue;
            }
            // Even an empty volume is some work to move.
            let effort = bytes.max(placement.size_bytes / 64);
            let fill_change = target.space.fill() - source.space.fill();
            let merit = Merit { goal, bytes_per_gain: effort as f64 / gain as f64, fill_change };
            let candidate = Move { volume, replica: member.replica, from: source.id, to: target.id, goal, bytes };
            if best.is_none_or(|(other, _)| merit < other) && permits(&candidate) {
                best = Some((merit, candidate));
            }
        }
    }
    best
}

/// Without these margins, replicas would follow each change of the used space.
fn evens_enough(subject: &Subject<'_>, source: &LaidDisk<'_>, target: &LaidDisk<'_>) -> bool {
    source.space.fill() - target.space.fill() >= uneven_from()
        && source.space.fill() - target.space.with(subject.weight).fill() >= uneven_from() / 2
}

fn uneven_from() -> i64 {
    if bugs::NO_HYSTERESIS.is_planted() { 0 } else { UNEVEN_FROM }
}
