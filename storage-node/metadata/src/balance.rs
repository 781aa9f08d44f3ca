//! [`Balancer`]: moves replicas and leaders for as long as that lowers the costs of `layout`, and cancels the copies that
//! cannot end.
//!
//! The metadata leader calls it once in each round. It keeps only what a new leader can do without: the loads, and which
//! volumes rest. A move is a replacement in the catalogue, which every leader continues.

mod cancel;
pub mod plan;
pub mod requests;
mod search;
mod surveyor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_types::time::Timestamp;

pub use self::search::Move;
use self::search::{Search, is_whole, volumes_after};
use self::surveyor::Surveyor;
use crate::availability::lacks_quorum;
use crate::catalogue::{Catalogue, Placement, Volume};
use crate::command::{Command, NewReplica};
use crate::intent::{Control, HandOver};
use crate::layout::Layout;
use crate::load::{Loads, SurveyReply};
use crate::spec::{BalanceMode, Goal};

pub const ROUND: Duration = Duration::from_secs(1);
/// What is needed waits no longer for a new disk: writes may be waiting for its space.
const SHORT_DELAY_MAX: Duration = Duration::from_secs(30);
/// After a move, a volume rests for this many delays, unless another move is needed.
const REST_DELAYS: u32 = 6;
/// The room that was made for a growth stays free for this long, within which its caller tries again.
const ROOM_KEPT_FOR: Duration = Duration::from_secs(30);
/// The volumes whose leaders one round examines.
const LEADERS_PER_ROUND: usize = 256;

#[derive(Debug, Default)]
pub struct Balancer {
    surveyor: Surveyor,
    search: Search,
    /// The last volume whose leader was examined.
    leader_after: Option<VolumeId>,
    /// What is not done before these times.
    pauses: BTreeMap<Pause, Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pause {
    AllOptionalMoves,
    OptionalMoves(VolumeId),
    Moves(VolumeId),
    CopyTo(VolumeId, DiskId),
    HandOver(VolumeId),
}

/// What the leader knows at the beginning of a round.
pub struct Situation<'a> {
    pub now: Timestamp,
    pub catalogue: &'a Catalogue,
    /// Whether a shard is connected, with a version that answers surveys.
    pub can_answer: &'a dyn Fn(NodeId) -> bool,
    /// An identifier for a new replica. `None` while no command may be proposed.
    pub fresh_replica: Option<ReplicaId>,
}

/// What the leader has to carry out.
#[derive(Debug)]
pub struct Round {
    /// Each with the shard that gets it.
    pub messages: Vec<(NodeId, Control)>,
    pub command: Option<Command>,
}

impl Balancer {
    pub fn loads(&self) -> &Arc<Loads> {
        self.surveyor.loads()
    }

    pub fn on_reply(&mut self, now: Timestamp, from: NodeId, reply: SurveyReply) {
        self.surveyor.on_reply(now, from, reply);
    }

    pub fn on_connected(&mut self, now: Timestamp, shard: NodeId) {
        self.surveyor.on_connected(now, shard);
    }

    /// To be called for each command that the leader proposes, from any source.
    pub fn on_proposed(&mut self, now: Timestamp, catalogue: &Catalogue, command: &Command) {
        let delay = catalogue.balance().delay();
        let pause = match command {
            Command::CancelMove(cancelled) => Pause::Moves(cancelled.volume),
            // A pod may move on soon.
            Command::SetVolumePolicy(set) => Pause::OptionalMoves(set.volume),
            _ => return,
        };
        self.pause(pause, now + delay);
    }

    pub fn next_round(&mut self, situation: &Situation<'_>) -> Round {
        let Situation { now, catalogue, can_answer, fresh_replica } = *situation;
        let surveys = self.surveyor.next_round(now, catalogue, can_answer);
        let mut messages: Vec<_> =
            surveys.into_iter().map(|(shard, survey)| (shard, Control::Survey(survey))).collect();
        self.update_pauses(now, catalogue);
        let Some(fresh_replica) = fresh_replica else { return Round { messages, command: None } };
        let loads = Arc::clone(self.loads());
        let layout = Layout::new(catalogue, &loads);
        let command = match self.next_cancellation(now, &layout) {
            Some(cancelled) => Some(Command::CancelMove(cancelled)),
            None => self.next_move(now, &layout).map(|found| found.command(catalogue, fresh_replica)),
        };
        if command.is_none() && catalogue.balance().mode == BalanceMode::Full {
            messages.extend(self.next_hand_over(now, &layout));
        }
        Round { messages, command }
    }

    fn pause(&mut self, pause: Pause, until: Timestamp) {
        let known = self.pauses.entry(pause).or_insert(until);
        *known = until.max(*known);
    }

    fn update_pauses(&mut self, now: Timestamp, catalogue: &Catalogue) {
        self.pauses.retain(|_, until| now < *until);
        for placement in catalogue.replacements() {
            let volume = placement.volume;
            if placement.goal().is_some() {
                self.pause(Pause::OptionalMoves(volume), now + catalogue.balance().delay() * REST_DELAYS);
            }
            if placement.goal() == Some(Goal::Room) {
                self.pause(Pause::AllOptionalMoves, now + ROOM_KEPT_FOR);
            }
            let target = placement.incoming().map(|new| new.member.disk);
            if let Some(disk) = target.filter(|disk| self.loads().incoming(volume, *disk).lacks_space) {
                self.pause(Pause::CopyTo(volume, disk), now + short_delay(catalogue) * REST_DELAYS);
            }
        }
        let too_small = self.pauses.keys().filter_map(|pause| match pause {
            Pause::CopyTo(volume, disk) => Some((*volume, *disk)),
            _ => None,
        });
        let loads = self.surveyor.loads_mut();
        let cancelled = self.pauses.keys().filter_map(|pause| match pause {
            Pause::Moves(volume) => Some(*volume),
            _ => None,
        });
        loads.cancelled = cancelled.collect();
        loads.too_small = too_small.collect();
        loads.is_making_room = self.pauses.contains_key(&Pause::AllOptionalMoves);
    }

    fn next_cancellation(&self, now: Timestamp, layout: &Layout<'_>) -> Option<NewReplica> {
        let patience = layout.catalogue.balance().delay().max(SHORT_DELAY_MAX);
        layout.catalogue.replacements().filter(|placement| !placement.is_cancelling()).find_map(|placement| {
            let new = placement.incoming()?.member;
            let is_target_gone = self.surveyor.is_silent_for(new.disk, now, patience);
            let is_due = match placement.goal() {
                Some(goal) => cancel::must_cancel_move(layout, &placement, goal, is_target_gone),
                None => cancel::must_cancel_duty(layout, &placement),
            };
            is_due.then_some(NewReplica { volume: placement.volume, replica: new.replica })
        })
    }

    fn next_move(&mut self, now: Timestamp, layout: &Layout<'_>) -> Option<Move> {
        let catalogue = layout.catalogue;
        let settings = catalogue.balance();
        if settings.mode == BalanceMode::Off || is_occupied(layout) {
            return None;
        }
        let Balancer { surveyor, search, pauses, .. } = self;
        let has_optional_moves = !pauses.contains_key(&Pause::AllOptionalMoves) && silent_disk(layout).is_none();
        let changing: BTreeSet<VolumeId> = catalogue.replacements().map(|placement| placement.volume).collect();
        let blocked_disks = blocked_disks(layout);
        let permits = |found: &Move| {
            let is_optional = found.goal.is_optional();
            let delay = if is_optional { settings.delay() } else { short_delay(catalogue) };
            let rests =
                is_optional && (!has_optional_moves || pauses.contains_key(&Pause::OptionalMoves(found.volume)));
            settings.mode.allows(found.goal)
                && !rests
                && !changing.contains(&found.volume)
                && !pauses.contains_key(&Pause::Moves(found.volume))
                && (surveyor.is_idle(found.from) || blocked_disks.contains(&found.from))
                && surveyor.is_idle(found.to)
                && surveyor.has_answered_for(found.to, now, delay)
        };
        search.next(layout, &permits)
    }

    /// Passes one leadership to a disk that has at least two fewer. A leader beside its holder stays.
    fn next_hand_over(&mut self, now: Timestamp, layout: &Layout<'_>) -> Option<(NodeId, Control)> {
        let Layout { catalogue, loads, .. } = *layout;
        let led_volumes = |disk: &DiskId| loads.disks.get(disk).map_or(0, |load| load.led_volumes);
        let can_lead = |disk: &DiskId| {
            let is_proven = self.surveyor.has_answered_for(*disk, now, short_delay(catalogue));
            is_proven && self.surveyor.is_idle(*disk) && layout.disk(*disk).is_active && loads.is_working(*disk)
        };
        let volumes: Vec<VolumeId> = volumes_after(catalogue, self.leader_after).take(LEADERS_PER_ROUND).collect();
        let candidates = volumes.iter().filter_map(|volume| {
            let from = *loads.leaders.get(volume).filter(|leader| self.surveyor.is_idle(**leader))?;
            let placement = catalogue.placement(*volume).filter(|placement| placement.replacement.is_none())?;
            let disks = placement.members.iter().filter_map(|member| member.disk);
            let to = disks
                .filter(|to| led_volumes(to) + 2 <= led_volumes(&from))
                .filter(can_lead)
                .min_by_key(led_volumes)?;
            let may_leave = !loads.volumes[volume].is_local && !self.pauses.contains_key(&Pause::HandOver(*volume));
            (may_leave && is_whole(layout, &placement)).then_some((*volume, from, to))
        });
        let best = candidates.max_by_key(|(_, from, to)| led_volumes(from) - led_volumes(to));
        self.leader_after = volumes.last().copied();
        let (volume, from, to) = best?;
        self.pause(Pause::HandOver(volume), now + catalogue.balance().delay());
        self.surveyor.note_busy(from);
        self.surveyor.note_busy(to);
        let shard = |disk: DiskId| catalogue.shard(layout.disk(disk).node, Some(disk));
        Some((shard(from), Control::HandOver(HandOver { group: Volume::group(volume), to: shard(to) })))
    }
}

fn short_delay(catalogue: &Catalogue) -> Duration {
    catalogue.balance().delay().min(SHORT_DELAY_MAX)
}

/// Whether a repair or a drain is copying, or as many moves as are allowed.
fn is_occupied(layout: &Layout<'_>) -> bool {
    let running = layout.catalogue.moves().filter(|placement| can_advance(layout, placement));
    has_duties(layout) || running.count() >= layout.catalogue.balance().moves as usize
}

/// A copy that waits for space does not count, because moves may make some.
fn has_duties(layout: &Layout<'_>) -> bool {
    layout.catalogue.replacements().any(|placement| {
        let target = placement.incoming().map(|new| layout.disk(new.member.disk));
        let has_space = target.is_some_and(|disk| disk.is_working && disk.space.holds(layout.weight(&placement)));
        placement.goal().is_none() && has_space && can_advance(layout, &placement)
    })
}

/// The disks that are busy only with a copy that waits for space or for a quorum. Replicas may leave them.
fn blocked_disks(layout: &Layout<'_>) -> BTreeSet<DiskId> {
    let mut blocked = BTreeSet::new();
    let mut changing: BTreeSet<DiskId> =
        layout.catalogue.tombstones().values().map(|tombstone| tombstone.disk).collect();
    for placement in layout.catalogue.replacements() {
        let lacks_space =
            placement.incoming().is_some_and(|new| cancel::lacks_space(layout, &placement, new.member.disk));
        let disks = if lacks_space || !can_advance(layout, &placement) { &mut blocked } else { &mut changing };
        disks.extend(placement.end_disks());
    }
    &blocked - &changing
}

fn can_advance(layout: &Layout<'_>, placement: &Placement<'_>) -> bool {
    let is_silent = |disk: DiskId| !layout.loads.disks.contains_key(&disk);
    let silent = placement.members.iter().filter(|member| member.disk.is_none_or(is_silent));
    !lacks_quorum(layout.catalogue, placement.volume, &silent.map(|member| member.node).collect())
}

/// An active disk that does not answer. Its replicas may soon need the free space of the others.
fn silent_disk(layout: &Layout<'_>) -> Option<DiskId> {
    layout.disks.iter().find(|disk| disk.is_active && !layout.loads.disks.contains_key(&disk.id)).map(|disk| disk.id)
}
