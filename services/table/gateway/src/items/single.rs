//! GetItem, PutItem, UpdateItem and DeleteItem.

use holdfast_table_engine::Change;
use holdfast_table_language::{Item, item_bytes};

use super::expressions::{project, sole_projection};
use super::usage::{Usage, read_units, write_units};
use super::writes::{Verb, check_write, parse_write};
use crate::context::Context;
use crate::refusal::{Result, invalid};
use crate::tables::names::table_name;
use crate::wire::fields::Fields;
use crate::wire::values::decode_item;

const RETURN_VALUES: [&str; 5] = ["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"];

pub async fn get(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    let mut usage = Usage::new(fields)?;
    let is_consistent = fields.flag("ConsistentRead")?.unwrap_or(false);
    let key = context.work_on_body(|| decode_item(fields.required("Key")?)).await?;
    let projection = context.work_on_body(|| sole_projection(fields, context.lease)).await?;
    let table = context.table(name).await?;
    table.definition.keys.check_key(&key)?;
    let item = context.client.get(&context.caller, &table, &key).await?;
    let encode = |item: Option<Item>| {
        usage.add_units(name, read_units(item.as_ref().map_or(0, item_bytes), is_consistent));
        let item = item.map(|item| project(projection.as_ref(), item));
        Ok(usage.reply_for_one(None).with_item("Item", item.as_ref()).finish())
    };
    context.work_on_items(item, 1, encode).await
}

pub async fn put(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    write(context, fields, Verb::Put).await
}

pub async fn update(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    write(context, fields, Verb::Update).await
}

pub async fn delete(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    write(context, fields, Verb::Delete).await
}

async fn write(context: &Context<'_>, fields: Fields<'_>, verb: Verb) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    let mut usage = Usage::new(fields)?;
    let return_values = fields.choice("ReturnValues", &RETURN_VALUES)?.unwrap_or("NONE");
    if verb != Verb::Update && !matches!(return_values, "ALL_OLD" | "NONE") {
        return Err(invalid("ReturnValues can only be ALL_OLD or NONE"));
    }
    let (mut write, _) = context.work_on_body(|| parse_write(fields, verb, context.lease)).await?;
    write.returns_old = return_values.ends_with("_OLD");
    write.returns_new = return_values.ends_with("_NEW");
    let projection = match &write.change {
        Change::Update(update) if return_values.starts_with("UPDATED_") => Some(update.projection()),
        _ => None,
    };
    let table = context.table(name).await?;
    check_write(&table.definition, &write)?;
    usage.add_collection(&table.definition, &write.item);
    let outcome = context.client.write(&context.caller, &table, write).await?;
    usage.add_units(name, write_units(outcome.bytes));
    let item = outcome.old.or(outcome.new);
    let returned_bytes = if item.is_some() { outcome.bytes } else { 0 };
    let encode = || {
        let attributes = item.map(|item| project(projection.as_ref(), item)).filter(|item| !item.is_empty());
        usage.reply_for_one(None).with_item("Attributes", attributes.as_ref()).finish()
    };
    Ok(context.workers.run(returned_bytes, encode).await)
}
