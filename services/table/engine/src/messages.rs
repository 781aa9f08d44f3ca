//! What parts send each other. A message is stored in an outbox until it is delivered.

use serde::{Deserialize, Serialize};

use crate::access::AccessKey;
use crate::encoding::PackedItem;
use crate::position::{Interval, Position};
use crate::stored::{IndexRow, Lock, Size, TransactionId};
use crate::table::{Table, Target};
use crate::write::{Vote, Write};

#[derive(Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The message waits until its receiver has this version too.
    pub catalogue_version: u64,
    pub message: Message,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    Catalogue {
        version: u64,
        entry: Entry,
    },
    Shipment(Shipment),
    IndexUpdate(IndexUpdate),
    Prepare {
        transaction: u64,
        actions: Vec<Action>,
    },
    /// One for each action of the `Prepare`.
    Votes {
        transaction: u64,
        votes: Vec<Vote>,
    },
    End(End),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    Parts(u8),
    Settings(Vec<u8>),
    Key(AccessKey),
    KeyDeleted(String),
    Table(Box<Table>),
    TableDeleted(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Shipment {
    pub target: Target,
    /// Each with its version.
    pub ranges: Vec<(Interval, u64)>,
    pub rows: Vec<(Position, Row)>,
    pub locks: Vec<(Position, Lock)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Row {
    Item(PackedItem),
    Index(IndexRow),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexUpdate {
    pub target: Target,
    pub position: Position,
    pub removed_hash: Option<u64>,
    pub added: Option<PackedItem>,
    /// Only the part of the item knows it.
    #[serde(skip)]
    pub grows: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Action {
    pub target: Target,
    pub position: Position,
    /// As far as the gateway knows.
    pub owner: u8,
    pub write: Write,
}

/// The decision, for one item.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct End {
    pub transaction: TransactionId,
    pub target: Target,
    pub position: Position,
    pub commits: bool,
}

impl Row {
    pub(crate) fn bytes(&self) -> Option<u64> {
        match self {
            Row::Item(item) => Some(item.bytes),
            Row::Index(row) => row.bytes(),
        }
    }

    pub(crate) fn weight(&self) -> u64 {
        Size::of_item(self.bytes()).weight()
    }

    /// A row of an index may have several projections for a while.
    pub(crate) fn stored_bytes(&self) -> u64 {
        match self {
            Row::Item(item) => item.stored_bytes(),
            Row::Index(row) => row.0.iter().flat_map(|counted| &counted.projection).map(PackedItem::stored_bytes).sum(),
        }
    }
}

impl IndexUpdate {
    pub fn bytes(&self) -> u64 {
        self.position.len() as u64 + self.added.as_ref().map_or(0, PackedItem::stored_bytes)
    }
}
