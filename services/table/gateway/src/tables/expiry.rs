//! UpdateTimeToLive and DescribeTimeToLive.

use holdfast_table_language::Definition;
use serde_json::json;

use super::names::{NAME_LENGTH_MAX, table_name};
use super::{edit, latest};
use crate::context::Context;
use crate::refusal::{Result, invalid};
use crate::reply::Reply;
use crate::wire::fields::Fields;

pub async fn update(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let name = table_name(fields)?;
    let specification = fields.required("TimeToLiveSpecification")?.fields()?;
    let attribute = specification.required_text("AttributeName", 1..=NAME_LENGTH_MAX)?;
    let is_enabled = specification.required("Enabled")?.flag()?;
    let change = |table: &mut Definition| match &table.expiry_attribute {
        Some(current_name) if current_name != attribute => Err(invalid(format!(
            "TimeToLive is active on a different AttributeName: current AttributeName is {current_name}"
        ))),
        Some(_) if is_enabled => Err(invalid("TimeToLive is already enabled")),
        None if !is_enabled => Err(invalid("TimeToLive is already disabled")),
        _ => {
            table.expiry_attribute = is_enabled.then(|| attribute.to_owned());
            Ok(())
        }
    };
    edit(context, name, change).await?;
    let specification = json!({"AttributeName": attribute, "Enabled": is_enabled});
    Ok(Reply::default().with("TimeToLiveSpecification", specification).finish())
}

pub async fn describe(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let description = match &latest(context, table_name(fields)?).await?.definition.expiry_attribute {
        Some(attribute) => json!({"TimeToLiveStatus": "ENABLED", "AttributeName": attribute}),
        None => json!({"TimeToLiveStatus": "DISABLED"}),
    };
    Ok(Reply::default().with("TimeToLiveDescription", description).finish())
}
