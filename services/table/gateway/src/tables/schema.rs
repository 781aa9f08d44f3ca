//! Reads the keys and indexes of a table from a request.

use std::collections::BTreeMap;

use holdfast_table_language::{Definition, IndexDefinition, KeyAttribute, KeySchema, KeyType, Projected};

use super::names::{NAME_LENGTH_MAX, index_name};
use crate::refusal::{Result, invalid, invalid_parameter};
use crate::wire::fields::{Fields, check_count, check_length};

const INCLUDED_ATTRIBUTES_MAX: usize = 20;
/// More than a table with all its indexes has keys.
const DEFINITIONS_MAX: usize = 100;

/// The types of the key attributes, by name.
pub type KeyTypes<'a> = BTreeMap<&'a str, KeyType>;

pub fn key_types_of(table: &Definition) -> KeyTypes<'_> {
    let attributes = table.keys.attributes().chain(table.indexes.iter().flat_map(|index| index.keys.attributes()));
    attributes.map(|attribute| (attribute.name.as_str(), attribute.kind)).collect()
}

pub fn parse_key_types(fields: Fields<'_>) -> Result<KeyTypes<'_>> {
    let mut types = KeyTypes::new();
    for entry in fields.required_list("AttributeDefinitions", 0..=DEFINITIONS_MAX)? {
        let entry = entry.fields()?;
        let name = entry.required_text("AttributeName", 1..=NAME_LENGTH_MAX)?;
        let kind = match entry.required_choice("AttributeType", &["B", "N", "S"])? {
            "B" => KeyType::Binary,
            "N" => KeyType::Number,
            _ => KeyType::String,
        };
        if types.insert(name, kind).is_some() {
            return Err(invalid_parameter(format!(
                "Duplicate AttributeName in AttributeDefinitions: {name}. Cannot have two attributes with the same name"
            )));
        }
    }
    Ok(types)
}

pub fn parse_keys(fields: Fields<'_>, types: &KeyTypes<'_>) -> Result<KeySchema> {
    let elements = fields.required_list("KeySchema", 1..=2)?;
    let partition = parse_key(elements[0].fields()?, "first", "HASH", types)?;
    let sort = elements.get(1).map(|element| parse_key(element.fields()?, "second", "RANGE", types)).transpose()?;
    if sort.as_ref() == Some(&partition) {
        return Err(invalid("Both the Hash Key and the Range Key element in the KeySchema have the same name"));
    }
    Ok(KeySchema { partition, sort })
}

pub fn parse_index(
    fields: Fields<'_>,
    is_global: bool,
    table_keys: &KeySchema,
    types: &KeyTypes<'_>,
) -> Result<IndexDefinition> {
    let index = IndexDefinition {
        name: index_name(fields)?.to_owned(),
        is_global,
        keys: parse_keys(fields, types)?,
        projected: parse_projection(fields.required("Projection")?.fields()?)?,
    };
    if !is_global {
        check_local_keys(&index, table_keys)?;
    }
    Ok(index)
}

fn parse_key(element: Fields<'_>, ordinal: &str, role: &str, types: &KeyTypes<'_>) -> Result<KeyAttribute> {
    let name = element.required_text("AttributeName", 1..=NAME_LENGTH_MAX)?;
    if element.required_choice("KeyType", &["HASH", "RANGE"])? != role {
        return Err(invalid(format!("Invalid KeySchema: The {ordinal} KeySchemaElement is not a {role} key type")));
    }
    let Some(&kind) = types.get(name) else {
        return Err(invalid_parameter(format!(
            "Some index key attributes are not defined in AttributeDefinitions. Keys: [{name}], \
             AttributeDefinitions: [{}]",
            types.keys().copied().collect::<Vec<_>>().join(", ")
        )));
    };
    Ok(KeyAttribute { name: name.to_owned(), kind })
}

fn parse_projection(fields: Fields<'_>) -> Result<Projected> {
    let kind = fields.choice("ProjectionType", &["ALL", "INCLUDE", "KEYS_ONLY"])?;
    let kind = kind.ok_or_else(|| invalid_parameter("Unknown ProjectionType: null"))?;
    let entries = match (kind, fields.list("NonKeyAttributes")?) {
        ("ALL", None) => return Ok(Projected::All),
        ("KEYS_ONLY", None) => return Ok(Projected::KeysOnly),
        ("INCLUDE", Some(entries)) => entries,
        (_, None) => return Err(invalid_parameter("ProjectionType is INCLUDE, but NonKeyAttributes is not specified")),
        (_, Some(_)) => {
            return Err(invalid_parameter(format!("ProjectionType is {kind}, but NonKeyAttributes is specified")));
        }
    };
    check_count("NonKeyAttributes", entries.len(), 1..=INCLUDED_ATTRIBUTES_MAX)?;
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.text()?.to_owned();
        check_length("NonKeyAttributes", &name, 1..=NAME_LENGTH_MAX)?;
        if names.contains(&name) {
            return Err(invalid_parameter(format!("Duplicate attribute in NonKeyAttributes: {name}")));
        }
        names.push(name);
    }
    Ok(Projected::Include(names))
}

fn check_local_keys(index: &IndexDefinition, table_keys: &KeySchema) -> Result<()> {
    let name = &index.name;
    if table_keys.sort.is_none() {
        return Err(invalid_parameter(
            "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex",
        ));
    }
    if index.keys.sort.is_none() {
        return Err(invalid_parameter(format!("Index KeySchema does not have a range key for index: {name}")));
    }
    if index.keys.partition != table_keys.partition {
        return Err(invalid_parameter(format!(
            "Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}. \
             index hash key: {}, table hash key: {}",
            index.keys.partition.name, table_keys.partition.name
        )));
    }
    Ok(())
}
