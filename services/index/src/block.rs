//! [`Block`]: some rows in the order of their keys, which are read and cached together.
//!
//! A row is the length of its key, the length of its value plus one (zero: a deletion), the key and the value. The lengths
//! are varints as in protobuf.

use prost::encoding::{decode_varint, encode_varint};

use crate::error::Error;

/// A key and its value, or `None` for a deletion.
pub(crate) type Row<'a> = (&'a [u8], Option<&'a [u8]>);

/// It has at least one row.
pub(crate) struct Block {
    bytes: Box<[u8]>,
    slots: Box<[Slot]>,
}

struct Slot {
    key_start: u32,
    key_end: u32,
    /// As it is stored.
    value_length: u32,
}

impl Block {
    pub fn decode(bytes: &[u8]) -> Result<Block, Error> {
        let mut slots = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() || slots.is_empty() {
            let key_length = take_length(&mut rest)?;
            let value_length = take_length(&mut rest)?;
            let key_start = (bytes.len() - rest.len()) as u32;
            rest = rest.get(key_length as usize + value_length.saturating_sub(1) as usize..).ok_or(Error::Damaged)?;
            slots.push(Slot { key_start, key_end: key_start + key_length, value_length });
        }
        Ok(Block { bytes: bytes.into(), slots: slots.into() })
    }

    pub fn rows(&self) -> usize {
        self.slots.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.slots)
    }

    pub fn row(&self, number: usize) -> Row<'_> {
        let slot = &self.slots[number];
        let value =
            slot.value_length.checked_sub(1).map(|length| &self.bytes[slot.key_end as usize..][..length as usize]);
        (self.key(slot), value)
    }

    pub fn rows_before(&self, key: &[u8]) -> usize {
        self.slots.partition_point(|slot| self.key(slot) < key)
    }

    fn key(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.key_start as usize..slot.key_end as usize]
    }
}

/// No less than the row takes in a block.
pub(crate) fn row_bytes((key, value): Row<'_>) -> u64 {
    (key.len() + value.map_or(0, <[u8]>::len) + 8) as u64
}

pub(crate) fn append_row(bytes: &mut Vec<u8>, (key, value): Row<'_>) {
    encode_varint(key.len() as u64, bytes);
    encode_varint(value.map_or(0, |value| value.len() as u64 + 1), bytes);
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value.unwrap_or_default());
}

fn take_length(bytes: &mut &[u8]) -> Result<u32, Error> {
    decode_varint(bytes).ok().and_then(|length| length.try_into().ok()).ok_or(Error::Damaged)
}
