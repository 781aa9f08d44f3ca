//! [`Operation`]: the operations that are served, and those that are refused by name.

use futures::future::BoxFuture;

use crate::context::Context;
use crate::items::{batches, pages, single, transactions};
use crate::refusal::{Code, Result};
use crate::tables::{self, expiry, fixed, tags};
use crate::wire::fields::Fields;

const OPERATIONS: [(&str, Handler); 23] = [
    ("PutItem", |context, fields| Box::pin(single::put(context, fields))),
    ("GetItem", |context, fields| Box::pin(single::get(context, fields))),
    ("UpdateItem", |context, fields| Box::pin(single::update(context, fields))),
    ("DeleteItem", |context, fields| Box::pin(single::delete(context, fields))),
    ("Query", |context, fields| Box::pin(pages::query(context, fields))),
    ("Scan", |context, fields| Box::pin(pages::scan(context, fields))),
    ("BatchGetItem", |context, fields| Box::pin(batches::get(context, fields))),
    ("BatchWriteItem", |context, fields| Box::pin(batches::write(context, fields))),
    ("TransactGetItems", |context, fields| Box::pin(transactions::get(context, fields))),
    ("TransactWriteItems", |context, fields| Box::pin(transactions::write(context, fields))),
    ("CreateTable", |context, fields| Box::pin(tables::create(context, fields))),
    ("DescribeTable", |context, fields| Box::pin(tables::describe(context, fields))),
    ("UpdateTable", |context, fields| Box::pin(tables::update(context, fields))),
    ("DeleteTable", |context, fields| Box::pin(tables::delete(context, fields))),
    ("ListTables", |context, fields| Box::pin(tables::list(context, fields))),
    ("DescribeTimeToLive", |context, fields| Box::pin(expiry::describe(context, fields))),
    ("UpdateTimeToLive", |context, fields| Box::pin(expiry::update(context, fields))),
    ("TagResource", |context, fields| Box::pin(tags::add(context, fields))),
    ("UntagResource", |context, fields| Box::pin(tags::remove(context, fields))),
    ("ListTagsOfResource", |context, fields| Box::pin(tags::list(context, fields))),
    ("DescribeContinuousBackups", |context, fields| Box::pin(fixed::backups(context, fields))),
    ("DescribeEndpoints", |context, fields| Box::pin(fixed::endpoints(context, fields))),
    ("DescribeLimits", |context, fields| Box::pin(fixed::limits(context, fields))),
];

/// Words in the names of Amazon's other operations, each with the cause of the refusal. The first match counts.
const REFUSALS: [(&[&str], &str); 9] = [
    (&["Kinesis"], "tables cannot be streamed to Kinesis"),
    (&["Stream", "GetRecords", "GetShardIterator"], "tables have no streams"),
    (&["Execute"], "there is no PartiQL; use the operations on items"),
    (&["Backup", "Restore"], "use Holdfast's snapshots and backups of the whole store"),
    (&["Import", "Export", "Bulk"], "copy items with Scan and BatchWriteItem"),
    (&["GlobalTable"], "there are no global tables; use a mirror of the whole store"),
    (&["ResourcePolicy"], "there are no policies; give each access key the access that it needs"),
    (&["ContributorInsights", "AutoScaling"], "throughput is neither provisioned nor analysed"),
    (&["SearchVectors"], "there are no vector indexes"),
];

/// Returns the body of the response.
type Handler = for<'a> fn(&'a Context<'a>, Fields<'a>) -> BoxFuture<'a, Result<Vec<u8>>>;

pub struct Operation {
    pub name: &'static str,
    handler: Handler,
}

impl Operation {
    /// Finds the operation that the header `x-amz-target` names.
    pub fn of_target(target: &str) -> Result<Self> {
        let (api, requested_name) = target.split_once('.').unwrap_or_default();
        if api == "DynamoDB_20120810"
            && let Some(&(name, handler)) = OPERATIONS.iter().find(|(name, _)| *name == requested_name)
        {
            return Ok(Self { name, handler });
        }
        let message = match REFUSALS.iter().find(|(words, _)| words.iter().any(|word| requested_name.contains(word))) {
            Some((_, cause)) => format!("Holdfast does not support {requested_name}: {cause}"),
            None => format!("X-Amz-Target must name an operation of DynamoDB_20120810, but is '{target}'"),
        };
        Err(Code::UnknownOperation.with(message))
    }

    /// Runs the operation, and once more if it was refused because of an outdated definition of a table.
    pub async fn run(&self, context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
        let answer = (self.handler)(context, fields).await;
        if answer.as_ref().is_err_and(|refusal| refusal.may_be_outdated()) && context.refresh_tables().await? {
            return (self.handler)(context, fields).await;
        }
        answer
    }
}
