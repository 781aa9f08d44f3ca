//! [`Write`]: what a client asks of one item, and its result. Both are stored in messages and answers.

use holdfast_table_language::{Condition, Item, Update};
use serde::{Deserialize, Serialize};

use crate::encoding::PackedItem;
use crate::error::Reply;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The whole item for [`Change::Put`], and otherwise its key.
    pub item: Item,
    pub change: Change,
    pub condition: Option<Condition>,
    pub returns_old: bool,
    pub returns_new: bool,
    pub returns_old_on_failure: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    Put,
    Update(Update),
    Delete,
    /// Only the condition has to hold.
    Check,
    /// Returns the item as the old one.
    Get,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Written<I = Item> {
    pub old: Option<I>,
    pub new: Option<I>,
    /// Of the larger of both, whether they are returned or not.
    pub bytes: usize,
}

/// A transaction is committed exactly if all its votes are `Ok`.
pub type Vote = Reply<Written<PackedItem>>;

impl Write {
    pub fn new(item: Item, change: Change) -> Write {
        Write { item, change, condition: None, returns_old: false, returns_new: false, returns_old_on_failure: false }
    }
}

impl<I> Default for Written<I> {
    fn default() -> Written<I> {
        Written { old: None, new: None, bytes: 0 }
    }
}

impl Written<PackedItem> {
    /// # Errors
    /// An item is damaged.
    pub fn unpack(self) -> Reply<Written> {
        let unpack = |item: Option<PackedItem>| item.as_ref().map(PackedItem::unpack).transpose();
        Ok(Written { old: unpack(self.old)?, new: unpack(self.new)?, bytes: self.bytes })
    }
}
