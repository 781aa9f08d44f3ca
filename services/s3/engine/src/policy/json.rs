//! [`Json`]: the text of a policy as a tree. Unlike `serde_json::Value`, it refuses a name that is given twice, whose first
//! value would otherwise be dropped without a word.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::error::{Code, Error, Result};

pub(super) enum Json {
    /// Also a number or a boolean.
    Text(String),
    List(Vec<Json>),
    Object(Fields),
}

pub(super) type Fields = BTreeMap<String, Json>;

struct JsonVisitor;

impl Json {
    /// One value stands for a list with that value.
    pub fn into_list(self, name: &str) -> Result<Vec<Json>> {
        match self {
            Json::List(values) if values.is_empty() => Err(malformed(format_args!("{name:.80} must not be empty"))),
            Json::List(values) => Ok(values),
            value => Ok(vec![value]),
        }
    }

    pub fn into_texts(self, name: &str) -> Result<Vec<String>> {
        self.into_list(name)?.into_iter().map(|value| value.into_text(name)).collect()
    }

    pub fn into_text(self, name: &str) -> Result<String> {
        match self {
            Json::Text(text) if text.contains("${") => Err(unsupported("the variable in", &text)),
            Json::Text(text) => Ok(text),
            _ => Err(malformed(format_args!("{name:.80} must be a string"))),
        }
    }

    pub fn into_fields(self, name: &str) -> Result<Fields> {
        match self {
            Json::Object(fields) => Ok(fields),
            _ => Err(malformed(format_args!("{name:.80} must be an object"))),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Json, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

macro_rules! scalars {
    ($($visit:ident: $scalar:ty),*) => {$(
        fn $visit<E>(self, value: $scalar) -> std::result::Result<Json, E> {
            Ok(Json::Text(value.to_string()))
        }
    )*};
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    scalars!(visit_str: &str, visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_f64: f64);

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string, a list or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> std::result::Result<Json, A::Error> {
        std::iter::from_fn(|| values.next_element().transpose()).collect::<std::result::Result<_, _>>().map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> std::result::Result<Json, A::Error> {
        let mut fields = Fields::new();
        while let Some((name, value)) = entries.next_entry::<String, Json>()? {
            if fields.contains_key(&name) {
                return Err(A::Error::custom(format_args!("{name:.80} is given twice")));
            }
            fields.insert(name, value);
        }
        Ok(Json::Object(fields))
    }
}

pub(super) fn malformed(cause: impl fmt::Display) -> Error {
    Code::MalformedPolicy.with(format!("the policy is not valid: {cause}"))
}

pub(super) fn unsupported(kind: &str, name: &str) -> Error {
    Code::MalformedPolicy.with(format!("{kind} {name:.120} is not supported: remove it from the policy"))
}
