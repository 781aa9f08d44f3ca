//! Values in JSON, where each is an object whose one member names its type: `{"N": "1.5"}`.

use std::collections::BTreeSet;
use std::fmt::Display;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use holdfast_table_language::{Invalid, Item, LEVELS_MAX, Value, check_attribute_name};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

use super::json::Json;
use crate::refusal::{Code, Result, invalid, invalid_parameter};

/// Serializes an item or a value as the API has it.
pub struct Typed<'a, T>(pub &'a T);

struct AsText<T>(T);

struct AsList<I>(I);

impl Serialize for Typed<'_, Item> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, Typed(value))))
    }
}

impl Serialize for Typed<'_, Value> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_key(self.0.type_name())?;
        match self.0 {
            Value::String(text) => object.serialize_value(text),
            Value::Number(number) => object.serialize_value(&AsText(number)),
            Value::Binary(bytes) => object.serialize_value(&encode_binary(bytes)),
            Value::Bool(flag) => object.serialize_value(flag),
            Value::Null => object.serialize_value(&true),
            Value::List(list) => object.serialize_value(&AsList(list.iter().map(Typed))),
            Value::Map(map) => object.serialize_value(&Typed(map)),
            Value::StringSet(set) => object.serialize_value(set),
            Value::NumberSet(set) => object.serialize_value(&AsList(set.iter().map(AsText))),
            Value::BinarySet(set) => object.serialize_value(&AsList(set.iter().map(|bytes| encode_binary(bytes)))),
        }?;
        object.end()
    }
}

impl<T: Display> Serialize for AsText<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<I: Iterator<Item: Serialize> + Clone> Serialize for AsList<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

pub fn decode_item(json: &Json<'_>) -> Result<Item> {
    decode_map(json, 1)
}

pub fn decode_value(json: &Json<'_>) -> Result<Value> {
    decode_at_level(json, 1)
}

fn decode_map(json: &Json<'_>, level: usize) -> Result<Item> {
    let mut map = Item::new();
    for (name, value) in json.fields()?.members().filter(|(_, value)| !value.is_null()) {
        check_attribute_name(name)?;
        map.insert(name.to_owned(), decode_at_level(value, level)?);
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
    for (type_name, content) in json.fields()?.members().filter(|(_, content)| !content.is_null()) {
        let value = match type_name {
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

fn encode_binary(bytes: &[u8]) -> impl Serialize {
    AsText(Base64Display::new(bytes, &BASE64_STANDARD))
}
