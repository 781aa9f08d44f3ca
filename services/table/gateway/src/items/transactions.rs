//! TransactWriteItems and TransactGetItems.

use holdfast_table_engine::{Change, Write, Written};
use holdfast_table_language::{Item, Projection, item_bytes};

use super::expressions::{project, sole_projection};
use super::usage::{Usage, read_units, write_units};
use super::writes::{SeenKeys, Verb, check_write, parse_write};
use crate::context::Context;
use crate::refusal::{Result, invalid};
use crate::reply::{List, Reply};
use crate::resources::Lease;
use crate::tables::names::table_name;
use crate::wire::fields::{Fields, check_length};
use crate::wire::json::Json;
use crate::wire::values::decode_item;

const ACTIONS_MAX: usize = 100;
const BYTES_MAX: usize = 4 << 20;
const TOKEN_LENGTH_MAX: usize = 36;
/// Amazon charges for the preparation and for the commit.
const PHASES: f64 = 2.0;

/// The actions of a transaction. The lists have the order of the request.
#[derive(Default)]
struct Actions<'a> {
    table_names: Vec<&'a str>,
    writes: Vec<Write>,
    /// Only reads have these.
    projections: Vec<Option<Projection>>,
}

impl<'a> Actions<'a> {
    fn parse_writes(entries: &'a [Json<'a>], lease: &Lease) -> Result<Self> {
        let mut actions = Self::default();
        let mut total_bytes = 0;
        for entry in entries {
            let Some((name, fields)) = entry.fields()?.one_of(&["ConditionCheck", "Put", "Update", "Delete"])? else {
                return Err(invalid("TransactItems can only contain one of Check, Put, Update or Delete"));
            };
            let verb = match name {
                "Put" => Verb::Put,
                "Delete" => Verb::Delete,
                "Update" => fields.required("UpdateExpression").map(|_| Verb::Update)?,
                _ => fields.required("ConditionExpression").map(|_| Verb::Check)?,
            };
            actions.table_names.push(table_name(fields)?);
            let (write, bytes) = parse_write(fields, verb, lease)?;
            actions.writes.push(write);
            total_bytes += bytes;
            check_size(total_bytes)?;
        }
        Ok(actions)
    }

    fn parse_reads(entries: &'a [Json<'a>], lease: &Lease) -> Result<Self> {
        let mut actions = Self::default();
        for entry in entries {
            let fields = entry.fields()?.required("Get")?.fields()?;
            actions.table_names.push(table_name(fields)?);
            let key = decode_item(fields.required("Key")?)?;
            actions.writes.push(Write { returns_old: true, ..Write::new(key, Change::Get) });
            actions.projections.push(sole_projection(fields, lease)?);
        }
        Ok(actions)
    }

    /// Checks the writes against their tables, and hands them to the parts.
    async fn run(&mut self, context: &Context<'_>, token: Option<&str>, usage: &mut Usage) -> Result<Vec<Written>> {
        let mut seen_keys = SeenKeys::default();
        let mut writes = Vec::new();
        for (name, write) in self.table_names.iter().zip(std::mem::take(&mut self.writes)) {
            let table = context.table(name).await?;
            check_write(&table.definition, &write)?;
            if !seen_keys.insert(&table.definition, &write.item) {
                return Err(invalid("Transaction request cannot include multiple operations on one item"));
            }
            usage.add_collection(&table.definition, &write.item);
            writes.push((table, write));
        }
        Ok(context.client.transact(&context.caller, writes, token).await?)
    }
}

pub async fn write(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let mut usage = Usage::new(fields)?;
    let entries = fields.required_list("TransactItems", 1..=ACTIONS_MAX)?;
    let token = fields.text("ClientRequestToken")?;
    if let Some(token) = token {
        check_length("ClientRequestToken", token, 1..=TOKEN_LENGTH_MAX)?;
    }
    let mut actions = context.work_on_body(|| Actions::parse_writes(entries, context.lease)).await?;
    let outcomes = actions.run(context, token, &mut usage).await?;
    for (name, outcome) in actions.table_names.iter().zip(outcomes) {
        usage.add_units(name, PHASES * write_units(outcome.bytes));
    }
    Ok(usage.reply_for_many(Some("WriteCapacityUnits")).finish())
}

pub async fn get(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let mut usage = Usage::new(fields)?;
    let entries = fields.required_list("TransactItems", 1..=ACTIONS_MAX)?;
    let mut actions = context.work_on_body(|| Actions::parse_reads(entries, context.lease)).await?;
    let outcomes = actions.run(context, None, &mut usage).await?;
    // Only an absent item is empty, since every other has its key.
    let items: Vec<Item> = outcomes.into_iter().map(|outcome| outcome.old.unwrap_or_default()).collect();
    let encode = |items: Vec<Item>| {
        check_size(items.iter().map(item_bytes).sum())?;
        let mut responses = List::default();
        for ((name, projection), item) in actions.table_names.iter().zip(&actions.projections).zip(items) {
            usage.add_units(name, PHASES * read_units(item_bytes(&item), true));
            let item = (!item.is_empty()).then(|| project(projection.as_ref(), item));
            context.lease.charge(responses.push_object(Reply::default().with_item("Item", item.as_ref())))?;
        }
        Ok(usage.reply_for_many(Some("ReadCapacityUnits")).with_list("Responses", responses).finish())
    };
    context.work_on_items(items, 1, encode).await
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > BYTES_MAX {
        return Err(invalid("Transaction request cannot be larger than 4 MB"));
    }
    Ok(())
}
