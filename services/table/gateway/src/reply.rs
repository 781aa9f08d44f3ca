//! [`Reply`]: writes the JSON of a response without building a tree, so that each item can be dropped once written.

use std::fmt::Display;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use holdfast_table_language::{Item, Value};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

/// Room for a small item, which then needs one allocation.
const USUAL_BYTES: usize = 512;

/// An object that is not yet closed.
#[derive(Debug, Default)]
pub struct Reply(Vec<u8>);

/// The elements of a list, with commas between them.
#[derive(Default)]
pub struct List(Vec<u8>);

/// Serializes an item or a value as the API has it.
pub struct Typed<'a, T>(pub &'a T);

struct AsText<T>(T);

struct AsList<I>(I);

impl Reply {
    pub fn with(mut self, name: &str, value: impl Serialize) -> Self {
        self.begin_member(name);
        write(&mut self.0, value);
        self
    }

    pub fn with_optional(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    pub fn with_item(self, name: &str, item: Option<&Item>) -> Self {
        self.with_optional(name, item.map(Typed))
    }

    pub fn with_object(mut self, name: &str, object: Reply) -> Self {
        self.begin_member(name);
        self.0.extend(object.finish());
        self
    }

    pub fn with_list(mut self, name: &str, list: List) -> Self {
        self.begin_member(name);
        self.0.reserve(list.0.len() + "[]}".len());
        self.0.push(b'[');
        self.0.extend(list.0);
        self.0.push(b']');
        self
    }

    pub fn finish(mut self) -> Vec<u8> {
        if self.0.is_empty() {
            self.0.push(b'{');
        }
        self.0.push(b'}');
        self.0
    }

    fn begin_member(&mut self, name: &str) {
        if self.0.is_empty() {
            self.0.reserve(USUAL_BYTES);
            self.0.push(b'{');
        } else {
            self.0.push(b',');
        }
        write(&mut self.0, name);
        self.0.push(b':');
    }
}

impl List {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns by how many bytes the list has grown.
    pub fn push_item(&mut self, item: &Item) -> usize {
        let former_bytes = self.0.len();
        self.begin_element();
        write(&mut self.0, Typed(item));
        self.0.len() - former_bytes
    }

    /// Returns by about how many bytes the list has grown.
    pub fn push_object(&mut self, object: Reply) -> usize {
        let text = object.finish();
        self.begin_element();
        self.0.extend_from_slice(&text);
        text.len()
    }

    fn begin_element(&mut self) {
        if !self.is_empty() {
            self.0.push(b',');
        }
    }
}

impl Serialize for Typed<'_, Item> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, Typed(value))))
    }
}

impl Serialize for Typed<'_, Value> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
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
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<I: Iterator<Item: Serialize> + Clone> Serialize for AsList<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

fn encode_binary(bytes: &[u8]) -> impl Serialize {
    AsText(Base64Display::new(bytes, &BASE64_STANDARD))
}

fn write(text: &mut Vec<u8>, value: impl Serialize) {
    serde_json::to_writer(text, &value).expect("all keys are strings, and a vector takes every write");
}
