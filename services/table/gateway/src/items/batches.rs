//! BatchGetItem and BatchWriteItem. Their entries run at once and succeed or fail one by one.
//!
//! If some succeed, the others are returned as unprocessed. If none does, the request fails with the first error, so a
//! client that repeats the unprocessed entries learns of a lasting cause.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use holdfast_table_engine::{Change, Table, Write};
use holdfast_table_language::{ITEM_BYTES_MAX, Item, Projection, item_bytes};

use super::expressions::{project, sole_projection};
use super::usage::{Usage, read_units, write_units};
use super::writes::{SeenKeys, check_write};
use crate::context::Context;
use crate::refusal::{Refusal, Result, invalid};
use crate::reply::{List, Reply};
use crate::tables::names::name_or_arn;
use crate::wire::fields::{Fields, check_count};
use crate::wire::json::Json;
use crate::wire::values::decode_item;

const WRITES_MAX: usize = 25;
const READS_MAX: usize = 100;
const READ_BYTES_MAX: usize = 16 << 20;
/// No more can be under way than a response has room for.
const CONCURRENT_READS_MAX: usize = READ_BYTES_MAX / ITEM_BYTES_MAX;
const READ_OPTIONS: [&str; 4] =
    ["AttributesToGet", "ConsistentRead", "ProjectionExpression", "ExpressionAttributeNames"];

/// What a batch reads from one table.
struct Source<'a> {
    /// The name or ARN, as the request has it.
    label: &'a str,
    fields: Fields<'a>,
    table: Arc<Table>,
    keys: Vec<Item>,
    projection: Option<Projection>,
    is_consistent: bool,
}

#[derive(Default)]
struct SourceResult {
    items: List,
    /// Positions in the keys of the source.
    processed_keys: BTreeSet<usize>,
}

/// How the entries of a batch have ended.
#[derive(Default)]
struct Tally {
    has_success: bool,
    refusals: Vec<Refusal>,
}

impl<'a> Source<'a> {
    fn parse(context: &Context<'_>, label: &'a str, fields: Fields<'a>, table: Arc<Table>) -> Result<Self> {
        let mut seen_keys = SeenKeys::default();
        let keys: Vec<Item> = fields.required("Keys")?.list()?.iter().map(decode_item).collect::<Result<_>>()?;
        for key in &keys {
            table.definition.keys.check_key(key)?;
            if !seen_keys.insert(&table.definition, key) {
                return Err(duplicates());
            }
        }
        let is_consistent = fields.flag("ConsistentRead")?.unwrap_or(false);
        Ok(Self { label, fields, table, keys, projection: sole_projection(fields, context.lease)?, is_consistent })
    }

    /// The request for the keys that are left, if there are any.
    fn remainder(&self, result: &SourceResult) -> Option<Reply> {
        let mut keys = List::default();
        for position in (0..self.keys.len()).filter(|position| !result.processed_keys.contains(position)) {
            keys.push_item(&self.keys[position]);
        }
        if keys.is_empty() {
            return None;
        }
        let request = Reply::default().with_list("Keys", keys);
        Some(READ_OPTIONS.iter().fold(request, |request, name| request.with_optional(name, self.fields.get(name))))
    }
}

impl Tally {
    fn count<T>(&mut self, result: std::result::Result<T, impl Into<Refusal>>) -> Option<T> {
        self.has_success |= result.is_ok();
        result.map_err(|error| self.refusals.push(error.into())).ok()
    }

    async fn finish(mut self, context: &Context<'_>) -> Result<()> {
        if !self.has_success && !self.refusals.is_empty() {
            // A write whose fate is unknown must not be hidden by an error which says that nothing has happened.
            self.refusals.sort_by_key(|refusal| !refusal.code.status().is_server_error());
            return Err(self.refusals.swap_remove(0));
        }
        if self.refusals.iter().any(Refusal::may_be_outdated) {
            // Some entries have succeeded, which an error would hide.
            let _ = context.refresh_tables().await;
        }
        Ok(())
    }
}

pub async fn get(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let mut usage = Usage::new(fields)?;
    let requests = request_items(fields, "BatchGetItem", READS_MAX, |request| request.fields()?.required("Keys"))?;
    let mut sources = Vec::new();
    for (label, request) in requests {
        let table = context.table(name_or_arn(label)?).await?;
        sources.push(context.work_on_body(|| Source::parse(context, label, request.fields()?, table)).await?);
    }
    let results = read_sources(context, &sources, &mut usage).await?;
    let mut responses = Reply::default();
    let mut unprocessed_keys = Reply::default();
    for (source, result) in sources.iter().zip(results) {
        if let Some(request) = source.remainder(&result) {
            unprocessed_keys = unprocessed_keys.with_object(source.label, request);
        }
        responses = responses.with_list(source.label, result.items);
    }
    Ok(usage
        .reply_for_many(None)
        .with_object("UnprocessedKeys", unprocessed_keys)
        .with_object("Responses", responses)
        .finish())
}

pub async fn write(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let mut usage = Usage::new(fields)?;
    let mut seen_keys = SeenKeys::default();
    let mut entries = Vec::new();
    let mut calls = Vec::new();
    for (label, requests) in request_items(fields, "BatchWriteItem", WRITES_MAX, Ok)? {
        let requests = requests.list()?;
        let writes: Vec<Write> =
            context.work_on_body(|| requests.iter().map(parse_entry).collect::<Result<_>>()).await?;
        let table = context.table(name_or_arn(label)?).await?;
        for (request, write) in requests.iter().zip(writes) {
            check_write(&table.definition, &write)?;
            if !seen_keys.insert(&table.definition, &write.item) {
                return Err(duplicates());
            }
            usage.add_collection(&table.definition, &write.item);
            entries.push((label, request));
            let table = Arc::clone(&table);
            calls.push(async move { context.client.write(&context.caller, &table, write).await });
        }
    }
    let mut tally = Tally::default();
    let mut unprocessed_items: BTreeMap<&str, Vec<&Json<'_>>> = BTreeMap::new();
    let results = join_all(calls).await;
    for ((label, request), result) in entries.into_iter().zip(results) {
        match tally.count(result) {
            Some(outcome) => usage.add_units(label, write_units(outcome.bytes)),
            None => unprocessed_items.entry(label).or_default().push(request),
        }
    }
    tally.finish(context).await?;
    Ok(context.work_on_body(|| usage.reply_for_many(None).with("UnprocessedItems", unprocessed_items).finish()).await)
}

/// The requests by table. `entries_of` finds the list in each, whose lengths are checked.
fn request_items<'a>(
    fields: Fields<'a>,
    operation: &str,
    entries_max: usize,
    entries_of: fn(&'a Json<'a>) -> Result<&'a Json<'a>>,
) -> Result<BTreeMap<&'a str, &'a Json<'a>>> {
    let requests = fields.required("RequestItems")?.fields()?;
    check_count("RequestItems", requests.len(), 1..=entries_max)?;
    let mut total = 0;
    for (label, request) in requests.members() {
        let count = entries_of(request)?.list()?.len();
        check_count(&format!("RequestItems.{}", name_or_arn(label)?), count, 1..=entries_max)?;
        total += count;
    }
    if total > entries_max {
        return Err(invalid(format!("Too many items requested for the {operation} call")));
    }
    Ok(requests.members().collect())
}

async fn read_sources(context: &Context<'_>, sources: &[Source<'_>], usage: &mut Usage) -> Result<Vec<SourceResult>> {
    let mut waiting_reads = Vec::new();
    for (source_index, source) in sources.iter().enumerate() {
        waiting_reads.extend((0..source.keys.len()).map(|key_index| (source_index, key_index)));
    }
    waiting_reads.reverse();
    let mut results: Vec<SourceResult> = sources.iter().map(|_| SourceResult::default()).collect();
    let mut reads = FuturesUnordered::new();
    let mut tally = Tally::default();
    let mut total_bytes = 0;
    loop {
        // After a failure no read begins, or a part that does not answer would be waited for several times.
        while reads.len() < CONCURRENT_READS_MAX
            && tally.refusals.is_empty()
            && let Some((source_index, key_index)) = waiting_reads.pop()
        {
            let Source { table, keys, .. } = &sources[source_index];
            reads.push(async move {
                (source_index, key_index, context.client.get(&context.caller, table, &keys[key_index]).await)
            });
        }
        let Some((source_index, key_index, answer)) = reads.next().await else { break };
        let item = match answer {
            Ok(item) => item,
            Err(error) => {
                tally.refusals.push(error.into());
                continue;
            }
        };
        let bytes = item.as_ref().map_or(0, item_bytes);
        total_bytes += bytes;
        if total_bytes > READ_BYTES_MAX {
            break;
        }
        let source = &sources[source_index];
        let result = &mut results[source_index];
        let encode = |item: Option<Item>| {
            Ok(item.map_or(0, |item| result.items.push_item(&project(source.projection.as_ref(), item))))
        };
        let Some(text_bytes) = tally.count(context.work_on_items(item, 1, encode).await) else { break };
        result.processed_keys.insert(key_index);
        usage.add_units(source.label, read_units(bytes, source.is_consistent));
        // The list is copied once, into the response.
        if context.lease.charge(2 * text_bytes).is_err() {
            break;
        }
    }
    drop(reads);
    tally.finish(context).await?;
    Ok(results)
}

fn parse_entry(request: &Json<'_>) -> Result<Write> {
    match request.fields()?.one_of(&["PutRequest", "DeleteRequest"])? {
        Some(("PutRequest", fields)) => Ok(Write::new(decode_item(fields.required("Item")?)?, Change::Put)),
        Some((_, fields)) => Ok(Write::new(decode_item(fields.required("Key")?)?, Change::Delete)),
        None => Err(invalid("A WriteRequest must contain exactly one of PutRequest and DeleteRequest")),
    }
}

fn duplicates() -> Refusal {
    invalid("Provided list of item keys contains duplicates")
}
