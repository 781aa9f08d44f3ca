//! The tokens by which clients make a transaction take effect once. Each is an item of a hidden table, which its transaction
//! writes like any other, and which expires.

use holdfast_table_language::{Definition, Item, KeyAttribute, KeySchema, KeyType, Number, Value};
use serde::Serialize;

use crate::bugs;
use crate::encoding::{PackedItem, encode, hash};
use crate::error::{Error, Refusal, Reply};
use crate::messages::{Row, Shipment};
use crate::part::Part;
use crate::rows::TALLIES;
use crate::stored::Intent;
use crate::write::{Change, Write};

/// No client can give a table this name.
pub const TOKEN_TABLE: &str = "";
/// As at Amazon.
const TOKEN_SECONDS: u64 = 600;
/// The names of its attributes are short, since a busy store has millions of tokens.
const TOKEN: &str = "t";
const REQUEST_HASH: &str = "h";
const EXPIRY: &str = "e";

impl Part<'_> {
    /// The item that a commit stores. Refuses a token that is known.
    pub(crate) fn new_token(&self, space_id: u64, stored: Option<&Item>, requested: &Item) -> Reply<Item> {
        let now = Number::from(self.second_of_expiry() as i64);
        let is_valid = |token: &Item| matches!(token.get(EXPIRY), Some(Value::Number(expiry)) if *expiry > now);
        match stored.filter(|token| is_valid(token) && !bugs::TABLES_TOKEN_FORGOTTEN.is_planted()) {
            Some(stored) if stored.get(REQUEST_HASH) == requested.get(REQUEST_HASH) => return Err(Refusal::Committed),
            Some(_) => return Err(Error::TokenMismatch.into()),
            None => self.check_room_for_token(space_id)?,
        }
        let mut item = requested.clone();
        item.insert(EXPIRY.into(), Value::Number(Number::from(self.expiry_of_new_token() as i64)));
        Ok(item)
    }

    /// SDKs also give a token to a transaction that only deletes, so tokens have some space however full the part is.
    fn check_room_for_token(&self, space_id: u64) -> Reply<()> {
        let Err(refusal) = self.check_room(false) else { return Ok(()) };
        let tokens = self.get(TALLIES, &space_id)?.unwrap_or_default().size;
        if tokens.weight() < self.context.room.token_bytes_min() { Ok(()) } else { Err(refusal) }
    }

    /// The dates of two parts may differ, so tokens travel with the time of the clock.
    pub(crate) fn export_tokens(&self, shipment: &mut Shipment) -> Reply<()> {
        let lag_seconds = self.context.now_ms.saturating_sub(self.context.date_ms) / 1000;
        change_expiries(shipment, |expiry| expiry + lag_seconds)
    }

    pub(crate) fn import_tokens(&self, shipment: &mut Shipment) -> Reply<()> {
        change_expiries(shipment, |expiry| expiry.min(self.expiry_of_new_token()))
    }

    /// A date that lags, as after a restore, advances twice as fast.
    fn expiry_of_new_token(&self) -> u64 {
        self.context.now_ms.min(self.context.date_ms + TOKEN_SECONDS * 1000).div_ceil(1000) + TOKEN_SECONDS
    }
}

fn change_expiries(shipment: &mut Shipment, change: impl Fn(u64) -> u64) -> Reply<()> {
    let stored_tokens = shipment.rows.iter_mut().filter_map(|(_, row)| match row {
        Row::Item(item) => Some(item),
        Row::Index(_) => None,
    });
    let prepared_tokens = shipment.locks.iter_mut().filter_map(|(_, lock)| match &mut lock.intent {
        Intent::Replace { item, .. } => item.as_mut(),
        Intent::Keep => None,
    });
    for packed in stored_tokens.chain(prepared_tokens) {
        let mut token = packed.unpack()?;
        if let Some(Value::Number(expiry)) = token.get_mut(EXPIRY) {
            *expiry = Number::from(change(expiry.to_seconds().unwrap_or(0)) as i64);
        }
        *packed = PackedItem::new(&token);
    }
    Ok(())
}

/// The further write of a transaction with this token and this content.
pub fn token_write(token: &str, request: &impl Serialize) -> Write {
    let request_hash = Value::Binary(hash(0, &encode(request)).to_be_bytes().to_vec());
    let item = Item::from([(TOKEN.into(), Value::String(token.into())), (REQUEST_HASH.into(), request_hash)]);
    Write::new(item, Change::Put)
}

pub(crate) fn token_table() -> Definition {
    Definition {
        name: TOKEN_TABLE.into(),
        keys: KeySchema { partition: KeyAttribute { name: TOKEN.into(), kind: KeyType::String }, sort: None },
        indexes: Vec::new(),
        expiry_attribute: Some(EXPIRY.into()),
        is_protected: true,
        notes: String::new(),
    }
}
