//! [`Doubts`]: what the tables of bad last batches claim, kept beside the log.
//!
//! The next batch overwrites a bad last one, so a record in the log would destroy the evidence before it is durable
//! itself. A claim means nothing once the log has grown beyond it, so none has to be removed at run time. The layout is
//! drawn in `docs/internals/formats/wal.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use holdfast_types::id::{DiskId, ReplicaId};

use crate::bugs;
use crate::bytes_at::{put, take, u32_at, u64_at};
use crate::device::{Device, is_out_of_space};
use crate::group::DoubtfulTail;
use crate::notes::{Area, Notes};
use crate::wal::format::TableEntry;

const RECORD_BYTES: usize = 32;
/// Eight times as many as a batch has writes. Beyond it, claims of earlier starts give way.
const RECORDS_MAX: usize = Area::RECOVERY.content_bytes_max() / RECORD_BYTES;

pub(super) struct Doubts {
    notes: Notes,
    /// One for each replica on the disk.
    tails: BTreeMap<ReplicaId, DoubtfulTail>,
    /// The replicas of which this start has found more than is stored.
    raised: BTreeSet<ReplicaId>,
}

impl Doubts {
    pub fn read(device: &dyn Device, disk: DiskId, replicas: impl Iterator<Item = ReplicaId>) -> io::Result<Doubts> {
        let notes = Notes::open_area(device, disk, Area::RECOVERY)?;
        let mut tails: BTreeMap<_, _> = replicas.map(|replica| (replica, DoubtfulTail::default())).collect();
        for record in notes.content().as_chunks::<RECORD_BYTES>().0 {
            if let Some(tail) = ReplicaId::from_bytes(take(record, 0)).and_then(|replica| tails.get_mut(&replica)) {
                tail.hard_state_term = u32_at(record, 16);
                tail.last_term = u32_at(record, 20);
                tail.last_index = u64_at(record, 24);
            }
        }
        Ok(Doubts { notes, tails, raised: BTreeSet::new() })
    }

    pub fn of(&self, replica: ReplicaId) -> DoubtfulTail {
        self.tails[&replica]
    }

    /// What this entry of a table describes is missing.
    pub fn add(&mut self, entry: &TableEntry) {
        // Repeated records have no term, and are still in their former places.
        if entry.term == 0 || bugs::BAD_TAIL_IS_TORN.is_planted() {
            return;
        }
        let Some(tail) = self.tails.get_mut(&entry.replica) else { return };
        if entry.hard_state && entry.term > tail.hard_state_term {
            tail.hard_state_term = entry.term;
            self.raised.insert(entry.replica);
        }
        if entry.last_index > 0 && (entry.term, entry.last_index) > (tail.last_term, tail.last_index) {
            tail.last_term = entry.term;
            tail.last_index = entry.last_index;
            self.raised.insert(entry.replica);
        }
    }

    /// Makes the claims durable, if there are new ones.
    pub fn write(&mut self, device: &dyn Device) -> io::Result<()> {
        if self.raised.is_empty() || bugs::DOUBT_NOT_STORED.is_planted() {
            return Ok(());
        }
        let mut tails: Vec<_> = self.tails.iter().filter(|(_, tail)| **tail != DoubtfulTail::default()).collect();
        tails.sort_by_key(|(replica, _)| !self.raised.contains(replica));
        let mut content = Vec::new();
        for (replica, tail) in tails.into_iter().take(RECORDS_MAX) {
            let mut record = [0; RECORD_BYTES];
            put(&mut record, 0, replica.to_bytes());
            put(&mut record, 16, tail.hard_state_term.to_le_bytes());
            put(&mut record, 20, tail.last_term.to_le_bytes());
            put(&mut record, 24, tail.last_index.to_le_bytes());
            content.extend(record);
        }
        self.notes.set(content.into());
        match self.notes.write(device) {
            // A sparse disk on full storage has to open, or nothing on it could be deleted. The claims then last as long
            // as the process.
            Err(error) if is_out_of_space(&error) => Ok(()),
            result => result,
        }
    }
}
