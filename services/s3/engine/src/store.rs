//! [`Store`]: the rows during one call, as typed tables.

use std::ops::ControlFlow;

use holdfast_service_journal::{Changes, Rows, Transaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Result, damaged};
use crate::row_key::{Decode, Encode, Span};
use crate::rows::{STATE, Table};
use crate::stored::{Millis, State, decode, encode};

/// What a row takes in a page of the tree, beside its key and its value.
const ROW_BYTES: u64 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// The wall clock.
    pub now: Millis,
    /// The time by which objects expire and locks end. See [`crate::lifecycle::advance_date`].
    pub date: Millis,
    /// Another one for each call, so that a restored store gives out no identifier again.
    pub random: u64,
    pub index_quota_bytes: u64,
    /// The disks of the index have space only for deletions.
    pub is_index_on_full_disks: bool,
    /// The disks of the index or of a data volume are full.
    pub is_any_part_on_full_disks: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Caller {
    Anonymous,
    /// The request was signed with the access key of this identifier.
    Key(String),
    /// It has all rights, except to remove what is locked.
    Server,
}

/// What a call does.
pub trait Run {
    type Answer: Serialize + DeserializeOwned;

    /// # Errors
    /// The call is refused. Its changes are undone.
    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer>;
}

pub struct Store<'a> {
    rows: Transaction<'a>,
    pub(crate) context: Context,
    pub(crate) caller: &'a Caller,
    /// That of the gateway, in a change.
    pub(crate) session: Option<u64>,
    pub(crate) state: State,
}

impl<'a> Store<'a> {
    pub(crate) fn open(rows: &'a dyn Rows, context: Context, caller: &'a Caller) -> Result<Store<'a>> {
        let mut store = Store { rows: Transaction::new(rows), context, caller, session: None, state: State::default() };
        store.state = store.get(STATE, &())?.unwrap_or_default();
        Ok(store)
    }

    /// For new versions and uploads. A clock that was set back does not make them old.
    pub(crate) fn now(&self) -> Millis {
        self.context.now.max(self.context.date)
    }

    pub(crate) fn changed_bytes(&self) -> u64 {
        self.rows.bytes()
    }

    pub(crate) fn get<K, V: DeserializeOwned>(&self, table: Table<K, V>, key: &impl Encode) -> Result<Option<V>> {
        self.rows.get(&(table.0, key).to_bytes())?.map(|value| decode_row(table.0, &value)).transpose()
    }

    /// The first `limit` rows of the span.
    pub(crate) fn range<K: Decode, V: DeserializeOwned>(
        &self,
        table: Table<K, V>,
        span: &Span,
        limit: usize,
    ) -> Result<Vec<(K, V)>> {
        let mut rows = Vec::new();
        if limit > 0 {
            self.visit_while(table, span, |key, value| {
                rows.push((key, value));
                Ok(rows.len() < limit)
            })?;
        }
        Ok(rows)
    }

    pub(crate) fn first<K: Decode, V: DeserializeOwned>(
        &self,
        table: Table<K, V>,
        span: &Span,
    ) -> Result<Option<(K, V)>> {
        Ok(self.range(table, span, 1)?.pop())
    }

    pub(crate) fn visit_while<K: Decode, V: DeserializeOwned>(
        &self,
        table: Table<K, V>,
        span: &Span,
        mut visit: impl FnMut(K, V) -> Result<bool>,
    ) -> Result<()> {
        let table = table.0;
        let from = [&[table][..], &span.from].concat();
        let to = span.to.as_ref().map_or_else(|| vec![table + 1], |to| [&[table][..], to].concat());
        let mut outcome = Ok(true);
        self.rows.scan(&from, &to, &mut |key, value| {
            let key = K::take_from(&mut &key[1..]).ok_or_else(|| damaged(format_args!("a key of table {table}")));
            outcome = key.and_then(|key| visit(key, decode_row(table, value)?));
            if outcome == Ok(true) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome.map(drop)
    }

    /// What [`State::index_bytes`] has to be.
    pub(crate) fn count_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        self.rows.scan(&[STATE.0 + 1], &[u8::MAX], &mut |key, value| {
            bytes += row_bytes(key, value);
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }

    pub(crate) fn put<K, V: Serialize>(&mut self, table: Table<K, V>, key: &impl Encode, value: &V) -> Result<()> {
        let (key, value) = ((table.0, key).to_bytes(), encode(value));
        self.uncount(&key)?;
        self.state.index_bytes += row_bytes(&key, &value);
        self.rows.put(key, value);
        Ok(())
    }

    pub(crate) fn delete<K, V>(&mut self, table: Table<K, V>, key: &impl Encode) -> Result<()> {
        let key = (table.0, key).to_bytes();
        if self.uncount(&key)? {
            self.rows.delete(key);
        }
        Ok(())
    }

    pub(crate) fn new_id(&mut self) -> u64 {
        self.state.last_id += 1;
        self.state.last_id
    }

    /// Has the state stored even if no row changes.
    pub(crate) fn save_state(&mut self) {
        self.state.date = self.state.date.max(self.context.date);
        self.rows.put(vec![STATE.0], encode(&self.state));
    }

    pub(crate) fn finish(mut self) -> Changes {
        debug_assert!(
            self.state.data_volumes.iter().all(|space| space.free <= space.segments),
            "no segment may be freed twice"
        );
        if self.changed_bytes() > 0 {
            self.save_state();
        }
        self.rows.finish()
    }

    /// Returns whether the row exists.
    fn uncount(&mut self, key: &[u8]) -> Result<bool> {
        let Some(former) = self.rows.get(key)? else { return Ok(false) };
        reduce(&mut self.state.index_bytes, row_bytes(key, &former));
        Ok(true)
    }
}

/// Outside of tests a wrong count stops at zero, so that deletions go on, and `holdfast s3 check` reports it.
pub(crate) fn reduce(count: &mut u64, by: u64) {
    debug_assert!(by <= *count, "only what was counted may be freed");
    *count = count.saturating_sub(by);
}

fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    ROW_BYTES + (key.len() + value.len()) as u64
}

fn decode_row<V: DeserializeOwned>(table: u8, value: &[u8]) -> Result<V> {
    decode(value).ok_or_else(|| damaged(format_args!("a row of table {table}")))
}
