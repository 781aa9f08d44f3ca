//! The rows of an index of the kind `tables01`.
//!
//! The key of a row is the byte of its family and then its parts, as `row_key` of the journal encodes them. Tables, indexes and
//! settings of expiry get their identifiers from one counter, and none is used again.

use std::marker::PhantomData;

use holdfast_service_journal::row_key::{Encode, Span};

use crate::access::AccessKey;
use crate::encoding::{Blob, PackedItem};
use crate::position::Position;
use crate::ranges::Ranges;
use crate::stored::{Channel, Expiring, IndexRow, Lock, OpenTransaction, Slot, State, Tally};
use crate::table::Table;

/// Rows with one type of key and one type of value.
pub(crate) struct Family<K, V>(pub u8, PhantomData<(K, V)>);

pub(crate) const STATE: Family<(), State> = family(1);

/// This and the next three are the catalogue, which every part has. Only servers interpret the settings.
pub(crate) const SETTINGS: Family<(), Vec<u8>> = family(2);
/// By their identifiers.
pub(crate) const KEYS: Family<String, AccessKey> = family(3);
pub(crate) const TABLES: Family<u64, Table> = family(4);
pub(crate) const TABLE_NAMES: Family<String, u64> = family(5);

/// Absent until they differ from those that the space began with.
pub(crate) const RANGES: Family<u64, Ranges> = family(10);
pub(crate) const TALLIES: Family<u64, Tally> = family(11);
/// What was removed from the catalogue, and the position from which it may still have rows.
pub(crate) const TRASH: Family<u64, Position> = family(12);
/// The tables of which this part may have a range with an outdated version.
pub(crate) const UNFILLED: Family<u64, ()> = family(13);
pub(crate) const EXPIRING: Family<u64, Expiring> = family(14);

/// The rows of any of the next three.
pub(crate) const DATA: Family<(u64, Position), ()> = family(20);
pub(crate) const ITEMS: Family<(u64, Position), PackedItem> = family(DATA.0);
pub(crate) const INDEX_ROWS: Family<(u64, Position), IndexRow> = family(DATA.0);
/// In a local index, the position of the item. For expiry it is empty: the key has the second and then that position.
pub(crate) const LOCAL_ROWS: Family<(u64, Position), Position> = family(DATA.0);
pub(crate) const LOCKS: Family<(u64, Position), Lock> = family(21);

/// By the other part.
pub(crate) const CHANNELS: Family<u8, Channel> = family(30);
/// An encoded envelope, by its receiver and its number.
pub(crate) const OUTBOX: Family<(u8, u64), Blob> = family(31);

pub(crate) const SESSIONS: Family<u64, ()> = family(40);
pub(crate) const SLOTS: Family<(u64, u16), Slot> = family(41);
/// Those that this part coordinates, until it has decided them.
pub(crate) const TRANSACTIONS: Family<u64, OpenTransaction> = family(42);
/// The bytes of the long answers in the slots of each session that has any.
pub(crate) const LONG_ANSWERS: Family<u64, u64> = family(43);

impl<K: Encode, V> Family<K, V> {
    /// The same rows, whose values are not decoded.
    pub fn keys(&self) -> Family<K, ()> {
        family(self.0)
    }

    /// The keys `[from, to)` of the rows of the span.
    pub fn bounds(&self, span: &Span) -> (Vec<u8>, Vec<u8>) {
        let to = span.to.as_ref().map_or_else(|| vec![self.0 + 1], |to| (self.0, to).to_bytes());
        ((self.0, &span.from).to_bytes(), to)
    }

    pub fn row_key(&self, key: &K) -> Vec<u8> {
        (self.0, key).to_bytes()
    }
}

const fn family<K, V>(byte: u8) -> Family<K, V> {
    Family(byte, PhantomData)
}
