//! The values of rows, calls and answers are in [postcard](https://postcard.jamesmunns.com/wire-format). It has no names, so a
//! new variant of an enum goes to the end, and the fields of a struct never change.

use std::fmt;

use holdfast_table_language::{Item, item_bytes};
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const TYPICAL_BYTES: usize = 128;

/// An item that is stored and passed on without being decoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedItem {
    /// As Amazon counts them.
    pub bytes: u64,
    pub(crate) encoded: Blob,
}

/// Bytes that are copied as a whole. Serde would handle those of a vector one by one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blob(pub Vec<u8>);

struct BlobVisitor;

impl PackedItem {
    pub(crate) fn new(item: &Item) -> PackedItem {
        PackedItem { bytes: item_bytes(item) as u64, encoded: Blob(encode(item)) }
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.encoded.0.len() as u64
    }

    pub(crate) fn hash(&self, seed: u64) -> u64 {
        hash(seed, &self.encoded.0)
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        deserializer.deserialize_bytes(BlobVisitor)
    }
}

impl Visitor<'_> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
        Ok(Blob(bytes.to_vec()))
    }
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(TYPICAL_BYTES);
    postcard::to_extend(value, &mut bytes).expect("all sequences know their lengths");
    bytes
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

pub(crate) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot_with_seed(seed, bytes)
}
