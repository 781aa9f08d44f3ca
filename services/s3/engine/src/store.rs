//! [`Store`]: the rows during one call, as typed tables.

use std::ops::ControlFlow;

use holdfast_service_journal::row_key::{Decode, Encode, Span};
use holdfast_service_journal::{Changes, Rows, Transaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result, damaged};
use crate::origin::{Caller, Circumstances};
use crate::rows::{CURRENT, EXTENDED_STATE, FORMER, OF_BUCKETS, STATE, Table, UPLOADS};
use crate::stored::{Limits, Millis, State, StateExtension, Summary, Upload, decode, encode};

/// What a row takes in a page of the tree, beside its key and its value.
const ROW_BYTES: u64 = 8;
/// About what the rows of a short body take, and those of a part with its body. They are a part of the format.
const BODY_ROW_BYTES: u64 = 64;
const PART_ROW_BYTES: u64 = 144;
const FORMAT: u8 = 2;

#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// The wall clock.
    pub now: Millis,
    /// The time by which objects expire and locks end. See [`holdfast_service_journal::advance_date`].
    pub date: Millis,
    /// Another one for each call, so that a restored store gives out no identifier again.
    pub random: u64,
    pub index_quota_bytes: u64,
    /// The disks of the index have space only for deletions.
    pub is_index_on_full_disks: bool,
    /// The disks of the index or of a data volume are full.
    pub is_any_part_on_full_disks: bool,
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
    pub(crate) circumstances: Option<&'a Circumstances>,
    /// That of the gateway, in a change.
    pub(crate) session: Option<u64>,
    pub(crate) state: State,
    /// `None`: the store has the format 1.
    pub(crate) extension: Option<StateExtension>,
    /// The keys of changed rows of a bucket, each with the bytes that the bucket has yet to count.
    pub(crate) changed_bucket_rows: Vec<(Vec<u8>, i64)>,
}

impl<'a> Store<'a> {
    pub(crate) fn open(
        rows: &'a dyn Rows,
        context: Context,
        caller: &'a Caller,
        circumstances: Option<&'a Circumstances>,
    ) -> Result<Store<'a>> {
        let mut store = Store {
            rows: Transaction::new(rows),
            context,
            caller,
            circumstances,
            session: None,
            state: State::default(),
            extension: None,
            changed_bucket_rows: Vec::new(),
        };
        match store.get(EXTENDED_STATE, &FORMAT)? {
            Some((state, extension)) => {
                store.state = state;
                store.extension = Some(extension);
            }
            None => store.state = store.get(STATE, &())?.unwrap_or_default(),
        }
        Ok(store)
    }

    pub(crate) fn has_format_2(&self) -> bool {
        self.extension.is_some()
    }

    pub(crate) fn limits(&self) -> Limits {
        self.extension.as_ref().map(|extension| extension.limits).unwrap_or_default()
    }

    pub(crate) fn require_format_2(&mut self) -> Result<&mut StateExtension> {
        self.extension.as_mut().ok_or_else(Error::not_updated)
    }

    /// Refuses the gateways that know neither policies, nor ACLs, nor the keys of clients.
    pub(crate) fn require_current_gateway(&self) -> Result<()> {
        if self.circumstances.is_none() && *self.caller != Caller::Server {
            return Err(Error::not_updated());
        }
        Ok(())
    }

    pub(crate) fn begin_format_2(&mut self) {
        self.extension = Some(StateExtension { uncounted_from: Some(String::new()), ..StateExtension::default() });
        self.rows.put(vec![STATE.0], Vec::new());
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

    /// Visits the rows of a bucket from this key on, each with the bytes that the bucket counts for it.
    pub(crate) fn visit_bucket_rows(
        &self,
        bucket: u64,
        from: &[u8],
        mut visit: impl FnMut(&[u8], u64) -> bool,
    ) -> Result<()> {
        let mut goes_on = true;
        for table in OF_BUCKETS {
            let first = (table, bucket).to_bytes().max(from.to_vec());
            let end = (table, bucket + 1).to_bytes();
            if goes_on && first < end {
                self.rows.scan(&first, &end, &mut |key, value| {
                    goes_on = visit(key, charged_bytes(key, value));
                    if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
            }
        }
        Ok(())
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
        let key = (table.0, key).to_bytes();
        self.uncount(&key)?;
        self.add_row(key, encode(value));
        Ok(())
    }

    /// For a row that cannot exist yet, which saves the search for it.
    pub(crate) fn insert<K, V: Serialize>(&mut self, table: Table<K, V>, key: &impl Encode, value: &V) {
        let key = (table.0, key).to_bytes();
        debug_assert!(!matches!(self.rows.get(&key), Ok(Some(_))), "the row must be new");
        self.add_row(key, encode(value));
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
        match &self.extension {
            Some(extension) => self.rows.put(vec![EXTENDED_STATE.0, FORMAT], encode(&(&self.state, extension))),
            None => self.rows.put(vec![STATE.0], encode(&self.state)),
        }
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

    fn add_row(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.state.index_bytes += row_bytes(&key, &value);
        self.note_bucket_row(&key, &value, 1);
        self.rows.put(key, value);
    }

    /// Returns whether the row exists.
    fn uncount(&mut self, key: &[u8]) -> Result<bool> {
        let Some(former) = self.rows.get(key)? else { return Ok(false) };
        reduce(&mut self.state.index_bytes, row_bytes(key, &former));
        self.note_bucket_row(key, &former, -1);
        Ok(true)
    }

    fn note_bucket_row(&mut self, key: &[u8], value: &[u8], sign: i64) {
        if OF_BUCKETS.contains(&key[0]) {
            self.changed_bucket_rows.push((key.to_vec(), sign * charged_bytes(key, value) as i64));
        }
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

/// A row of a bucket also stands for those of its body or parts, whose keys do not name the bucket.
fn charged_bytes(key: &[u8], value: &[u8]) -> u64 {
    let parts = if key[0] == CURRENT.0 || key[0] == FORMER.0 {
        decode(value).and_then(|summary: Summary| summary.object).map(|(_, etag)| etag.parts)
    } else if key[0] == UPLOADS.0 {
        decode(value).map(|upload: Upload| upload.parts)
    } else {
        None
    };
    row_bytes(key, value) + parts.map_or(0, |parts| BODY_ROW_BYTES + u64::from(parts) * PART_ROW_BYTES)
}

fn decode_row<V: DeserializeOwned>(table: u8, value: &[u8]) -> Result<V> {
    decode(value).ok_or_else(|| damaged(format_args!("a row of table {table}")))
}
