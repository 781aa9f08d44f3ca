//! The keys of tables and indexes: their rules, and the encoding that keeps their order.

use serde::{Deserialize, Serialize};

use crate::{Invalid, Item, Value};

pub const PARTITION_KEY_BYTES_MAX: usize = 2048;
pub const SORT_KEY_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySchema {
    pub partition: KeyAttribute,
    pub sort: Option<KeyAttribute>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAttribute {
    pub name: String,
    pub kind: KeyType,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyType {
    String,
    Number,
    Binary,
}

impl KeySchema {
    /// The partition key, and then the sort key.
    pub fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        std::iter::once(&self.partition).chain(&self.sort)
    }

    pub fn contains(&self, name: &str) -> bool {
        self.attributes().any(|attribute| attribute.name == name)
    }

    /// The partition key and sort key of an item, unless one is missing, of another type, empty or too long.
    pub fn values<'a>(&self, item: &'a Item) -> Option<(&'a Value, Option<&'a Value>)> {
        let value_of = |attribute: &KeyAttribute| {
            attribute.typed_value(item).filter(|value| self.check_length(attribute, value).is_ok())
        };
        let sort_value = match &self.sort {
            Some(attribute) => Some(value_of(attribute)?),
            None => None,
        };
        Some((value_of(&self.partition)?, sort_value))
    }

    /// Copies the attributes of the key out of an item.
    pub fn key_of(&self, item: &Item) -> Item {
        let entries = self.attributes().filter_map(|attribute| item.get_key_value(&attribute.name));
        entries.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Checks that `key` is a valid key and has no other attribute.
    pub fn check_key(&self, key: &Item) -> Result<(), Invalid> {
        let mismatch = || Invalid::new("The provided key element does not match the schema");
        if key.len() != self.attributes().count() {
            return Err(mismatch());
        }
        for attribute in self.attributes() {
            self.check_length(attribute, attribute.typed_value(key).ok_or_else(mismatch)?)?;
        }
        Ok(())
    }

    pub(crate) fn check_length(&self, attribute: &KeyAttribute, value: &Value) -> Result<(), Invalid> {
        let Some(bytes) = value.as_bytes() else { return Ok(()) };
        if bytes.is_empty() {
            return Err(Invalid(format!(
                "One or more parameter values are not valid. {} Key: {}",
                attribute.kind.empty_message(),
                attribute.name
            )));
        }
        if bytes.len() > SORT_KEY_BYTES_MAX && *attribute != self.partition {
            return Err(Invalid::parameter(
                "Aggregated size of all range keys has exceeded the size limit of 1024 bytes",
            ));
        }
        if bytes.len() > PARTITION_KEY_BYTES_MAX {
            // Amazon's message lacks the space too.
            return Err(Invalid::parameter("Size of hashkey has exceeded the maximum size limit of2048 bytes"));
        }
        Ok(())
    }
}

impl KeyAttribute {
    fn typed_value<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        item.get(&self.name).filter(|value| self.kind.matches(value))
    }
}

impl KeyType {
    /// The name of the type in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "S",
            Self::Number => "N",
            Self::Binary => "B",
        }
    }

    pub fn matches(self, value: &Value) -> bool {
        self.name() == value.type_name()
    }

    pub(crate) fn empty_message(self) -> String {
        let noun = if self == Self::Binary { "binary" } else { "string" };
        format!("The AttributeValue for a key attribute cannot contain an empty {noun} value.")
    }
}

impl Value {
    /// Encodes a key so that the bytes sort as the values do, and none begins with another of its type. This is stored.
    ///
    /// | Value | Bytes |
    /// |---|---|
    /// | string, binary | the content, with `00 ff` for each `00`; then `00 00` |
    /// | positive number | `03`; 130 plus the power of ten of the first digit; 1 plus each pair of digits; `00` |
    /// | zero | `02` |
    /// | negative number | `01`; then the further bytes of its absolute value, inverted |
    ///
    /// Other types are never keys, and give the bytes of an empty string.
    pub fn key_bytes(&self) -> Vec<u8> {
        if let Self::Number(number) = self {
            return number.key_bytes();
        }
        let mut bytes = self.key_prefix();
        bytes.extend([0, 0]);
        bytes
    }

    /// What [`Self::key_bytes`] of a string or binary value begins with exactly if that value begins with this one.
    pub fn key_prefix(&self) -> Vec<u8> {
        let content = self.as_bytes().unwrap_or_default();
        let mut bytes = Vec::with_capacity(content.len() + 2);
        for run in content.split_inclusive(|byte| *byte == 0) {
            bytes.extend_from_slice(run);
            if run.ends_with(&[0]) {
                bytes.push(0xff);
            }
        }
        bytes
    }
}
