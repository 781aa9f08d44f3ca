//! Operations with fixed answers, which SDKs and tools call on their own.

use serde_json::json;

use super::latest;
use super::names::table_name;
use crate::context::Context;
use crate::refusal::{Code, Result};
use crate::reply::Reply;
use crate::wire::fields::Fields;

pub async fn endpoints(context: &Context<'_>, _: Fields<'_>) -> Result<Vec<u8>> {
    Ok(Reply::default().with("Endpoints", json!([{"Address": context.host, "CachePeriodInMinutes": 1440}])).finish())
}

/// Returns Amazon's default quotas, which limit nothing here.
pub async fn limits(_: &Context<'_>, _: Fields<'_>) -> Result<Vec<u8>> {
    Ok(Reply::default()
        .with("AccountMaxReadCapacityUnits", 80_000)
        .with("AccountMaxWriteCapacityUnits", 80_000)
        .with("TableMaxReadCapacityUnits", 40_000)
        .with("TableMaxWriteCapacityUnits", 40_000)
        .finish())
}

pub async fn backups(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    latest(context, name).await.map_err(|refusal| match refusal.code {
        Code::ResourceNotFound => Code::TableNotFound.with(format!("Table not found: {name}")),
        _ => refusal,
    })?;
    let description = json!({
        "ContinuousBackupsStatus": "DISABLED",
        "PointInTimeRecoveryDescription": {"PointInTimeRecoveryStatus": "DISABLED"},
    });
    Ok(Reply::default().with("ContinuousBackupsDescription", description).finish())
}
