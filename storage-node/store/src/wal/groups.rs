//! What the WAL still contains of every group, and which segments that pins.
//!
//! Only durable batches count: a batch in flight is at or behind the last flushed one, which is never released.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use holdfast_types::id::{GroupId, ReplicaId};

use super::extents::Extent;
use super::format::TableEntry;
use crate::bugs;
use crate::group::Record;

/// A group's part of the WAL. Only [`Groups`] changes it, except for `last_appended`, which the WAL sets.
#[derive(Debug)]
pub(super) struct GroupLog {
    /// The replica that owns the log. Batches of an earlier replica of the group do not count.
    pub replica: ReplicaId,
    /// Index of the group's last durable checkpoint. It never falls.
    pub checkpoint_index: u64,
    /// Batches up to this sequence contain no hard state newer than the checkpoint's. It never falls.
    checkpoint_sequence: u64,
    /// The WAL may discard records up to this index, which is never above `checkpoint_index`. It never falls.
    released: u64,
    /// Last record appended, flushed or not; the next record follows it. It falls only with a truncation, and never
    /// below `checkpoint_index`.
    pub last_appended: u64,
    /// Where durable records are stored, ascending by index, without overlaps. A span leaves when all of it is released.
    spans: VecDeque<Span>,
    /// Records above the checkpoint, as appended, ascending by index. They are kept in memory so that they can be written
    /// again while it is unknown whether they are committed.
    kept: VecDeque<KeptRecord>,
    /// Where the newest hard state or anchor is in the WAL; `None` if the checkpoint has a newer hard state.
    hard_state: Option<HardStatePlace>,
    /// The oldest generation with evidence of the damage that the last start found. Kept until a checkpoint has noted
    /// the damage.
    evidence: Option<u64>,
    /// The oldest generation that this group needs, as entered in `Groups::pins`.
    pin: Option<u64>,
    /// `CheckpointNeeded` was reported, and no checkpoint was made since, so it is not reported again.
    checkpoint_requested: bool,
    /// Index and bytes of the records that have payload in slots and are not released, ascending by index.
    payloads: VecDeque<(u64, u64)>,
    /// Sum of the bytes in `payloads`.
    slot_bytes: u64,
}

/// A record, and the extents of its payload.
pub(super) type KeptRecord = (Record, Vec<Extent>);

#[derive(Debug)]
struct Span {
    generation: u64,
    first_index: u64,
    last_index: u64,
}

#[derive(Debug)]
struct HardStatePlace {
    generation: u64,
    sequence: u64,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// All groups whose creation is durable, except damaged ones.
    logs: BTreeMap<GroupId, GroupLog>,
    /// The oldest generation that each group needs, with the group: the `pin` of each group that has one.
    pins: BTreeSet<(u64, GroupId)>,
    /// Sum of the `slot_bytes` of all groups.
    slot_bytes: u64,
}

impl Groups {
    pub fn get(&self, group: GroupId) -> Option<&GroupLog> {
        self.logs.get(&group)
    }

    pub fn get_mut(&mut self, group: GroupId) -> Option<&mut GroupLog> {
        self.logs.get_mut(&group)
    }

    /// The oldest generation that any group needs.
    pub fn oldest_pin(&self) -> Option<u64> {
        self.pins.first().map(|(generation, _)| *generation)
    }

    /// Marks the groups that need a generation up to `generation` and have no checkpoint request pending, and returns
    /// them.
    pub fn request_checkpoints(&mut self, generation: u64) -> Vec<GroupId> {
        let pinning = self.pins.iter().take_while(|(pin, _)| *pin <= generation);
        let groups: Vec<GroupId> = pinning.map(|(_, group)| *group).collect();
        groups
            .into_iter()
            .filter(|group| {
                let log = self.logs.get_mut(group).expect("only known groups are pinned");
                !std::mem::replace(&mut log.checkpoint_requested, true)
            })
            .collect()
    }

    /// Bytes of payload in slots that belong to records which are not released.
    pub fn slot_bytes(&self) -> u64 {
        self.slot_bytes
    }

    /// Whether `slot_bytes` more bytes of payload stay within `most`. A single payload is always accepted.
    pub fn has_space_for(&self, slot_bytes: u64, most: u64) -> bool {
        slot_bytes == 0 || self.slot_bytes == 0 || self.slot_bytes + slot_bytes <= most
    }

    /// Marks the group with the most payload in slots, of those without a pending checkpoint request, and returns it.
    pub fn request_checkpoint_for_payloads(&mut self) -> Option<GroupId> {
        let pinning = self.logs.iter_mut().filter(|(_, log)| log.slot_bytes > 0 && !log.checkpoint_requested);
        let (group, log) = pinning.max_by_key(|(_, log)| log.slot_bytes)?;
        log.checkpoint_requested = true;
        Some(*group)
    }

    /// Called for each record that is appended.
    pub fn note_record(&mut self, group: GroupId, record: &Record, placed: &[Extent]) {
        let bytes = placed.iter().map(Extent::bytes_in_slots).sum::<usize>() as u64;
        let Some(log) = self.logs.get_mut(&group) else { return };
        if record.index > log.checkpoint_index {
            let (header, payload) = (record.header.clone(), record.payload.clone());
            log.kept.push_back((Record { header, payload, at: None, ..*record }, placed.to_vec()));
        }
        if bytes > 0 {
            log.payloads.push_back((record.index, bytes));
            log.slot_bytes += bytes;
            self.slot_bytes += bytes;
        }
    }

    /// Called when records from `from` on are truncated.
    pub fn forget_records(&mut self, group: GroupId, from: u64) {
        let Some(log) = self.logs.get_mut(&group) else { return };
        while log.kept.pop_back_if(|(record, _)| record.index >= from).is_some() {}
        while let Some((_, bytes)) = log.payloads.pop_back_if(|(index, _)| *index >= from) {
            log.slot_bytes -= bytes;
            self.slot_bytes -= bytes;
        }
    }

    pub fn insert(&mut self, group: GroupId, replica: ReplicaId, checkpoint_index: u64, checkpoint_sequence: u64) {
        let log = GroupLog {
            replica,
            checkpoint_index,
            checkpoint_sequence,
            released: 0,
            last_appended: checkpoint_index,
            spans: VecDeque::new(),
            kept: VecDeque::new(),
            hard_state: None,
            evidence: None,
            pin: None,
            checkpoint_requested: false,
            payloads: VecDeque::new(),
            slot_bytes: 0,
        };
        let previous = self.logs.insert(group, log);
        assert!(previous.is_none(), "{group} was added twice");
    }

    pub fn remove(&mut self, group: GroupId) {
        let Some(log) = self.logs.remove(&group) else { return };
        self.slot_bytes -= log.slot_bytes;
        if let Some(pin) = log.pin {
            self.pins.remove(&(pin, group));
        }
    }

    /// Called when a batch with this entry is durable. Entries of groups or replicas that were deleted in the meantime
    /// are ignored.
    pub fn on_durable(&mut self, entry: &TableEntry, generation: u64, sequence: u64) {
        let Some(log) = self.logs.get_mut(&entry.group).filter(|log| log.replica == entry.replica) else { return };
        if entry.truncate_from != 0 {
            log.cut_spans(entry.truncate_from, u64::MAX);
        }
        if entry.last_index != 0 {
            log.place(Span { generation, first_index: entry.first_index, last_index: entry.last_index });
        }
        if (entry.hard_state || entry.anchor) && sequence > log.checkpoint_sequence {
            log.hard_state = Some(HardStatePlace { generation, sequence });
        }
        self.update_pin(entry.group);
    }

    pub fn on_checkpoint(&mut self, group: GroupId, index: u64, sequence: u64) {
        let Some(log) = self.logs.get_mut(&group) else { return };
        log.checkpoint_index = log.checkpoint_index.max(index);
        log.last_appended = log.last_appended.max(index);
        while log.kept.pop_front_if(|(record, _)| record.index <= index).is_some() {}
        log.checkpoint_sequence = log.checkpoint_sequence.max(sequence);
        log.checkpoint_requested = false;
        log.evidence = None;
        if log.hard_state.as_ref().is_some_and(|place| place.sequence <= log.checkpoint_sequence) {
            log.hard_state = None;
        }
        self.update_pin(group);
    }

    /// Keeps the log from `generation` on until the next checkpoint of the group.
    pub fn keep_evidence(&mut self, group: GroupId, generation: u64) {
        if bugs::DAMAGE_FORGOTTEN_AT_MARK.is_planted() {
            return;
        }
        let Some(log) = self.logs.get_mut(&group) else { return };
        log.evidence = Some(generation);
        self.update_pin(group);
    }

    /// Allows the WAL to discard records up to `to`, or up to the checkpoint if that is lower.
    pub fn release(&mut self, group: GroupId, to: u64) {
        let Some(log) = self.logs.get_mut(&group) else { return };
        log.released = log.released.max(to.min(log.checkpoint_index));
        let released = log.released;
        while let Some((_, bytes)) = log.payloads.pop_front_if(|(index, _)| *index <= released) {
            log.slot_bytes -= bytes;
            self.slot_bytes -= bytes;
        }
        self.update_pin(group);
    }

    /// Frees what can be freed of the generations up to `generation`; `last_sequence` is the last batch in them. Groups
    /// without a later checkpoint are returned, once, to be asked for one. Of the other groups, records below the
    /// checkpoint that are kept only for other replicas are released.
    pub fn clear_out(&mut self, generation: u64, last_sequence: u64) -> Vec<GroupId> {
        let pinning = self.pins.iter().take_while(|(pin, _)| *pin <= generation);
        let pinning: Vec<GroupId> = pinning.map(|(_, group)| *group).collect();
        let mut checkpoint_requested = Vec::new();
        for group in pinning {
            let log = self.logs.get_mut(&group).expect("only known groups are pinned");
            if log.checkpoint_sequence < last_sequence {
                if !std::mem::replace(&mut log.checkpoint_requested, true) {
                    checkpoint_requested.push(group);
                }
            } else if let Some(last) = log.last_up_to(generation) {
                self.release(group, last);
            }
        }
        checkpoint_requested
    }

    /// The groups that pin generations up to `generation`, with the records that do so. `None` unless all of those
    /// records are above checkpoints that were made since the last request: only then can no further checkpoint free
    /// the generations soon.
    pub fn stuck_up_to(&self, generation: u64) -> Option<Vec<(GroupId, Vec<&KeptRecord>)>> {
        let pinning = self.pins.iter().take_while(|(pin, _)| *pin <= generation);
        pinning.map(|(_, group)| Some((*group, self.logs.get(group)?.stuck_up_to(generation)?))).collect()
    }

    fn update_pin(&mut self, group: GroupId) {
        let Some(log) = self.logs.get_mut(&group) else { return };
        while log.spans.front().is_some_and(|span| span.last_index <= log.released) {
            log.spans.pop_front();
        }
        let records = log.spans.iter().map(|span| span.generation).min();
        let hard_state = log.hard_state.as_ref().map(|place| place.generation);
        let pin = [records, hard_state, log.evidence].into_iter().flatten().min();
        if pin != log.pin {
            if let Some(old) = log.pin {
                self.pins.remove(&(old, group));
            }
            if let Some(new) = pin {
                self.pins.insert((new, group));
            }
            log.pin = pin;
        }
    }
}

impl GroupLog {
    /// Notes the records of a durable batch. This place replaces earlier ones of the same records.
    fn place(&mut self, span: Span) {
        if let Some(back) = self.spans.back_mut().filter(|back| back.last_index < span.first_index) {
            if back.generation == span.generation && back.last_index + 1 == span.first_index {
                back.last_index = span.last_index;
            } else {
                self.spans.push_back(span);
            }
            return;
        }
        self.cut_spans(span.first_index, span.last_index);
        let at = self.spans.partition_point(|other| other.last_index < span.first_index);
        self.spans.insert(at, span);
    }

    /// Forgets the places of the records `[first, last]`.
    fn cut_spans(&mut self, first: u64, last: u64) {
        let mut cut = VecDeque::with_capacity(self.spans.len() + 1);
        for span in self.spans.drain(..) {
            let before = Span { last_index: span.last_index.min(first.saturating_sub(1)), ..span };
            let behind = Span { first_index: span.first_index.max(last.saturating_add(1)), ..span };
            cut.extend([before, behind].into_iter().filter(|part| part.first_index <= part.last_index));
        }
        self.spans = cut;
    }

    /// The last record that is stored in a generation up to `generation`.
    fn last_up_to(&self, generation: u64) -> Option<u64> {
        self.spans.iter().rfind(|span| span.generation <= generation).map(|span| span.last_index)
    }

    /// See [`Groups::stuck_up_to`].
    fn stuck_up_to(&self, generation: u64) -> Option<Vec<&KeptRecord>> {
        let hard_state = self.hard_state.as_ref().map(|place| place.generation);
        if self.checkpoint_requested || hard_state.into_iter().chain(self.evidence).any(|pinned| pinned <= generation) {
            return None;
        }
        let spans = self.spans.iter().filter(|span| span.generation <= generation);
        let ranges: Vec<RangeInclusive<u64>> = spans.map(|span| span.first_index..=span.last_index).collect();
        let kept_for_others = self.released < self.checkpoint_index;
        let above = ranges.iter().all(|range| !kept_for_others || *range.start() > self.checkpoint_index);
        let pinned = |(record, _): &&KeptRecord| ranges.iter().any(|range| range.contains(&record.index));
        above.then(|| self.kept.iter().filter(pinned).collect())
    }
}
