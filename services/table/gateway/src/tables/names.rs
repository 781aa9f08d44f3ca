//! The names and ARNs of tables and indexes. A store is one account in every region, so an ARN may name any of these.

use crate::refusal::Result;
use crate::wire::fields::{Fields, check_length, violation};

/// For tables, indexes, and the attributes that a definition names.
pub const NAME_LENGTH_MAX: usize = 255;
const ARN_BYTES_MAX: usize = 1024;

pub fn table_name(fields: Fields<'_>) -> Result<&str> {
    name_or_arn(fields.required("TableName")?.text()?)
}

pub fn index_name(fields: Fields<'_>) -> Result<&str> {
    check_name("IndexName", fields.required("IndexName")?.text()?)
}

/// The name of the table that `text` stands for.
pub fn name_or_arn(text: &str) -> Result<&str> {
    check_name("TableName", name_in_arn(text).unwrap_or(text))
}

pub fn check_name<'a>(parameter: &str, name: &'a str) -> Result<&'a str> {
    check_length(parameter, name, 3..=NAME_LENGTH_MAX)?;
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-')) {
        return Err(violation(parameter, name, "satisfy regular expression pattern: [a-zA-Z0-9_.-]+"));
    }
    Ok(name)
}

pub fn arn(region: &str, table_name: &str) -> String {
    format!("arn:aws:dynamodb:{region}:000000000000:table/{table_name}")
}

pub fn name_in_arn(arn: &str) -> Option<&str> {
    match arn.strip_prefix("arn:")?.splitn(5, ':').collect::<Vec<_>>()[..] {
        [_, "dynamodb", _, _, resource] if arn.len() <= ARN_BYTES_MAX => resource.strip_prefix("table/"),
        _ => None,
    }
}

/// The member of a request or response that lists the indexes of one kind.
pub fn index_list(is_global: bool) -> &'static str {
    if is_global { "GlobalSecondaryIndexes" } else { "LocalSecondaryIndexes" }
}
