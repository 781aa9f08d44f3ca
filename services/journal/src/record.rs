//! A record of the journal: the changes of one or more transactions, padded with zeros to whole blocks.
//!
//! | Offset | Bytes | Field; numbers are little-endian |
//! |--:|--:|---|
//! | 0 | 8 | XXH3 of everything up to the padding, with the salt as the seed |
//! | 8 | 8 | its offset in the endless journal, which distinguishes the laps of the ring |
//! | 16 | 8 | checksum of its predecessor |
//! | 24 | 8 | a random number for each opening |
//! | 32 | 4 | length of the changes |
//! | 36 | | changes: length of the key (4), length of the value (4; all ones: a deletion), key, value |
//!
//! Records land in any order, so a crash may leave one behind a gap. The next opening fills the gap with a record that has
//! another checksum, even for the same changes, and the one behind it does not name that as its predecessor.
//!
//! A record of several writes may be torn. The later writes of a record with the same changes would complete it, and so bring
//! back those behind it. Therefore the next opening erases the first block of a torn record before it writes any other.

use bytes::{Buf as _, BufMut as _, Bytes};
use twox_hash::XxHash3_64;

use crate::bugs;
use crate::header::{BLOCK_BYTES, Header};

pub(crate) const HEAD_BYTES: usize = 36;
/// What a change takes beside its key and its value.
pub(crate) const CHANGE_BYTES: usize = 8;
const DELETION: u32 = u32::MAX;

/// A place between two records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// In the endless journal.
    pub offset: u64,
    /// Of the record before it.
    pub checksum: u64,
}

pub(crate) enum Decoded<'a> {
    Record {
        changes: &'a [u8],
        next: Position,
    },
    Incomplete,
    /// The head of the next record, without all its changes.
    Torn,
    End,
}

pub(crate) fn append_change(changes: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    changes.put_u32_le(key.len() as u32);
    changes.put_u32_le(value.map_or(DELETION, |value| value.len() as u32));
    changes.put_slice(key);
    changes.put_slice(value.unwrap_or_default());
}

/// Takes the first change. `None`: there is no whole one.
pub(crate) fn take_change(changes: &mut &[u8]) -> Option<(Bytes, Option<Bytes>)> {
    let (key_bytes, value_bytes) = (changes.try_get_u32_le().ok()?, changes.try_get_u32_le().ok()?);
    let mut take = |length: u32| changes.split_off(..length as usize).map(Bytes::copy_from_slice);
    Some((take(key_bytes)?, if value_bytes == DELETION { None } else { Some(take(value_bytes)?) }))
}

/// Returns the record, and the position behind it.
pub(crate) fn encode(header: &Header, at: Position, opening: u64, changes: &[u8]) -> (Bytes, Position) {
    let length = padded(changes.len());
    let mut record = Vec::with_capacity(length);
    [0, at.offset, at.checksum, opening].into_iter().for_each(|field| record.put_u64_le(field));
    record.put_u32_le(changes.len() as u32);
    record.put_slice(changes);
    let checksum = XxHash3_64::oneshot_with_seed(header.salt, &record[8..]);
    record[..8].copy_from_slice(&checksum.to_le_bytes());
    record.resize(length, 0);
    (record.into(), Position { offset: at.offset + length as u64, checksum })
}

/// `bytes`: the journal from `at` on.
pub(crate) fn decode<'a>(header: &Header, at: Position, bytes: &'a [u8]) -> Decoded<'a> {
    let Some(mut head) = bytes.get(..HEAD_BYTES) else { return Decoded::Incomplete };
    let [checksum, offset, predecessor, _opening] = std::array::from_fn(|_| head.get_u64_le());
    let changes_bytes = head.get_u32_le() as usize;
    let follows = offset == at.offset && (predecessor == at.checksum || bugs::JOURNAL_GAP_ACCEPTED.is_planted());
    if !follows || padded(changes_bytes) as u64 > header.ring_bytes {
        return Decoded::End;
    }
    let Some(record) = bytes.get(..padded(changes_bytes)) else { return Decoded::Incomplete };
    let record = &record[..HEAD_BYTES + changes_bytes];
    if checksum != XxHash3_64::oneshot_with_seed(header.salt, &record[8..]) {
        return Decoded::Torn;
    }
    let next = Position { offset: offset + padded(changes_bytes) as u64, checksum };
    Decoded::Record { changes: &record[HEAD_BYTES..], next }
}

fn padded(changes_bytes: usize) -> usize {
    (HEAD_BYTES + changes_bytes).next_multiple_of(BLOCK_BYTES as usize)
}
