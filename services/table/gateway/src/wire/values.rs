//! Reads values from JSON, where each is an object whose one member names its type: `{"N": "1.5"}`.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use holdfast_table_language::{Invalid, Item, LEVELS_MAX, Value, check_attribute_name};

use super::json::Json;
use crate::refusal::{Code, Result, invalid, invalid_parameter};

pub fn decode_item(json: &Json<'_>) -> Result<Item> {
    decode_map(json, 1)
}

pub fn decode_value(json: &Json<'_>) -> Result<Value> {
    decode_at_level(json, 1)
}

fn decode_map(json: &Json<'_>, level: usize) -> Result<Item> {
    let mut map = Item::new();
    for (name, value) in json.members()?.iter().filter(|(_, value)| !value.is_null()) {
        check_attribute_name(name)?;
        map.insert(name.to_string(), decode_at_level(value, level)?);
    }
    Ok(map)
}

fn decode_at_level(json: &Json<'_>, level: usize) -> Result<Value> {
    if level > LEVELS_MAX {
        return Err(Invalid::too_deep().into());
    }
    let not_one_type = |cause| {
        invalid(format!("Supplied AttributeValue {cause}, must contain exactly one of the supported datatypes"))
    };
    let mut result = None;
    for (type_name, content) in json.members()?.iter().filter(|(_, content)| !content.is_null()) {
        let value = match type_name.as_ref() {
            "L" => Value::List(decode_list(content.list()?, level + 1)?),
            "M" => Value::Map(decode_map(content, level + 1)?),
            "S" => Value::String(content.text()?.to_owned()),
            "N" => Value::Number(content.text()?.parse()?),
            "B" => Value::Binary(decode_binary(content.text()?)?),
            "BOOL" => Value::Bool(content.flag()?),
            "NULL" if content.flag()? => Value::Null,
            "NULL" => return Err(invalid_parameter("Null attribute value types must have the value of true")),
            "SS" => Value::StringSet(decode_set(content, "string", |text| Ok(text.to_owned()))?),
            "NS" => Value::NumberSet(decode_set(content, "number", |text| Ok(text.parse()?))?),
            "BS" => Value::BinarySet(decode_set(content, "binary", decode_binary)?),
            _ => continue,
        };
        if result.replace(value).is_some() {
            return Err(not_one_type("has more than one datatypes set"));
        }
    }
    result.ok_or_else(|| not_one_type("is empty"))
}

fn decode_list(elements: &[Json<'_>], level: usize) -> Result<Vec<Value>> {
    let mut list = Vec::with_capacity(elements.len());
    for element in elements {
        list.push(decode_at_level(element, level)?);
    }
    Ok(list)
}

fn decode_set<T: Ord>(json: &Json<'_>, noun: &str, decode: fn(&str) -> Result<T>) -> Result<BTreeSet<T>> {
    let members = json.list()?;
    let set: BTreeSet<T> = members.iter().map(|member| decode(member.text()?)).collect::<Result<_>>()?;
    if set.is_empty() {
        return Err(invalid_parameter(format!("A {noun} set may not be empty")));
    }
    if set.len() < members.len() {
        return Err(invalid_parameter("Input collection contains duplicates"));
    }
    Ok(set)
}

fn decode_binary(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD
        .decode(text)
        .map_err(|error| Code::Serialization.with(format!("A binary value must be Base64: {error}")))
}
