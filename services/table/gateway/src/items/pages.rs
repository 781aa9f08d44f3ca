//! Query and Scan. The parts return a page of items, which is filtered and projected here.

use std::time::Duration;

use holdfast_table_engine::Table;
use holdfast_table_language::{
    Condition, Definition, IndexDefinition, Item, KeyCondition, KeySchema, Projected, Projection, item_bytes,
};
use holdfast_table_parts::{Page, PageRequest, Selection};
use tokio::time::timeout;

use super::expressions::{Expressions, project};
use super::usage::{Usage, read_units};
use crate::context::Context;
use crate::refusal::{Code, Result, invalid, invalid_parameter};
use crate::reply::List;
use crate::resources::Lease;
use crate::tables::names::{index_name, table_name};
use crate::wire::fields::Fields;

const SELECTS: [&str; 4] = ["SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"];
const SEGMENTS_MAX: i64 = 1_000_000;
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// A page that takes longer waits for a silent part, and must not keep out those of the other parts.
const TURN_TIME_MAX: Duration = Duration::from_millis(500);

struct Listing<'a> {
    table_name: &'a str,
    index_name: Option<&'a str>,
    scope: Scope,
    start_key: Option<Item>,
    limit: usize,
    filter: Option<Condition>,
    select: Select,
    projection: Option<Projection>,
    is_consistent: bool,
}

enum Scope {
    Query { condition: Condition, is_forward: bool },
    Scan { segment: u32, segments: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Select {
    All,
    AllProjected,
    Specific,
    Count,
}

/// The table or index that is read.
#[derive(Clone, Copy)]
struct Source<'a> {
    table: &'a Definition,
    index: Option<&'a IndexDefinition>,
}

impl<'a> Listing<'a> {
    fn parse(fields: Fields<'a>, is_query: bool, lease: &Lease) -> Result<Self> {
        let table_name = table_name(fields)?;
        let mut expressions = Expressions::new(fields)?;
        let listing = Self {
            table_name,
            index_name: fields.has("IndexName").then(|| index_name(fields)).transpose()?,
            limit: fields.integer("Limit", 1..=i64::MAX)?.unwrap_or(i64::MAX).min(i32::MAX.into()) as usize,
            select: Select::parse(fields)?,
            start_key: fields.item("ExclusiveStartKey")?,
            scope: if is_query { Scope::of_query(fields, &mut expressions)? } else { Scope::of_scan(fields)? },
            filter: expressions.condition("FilterExpression", if is_query { "QueryFilter" } else { "ScanFilter" })?,
            projection: expressions.projection()?,
            is_consistent: fields.flag("ConsistentRead")?.unwrap_or(false),
        };
        expressions.finish(lease)?;
        Ok(listing)
    }

    /// Finds the position of the index, and checks that it can answer this request.
    fn find_index(&self, table: &Table) -> Result<Option<usize>> {
        let Some(name) = self.index_name else { return Ok(None) };
        let Definition { indexes, keys, .. } = &table.definition;
        let Some(position) = indexes.iter().position(|index| index.name == name) else {
            return Err(invalid(format!("The table does not have the specified index: {name}")));
        };
        let index = &indexes[position];
        if !index.is_global {
            return Ok(Some(position));
        }
        if self.is_consistent {
            return Err(invalid("Consistent reads are not supported on global secondary indexes"));
        }
        if !table.is_index_active(position) {
            return Err(invalid(format!("Cannot read from backfilling global secondary index: {name}")));
        }
        if self.select == Select::All && index.projected != Projected::All {
            return Err(invalid_parameter(format!(
                "Select type ALL_ATTRIBUTES is not supported for global secondary index {name} because its projection \
                 type is not ALL"
            )));
        }
        let mut attributes = self.projection.iter().flat_map(Projection::attributes);
        if let Some(attribute) = attributes.find(|attribute| !index.projects(keys, attribute)) {
            return Err(invalid_parameter(format!("Global secondary index {name} does not project [{attribute}]")));
        }
        Ok(Some(position))
    }

    fn selection(&self, keys: &KeySchema) -> Result<Selection> {
        match self.scope {
            Scope::Scan { segment, segments } => Ok(Selection::Scan { segment, segments }),
            Scope::Query { ref condition, is_forward } => {
                let KeyCondition { partition, sort } = KeyCondition::new(condition, keys)?;
                if let Some(name) = self.filter.iter().flat_map(Condition::attributes).find(|name| keys.contains(name))
                {
                    return Err(invalid(format!(
                        "Filter Expression can only contain non-primary key attributes: Primary key attribute: {name}"
                    )));
                }
                Ok(Selection::Query { partition, sort, is_forward })
            }
        }
    }

    /// Returns the number of items that pass the filter, and what is selected of them.
    fn encode(&self, source: Source<'_>, items: Vec<Item>, lease: &Lease) -> Result<(usize, List)> {
        let mut count = 0;
        let mut list = List::default();
        for mut item in items {
            if let Some(filter) = &self.filter
                && !filter.holds(&item)?
            {
                continue;
            }
            count += 1;
            match (self.select, source.index) {
                (Select::Count, _) => continue,
                (Select::AllProjected, Some(index)) => item.retain(|name, _| index.projects(&source.table.keys, name)),
                _ => {}
            }
            lease.charge(list.push_item(&project(self.projection.as_ref(), item)))?;
        }
        Ok((count, list))
    }
}

impl Scope {
    fn of_query(fields: Fields<'_>, expressions: &mut Expressions<'_>) -> Result<Self> {
        let Some(condition) = expressions.condition("KeyConditionExpression", "KeyConditions")? else {
            return Err(invalid(
                "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
            ));
        };
        Ok(Self::Query { condition, is_forward: fields.flag("ScanIndexForward")?.unwrap_or(true) })
    }

    fn of_scan(fields: Fields<'_>) -> Result<Self> {
        let lacks = |absent_name, present_name| {
            invalid(format!(
                "The {absent_name} parameter is required but was not present in the request when parameter \
                 {present_name} is present"
            ))
        };
        match (fields.integer("Segment", 0..=SEGMENTS_MAX - 1)?, fields.integer("TotalSegments", 1..=SEGMENTS_MAX)?) {
            (None, None) => Ok(Self::Scan { segment: 0, segments: 1 }),
            (None, Some(_)) => Err(lacks("Segment", "TotalSegments")),
            (Some(_), None) => Err(lacks("TotalSegments", "Segment")),
            (Some(segment), Some(segments)) if segment >= segments => Err(invalid(format!(
                "The Segment parameter is zero-based and must be less than parameter TotalSegments: \
                 Segment: {segment} is not less than TotalSegments: {segments}"
            ))),
            (Some(segment), Some(segments)) => Ok(Self::Scan { segment: segment as u32, segments: segments as u32 }),
        }
    }
}

impl Select {
    fn parse(fields: Fields<'_>) -> Result<Self> {
        let projection = ["AttributesToGet", "ProjectionExpression"].into_iter().find(|name| fields.has(name));
        match (fields.choice("Select", &SELECTS)?, projection) {
            (None | Some("SPECIFIC_ATTRIBUTES"), Some(_)) => Ok(Self::Specific),
            (Some(select), Some(parameter)) => {
                Err(invalid(format!("Cannot specify the {parameter} when choosing to get {select}")))
            }
            (Some("SPECIFIC_ATTRIBUTES"), None) => Err(invalid(
                "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES",
            )),
            (Some("COUNT"), None) => Ok(Self::Count),
            (Some("ALL_ATTRIBUTES"), None) => Ok(Self::All),
            (Some(_), None) if !fields.has("IndexName") => {
                Err(invalid("ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName"))
            }
            (_, None) => Ok(Self::AllProjected),
        }
    }
}

impl Source<'_> {
    fn keys(&self) -> &KeySchema {
        self.index.map_or(&self.table.keys, |index| &index.keys)
    }

    /// The keys of the table and of the index, which together give the place of an item.
    fn cursor_of(&self, item: &Item) -> Item {
        let mut cursor = self.table.keys.key_of(item);
        cursor.extend(self.keys().key_of(item));
        cursor
    }

    fn check_cursor(&self, cursor: &Item) -> Result<()> {
        let has_keys = self.table.keys.values(cursor).is_some() && self.keys().values(cursor).is_some();
        if !has_keys || self.cursor_of(cursor).len() != cursor.len() {
            return Err(invalid(
                "The provided starting key is invalid: The provided key element does not match the schema",
            ));
        }
        Ok(())
    }
}

pub async fn query(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    list(context, fields, true).await
}

pub async fn scan(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    list(context, fields, false).await
}

async fn list(context: &Context<'_>, fields: Fields<'_>, is_query: bool) -> Result<Vec<u8>> {
    let mut usage = Usage::new(fields)?;
    let mut listing = context.work_on_body(|| Listing::parse(fields, is_query, context.lease)).await?;
    let table = context.table(listing.table_name).await?;
    let index = listing.find_index(&table)?;
    let source = Source { table: &table.definition, index: index.map(|position| &table.definition.indexes[position]) };
    if let Some(cursor) = &listing.start_key {
        source.check_cursor(cursor)?;
    }
    let selection = listing.selection(source.keys())?;
    let request = PageRequest { index, selection, after: listing.start_key.take(), limit: listing.limit };
    let page = read_in_turn(context, &table, request).await?;
    let cursor = page.items.last().filter(|_| page.is_cut).map(|item| source.cursor_of(item));
    let passes = listing.filter.as_ref().map_or(1, |filter| filter.operands().count());
    let encode = |items: Vec<Item>| {
        usage.add_units(listing.table_name, read_units(items.iter().map(item_bytes).sum(), listing.is_consistent));
        let reply = usage.reply_for_one(source.index).with("ScannedCount", items.len());
        let (count, list) = listing.encode(source, items, context.lease)?;
        let reply = reply.with("Count", count).with_item("LastEvaluatedKey", cursor.as_ref());
        Ok(if listing.select == Select::Count { reply.finish() } else { reply.with_list("Items", list).finish() })
    };
    context.work_on_items(page.items, passes, encode).await
}

async fn read_in_turn(context: &Context<'_>, table: &Table, request: PageRequest) -> Result<Page> {
    let Ok(turn) = timeout(TURN_WAIT_MAX, context.pages.acquire()).await else {
        return Err(Code::Throttling.with("Too many queries and scans are under way: repeat this one"));
    };
    let mut reading = std::pin::pin!(context.client.page(&context.caller, table, request));
    if let Ok(page) = timeout(TURN_TIME_MAX, &mut reading).await {
        return Ok(page?);
    }
    drop(turn);
    Ok(reading.await?)
}
