//! A *position* orders the rows of a table or an index, and decides which part has them.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8 | XXH3-64 of the partition key with the seed of its space, shifted right by one, big-endian |
//! | any | the partition key, and then the sort key, as [`Value::key_bytes`] encodes them |
//! | any | in an index: the keys of the table likewise, since those of an index are not unique |
//!
//! A local index has the seed of its table, so that its rows lie with their items.

use std::ops::Bound;

use holdfast_service_journal::row_key::{Encode, Span, successor};
use holdfast_table_language::{Item, KeySchema, SortCondition, Value};
use serde::{Deserialize, Serialize};

use crate::encoding::hash;

pub(crate) const HASH_BYTES: usize = 8;
/// It is higher than every position, since hashes have 63 bits.
pub(crate) const END: &[u8] = &[0x80];

pub type Position = Vec<u8>;

/// The positions `[from, to)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    pub from: Position,
    pub to: Position,
}

impl Interval {
    pub fn all() -> Interval {
        Interval { from: Vec::new(), to: END.to_vec() }
    }

    /// One of so many equal intervals of hashes.
    pub fn segment(number: u32, segments: u32) -> Interval {
        let border = |number: u32| match number {
            0 => Vec::new(),
            _ if number >= segments => END.to_vec(),
            _ => (((u128::from(number) << 63) / u128::from(segments)) as u64).to_be_bytes().to_vec(),
        };
        Interval { from: border(number), to: border(number.saturating_add(1)) }
    }

    pub fn of_query(seed: u64, partition_key: &Value, sort: Option<&SortCondition>) -> Interval {
        let prefix = of_partition(seed, partition_key);
        let with_key = |value: &Value| [&prefix[..], &value.key_bytes()].concat();
        match sort {
            None => Interval::with_prefix(prefix),
            Some(SortCondition::BeginsWith(value)) => Interval::with_prefix([prefix, value.key_prefix()].concat()),
            Some(SortCondition::Range(lower, upper)) => Interval {
                from: match lower {
                    Bound::Included(value) => with_key(value),
                    Bound::Excluded(value) => behind(&with_key(value)),
                    Bound::Unbounded => prefix.clone(),
                },
                to: match upper {
                    Bound::Included(value) => behind(&with_key(value)),
                    Bound::Excluded(value) => with_key(value),
                    Bound::Unbounded => behind(&prefix),
                },
            },
        }
    }

    pub fn with_prefix(prefix: Position) -> Interval {
        Interval { to: behind(&prefix), from: prefix }
    }

    pub fn is_empty(&self) -> bool {
        self.from >= self.to
    }

    pub fn contains(&self, position: &Position) -> bool {
        self.from <= *position && *position < self.to
    }

    pub fn intersection(&self, other: &Interval) -> Interval {
        Interval { from: (&self.from).max(&other.from).clone(), to: (&self.to).min(&other.to).clone() }
    }

    /// What a scan has left after it has visited the rows of `visited`.
    pub fn rest_after(self, visited: Interval, is_forward: bool) -> Interval {
        if is_forward { Interval { from: visited.to, ..self } } else { Interval { to: visited.from, ..self } }
    }

    /// Widens it to whole partitions.
    pub(crate) fn of_whole_partitions(&self) -> Interval {
        let to = if self.to.len() > HASH_BYTES { behind(hash_of(&self.to)) } else { self.to.clone() };
        Interval { from: hash_of(&self.from).to_vec(), to }
    }

    pub(crate) fn span_in(&self, space_id: u64) -> Span {
        Span { from: (space_id, &self.from).to_bytes(), to: Some((space_id, &self.to).to_bytes()) }
    }
}

/// `None`: the item lacks a valid key.
pub(crate) fn of_item(seed: u64, keys: &KeySchema, item: &Item) -> Option<Position> {
    let (partition_key, sort_key) = keys.values(item)?;
    let mut position = of_partition(seed, partition_key);
    position.extend(sort_key.map(Value::key_bytes).unwrap_or_default());
    Some(position)
}

pub(crate) fn hash_of(position: &[u8]) -> &[u8] {
    &position[..HASH_BYTES.min(position.len())]
}

/// The lowest border above all positions with this prefix.
pub(crate) fn behind(prefix: &[u8]) -> Position {
    successor(prefix.to_vec()).unwrap_or_else(|| END.to_vec())
}

/// The shortest border that is above `lower`, and not above `upper`.
pub(crate) fn border_between(lower: &[u8], upper: &[u8]) -> Position {
    let common_bytes = lower.iter().zip(upper).take_while(|(one, other)| one == other).count();
    upper[..=common_bytes].to_vec()
}

fn of_partition(seed: u64, partition_key: &Value) -> Position {
    let key = partition_key.key_bytes();
    [&(hash(seed, &key) >> 1).to_be_bytes()[..], &key].concat()
}
