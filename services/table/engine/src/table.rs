//! [`Table`]: an entry of the catalogue.

use holdfast_table_language::{Definition, Item};
use serde::{Deserialize, Serialize};

use crate::encoding::hash;
use crate::error::{Error, Result};
use crate::position::{self, HASH_BYTES, Position};

/// Its methods name an index by its place in the definition, and the table itself by `None`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Table {
    pub definition: Definition,
    pub created_ms: u64,
    /// The version of the catalogue in which it was last changed.
    pub revision: u64,
    pub(crate) space: Space,
    /// One for each index of the definition.
    pub(crate) indexes: Vec<Derivation>,
    pub(crate) expiry: Option<Derivation>,
}

/// The positions of a table or an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Space {
    pub id: u64,
    /// It is random, so it also distinguishes two spaces that have got one identifier before and after a restore.
    pub seed: u64,
    pub initial_parts: u8,
}

/// Rows that are derived from the items of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Derivation {
    pub space: Space,
    /// The ranges with at least this version have them. Zero: they are as old as the table.
    pub version: u64,
    /// Otherwise the index is still being filled.
    pub is_active: bool,
}

/// Names a table or one of its indexes in a call or a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub table_id: u64,
    pub space: Space,
}

impl Table {
    /// It does not reveal the seed, with which a client could choose keys that lie on one part.
    pub fn uuid(&self) -> u128 {
        let half = |number: u64| hash(self.space.seed >> 32, &(self.created_ms ^ number).to_be_bytes());
        u128::from(half(self.space.id)) << 64 | u128::from(half(!self.space.id))
    }

    pub fn is_index_active(&self, index: usize) -> bool {
        self.indexes[index].is_active
    }

    /// The version that a range needs to be in this index.
    pub fn index_version(&self, index: usize) -> u64 {
        self.indexes[index].version
    }

    /// The table itself, and then each index.
    pub fn with_indexes(&self) -> impl Iterator<Item = Option<usize>> + use<> {
        [None].into_iter().chain((0..self.indexes.len()).map(Some))
    }

    pub fn is_local(&self, index: Option<usize>) -> bool {
        index.is_some_and(|index| !self.definition.indexes[index].is_global)
    }

    pub fn target(&self, index: Option<usize>) -> Target {
        Target { table_id: self.space.id, space: index.map_or(self.space, |index| self.indexes[index].space) }
    }

    pub fn has(&self, target: Target) -> bool {
        self.with_indexes().any(|index| self.target(index) == target)
    }

    /// The space whose ranges say which part has a row.
    pub fn owned_space(&self, index: Option<usize>) -> Space {
        if self.is_local(index) { self.space } else { self.target(index).space }
    }

    /// The identifiers under which it has rows.
    pub fn space_ids(&self) -> Vec<u64> {
        [self.space.id].into_iter().chain(self.derivations().map(|derivation| derivation.space.id)).collect()
    }

    /// # Errors
    /// The item lacks a key of the table or the index.
    pub fn position(&self, index: Option<usize>, item: &Item) -> Result<Position> {
        let in_table = position::of_item(self.space.seed, &self.definition.keys, item);
        let position = match index {
            Some(index) => in_table.and_then(|in_table| self.index_position(index, item, &in_table)),
            None => in_table,
        };
        position.ok_or_else(|| Error::Invalid("The provided key element does not match the schema".into()))
    }

    /// `None`: the item is not in the index.
    pub(crate) fn index_position(&self, index: usize, item: &Item, in_table: &Position) -> Option<Position> {
        let seed = self.owned_space(Some(index)).seed;
        let mut position = position::of_item(seed, &self.definition.indexes[index].keys, item)?;
        position.extend_from_slice(&in_table[HASH_BYTES..]);
        Some(position)
    }

    pub(crate) fn derivations(&self) -> impl Iterator<Item = &Derivation> {
        self.indexes.iter().chain(&self.expiry)
    }

    /// A range with this version has all derived rows.
    pub(crate) fn filled_version(&self) -> u64 {
        self.derivations().map(|derivation| derivation.version).max().unwrap_or(0)
    }
}
