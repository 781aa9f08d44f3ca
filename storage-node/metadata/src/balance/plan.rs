//! What the balancer would do, and what it cannot improve; for people. It takes too long for the thread of a shard.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_types::id::{DiskId, VolumeId};

use super::search::{Move, Prospects, Search, best_of_group};
use super::{has_duties, silent_disk};
use crate::catalogue::{Catalogue, Placement};
use crate::layout::{FILL_PER_PERCENT, LaidDisk, Layout, PRESSURE_PERCENT, TARGET_PERCENT};
use crate::load::Loads;
use crate::planner::{List, choose_replacement};
use crate::reason::Explanation;
use crate::spec::{BalanceMode, Goal};

/// Each problem costs a search, and nobody reads more.
const PROBLEMS_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// In their order, after those in progress. They include those that the mode does not allow.
    pub moves: Vec<Move>,
    /// More moves would follow.
    pub is_cut_short: bool,
    pub disks: Vec<DiskFill>,
    /// Sentences on what the moves wait for, and on what they leave as it is.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct DiskFill {
    pub disk: DiskId,
    pub percent: u32,
    /// After all moves.
    pub planned_percent: u32,
}

pub fn plan(catalogue: &Catalogue, loads: &Loads, moves_max: usize) -> Plan {
    let mut layout = Layout::when_finished(catalogue, loads);
    let mut search = Search::default();
    let mut plan = Plan::default();
    while search.fruitless <= catalogue.volumes().len() {
        match search.next(&layout, &|_| true) {
            Some(_) if plan.moves.len() == moves_max => {
                plan.is_cut_short = true;
                break;
            }
            Some(found) => {
                let placement = layout.placement(found.volume).expect("the search has found it");
                layout.assume_moved(&layout.subject(&placement, Some(found.replica)), found.to);
                plan.moves.push(found);
            }
            None if catalogue.volumes().is_empty() => break,
            None => {}
        }
    }
    let present = Layout::new(catalogue, loads);
    let answering = present.disks.iter().filter(|disk| loads.disks.contains_key(&disk.id));
    let fill = |disk: &LaidDisk<'_>| DiskFill {
        disk: disk.id,
        percent: percent(disk),
        planned_percent: percent(layout.disk(disk.id)),
    };
    plan.disks = answering.map(fill).collect();
    plan.notes = waits(&present, &plan.moves);
    if !plan.is_cut_short {
        plan.notes.extend(leftovers(&layout));
    }
    plan
}

/// Which of these groups are not placed as they should be, and which drains find no disk for their blocks.
pub fn problems(catalogue: &Catalogue, loads: &Loads, groups: impl Iterator<Item = VolumeId>) -> Vec<Explanation> {
    let layout = Layout::new(catalogue, loads);
    let prospects = Prospects::of(&layout);
    let steady = groups.filter_map(|group| catalogue.placement(group)).filter(|it| it.replacement.is_none());
    let problem =
        |placement| blocked_drain(&layout, &placement).or_else(|| misplacement(&layout, &prospects, &placement));
    steady.filter_map(problem).take(PROBLEMS_MAX).collect()
}

fn percent(disk: &LaidDisk<'_>) -> u32 {
    u32::try_from(disk.space.fill() / FILL_PER_PERCENT).unwrap_or(u32::MAX)
}

fn waits(layout: &Layout<'_>, moves: &[Move]) -> Vec<String> {
    let catalogue = layout.catalogue;
    let mut notes = Vec::new();
    if moves.iter().any(|planned| !catalogue.balance().mode.allows(planned.goal)) {
        notes.push(
            "the mode does not allow all of these moves; allow them with: holdfast balance set --mode full".into(),
        );
    }
    if !moves.is_empty() && has_duties(layout) {
        notes.push("no move starts before the repairs and drains in progress have ended".into());
    }
    if let Some(disk) = silent_disk(layout) {
        let node = catalogue.node_label(layout.disk(disk).node);
        notes.push(format!(
            "a disk of {node} does not answer, or its node has a former version: its volumes do not move, and others only \
             if that is needed"
        ));
    }
    notes
}

fn leftovers(layout: &Layout<'_>) -> Vec<String> {
    let catalogue = layout.catalogue;
    let prospects = Prospects::of(layout);
    let disks = layout.disks.iter().filter(|disk| disk.is_active && disk.is_working);
    let pressed = disks.clone().filter(|disk| disk.space.pressure(PRESSURE_PERCENT) > 0).map(|disk| {
        format!(
            "a disk of {} stays {} % full: no other can take one of its replicas and stay within {TARGET_PERCENT} %",
            catalogue.node_label(disk.node),
            percent(disk)
        )
    });
    let placements = catalogue.group_ids().filter_map(|group| layout.placement(group));
    let misplaced = placements.filter_map(|placement| misplacement(layout, &prospects, &placement));
    let mut notes: Vec<String> = pressed.chain(misplaced.map(|problem| problem.message)).take(PROBLEMS_MAX).collect();
    let lowest = disks.clone().map(percent).min().unwrap_or(0);
    let highest = disks.map(percent).max().unwrap_or(0);
    if highest > lowest + 10 {
        notes.push(format!(
            "the disks stay {lowest} to {highest} % full: the other replicas are too large, share blocks with clones, or \
             are bound by their nodes, zones and policies"
        ));
    }
    notes
}

fn blocked_drain(layout: &Layout<'_>, placement: &Placement<'_>) -> Option<Explanation> {
    let catalogue = layout.catalogue;
    let leaving = placement.members.iter().find(|member| catalogue.is_leaving(member))?;
    let nodes = choose_replacement(layout, placement, Some(leaving.replica), &BTreeSet::new(), None).err()?;
    if nodes.is_empty() || placement.members.len() > placement.desired {
        return None;
    }
    let group = catalogue.volume_label(placement.volume);
    let node = catalogue.node_label(leaving.node);
    Some(Explanation {
        code: Reason::NowhereToGo,
        message: format!(
            "the replica of {group} must leave {node}, but no node has space for its data{}",
            List(&nodes)
        ),
        action: "add a node, or delete snapshots",
        subject: catalogue.subject_of(placement.volume),
    })
}

fn misplacement(layout: &Layout<'_>, prospects: &Prospects<'_>, placement: &Placement<'_>) -> Option<Explanation> {
    let catalogue = layout.catalogue;
    let faults = placement.members.iter().filter(|member| !catalogue.is_leaving(member)).filter_map(|member| {
        let subject = layout.subject(placement, Some(member.replica));
        let cost = layout.present_cost(&subject);
        let is_better = |disk: &LaidDisk<'_>| {
            disk.is_active && subject.others_in(disk.zone) < cost.zones && subject.may_be_on(disk)
        };
        if cost.class > 0 {
            return Some((Goal::Class, member.node));
        }
        (prospects.has_better_zone(&subject, cost) && layout.disks.iter().any(is_better))
            .then_some((Goal::Zones, member.node))
    });
    let (goal, node) = faults.min()?;
    let replica =
        format!("the replica of {} on {}", catalogue.volume_label(placement.volume), catalogue.node_label(node));
    let (code, message) = match &placement.policy.class {
        Some(class) if goal == Goal::Class => {
            (Reason::WrongDiskClass, format!("{replica} is not on a disk of class {class}"))
        }
        _ => (Reason::ZonesShared, format!("{replica} shares its zone, although another zone has fewer replicas")),
    };
    let can_move = best_of_group(layout, prospects, placement.volume, &|found| found.goal == goal, &mut 0).is_some();
    let action = match goal {
        _ if catalogue.balance().mode == BalanceMode::Off => "let it move with: holdfast balance set --mode needed",
        _ if can_move => "wait: the balancer moves it; see: holdfast balance plan",
        Goal::Class => "start all its nodes; add disks of that class or free space on them, or set another class",
        _ => "start all its nodes; add a node to the other zone, or free space there",
    };
    Some(Explanation { code, message, action, subject: catalogue.subject_of(placement.volume) })
}
