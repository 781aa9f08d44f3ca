//! [`Part`]: the rows of a part during one call.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use holdfast_service_journal::row_key::{Decode, Encode, Span};
use holdfast_service_journal::{Changes, Direction, Rows, Transaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding::{decode, encode};
use crate::error::{Error, Refusal, Reply};
use crate::messages::Message;
use crate::rows::{Family, STATE};
use crate::stored::{State, Turn};

/// A version that adds a field or a variant to what is stored has to raise it first, in all parts.
const FORMAT: u8 = 1;
/// A call that can leave work for later does so once it has changed this much, or handled four times as much.
const BUDGET_BYTES: u64 = 2 << 20;
const STEP_ROWS: usize = 1000;

pub struct Part<'a> {
    rows: Transaction<'a>,
    pub(crate) context: Context,
    pub(crate) state: State,
    stored_state: State,
    /// Of the items that were decoded, and the projections that were made of them.
    handled_bytes: Cell<u64>,
    pub(crate) turn: Option<Turn>,
    /// Messages to this part itself, which are applied at the end of the call.
    pub(crate) own_messages: VecDeque<Message>,
    /// The parts whose outboxes have got a message.
    pub(crate) receivers: BTreeSet<u8>,
    /// See [`crate::Outcome::decisions`].
    pub(crate) decisions: Vec<(Turn, Vec<u8>)>,
}

/// A call.
pub trait Run {
    type Answer: Serialize + DeserializeOwned + Send;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer>;
}

/// What a call depends on beside the rows.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    pub part: u8,
    pub volume: u128,
    /// Differs each time that the volume is opened.
    pub opening: u64,
    pub now_ms: u64,
    /// See [`holdfast_service_journal::advance_date`].
    pub date_ms: u64,
    pub room: Room,
    /// A bit for each part that has taken no message for seconds.
    pub silent_parts: u32,
    /// The number of the last transaction that an earlier opening has begun.
    pub last_inherited_transaction: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub quota_bytes: u64,
    pub are_disks_full: bool,
}

impl Room {
    /// A full part still has a quarter of its quota for the answers, locks and messages of what does not grow.
    fn bytes_max(self) -> u64 {
        self.quota_bytes + self.quota_bytes / 4
    }

    /// Expiry is a way out of a full store, so its rows do not count as growth. Half of the further space stays for clients.
    fn filling_bytes_max(self) -> u64 {
        self.quota_bytes + self.quota_bytes / 8
    }

    /// The weight of the tokens that a part takes however full it is.
    pub(crate) fn token_bytes_min(self) -> u64 {
        self.quota_bytes / 8
    }
}

impl<'a> Part<'a> {
    pub(crate) fn open(rows: &'a dyn Rows, context: Context, turn: Option<Turn>) -> Reply<Part<'a>> {
        let state: State = read(rows, STATE, &())?.unwrap_or(State { format: FORMAT, ..State::default() });
        if state.format != FORMAT {
            return Err(Refusal::Unreadable(format!("the part has the format {}: update this server", state.format)));
        }
        Ok(Part {
            rows: Transaction::new(rows),
            context,
            state,
            stored_state: state,
            handled_bytes: Cell::new(0),
            turn,
            own_messages: VecDeque::new(),
            receivers: BTreeSet::new(),
            decisions: Vec::new(),
        })
    }

    pub(crate) fn is_served(&self) -> bool {
        self.state.store_id.is_some() && self.state.volume == self.context.volume && self.is_own(self.state.part)
    }

    pub(crate) fn is_own(&self, part: u8) -> bool {
        part == self.context.part
    }

    pub(crate) fn is_full(&self) -> bool {
        self.check_room(true).is_err()
    }

    pub(crate) fn check_room(&self, grows: bool) -> Reply<()> {
        let room = self.context.room;
        if grows && room.are_disks_full {
            let message = "the disks of the cluster are full: add a disk, or delete items, volumes or snapshots";
            return Err(Error::Full(message.into()).into());
        }
        let bytes_max = if grows { room.quota_bytes } else { room.bytes_max() };
        if self.taken_bytes() >= bytes_max {
            return Err(full_part(self.context.part));
        }
        Ok(())
    }

    pub(crate) fn has_room_for_filling(&self) -> bool {
        self.taken_bytes() < self.context.room.filling_bytes_max()
    }

    fn taken_bytes(&self) -> u64 {
        self.state.used_bytes + self.state.reserved_bytes
    }

    pub(crate) fn changed_bytes(&self) -> u64 {
        self.rows.bytes()
    }

    pub(crate) fn has_budget(&self) -> bool {
        self.changed_bytes() + self.handled_bytes.get() / 4 < BUDGET_BYTES
    }

    pub(crate) fn count_work(&self, bytes: u64) {
        self.handled_bytes.update(|handled_bytes| handled_bytes + bytes);
    }

    pub(crate) fn get<K: Encode, V: DeserializeOwned>(&self, family: Family<K, V>, key: &K) -> Reply<Option<V>> {
        read(&self.rows, family, key)
    }

    pub(crate) fn prefetch(&self, row_keys: &[Vec<u8>]) -> Reply<()> {
        Ok(self.rows.prefetch(row_keys)?)
    }

    /// Visits rows for as long as `visit` returns true.
    pub(crate) fn scan<K: Decode, V: DeserializeOwned>(
        &self,
        family: Family<K, V>,
        span: &Span,
        direction: Direction,
        mut visit: impl FnMut(K, V) -> Reply<bool>,
    ) -> Reply<()> {
        let (from, to) = family.bounds(span);
        let mut goes_on = Ok(true);
        self.rows.scan_in(direction, &from, &to, &mut |key, value| {
            let row = K::take_from(&mut &key[1..]).zip(decode(value));
            goes_on = row.ok_or_else(|| damaged_row(family.0)).and_then(|(key, value)| visit(key, value));
            if matches!(goes_on, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        goes_on.map(drop)
    }

    /// The first rows of the span, up to the one with which `weight` adds up to `weight_max`.
    pub(crate) fn first_rows<K: Decode, V: DeserializeOwned>(
        &self,
        family: Family<K, V>,
        span: &Span,
        weight_max: u64,
        weight: impl Fn(&K, &V) -> u64,
    ) -> Reply<Vec<(K, V)>> {
        let mut rows = Vec::new();
        let mut total_weight = 0;
        self.scan(family, span, Direction::Forward, |key, value| {
            total_weight += weight(&key, &value);
            rows.push((key, value));
            Ok(total_weight < weight_max)
        })?;
        Ok(rows)
    }

    /// The keys of as many rows as one call should read.
    pub(crate) fn first_keys<K: Decode, V>(&self, family: Family<K, V>, span: &Span) -> Reply<Vec<K>> {
        let (from, to) = family.bounds(span);
        let mut keys = Vec::new();
        let mut bytes = 0;
        self.rows.scan(&from, &to, &mut |key, value| {
            keys.push(K::take_from(&mut &key[1..]).ok_or_else(|| damaged_row(family.0)));
            bytes += (key.len() + value.len()) as u64;
            if keys.len() < STEP_ROWS && bytes < BUDGET_BYTES {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        keys.into_iter().collect()
    }

    pub(crate) fn list<K: Decode, V: DeserializeOwned>(
        &self,
        family: Family<K, V>,
        span: &Span,
        rows_max: u64,
    ) -> Reply<Vec<(K, V)>> {
        self.first_rows(family, span, rows_max, |_, _| 1)
    }

    pub(crate) fn all<K: Decode, V: DeserializeOwned>(&self, family: Family<K, V>) -> Reply<Vec<(K, V)>> {
        self.list(family, &Span::ALL, u64::MAX)
    }

    pub(crate) fn put<K: Encode, V: Serialize>(&mut self, family: Family<K, V>, key: &K, value: &V) -> Reply<()> {
        let row_key = family.row_key(key);
        let value = encode(value);
        self.subtract_row(&row_key)?;
        self.state.used_bytes += (row_key.len() + value.len()) as u64;
        // The table in memory would keep spare capacity without counting it.
        self.rows.put(row_key.into_boxed_slice(), value.into_boxed_slice());
        Ok(())
    }

    pub(crate) fn delete<K: Encode, V>(&mut self, family: Family<K, V>, key: &K) -> Reply<()> {
        let row_key = family.row_key(key);
        if self.subtract_row(&row_key)? {
            self.rows.delete(row_key.into_boxed_slice());
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Changes {
        if self.state != self.stored_state {
            self.state.date_ms = self.context.date_ms;
            self.rows.put(STATE.row_key(&()), encode(&self.state));
        }
        self.rows.finish()
    }

    /// Takes the row out of the used bytes, and returns whether it exists.
    fn subtract_row(&mut self, row_key: &[u8]) -> Reply<bool> {
        let Some(value) = self.rows.get(row_key)? else { return Ok(false) };
        self.state.used_bytes -= (row_key.len() + value.len()) as u64;
        Ok(true)
    }
}

fn full_part(part: u8) -> Refusal {
    Refusal::Error(Error::Full(format!(
        "part {part} of the table store is full: delete items, indexes or tables, raise `size` of the TableStore, or run \
         `holdfast tables set NAME --size SIZE`; the size must exceed the used space of this part times the number of parts"
    )))
}

fn read<K: Encode, V: DeserializeOwned>(rows: &dyn Rows, family: Family<K, V>, key: &K) -> Reply<Option<V>> {
    let value = rows.get(&family.row_key(key))?;
    value.map(|value| decode(&value).ok_or_else(|| damaged_row(family.0))).transpose()
}

fn damaged_row(family: u8) -> Refusal {
    Refusal::damaged(&format!("a row of the family {family}"))
}
