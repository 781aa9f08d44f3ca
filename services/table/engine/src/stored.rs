//! The values of rows, beside tables, ranges, keys and items.

use serde::{Deserialize, Serialize};

use crate::encoding::{Blob, PackedItem};
use crate::position::Position;
use crate::table::Target;
use crate::write::Vote;

/// About what a row takes beyond its item.
const ROW_BYTES: u64 = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub format: u8,
    /// `None`: the volume is empty.
    pub store_id: Option<u64>,
    pub part: u8,
    /// In any other volume, the part is a clone or a restore.
    pub volume: u128,
    pub catalogue: Catalogue,
    pub date_ms: u64,
    /// The keys and values of all other rows.
    pub used_bytes: u64,
    /// What the commits of the locks will send to global indexes.
    pub reserved_bytes: u64,
    pub locks: u64,
    pub last_lock: u64,
    pub last_transaction: u64,
    pub last_session: u64,
    /// How often it has given a range away.
    pub steps: u64,
    pub moved_bytes: u64,
    pub expired_items: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalogue {
    /// Zero: this part does not have it yet.
    pub version: u64,
    pub parts: u8,
    /// Without the table of tokens.
    pub tables: u64,
    pub(crate) definitions_bytes: u64,
    /// Only in part 0.
    pub(crate) last_space_id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub items: u64,
    /// As Amazon counts them.
    pub bytes: u64,
}

/// What a part has of one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub size: Size,
    /// Shows a check whether the space was in use meanwhile.
    pub(crate) changes: u64,
    /// Those of a global index that it has passed on to another owner.
    pub forwarded_updates: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Expiring {
    pub table_id: u64,
    /// No row below it will become due. A scan from the beginning would pass all rows that were deleted lately.
    pub from: Position,
}

/// In the order of their arrival. At rest it has one projection, with the count 1.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexRow(pub Vec<CountedProjection>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CountedProjection {
    pub hash: u64,
    pub count: i64,
    /// There if the count is positive.
    pub projection: Option<PackedItem>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub transaction: TransactionId,
    /// Its place among the locks of this part. Zero: it has come from another one.
    pub number: u64,
    pub intent: Intent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransactionId {
    pub coordinator: u8,
    pub number: u64,
}

/// What a commit does to the item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Intent {
    Keep,
    /// `None` deletes it. The bytes are those of its messages to global indexes, which cannot be refused later.
    Replace {
        item: Option<PackedItem>,
        reserved_bytes: u64,
    },
}

/// Both directions between this part and another one. Messages are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub written: u64,
    /// The messages up to this one are deleted.
    pub acknowledged: u64,
    pub outbox_bytes: u64,
    /// The last message that has removed or replaced an entry of the catalogue.
    pub last_withdrawal: u64,
    pub is_receiver_full: bool,
    /// The last message from the other part.
    pub applied: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Turn {
    pub session: u64,
    pub slot: u16,
    pub number: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slot {
    pub number: u64,
    pub answer: Blob,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OpenTransaction {
    pub turn: Turn,
    pub only_reads: bool,
    /// One for each action.
    pub participants: Vec<Participant>,
    /// Of the items in the votes so far.
    pub total_bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub part: u8,
    pub target: Target,
    pub position: Position,
    pub vote: Option<Vote>,
}

impl Size {
    /// `None` is no item.
    pub(crate) fn of_item(bytes: Option<u64>) -> Size {
        Size { items: u64::from(bytes.is_some()), bytes: bytes.unwrap_or(0) }
    }

    /// What moves even out.
    pub fn weight(self) -> u64 {
        self.bytes + self.items * ROW_BYTES
    }
}

impl std::ops::AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.items += other.items;
        self.bytes += other.bytes;
    }
}

impl IndexRow {
    /// What a reader sees.
    pub fn projection(&self) -> Option<&PackedItem> {
        self.0.iter().rev().find_map(|counted| counted.projection.as_ref())
    }

    pub fn bytes(&self) -> Option<u64> {
        self.projection().map(|projection| projection.bytes)
    }

    pub(crate) fn add(&mut self, mut change: CountedProjection) {
        if let Some(index) = self.0.iter().position(|counted| counted.hash == change.hash) {
            let former = self.0.remove(index);
            change.count += former.count;
            change.projection = change.projection.or(former.projection).filter(|_| change.count > 0);
        }
        if change.count != 0 {
            self.0.push(change);
        }
    }
}

impl Lock {
    pub fn item_bytes(&self) -> u64 {
        if let Intent::Replace { item: Some(item), .. } = &self.intent { item.bytes } else { 0 }
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        if let Intent::Replace { reserved_bytes, .. } = self.intent { reserved_bytes } else { 0 }
    }
}

impl Channel {
    /// Otherwise the sender has to call: it has messages, or waits for the receiver to have room again.
    pub fn is_idle(&self) -> bool {
        self.acknowledged == self.written && !self.is_receiver_full
    }

    pub(crate) fn awaits_withdrawal(&self) -> bool {
        self.acknowledged < self.last_withdrawal
    }
}
