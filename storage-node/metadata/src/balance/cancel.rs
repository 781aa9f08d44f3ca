//! Which replacements are cancelled because they cannot end, or are in the way.

use std::collections::BTreeSet;

use holdfast_types::id::DiskId;

use crate::catalogue::{Catalogue, Placement, ReplicaLocation};
use crate::layout::Layout;
use crate::load::Loads;
use crate::planner::{choose_replacement, fitting_in_any_zone, is_repair};
use crate::spec::Goal;

/// A move gives way before the other volumes of a disk lack space.
const YIELD_PERCENT: u64 = 90;

/// Whether a move should end without its new replica. `is_target_gone`: it has been silent for long.
pub(super) fn must_cancel_move(
    layout: &Layout<'_>,
    placement: &Placement<'_>,
    goal: Goal,
    is_target_gone: bool,
) -> bool {
    let catalogue = layout.catalogue;
    let Some((source, new)) = placement.source().zip(placement.incoming()) else { return false };
    if is_target_gone || new.obstacle.is_some() || catalogue.is_leaving(&new.member.into()) {
        return true;
    }
    // The replica has to leave anyway, and the copy is worth keeping.
    if catalogue.is_leaving(&source) {
        return must_cancel_duty(layout, placement);
    }
    let is_leaving = |member: &ReplicaLocation| catalogue.is_leaving(member);
    let delays_upkeep = placement.members.len() != placement.desired || placement.members.iter().any(is_leaving);
    let target = layout.disk(new.member.disk);
    let has_other_class = placement.policy.class.as_ref().is_some_and(|class| target.class != Some(class));
    let fills_target = placement.size_bytes > 0 && target.space.pressure(YIELD_PERCENT) > 0;
    delays_upkeep
        || layout.loads.disks.get(&target.id).is_some_and(|load| load.is_slow)
        || has_other_class
        || !catalogue.balance().mode.allows(goal)
        || fills_target
        || lacks_space(layout, placement, target.id)
        || goal != Goal::Pressure && fills_leader(catalogue, layout.loads, placement)
}

/// Whether a drain or a repair has to give up its target. A repair does so only for a better one.
pub(super) fn must_cancel_duty(layout: &Layout<'_>, placement: &Placement<'_>) -> bool {
    let Some(target) = placement.incoming().map(|new| new.member.disk) else { return false };
    if !lacks_space(layout, placement, target) || is_freeing(layout, target) {
        return false;
    }
    let old = placement.source().map(|source| source.replica);
    let subject = layout.subject(placement, old);
    let other = choose_replacement(layout, placement, old, &BTreeSet::new(), Some(target));
    !is_repair(layout, placement, old)
        || other.is_ok_and(|(_, disk)| layout.fits(&subject, layout.disk(disk)))
        || old.is_some_and(|old| fitting_in_any_zone(layout, placement, old, target).is_some())
}

pub(super) fn lacks_space(layout: &Layout<'_>, placement: &Placement<'_>, target: DiskId) -> bool {
    let is_too_small = !layout.disk(target).space.holds(layout.weight(placement));
    layout.loads.disks.contains_key(&target) && is_too_small
        || layout.loads.incoming(placement.volume, target).lacks_space
}

/// Another copy to the disk is being given up, which may leave enough space.
fn is_freeing(layout: &Layout<'_>, disk: DiskId) -> bool {
    let mut cancelled = layout.catalogue.replacements().filter(Placement::is_cancelling);
    cancelled.any(|placement| placement.target().is_some_and(|target| target.disk == Some(disk)))
        || layout.catalogue.tombstones().values().any(|tombstone| tombstone.disk == disk)
}

/// The leader keeps the blocks that are overwritten during a copy.
pub(super) fn fills_leader(catalogue: &Catalogue, loads: &Loads, placement: &Placement<'_>) -> bool {
    let Some(leader) = loads.leaders.get(&placement.volume) else { return false };
    let Some(load) = loads.disks.get(leader) else { return false };
    let mark = catalogue.disks()[leader].capacity_bytes / 100 * YIELD_PERCENT;
    load.taken_bytes > mark.max(load.held_bytes.midpoint(load.usable_bytes))
}
