//! The ten types of attribute, and their sizes.
//!
//! An item is stored in postcard's encoding, so the order of the variants must not change. Maps and sets are sorted
//! and numbers have one representation, so equal items have equal bytes. These are at most twice [`item_bytes`], plus
//! three, plus two for each attribute whose name has fewer than three bytes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Invalid, Number};

pub const ITEM_BYTES_MAX: usize = 400 << 10;
/// The attributes of an item are its first level.
pub const LEVELS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 65_535;
pub(crate) const TYPE_NAMES: [&str; 10] = ["B", "NULL", "SS", "BOOL", "L", "BS", "N", "NS", "S", "M"];
/// The entries for which a node of the standard library's B-trees has room.
const NODE_ENTRIES: usize = 11;

pub type Item = BTreeMap<String, Value>;

/// A set is never empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Value {
    String(String),
    Number(Number),
    Binary(#[serde(with = "whole_bytes")] Vec<u8>),
    Bool(bool),
    Null,
    List(Vec<Value>),
    Map(Item),
    StringSet(BTreeSet<String>),
    NumberSet(BTreeSet<Number>),
    BinarySet(BTreeSet<Vec<u8>>),
}

impl Value {
    /// The name of the type in the API.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "S",
            Self::Number(_) => "N",
            Self::Binary(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::List(_) => "L",
            Self::Map(_) => "M",
            Self::StringSet(_) => "SS",
            Self::NumberSet(_) => "NS",
            Self::BinarySet(_) => "BS",
        }
    }

    pub fn is_set(&self) -> bool {
        matches!(self, Self::StringSet(_) | Self::NumberSet(_) | Self::BinarySet(_))
    }

    /// Whether values of this type have an order.
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::String(_) | Self::Number(_) | Self::Binary(_))
    }

    /// The content of a string or of a binary value.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::String(text) => Some(text.as_bytes()),
            Self::Binary(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns `None` if the types differ or have no order.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::String(left), Self::String(right)) => Some(left.cmp(right)),
            (Self::Number(left), Self::Number(right)) => Some(left.cmp(right)),
            (Self::Binary(left), Self::Binary(right)) => Some(left.cmp(right)),
            _ => None,
        }
    }

    /// The size as Amazon counts it.
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Number(number) => number.bytes(),
            Self::Binary(bytes) => bytes.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::List(list) => 3 + list.len() + list.iter().map(Self::bytes).sum::<usize>(),
            Self::Map(map) => 3 + map.len() + item_bytes(map),
            Self::StringSet(set) => set.iter().map(|text| text.len().max(1)).sum(),
            Self::NumberSet(set) => set.iter().map(|number| number.bytes()).sum(),
            Self::BinarySet(set) => set.iter().map(|bytes| bytes.len().max(1)).sum(),
        }
    }

    /// An estimate of what the value holds on the heap.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::List(list) => size_of_val(list.as_slice()) + list.iter().map(Self::memory_bytes).sum::<usize>(),
            Self::Map(map) => item_memory_bytes(map),
            set if set.is_set() => tree_bytes::<String>(set.length().unwrap_or(0)) + set.bytes(),
            scalar => scalar.bytes(),
        }
    }

    /// The result of the function `size`.
    pub(crate) fn length(&self) -> Option<usize> {
        match self {
            Self::String(text) => Some(text.chars().count()),
            Self::Binary(bytes) => Some(bytes.len()),
            Self::List(list) => Some(list.len()),
            Self::Map(map) => Some(map.len()),
            Self::StringSet(set) => Some(set.len()),
            Self::NumberSet(set) => Some(set.len()),
            Self::BinarySet(set) => Some(set.len()),
            Self::Number(_) | Self::Bool(_) | Self::Null => None,
        }
    }

    pub(crate) fn fits_levels(&self, levels: usize) -> bool {
        match self {
            _ if levels == 0 => false,
            Self::List(list) => list.iter().all(|value| value.fits_levels(levels - 1)),
            Self::Map(map) => map.values().all(|value| value.fits_levels(levels - 1)),
            _ => true,
        }
    }
}

/// The size of an item as Amazon counts it.
pub fn item_bytes(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.bytes()).sum()
}

/// An estimate of the memory of an item. For many tiny maps it is over a hundred times [`item_bytes`].
pub fn item_memory_bytes(item: &Item) -> usize {
    let content_bytes: usize = item.iter().map(|(name, value)| name.len() + value.memory_bytes()).sum();
    tree_bytes::<(String, Value)>(item.len()) + content_bytes
}

/// Checks the length of the name of an attribute.
pub fn check_attribute_name(name: &str) -> Result<(), Invalid> {
    if name.is_empty() {
        return Err(Invalid::parameter("Empty attribute name"));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(Invalid::parameter("Attribute name is too large, must be less than 65536 bytes"));
    }
    Ok(())
}

/// Nodes are at least half full, except for the root.
fn tree_bytes<Entry>(entries: usize) -> usize {
    if entries == 0 { 0 } else { NODE_ENTRIES.max(2 * entries) * size_of::<Entry>() }
}

/// Copies bytes at once. By default serde visits each one.
mod whole_bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(deserializer).map(<[u8]>::to_vec)
    }
}
