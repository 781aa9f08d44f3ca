//! [`Fields`]: the members of an object in a request, with Amazon's messages for their constraints.
//!
//! A member that is `null` counts as absent, and one that nobody asks for is ignored.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::RangeInclusive;

use holdfast_table_language::Item;

use super::json::Json;
use super::values::decode_item;
use crate::refusal::{Refusal, Result, invalid};

#[derive(Clone, Copy, Default)]
pub struct Fields<'a>(&'a [(Cow<'a, str>, Json<'a>)]);

impl<'a> Fields<'a> {
    pub fn len(self) -> usize {
        self.0.len()
    }

    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub fn members(self) -> impl Iterator<Item = (&'a str, &'a Json<'a>)> {
        self.0.iter().map(|(name, value)| (name.as_ref(), value))
    }

    pub fn get(self, name: &str) -> Option<&'a Json<'a>> {
        let (_, value) = self.0.iter().rfind(|(member, _)| member == name)?;
        (!value.is_null()).then_some(value)
    }

    pub fn has(self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn required(self, name: &str) -> Result<&'a Json<'a>> {
        self.get(name).ok_or_else(|| missing(name))
    }

    pub fn text(self, name: &str) -> Result<Option<&'a str>> {
        self.get(name).map(Json::text).transpose()
    }

    pub fn flag(self, name: &str) -> Result<Option<bool>> {
        self.get(name).map(Json::flag).transpose()
    }

    pub fn list(self, name: &str) -> Result<Option<&'a [Json<'a>]>> {
        self.get(name).map(Json::list).transpose()
    }

    pub fn object(self, name: &str) -> Result<Option<Fields<'a>>> {
        self.get(name).map(Json::fields).transpose()
    }

    pub fn item(self, name: &str) -> Result<Option<Item>> {
        self.get(name).map(decode_item).transpose()
    }

    pub fn integer(self, name: &str, range: RangeInclusive<i64>) -> Result<Option<i64>> {
        let Some(integer) = self.get(name).map(Json::integer).transpose()? else { return Ok(None) };
        check_range(name, integer, "value", integer, range)?;
        Ok(Some(integer))
    }

    pub fn choice(self, name: &str, choices: &[&str]) -> Result<Option<&'a str>> {
        match self.text(name)? {
            Some(text) if !choices.contains(&text) => {
                Err(violation(name, text, format!("satisfy enum value set: [{}]", choices.join(", "))))
            }
            text => Ok(text),
        }
    }

    pub fn required_choice(self, name: &str, choices: &[&str]) -> Result<&'a str> {
        self.choice(name, choices)?.ok_or_else(|| missing(name))
    }

    pub fn required_text(self, name: &str, lengths: RangeInclusive<usize>) -> Result<&'a str> {
        let text = self.required(name)?.text()?;
        check_length(name, text, lengths)?;
        Ok(text)
    }

    pub fn required_list(self, name: &str, lengths: RangeInclusive<usize>) -> Result<&'a [Json<'a>]> {
        let list = self.required(name)?.list()?;
        check_count(name, list.len(), lengths)?;
        Ok(list)
    }

    /// The member of a union with its name. Returns `None` unless exactly one of `names` is present.
    pub fn one_of(self, names: &[&'static str]) -> Result<Option<(&'static str, Fields<'a>)>> {
        let mut members = names.iter().filter_map(|name| Some((*name, self.get(name)?)));
        match members.next() {
            Some((name, member)) if members.next().is_none() => Ok(Some((name, member.fields()?))),
            _ => Ok(None),
        }
    }
}

impl Json<'_> {
    pub fn fields(&self) -> Result<Fields<'_>> {
        self.members().map(Fields)
    }
}

pub fn check_length(name: &str, text: &str, lengths: RangeInclusive<usize>) -> Result<()> {
    check_range(name, text, "length", text.chars().count(), lengths)
}

pub fn check_count(name: &str, count: usize, counts: RangeInclusive<usize>) -> Result<()> {
    check_range(name, if count == 0 { "[]" } else { "[...]" }, "length", count, counts)
}

pub fn missing(name: &str) -> Refusal {
    constraint_error(name, "null", "not be null")
}

/// `rule` continues the words "Member must".
pub fn violation(name: &str, value: impl Display, rule: impl Display) -> Refusal {
    constraint_error(name, &format!("'{value:.300}'"), rule)
}

fn check_range<T: Display + Ord>(
    name: &str,
    value: impl Display,
    noun: &str,
    measure: T,
    range: RangeInclusive<T>,
) -> Result<()> {
    if measure < *range.start() {
        return Err(violation(name, value, format!("have {noun} greater than or equal to {}", range.start())));
    }
    if measure > *range.end() {
        return Err(violation(name, value, format!("have {noun} less than or equal to {}", range.end())));
    }
    Ok(())
}

fn constraint_error(name: &str, value: &str, rule: impl Display) -> Refusal {
    let (initial, rest) = name.split_at(1);
    invalid(format!(
        "1 validation error detected: Value {value} at '{}{rest}' failed to satisfy constraint: Member must {rule}",
        initial.to_ascii_lowercase()
    ))
}
