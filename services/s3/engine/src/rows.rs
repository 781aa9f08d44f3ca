//! The tables of an index of the kind `s3store1`.
//!
//! The key of a row is the byte of its table and then its parts, as `row_key` of the journal encodes them. `stored` has the values.
//!
//! Identifiers of buckets, bodies, uploads and sessions, and the sequences of versions, come from one counter.

use crate::stored::{
    AccessKey, Bucket, Configuration, Part, Piece, Scan, Segment, SegmentId, Slices, State, StateExtension,
    StoredAnswer, Summary, Taken, Trash, Upload, Version,
};
use std::cmp::Reverse;
use std::marker::PhantomData;

pub(crate) struct Table<K, V>(pub u8, PhantomData<(K, V)>);

/// The bucket, the key, and the sequence of a version, the newest first.
pub(crate) type VersionKey = (u64, String, Reverse<u64>);

/// In the format 2 it is empty, so that servers which would ignore policies cannot open the store.
pub(crate) const STATE: Table<(), State> = table(1);
/// Under the number of the format.
pub(crate) const EXTENDED_STATE: Table<u8, (State, StateExtension)> = table(STATE.0);
/// They are the matter of the servers.
pub(crate) const SETTINGS: Table<(), Vec<u8>> = table(2);
pub(crate) const SCAN: Table<(), Scan> = table(3);

/// By their identifiers.
pub(crate) const ACCESS_KEYS: Table<String, AccessKey> = table(10);
/// The identifier of each key, by its name.
pub(crate) const KEY_NAMES: Table<String, String> = table(11);
pub(crate) const BUCKETS: Table<String, Bucket> = table(12);
/// By the bucket and the kind.
pub(crate) const CONFIGURATIONS: Table<(u64, u8), Configuration> = table(13);
/// Only while namespaces have a quota.
pub(crate) const NAMESPACES: Table<String, Taken> = table(14);

/// By the bucket and the key. A listing reads only these, so delete markers cost it nothing.
pub(crate) const CURRENT: Table<(u64, String), Version> = table(20);
pub(crate) const CURRENT_SUMMARIES: Table<(u64, String), Summary> = table(CURRENT.0);
/// Older versions, and all delete markers.
pub(crate) const FORMER: Table<VersionKey, Version> = table(21);
pub(crate) const FORMER_SUMMARIES: Table<VersionKey, Summary> = table(FORMER.0);
/// The sequence of the version `null`, if that is among the former ones.
pub(crate) const FORMER_NULL: Table<(u64, String), u64> = table(22);
/// By the bucket, the key and the identifier.
pub(crate) const UPLOADS: Table<(u64, String, u64), Upload> = table(23);
/// By the upload and the number. They stay when the upload becomes an object.
pub(crate) const PARTS: Table<(u64, u16), Part> = table(24);

/// The data of one PUT or part.
pub(crate) const BODIES: Table<u64, Vec<Piece>> = table(30);
/// The bodies with pieces in each segment.
pub(crate) const OWNERS: Table<(SegmentId, u64), ()> = table(31);
pub(crate) const TRASH: Table<u64, Trash> = table(32);
/// By the body and the position of the piece. Short pieces have one only if they are encrypted, and those from the format 1 never.
pub(crate) const SLICES: Table<(u64, u32), Slices> = table(33);

/// Those that were ever granted. The following tables list them by their states.
pub(crate) const SEGMENTS: Table<SegmentId, Segment> = table(40);
pub(crate) const FREE: Table<SegmentId, ()> = table(41);
/// By the session.
pub(crate) const GRANTED: Table<(u64, SegmentId), ()> = table(42);
/// The sealed ones that are worth compacting, by their weight.
pub(crate) const SPARSE: Table<(u32, SegmentId), ()> = table(43);
pub(crate) const DEAD: Table<SegmentId, ()> = table(44);

/// Whether it has ended.
pub(crate) const SESSIONS: Table<u64, bool> = table(50);
/// By the session and the slot.
pub(crate) const ANSWERS: Table<(u64, u16), StoredAnswer> = table(51);

/// The tables whose keys begin with a bucket, in their order.
pub(crate) const OF_BUCKETS: [u8; 5] = [CONFIGURATIONS.0, CURRENT.0, FORMER.0, FORMER_NULL.0, UPLOADS.0];

const fn table<K, V>(byte: u8) -> Table<K, V> {
    Table(byte, PhantomData)
}
