//! [`Journal`]: which records are written when, what is durable, and when a checkpoint is due.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::bugs;
use crate::checkpoint::Checkpoint;
use crate::header::{BLOCK_BYTES, Header};
use crate::record::{self, Position};
use crate::rows::Tree;
use crate::table::Table;
use crate::transaction::Changes;
use crate::view::{Layers, View};

/// Further transactions wait, and become one record.
const RECORDS_IN_FLIGHT_MAX: usize = 2;
/// Transactions wait when this many checkpoints would be due. That bounds the memory and the time of a replay.
const CHECKPOINTS_BEHIND_MAX: u64 = 4;
/// The memory of a row of a table beside its key and its value.
const TABLE_ROW_BYTES: usize = 200;

pub struct Journal {
    header: Header,
    limits: Limits,
    opening: u64,
    layers: Arc<Layers>,
    /// Transactions are numbered from 1 in each opening.
    latest: u64,
    durable: u64,
    /// The changes of the transactions that are in no record yet.
    unwritten: Vec<u8>,
    /// Where the next record goes.
    head: Position,
    /// A crash has left a torn record there. The first request erases it, and no record is written until that is done.
    is_head_torn: bool,
    /// The offset up to which the tree has the journal.
    tail: u64,
    /// The offset from which the active table has it.
    active_from: u64,
    in_flight: VecDeque<Record>,
    sent: Round,
    /// The latest round that a ticket waits for.
    awaited: Round,
    /// The latest round that was carried out.
    confirmed: Round,
    confirmation_in_flight: Option<Round>,
    /// The latest transaction of the frozen table and the position behind it, until its checkpoint is taken.
    untaken: Option<(u64, Position)>,
    is_checkpoint_requested: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A checkpoint is due at this length of the journal, or at this number of changed rows.
    pub checkpoint_bytes: u64,
    pub checkpoint_rows: u64,
    /// See [`crate::Transaction::bytes`].
    pub transaction_bytes_max: u64,
}

/// The number of a request to the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// What an answer has to wait for.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    sequence: u64,
    round: Round,
}

/// Writes with their offsets, in any order. Without any, the volume has to confirm that this holder still has it.
#[derive(Debug)]
pub struct Request {
    pub round: Round,
    pub writes: Vec<(u64, Bytes)>,
}

struct Record {
    round: Round,
    /// Its latest transaction.
    sequence: u64,
    is_written: bool,
}

impl Journal {
    /// `table` has the journal between the two positions.
    pub(crate) fn new(
        header: Header,
        limits: Limits,
        opening: u64,
        (tail, head): (Position, Position),
        is_head_torn: bool,
        table: Table,
        tree: Tree,
    ) -> Journal {
        assert!(limits.ring_bytes_min() <= header.ring_bytes, "the ring has room for what the limits allow");
        Journal {
            header,
            limits,
            opening,
            layers: Arc::new(Layers { active: Arc::new(table), frozen: None, tree }),
            latest: 0,
            durable: 0,
            unwritten: Vec::new(),
            head,
            is_head_torn,
            tail: tail.offset,
            active_from: tail.offset,
            in_flight: VecDeque::new(),
            sent: Round::default(),
            awaited: Round::default(),
            confirmed: Round::default(),
            confirmation_in_flight: None,
            untaken: None,
            is_checkpoint_requested: false,
        }
    }

    /// What the next transaction begins with. Nothing of it may be revealed before the ticket of that one is reached.
    pub fn latest_view(&self) -> View {
        View { layers: Arc::clone(&self.layers), sequence: self.latest }
    }

    /// It is up to date if a ticket was reached that was drawn after the question had come.
    pub fn durable_view(&self) -> View {
        let sequence = if bugs::JOURNAL_SHOWS_UNWRITTEN.is_planted() { self.latest } else { self.durable };
        View { layers: Arc::clone(&self.layers), sequence }
    }

    /// Rises whenever [`Journal::durable_view`] changes.
    pub fn durable_sequence(&self) -> u64 {
        self.durable
    }

    /// The length of the journal since the last checkpoint began.
    pub fn active_bytes(&self) -> u64 {
        self.head.offset - self.active_from
    }

    /// About the memory of the changes that the tree does not have yet.
    pub fn memory_bytes(&self) -> usize {
        let rows = self.layers.active.len() + self.layers.frozen.as_ref().map_or(0, |table| table.len());
        (self.head.offset - self.tail) as usize + 2 * self.unwritten.len() + rows * TABLE_ROW_BYTES
    }

    /// Whether [`Journal::commit`] takes changes now. However large the frozen table is, it leaves room for one checkpoint.
    pub fn has_room(&self) -> bool {
        let tail = if bugs::JOURNAL_REUSES_RING_EARLY.is_planted() { self.active_from } else { self.tail };
        let frozen_bytes = self.active_from - tail;
        let active_bytes = self.active_bytes() + self.unwritten.len() as u64;
        let frozen_rows = self.layers.frozen.as_ref().map_or(0, |table| table.len() as u64);
        let is_within = |active: u64, frozen: u64, of_checkpoint: u64| {
            active < of_checkpoint || active + frozen < CHECKPOINTS_BEHIND_MAX * of_checkpoint
        };
        frozen_bytes + active_bytes + self.limits.record_bytes_max() < self.header.ring_bytes
            && is_within(active_bytes, frozen_bytes, self.limits.checkpoint_bytes)
            && is_within(self.layers.active.len() as u64, frozen_rows, self.limits.checkpoint_rows)
    }

    pub fn has_reached(&self, ticket: Ticket) -> bool {
        self.durable >= ticket.sequence
            && (self.confirmed >= ticket.round || bugs::JOURNAL_SKIPS_CONFIRMATION.is_planted())
    }

    /// The volume has carried out the whole request.
    pub fn on_done(&mut self, round: Round) {
        self.confirmed = self.confirmed.max(round);
        self.is_head_torn &= round != Round::FIRST;
        self.confirmation_in_flight.take_if(|confirmation| *confirmation == round);
        self.in_flight.iter_mut().filter(|record| record.round == round).for_each(|record| record.is_written = true);
        while let Some(record) = self.in_flight.pop_front_if(|record| record.is_written) {
            self.durable = record.sequence;
        }
    }

    /// The checkpoint is durable, and `tree` shows it.
    pub fn on_checkpoint(&mut self, tree: Tree) {
        assert!(self.layers.frozen.is_some() && self.untaken.is_none(), "a checkpoint was taken");
        self.layers = Arc::new(Layers { active: Arc::clone(&self.layers.active), frozen: None, tree });
        self.tail = self.active_from;
    }

    /// `tree` has the same rows as the present one, apart from [`Checkpoint::deleted_keys`].
    pub fn on_merge(&mut self, tree: Tree) {
        self.layers =
            Arc::new(Layers { active: Arc::clone(&self.layers.active), frozen: self.layers.frozen.clone(), tree });
    }

    /// Ends a transaction that began with [`Journal::latest_view`]. One without changes needs its ticket too.
    ///
    /// # Panics
    /// There are changes, and no room for them.
    pub fn commit(&mut self, changes: Changes) -> Ticket {
        if changes.is_empty() {
            return Ticket { sequence: self.latest, ..self.confirm() };
        }
        assert!(self.has_room() && changes.bytes <= self.limits.transaction_bytes_max, "the changes have room");
        self.latest += 1;
        for (key, value) in changes.rows {
            record::append_change(&mut self.unwritten, &key, value.as_deref());
            self.layers.active.insert(self.latest, key, value);
        }
        // Its record is sent after this call, so that write confirms the holder, and no further request has to.
        Ticket { sequence: self.latest, round: Round::default() }
    }

    /// The ticket for a read of [`Journal::durable_view`]. It does not wait for transactions.
    pub fn confirm(&mut self) -> Ticket {
        self.awaited = Round(self.sent.0 + 1);
        Ticket { sequence: 0, round: self.awaited }
    }

    /// Makes a checkpoint due if anything has changed since the last one.
    pub fn request_checkpoint(&mut self) {
        self.is_checkpoint_requested = self.active_bytes() > 0;
    }

    pub fn take_request(&mut self) -> Option<Request> {
        let round = Round(self.sent.0 + 1);
        let mut writes = Vec::new();
        if self.is_head_torn && round == Round::FIRST {
            let block = self.header.extents(self.head.offset..self.head.offset + BLOCK_BYTES).into_iter();
            writes.extend(block.map(|(offset, length)| (offset, Bytes::from(vec![0; length as usize]))));
        } else if !self.unwritten.is_empty() && !self.is_head_torn && self.in_flight.len() < RECORDS_IN_FLIGHT_MAX {
            let changes = std::mem::take(&mut self.unwritten);
            let (mut bytes, next) = record::encode(&self.header, self.head, self.opening, &changes);
            let extents = self.header.extents(self.head.offset..next.offset).into_iter();
            writes.extend(extents.map(|(offset, length)| (offset, bytes.split_to(length as usize))));
            self.in_flight.push_back(Record { round, sequence: self.latest, is_written: false });
            self.head = next;
            self.maybe_freeze();
        } else if self.awaited == round && self.confirmation_in_flight.is_none() {
            self.confirmation_in_flight = Some(round);
        } else {
            return None;
        }
        self.sent = round;
        Some(Request { round, writes })
    }

    /// There is one at a time, and it has only what is durable in the journal.
    pub fn take_checkpoint(&mut self) -> Option<Checkpoint> {
        self.maybe_freeze();
        let (_, position) = self.untaken.take_if(|(sequence, _)| *sequence <= self.durable)?;
        Some(Checkpoint {
            table: Arc::clone(self.layers.frozen.as_ref().expect("a table is frozen")),
            later_table: Arc::clone(&self.layers.active),
            later_sequence: None,
            position,
            released: self.header.extents(self.tail..position.offset),
        })
    }

    /// A table is frozen only between two records.
    fn maybe_freeze(&mut self) {
        let is_due = self.is_checkpoint_requested
            || self.active_bytes() >= self.limits.checkpoint_bytes
            || self.layers.active.len() as u64 >= self.limits.checkpoint_rows;
        if is_due && self.unwritten.is_empty() && self.layers.frozen.is_none() {
            let (frozen, tree) = (Some(Arc::clone(&self.layers.active)), Arc::clone(&self.layers.tree));
            self.layers = Arc::new(Layers { active: Arc::default(), frozen, tree });
            (self.untaken, self.active_from) = (Some((self.latest, self.head)), self.head.offset);
            self.is_checkpoint_requested = false;
        }
    }
}

impl Limits {
    /// What may be waiting for a checkpoint, and one more transaction.
    pub const fn ring_bytes_min(&self) -> u64 {
        CHECKPOINTS_BEHIND_MAX * self.checkpoint_bytes + self.record_bytes_max()
    }

    /// A transaction with the head and the padding of its record.
    const fn record_bytes_max(&self) -> u64 {
        self.transaction_bytes_max + 2 * BLOCK_BYTES
    }
}

impl Round {
    const FIRST: Round = Round(1);
}
