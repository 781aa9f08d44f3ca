//! [`Store`]: a keyspace during one request.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{Changes, ReadError, Rows, Transaction};
use holdfast_wire_etcd::{Error, pb};
use prost::Message;

use crate::memory::Effect;
use crate::read_cache::ReadCache;
use crate::rows::{SETTINGS, STATE, Span, State, decode};

/// The most that one request changes: the deletion of about 250,000 keys of 50 bytes.
pub const CHANGES_BYTES_MAX: u64 = 64 << 20;
/// What a key or an event counts in a response beside its own bytes, which is about its size in memory.
pub(crate) const ITEM_BYTES: usize = 100;

/// After an error it has to be dropped, which undoes the request.
pub struct Store<'a> {
    pub(crate) rows: Transaction<'a>,
    pub(crate) context: &'a Context,
    pub(crate) state: State,
    /// Before the request.
    pub(crate) initial: State,
    /// The number of keys that the request has changed.
    pub(crate) changed_keys: u32,
    pub(crate) effects: Vec<Effect>,
    response_bytes: usize,
}

/// What a request needs to know beside the rows.
#[derive(Clone)]
pub struct Context {
    pub caller: Caller,
    /// Without the revision.
    pub header: pb::ResponseHeader,
    pub quota_bytes: u64,
    pub response_bytes_max: usize,
    pub allowance: Arc<dyn Allowance>,
    pub read_cache: Arc<ReadCache>,
}

/// The memory of a request. It is asked while the request grows.
pub trait Allowance: Send + Sync {
    /// Whether the request may have a response and changes of these lengths.
    fn reserve(&self, response_bytes: usize, changes_bytes: usize) -> bool;
}

/// Who asks, as far as the server has verified it. It counts only while authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The server itself, or an administrator of the storage cluster.
    Server,
    Anonymous,
    /// The common name of a certificate.
    Certificate(String),
    Token {
        user: String,
        auth_revision: u64,
    },
    InvalidToken,
}

impl<'a> Store<'a> {
    pub fn open(rows: &'a dyn Rows, context: &'a Context) -> Result<Store<'a>, Error> {
        let state = rows.get(STATE).map_err(unreadable)?.map_or_else(|| Ok(State::new()), decode)?;
        if state.is_importing && context.caller != Caller::Server {
            return Err(Error::Importing);
        }
        let rows = Transaction::new(rows);
        Ok(Store { rows, context, state, initial: state, changed_keys: 0, effects: Vec::new(), response_bytes: 0 })
    }

    pub fn state(&self) -> State {
        self.state
    }

    pub fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { revision: self.state.revision, ..self.context.header })
    }

    pub fn header_response(&self) -> pb::HeaderResponse {
        pb::HeaderResponse { header: self.header() }
    }

    /// A full keyspace refuses what adds keys, leases, users or roles.
    pub fn is_full(&self) -> bool {
        self.initial.used_bytes >= self.context.quota_bytes
    }

    pub fn settings(&self) -> Result<Option<Bytes>, Error> {
        self.rows.get(SETTINGS).map_err(unreadable)
    }

    pub fn set_settings(&mut self, settings: Vec<u8>) {
        self.rows.put(SETTINGS, settings);
    }

    /// The effects are for [`crate::Memory::apply`], once the journal has taken the changes.
    pub fn finish(mut self) -> Result<(Changes, Vec<Effect>), Error> {
        if self.state != self.initial {
            self.assert_invariants();
            self.rows.put(STATE, self.state.encode_to_vec());
        }
        self.check_size()?;
        Ok((self.rows.finish(), self.effects))
    }

    pub(crate) fn get<T: Message + Default>(&self, row: &[u8]) -> Result<Option<T>, Error> {
        self.rows.get(row).map_err(unreadable)?.map(decode).transpose()
    }

    pub(crate) fn prefetch(&self, rows: &[Vec<u8>]) -> Result<(), Error> {
        self.rows.prefetch(rows).map_err(unreadable)
    }

    /// `visit` returns whether to go on.
    pub(crate) fn scan(
        &self,
        (from, to): Span,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut outcome = Ok(true);
        let scanned = self.rows.scan(&from, &to, &mut |row, value| {
            outcome = visit(row, value);
            if matches!(outcome, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(unreadable).and(outcome.map(drop))
    }

    pub(crate) fn check_size(&self) -> Result<(), Error> {
        if self.rows.bytes() > CHANGES_BYTES_MAX {
            return Err(Error::ChangeTooLarge);
        }
        self.check_response(0)
    }

    pub(crate) fn check_space(&self) -> Result<(), Error> {
        if self.is_full() { Err(Error::NoSpace) } else { Ok(()) }
    }

    /// Checks that the response has room for this much more.
    pub(crate) fn check_response(&self, bytes: usize) -> Result<(), Error> {
        let response_bytes = self.response_bytes + bytes;
        if response_bytes > self.context.response_bytes_max {
            return Err(Error::ResponseTooLarge);
        }
        let is_allowed = self.context.allowance.reserve(response_bytes, self.rows.bytes() as usize);
        if is_allowed { Ok(()) } else { Err(Error::NoMemory) }
    }

    pub(crate) fn add_to_response(&mut self, bytes: usize) -> Result<(), Error> {
        self.check_response(bytes)?;
        self.response_bytes += bytes;
        Ok(())
    }

    /// Only in tests and simulations: a panic would end the other keyspaces of the server, and then those of its successor.
    fn assert_invariants(&self) {
        let Store { state, initial, .. } = self;
        if state.is_importing {
            return;
        }
        debug_assert!(state.revision >= initial.revision, "the revision must not fall");
        debug_assert!(state.compacted >= initial.compacted, "compacted history must not return");
        debug_assert!(state.compacted <= state.revision, "only the past may be compacted");
        debug_assert!(state.swept <= state.compacted, "only compacted history may be swept");
        debug_assert!(state.tokens_from <= state.auth_revision, "a new token must be valid");
    }

    pub(crate) fn free(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.state.used_bytes, "only what was counted may be freed");
        self.state.used_bytes = self.state.used_bytes.saturating_sub(bytes);
    }
}

fn unreadable(error: ReadError) -> Error {
    Error::Storage(error.0)
}
