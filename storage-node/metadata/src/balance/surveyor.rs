//! [`Surveyor`]: asks the shards for their loads, some in each round, and knows how far each answer can be trusted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_types::time::Timestamp;

use super::cancel::fills_leader;
use crate::availability::lacks_replica;
use crate::catalogue::{Catalogue, Disk, NodeState};
use crate::load::{Loads, SURVEYED_INCOMING_MAX, SURVEYED_VOLUMES_MAX, Survey, SurveyReply};

/// The disks of one round, besides those that take part in a replacement.
const DISKS_PER_ROUND: usize = 32;
/// The load of a disk that leaves a survey unanswered for this long is forgotten.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Surveyor {
    loads: Arc<Loads>,
    round: u64,
    /// The disks that are in use.
    contacts: BTreeMap<DiskId, Contact>,
}

#[derive(Debug)]
struct Contact {
    shard: NodeId,
    /// When the disk began to answer, or ceased to.
    since: Timestamp,
    unanswered_since: Option<Timestamp>,
    answered_round: u64,
    /// The last round in which its load was changing.
    busy_round: u64,
    after: Option<VolumeId>,
}

impl Surveyor {
    pub fn loads(&self) -> &Arc<Loads> {
        &self.loads
    }

    pub fn loads_mut(&mut self) -> &mut Loads {
        Arc::make_mut(&mut self.loads)
    }

    /// Whether no replica is arriving at the disk or leaving it, and its load shows all that did.
    pub fn is_idle(&self, disk: DiskId) -> bool {
        self.contacts.get(&disk).is_some_and(|contact| contact.answered_round > contact.busy_round)
    }

    pub fn has_answered_for(&self, disk: DiskId, now: Timestamp, time: Duration) -> bool {
        self.loads.disks.contains_key(&disk) && self.contacts[&disk].since + time <= now
    }

    pub fn is_silent_for(&self, disk: DiskId, now: Timestamp, time: Duration) -> bool {
        !self.loads.disks.contains_key(&disk) && self.contacts.get(&disk).is_none_or(|it| it.since + time <= now)
    }

    pub fn on_reply(&mut self, now: Timestamp, from: NodeId, reply: SurveyReply) {
        let Some(contact) = self.contacts.get_mut(&reply.disk).filter(|contact| contact.shard == from) else { return };
        if reply.round <= contact.answered_round || reply.round > self.round {
            return;
        }
        contact.answered_round = reply.round;
        contact.unanswered_since = None;
        contact.after = reply.volumes.keys().nth(SURVEYED_VOLUMES_MAX - 1).copied();
        let loads = Arc::make_mut(&mut self.loads);
        if loads.disks.insert(reply.disk, reply.load).is_none() {
            contact.since = now;
        }
        loads.leaders.extend(reply.volumes.keys().map(|volume| (*volume, reply.disk)));
        loads.volumes.extend(reply.volumes);
    }

    /// A restart may fall between two rounds.
    pub fn on_connected(&mut self, now: Timestamp, shard: NodeId) {
        for (disk, contact) in self.contacts.iter_mut().filter(|(_, contact)| contact.shard == shard) {
            if self.loads.disks.contains_key(disk) {
                contact.since = now;
            }
        }
    }

    pub fn note_busy(&mut self, disk: DiskId) {
        if let Some(contact) = self.contacts.get_mut(&disk) {
            contact.busy_round = self.round;
        }
    }

    /// Returns the surveys of the next round, each with its shard.
    pub fn next_round(
        &mut self,
        now: Timestamp,
        catalogue: &Catalogue,
        can_answer: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Survey)> {
        self.round += 1;
        self.follow_catalogue(now, catalogue);
        self.forget_silent(now, can_answer);
        let first = self.round as usize * DISKS_PER_ROUND % self.contacts.len().max(1);
        let in_turn = self.contacts.keys().cycle().skip(first).take(DISKS_PER_ROUND);
        let mut incoming: BTreeMap<DiskId, Vec<VolumeId>> = in_turn.map(|disk| (*disk, Vec::new())).collect();
        let mut paced = BTreeSet::new();
        for placement in catalogue.replacements() {
            placement.end_disks().for_each(|disk| self.note_busy(disk));
            let Some(new) = placement.incoming() else { continue };
            incoming.entry(new.member.disk).or_default().push(placement.volume);
            for disk in placement.members.iter().filter_map(|member| member.disk) {
                incoming.entry(disk).or_default();
            }
            // A move whose source has to leave has become a repair or a removal.
            let is_duty =
                placement.goal().is_none() || placement.source().is_some_and(|source| catalogue.is_leaving(&source));
            if !is_duty && !lacks_replica(catalogue, &placement) && !fills_leader(catalogue, &self.loads, &placement) {
                paced.insert(new.member.replica);
            }
        }
        catalogue.tombstones().values().for_each(|tombstone| self.note_busy(tombstone.disk));
        let bytes_per_second = catalogue.balance().bytes_per_second;
        let surveys = incoming.into_iter().filter_map(|(disk, mut incoming)| {
            let contact = self.contacts.get_mut(&disk).filter(|contact| can_answer(contact.shard))?;
            contact.unanswered_since.get_or_insert(now);
            incoming.truncate(SURVEYED_INCOMING_MAX);
            let paced = paced.clone();
            Some((contact.shard, Survey { round: self.round, after: contact.after, incoming, paced, bytes_per_second }))
        });
        surveys.collect()
    }

    fn follow_catalogue(&mut self, now: Timestamp, catalogue: &Catalogue) {
        let is_in_use =
            |disk: &Disk| !disk.state.is_gone() && catalogue.nodes()[&disk.node].state != NodeState::Removed;
        for (id, disk) in catalogue.disks() {
            if is_in_use(disk) {
                self.contacts.entry(*id).or_insert_with(|| Contact {
                    shard: catalogue.shard(disk.node, Some(*id)),
                    since: now,
                    unanswered_since: None,
                    answered_round: 0,
                    busy_round: 0,
                    after: None,
                });
            } else if self.contacts.remove(id).is_some() {
                self.loads_mut().disks.remove(id);
            }
        }
        if self.loads.volumes.len() > catalogue.volumes().len() {
            let loads = self.loads_mut();
            loads.volumes.retain(|volume, _| catalogue.volumes().contains_key(volume));
            loads.leaders.retain(|volume, _| catalogue.volumes().contains_key(volume));
        }
    }

    fn forget_silent(&mut self, now: Timestamp, can_answer: &dyn Fn(NodeId) -> bool) {
        for (disk, contact) in &mut self.contacts {
            let is_overdue = contact.unanswered_since.is_some_and(|since| since + ANSWER_WITHIN <= now);
            if (is_overdue || !can_answer(contact.shard)) && self.loads.disks.contains_key(disk) {
                Arc::make_mut(&mut self.loads).disks.remove(disk);
                contact.since = now;
            }
        }
    }
}
