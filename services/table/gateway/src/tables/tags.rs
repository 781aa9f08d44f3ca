//! TagResource, UntagResource and ListTagsOfResource. The first two answer with an empty body.

use holdfast_table_language::Definition;
use serde_json::{Value, json};

use super::names::{check_name, name_in_arn};
use super::notes::Notes;
use super::{edit, latest};
use crate::context::Context;
use crate::refusal::{Code, Result, invalid, invalid_parameter};
use crate::reply::Reply;
use crate::wire::fields::{Fields, check_count};
use crate::wire::json::Json;

const TAGS_MAX: usize = 50;
const KEY_LENGTH_MAX: usize = 128;
const VALUE_LENGTH_MAX: usize = 256;
const PUNCTUATION: &str = " +-=._:/@";

pub async fn add(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let tags = fields.required_list("Tags", 1..=TAGS_MAX)?;
    edit_notes(context, fields, |notes| insert(notes, tags)).await
}

pub async fn remove(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let keys = fields.required_list("TagKeys", 1..=usize::MAX)?;
    let remove_keys = |notes: &mut Notes| {
        for key in keys {
            notes.tags.remove(key.text()?);
        }
        Ok(())
    };
    edit_notes(context, fields, remove_keys).await
}

pub async fn list(context: &Context<'_>, fields: Fields<'_>) -> Result<Vec<u8>> {
    let notes = Notes::of(&latest(context, resource_name(fields)?).await?.definition)?;
    let tags: Vec<Value> = notes.tags.iter().map(|(key, value)| json!({"Key": key, "Value": value})).collect();
    Ok(Reply::default().with("Tags", tags).finish())
}

pub(super) fn insert(notes: &mut Notes, tags: &[Json<'_>]) -> Result<()> {
    check_count("Tags", tags.len(), 0..=TAGS_MAX)?;
    for tag in tags {
        let key = tag.fields()?.required_text("Key", 1..=KEY_LENGTH_MAX)?;
        let value = tag.fields()?.required_text("Value", 0..=VALUE_LENGTH_MAX)?;
        if !key
            .chars()
            .chain(value.chars())
            .all(|character| character.is_alphanumeric() || PUNCTUATION.contains(character))
        {
            return Err(invalid(format!(
                "The Tag {key} is invalid: it must have only letters, digits, spaces and{PUNCTUATION}"
            )));
        }
        notes.tags.insert(key.to_owned(), value.to_owned());
    }
    if notes.tags.len() > TAGS_MAX {
        return Err(invalid_parameter(format!(
            "Number of Tags exceeds the limit of {TAGS_MAX} for the provided ResourceArn"
        )));
    }
    Ok(())
}

async fn edit_notes(
    context: &Context<'_>,
    fields: Fields<'_>,
    change: impl Fn(&mut Notes) -> Result<()> + Sync,
) -> Result<Vec<u8>> {
    let change_table = |table: &mut Definition| {
        let mut notes = Notes::of(table)?;
        change(&mut notes)?;
        notes.store_in(table);
        Ok(())
    };
    edit(context, resource_name(fields)?, change_table).await?;
    Ok(Vec::new())
}

fn resource_name(fields: Fields<'_>) -> Result<&str> {
    let arn = fields.required("ResourceArn")?.text()?;
    let message = || format!("The ResourceArn must be the TableArn of a table, but is {arn:.300}");
    let name = name_in_arn(arn).ok_or_else(|| Code::AccessDenied.with(message()))?;
    check_name("ResourceArn", name).map_err(|_| invalid(message()))
}
