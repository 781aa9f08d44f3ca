//! The parameters of one write, which are the same alone and in a transaction.

use std::collections::HashSet;

use holdfast_table_engine::{Change, Write};
use holdfast_table_language::{Definition, Item, item_bytes};

use super::expressions::Expressions;
use crate::refusal::Result;
use crate::resources::Lease;
use crate::wire::fields::Fields;
use crate::wire::values::decode_item;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Put,
    Update,
    Delete,
    Check,
}

/// The items that a batch or transaction has named so far, by table and key.
#[derive(Default)]
pub struct SeenKeys(HashSet<(String, Item)>);

impl SeenKeys {
    /// Returns whether the item is new.
    pub fn insert(&mut self, table: &Definition, item: &Item) -> bool {
        self.0.insert((table.name.clone(), table.keys.key_of(item)))
    }
}

/// Returns the write, and the size of its item and values.
pub fn parse_write(fields: Fields<'_>, verb: Verb, lease: &Lease) -> Result<(Write, usize)> {
    let item = decode_item(fields.required(if verb == Verb::Put { "Item" } else { "Key" })?)?;
    let on_failure = fields.choice("ReturnValuesOnConditionCheckFailure", &["ALL_OLD", "NONE"])?;
    let mut expressions = Expressions::new(fields)?;
    let change = match verb {
        Verb::Put => Change::Put,
        Verb::Update => Change::Update(expressions.update()?),
        Verb::Delete => Change::Delete,
        Verb::Check => Change::Check,
    };
    let condition = expressions.condition("ConditionExpression", "Expected")?;
    let bytes = item_bytes(&item) + expressions.finish(lease)?;
    Ok((Write { condition, returns_old_on_failure: on_failure == Some("ALL_OLD"), ..Write::new(item, change) }, bytes))
}

/// Checks what can be known without the stored item, so that a bad entry refuses a batch before any of it is written.
pub fn check_write(table: &Definition, write: &Write) -> Result<()> {
    if matches!(write.change, Change::Put) {
        return Ok(table.check_item(&write.item, None)?);
    }
    table.keys.check_key(&write.item)?;
    if let Change::Update(update) = &write.change {
        update.check_keys(&table.keys)?;
    }
    Ok(())
}
