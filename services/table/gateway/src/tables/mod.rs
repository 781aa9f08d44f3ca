//! The operations on tables. They always read the latest catalogue.

mod definition;
mod description;
pub mod expiry;
pub mod fixed;
pub mod names;
mod notes;
mod schema;
pub mod tags;

use std::sync::Arc;

use holdfast_table_engine::{Error, Table};
use holdfast_table_language::Definition;
use holdfast_table_parts::Freshness;
use parking_lot::Mutex;

use self::description::Description;
use self::names::{check_name, table_name};
use crate::context::Context;
use crate::refusal::{Code, Refusal, Result};
use crate::reply::Reply;
use crate::wire::fields::Fields;

const LISTED_TABLES_MAX: i64 = 100;

pub async fn create(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    let definition = context.work_on_body(|| definition::create(name, fields)).await?;
    let table = context.client.create_table(&context.caller, definition).await.map_err(|error| naming(name, error))?;
    let description = Description::new(&table, context.region, Vec::new())?;
    Ok(Reply::default().with_object("TableDescription", description.whole()).finish())
}

pub async fn describe(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let table = latest(context, table_name(fields)?).await?;
    let description = Description::new(&table, context.region, context.client.sizes(&table).await)?;
    Ok(Reply::default().with_object("Table", description.whole()).finish())
}

pub async fn update(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let table = edit(context, table_name(fields)?, |table| definition::update(table, fields)).await?;
    let description = Description::new(&table, context.region, context.client.sizes(&table).await)?;
    Ok(Reply::default().with_object("TableDescription", description.whole()).finish())
}

pub async fn delete(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    let table = context.client.delete_table(&context.caller, name).await.map_err(|error| naming(name, error))?;
    let description = Description::new(&table, context.region, Vec::new())?;
    Ok(Reply::default().with_object("TableDescription", description.summary("DELETING")).finish())
}

pub async fn list(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let limit = fields.integer("Limit", 1..=LISTED_TABLES_MAX)?.unwrap_or(LISTED_TABLES_MAX) as usize;
    let start_name = fields.text("ExclusiveStartTableName")?;
    if let Some(name) = start_name {
        check_name("ExclusiveStartTableName", name)?;
    }
    let mut names = context.client.table_names(&context.caller, start_name.unwrap_or_default(), limit + 1).await?;
    let has_more = names.len() > limit;
    names.truncate(limit);
    let last_name = names.last().filter(|_| has_more);
    Ok(Reply::default().with("TableNames", &names).with_optional("LastEvaluatedTableName", last_name).finish())
}

async fn latest(context: &Context<'_>, name: &str) -> Result<Arc<Table>> {
    context.client.table(&context.caller, name, Freshness::Latest).await.map_err(|error| naming(name, error))
}

/// Changes a definition. `change` runs again if another request has changed the table meanwhile.
async fn edit(
    context: &Context<'_>,
    name: &str,
    change: impl Fn(&mut Definition) -> Result<()> + Sync,
) -> Result<Arc<Table>> {
    // The engine's errors cannot carry every refusal, so this one passes beside them.
    let own_refusal = Mutex::new(None);
    let new_definition = |table: &Table| {
        let mut definition = table.definition.clone();
        match change(&mut definition) {
            Ok(()) => Ok(definition),
            Err(refusal) => Err(Error::Invalid(own_refusal.lock().insert(refusal).message.clone())),
        }
    };
    let result = context.client.update_table(&context.caller, name, new_definition).await;
    result.map_err(|error| own_refusal.into_inner().unwrap_or_else(|| naming(name, error)))
}

/// Unlike the operations on items, those on tables name the table in their errors.
fn naming(name: &str, error: Error) -> Refusal {
    match error {
        Error::NoTable => Code::ResourceNotFound.with(format!("Requested resource not found: Table: {name} not found")),
        Error::TableExists => Code::ResourceInUse.with(format!("Table already exists: {name}")),
        error => error.into(),
    }
}
