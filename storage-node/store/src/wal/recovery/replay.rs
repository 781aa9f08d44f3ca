//! Rebuilds every group's log from the linked batches.
//!
//! A group is *frozen* between damage that may have contained its records and the anchor that a later recovery wrote.
//! Records in between cannot be proved to continue the log, since a truncation may be among the lost records. See
//! [`crate::group::Damage`].

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use super::GroupBase;
use super::chain::{Chain, Node};
use super::payloads::StoredRecord;
use crate::bugs;
use crate::group::OpenError;
use crate::wal::batch::records_of;
use crate::wal::format::{TableEntry, WalRecord, decode_record};

pub(super) struct Replayed {
    pub hard_state: Option<Bytes>,
    pub records: Vec<StoredRecord>,
    /// See [`crate::group::RecoveredGroup`].
    pub stranded: Vec<StoredRecord>,
    pub damaged: bool,
    /// No earlier recovery has recorded the damage, so an anchor must be written.
    pub needs_anchor: bool,
    /// Index and header of the last record appended, even if it follows damage. `None` if it is not known or a hard
    /// state is lost.
    pub ended_at: Option<(u64, Bytes)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Intact,
    /// Damage that no earlier recovery has reported; `frozen`: the records are in doubt too.
    Found {
        frozen: bool,
    },
    /// Damage that an earlier open reported and the group has not noted since.
    Anchored,
}

struct GroupReplay {
    base: GroupBase,
    hard_state: Option<Bytes>,
    /// By index. Some may be missing until the end of the replay: truncated records may have been discarded before the
    /// records that followed them, and repeated records come late.
    records: BTreeMap<u64, StoredRecord>,
    /// Records that follow damage in the log, without the lost ones.
    stranded: BTreeMap<u64, StoredRecord>,
    state: State,
    /// The last record appended, whether it is in `records` or not; `None` after lost batches that may have contained a
    /// later one.
    appended: Option<(u64, Bytes)>,
    /// Whether damage may have destroyed the newest hard state.
    hard_state_lost: bool,
}

/// Returns the logs in the order of `bases`.
pub(super) fn replay(chain: &Chain<'_>, bases: &[GroupBase]) -> Result<Vec<Replayed>, OpenError> {
    let fresh = |base: &GroupBase| GroupReplay {
        base: *base,
        hard_state: None,
        records: BTreeMap::new(),
        stranded: BTreeMap::new(),
        state: State::Intact,
        appended: None,
        hard_state_lost: false,
    };
    let mut groups: BTreeMap<GroupId, GroupReplay> = bases.iter().map(|base| (base.group, fresh(base))).collect();
    for node in &chain.nodes {
        match node {
            Node::Whole { found, table } => {
                let mut rest = records_of(&found.header, &found.bytes);
                while !rest.is_empty() {
                    let record = decode_record(&mut rest, table.len()).map_err(|reason| OpenError::Damaged {
                        what: "a WAL batch of an unknown format",
                        offset: found.header.offset,
                        reason,
                    })?;
                    apply(&mut groups, table, found.header.sequence, record);
                }
            }
            Node::Damaged { header, table } => {
                for entry in *table {
                    if let Some(group) = member(&mut groups, entry) {
                        group.on_damaged(header.sequence, entry);
                    }
                }
            }
            Node::Lost { .. } => groups.values_mut().for_each(GroupReplay::on_lost),
        }
    }
    let take = |base: &GroupBase| groups.remove(&base.group).expect("every base has its replay").finish();
    Ok(bases.iter().map(take).collect())
}

/// The group of a table entry, if this disk still has that replica of it.
fn member<'a>(groups: &'a mut BTreeMap<GroupId, GroupReplay>, entry: &TableEntry) -> Option<&'a mut GroupReplay> {
    let any_replica = bugs::DELETED_REPLICA_COMES_BACK.is_planted();
    groups.get_mut(&entry.group).filter(|group| group.base.replica == entry.replica || any_replica)
}

fn apply(groups: &mut BTreeMap<GroupId, GroupReplay>, table: &[TableEntry], sequence: u64, record: WalRecord) {
    let slot = match &record {
        WalRecord::HardState { slot, .. }
        | WalRecord::Truncate { slot, .. }
        | WalRecord::Entry { slot, .. }
        | WalRecord::Anchor { slot, .. } => *slot,
    };
    // The slot was checked against the table when the record was decoded.
    let Some(group) = member(groups, &table[usize::from(slot)]) else { return };
    match record {
        WalRecord::HardState { bytes, .. } => group.on_hard_state(sequence, bytes),
        WalRecord::Truncate { from, .. } => group.truncate(from),
        WalRecord::Entry { index, header, payload, repeated, .. } => {
            let sequence = if repeated { 0 } else { sequence };
            group.on_entry(StoredRecord { index, header, payload, sequence });
        }
        WalRecord::Anchor { from, .. } => group.on_anchor(sequence, from),
    }
}

impl GroupReplay {
    fn on_hard_state(&mut self, sequence: u64, bytes: Bytes) {
        if sequence > self.base.wal_sequence {
            self.hard_state = Some(bytes);
            self.hard_state_lost = false;
            if self.state == State::Anchored {
                self.state = State::Intact;
            }
        }
    }

    /// The map that receives the next records: those that continue the log, or those behind the damage.
    fn end(&mut self) -> &mut BTreeMap<u64, StoredRecord> {
        if self.state == (State::Found { frozen: true }) { &mut self.stranded } else { &mut self.records }
    }

    fn truncate(&mut self, from: u64) {
        self.end().split_off(&from);
    }

    fn on_entry(&mut self, record: StoredRecord) {
        if record.sequence > 0 {
            self.appended = Some((record.index, record.header.clone()));
        }
        self.end().insert(record.index, record);
    }

    fn on_anchor(&mut self, sequence: u64, from: u64) {
        let was_found = matches!(self.state, State::Found { .. });
        // A checkpoint that was made after the damage was reported has noted the damage.
        self.state = if sequence > self.base.wal_sequence { State::Anchored } else { State::Intact };
        let behind = self.records.split_off(&from);
        if was_found || behind.is_empty() || self.state == State::Intact {
            return;
        }
        // The recovery that wrote the anchor did not find the record there, or only its payload was missing.
        if behind.contains_key(&from) {
            self.stranded = behind;
        } else {
            self.appended = None;
            self.hard_state_lost = true;
        }
    }

    /// Called for an unreadable batch; `entry` is what the batch changed in this group.
    fn on_damaged(&mut self, sequence: u64, entry: &TableEntry) {
        let hard_state_lost = (entry.hard_state || entry.anchor) && sequence > self.base.wal_sequence;
        let touches_log = entry.last_index != 0 || entry.truncate_from != 0;
        // Below the checkpoint, records are kept only for other replicas, so losing some of them is no damage.
        let log_lost = touches_log && entry.last_index.max(entry.truncate_from) > self.base.index;
        self.hard_state_lost |= hard_state_lost;
        self.appended.take_if(|_| entry.last_index > self.base.index);
        if log_lost {
            if self.state != (State::Found { frozen: true }) {
                self.state = State::Found { frozen: true };
                // These records follow older damage, and may have been truncated by the lost batch.
                self.stranded.clear();
            }
            if entry.truncate_from != 0 {
                self.stranded.split_off(&entry.truncate_from);
            }
            self.stranded.retain(|index, _| !(entry.first_index..=entry.last_index).contains(index));
        } else {
            if entry.truncate_from != 0 {
                self.records.clear();
            }
            self.records = self.records.split_off(&(entry.last_index + 1));
            if hard_state_lost && self.state != (State::Found { frozen: true }) {
                self.state = State::Found { frozen: false };
            }
        }
    }

    fn on_lost(&mut self) {
        self.state = State::Found { frozen: true };
        self.stranded.clear();
        self.appended = None;
        self.hard_state_lost = true;
    }

    fn finish(mut self) -> Replayed {
        let mut records: Vec<StoredRecord> = Vec::with_capacity(self.records.len());
        for (index, record) in std::mem::take(&mut self.records) {
            let last = records.last().map(|last| last.index);
            if last.is_none_or(|last| index > last + 1) {
                if index > self.base.index + 1 {
                    // The records in between are missing without a trace.
                    self.on_lost();
                    break;
                }
                // The checkpoint skipped the records in between, as an installed state does.
                records.clear();
            }
            records.push(record);
        }
        if records.last().is_some_and(|last| last.index < self.base.index) {
            records.clear();
        }
        Replayed {
            hard_state: self.hard_state,
            records,
            stranded: self.stranded.into_values().filter(|record| record.index > self.base.index).collect(),
            damaged: self.state != State::Intact,
            needs_anchor: matches!(self.state, State::Found { .. }),
            ended_at: self.appended.filter(|_| !self.hard_state_lost),
        }
    }
}
