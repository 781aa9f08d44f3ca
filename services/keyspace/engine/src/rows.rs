//! The rows of a keyspace. Numbers in keys are big-endian, and values are protobuf.
//!
//! | Key | Value |
//! |---|---|
//! | `a`, lease (8), key | nothing: the key ends with this lease |
//! | `c`, revision (8), index (4) | [`Change`] |
//! | `h`, length of the key (4), key, inverted revision (8), inverted index (4) | a former [`Version`] of the key |
//! | `k`, key | its latest [`Version`], which may be a deletion |
//! | `l`, lease (8) | `pb::Lease`; a time of zero: it is being revoked |
//! | `m` | [`State`] |
//! | `r`, name | `pb::Role` |
//! | `s` | the settings, which only the server understands |
//! | `u`, name | [`User`] |
//!
//! Values are only in the changes, whose keys rise. So a checkpoint appends them to the tree, and the rows that it has to
//! change in random places are small.

use bytes::Bytes;
use holdfast_wire_etcd::{Error, pb};
use prost::Message;

use crate::key_range::KeyRange;

pub(crate) const ATTACHMENTS: u8 = b'a';
pub(crate) const CHANGES: u8 = b'c';
pub(crate) const HISTORY: u8 = b'h';
pub(crate) const KEYS: u8 = b'k';
pub(crate) const LEASES: u8 = b'l';
pub(crate) const ROLES: u8 = b'r';
pub(crate) const USERS: u8 = b'u';
pub(crate) const STATE: &[u8] = b"m";
pub(crate) const SETTINGS: &[u8] = b"s";
/// What a version, a lease, a user or a role counts for the quota beside its own bytes.
pub(crate) const ROW_COST: u64 = 96;
/// Further bytes of a key count double: the branches of the tree repeat them, and a deletion, which is never refused, does too.
const SHORT_KEY_BYTES_MAX: usize = 128;

/// `[from, to)` of the keys of rows.
pub(crate) type Span = (Vec<u8>, Vec<u8>);

#[derive(Clone, Copy, PartialEq, Message)]
pub struct State {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// Requests for earlier revisions are refused.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
    /// The changes from this revision on are complete. It follows `compacted` with a delay, for watchers that are behind.
    #[prost(int64, tag = "3")]
    pub swept: i64,
    /// There while rows before `swept` are still being removed.
    #[prost(message, optional, tag = "4")]
    pub(crate) sweep: Option<Sweep>,
    #[prost(uint64, tag = "5")]
    pub used_bytes: u64,
    #[prost(uint64, tag = "6")]
    pub leases: u64,
    #[prost(bool, tag = "7")]
    pub has_authentication: bool,
    /// Rises with every change of users and roles.
    #[prost(uint64, tag = "8")]
    pub auth_revision: u64,
    /// Tokens of an earlier `auth_revision` are void.
    #[prost(uint64, tag = "9")]
    pub(crate) tokens_from: u64,
    #[prost(bool, tag = "10")]
    pub is_importing: bool,
    /// The next automatic compaction goes up to this revision, which was the latest at that time of the wall clock.
    #[prost(int64, tag = "11")]
    pub(crate) marked_revision: i64,
    #[prost(uint64, tag = "12")]
    pub(crate) marked_at_seconds: u64,
    /// Up to this term of its mirror, no other site has given out later revisions. Zero: not known yet.
    #[prost(uint64, tag = "13")]
    pub(crate) mirror_term: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Sweep {
    /// `swept` before this sweep.
    #[prost(int64, tag = "1")]
    pub formerly_swept: i64,
    /// The next change to visit.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint32, tag = "3")]
    pub index: u32,
}

/// A version of a key, without the value.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Version {
    #[prost(int64, tag = "1")]
    pub modified: i64,
    /// Among the changes of that revision.
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(int64, tag = "3")]
    pub created: i64,
    /// Zero: the key was deleted.
    #[prost(int64, tag = "4")]
    pub number: i64,
    #[prost(int64, tag = "5")]
    pub lease: i64,
    #[prost(uint32, tag = "6")]
    pub value_bytes: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(message, required, tag = "2")]
    pub version: Version,
    #[prost(message, optional, tag = "3")]
    pub previous: Option<Version>,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
}

/// A [`Change`] whose value is not copied.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeHead {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(message, required, tag = "2")]
    pub version: Version,
    #[prost(message, optional, tag = "3")]
    pub previous: Option<Version>,
}

/// The rest of a [`Change`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeValue {
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct User {
    #[prost(message, required, tag = "1")]
    pub account: pb::User,
    /// As in [`State`], for a changed password.
    #[prost(uint64, tag = "2")]
    pub tokens_from: u64,
}

impl State {
    pub(crate) fn new() -> State {
        State { revision: 1, auth_revision: 1, ..State::default() }
    }

    /// Whether the space of the history before this revision is free.
    pub fn has_swept(&self, revision: i64) -> bool {
        self.sweep.map_or(self.swept, |sweep| sweep.formerly_swept) >= revision
    }

    pub fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }
}

impl Version {
    pub fn is_deletion(&self) -> bool {
        self.number == 0
    }

    /// What it counts for the quota. The key is in two rows, and with a lease in three.
    pub fn cost(&self, key: &[u8]) -> u64 {
        let key_bytes = key.len() + key.len().saturating_sub(SHORT_KEY_BYTES_MAX);
        (2 + u64::from(self.lease != 0)) * key_bytes as u64 + u64::from(self.value_bytes) + ROW_COST
    }

    pub fn with(&self, key: Bytes, value: Bytes) -> pb::KeyValue {
        pb::KeyValue {
            key,
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.number,
            value,
            lease: self.lease,
        }
    }
}

pub(crate) fn decode<T: Message + Default>(bytes: impl bytes::Buf) -> Result<T, Error> {
    T::decode(bytes).map_err(|_| Error::Damaged)
}

pub(crate) fn row(table: u8, name: &[u8]) -> Vec<u8> {
    [&[table], name].concat()
}

pub(crate) fn change_row(revision: i64, index: u32) -> Vec<u8> {
    [&[CHANGES][..], &revision.to_be_bytes(), &index.to_be_bytes()].concat()
}

pub(crate) fn history_row(key: &[u8], revision: i64, index: u32) -> Vec<u8> {
    let length = (key.len() as u32).to_be_bytes();
    [&[HISTORY][..], &length, key, &(!revision).to_be_bytes(), &(!index).to_be_bytes()].concat()
}

pub(crate) fn lease_row(lease: i64) -> Vec<u8> {
    row(LEASES, &lease.to_be_bytes())
}

pub(crate) fn attachment_row(lease: i64, key: &[u8]) -> Vec<u8> {
    [&[ATTACHMENTS][..], &lease.to_be_bytes(), key].concat()
}

pub(crate) fn span(table: u8, range: &KeyRange) -> Span {
    (row(table, &range.start), range.end.as_ref().map_or_else(|| vec![table + 1], |end| row(table, end)))
}

/// The changes of the revisions `[from, through]`.
pub(crate) fn changes_span(from: i64, through: i64) -> Span {
    (change_row(from, 0), change_row(through, u32::MAX))
}
