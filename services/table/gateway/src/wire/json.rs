//! [`Json`]: the tree of a request. It borrows its strings, and pays for its memory while it grows.
//!
//! `serde_json::Value` would take over 600 bytes for each `{"N":"1"}`, and could not be stopped half way.

use std::borrow::Cow;
use std::fmt;

use holdfast_table_language::Invalid;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};

use crate::refusal::{Code, Refusal, Result};
use crate::resources::Lease;

// Each price covers the node with the spare room of its vector, and the value that is later decoded from it.
const ELEMENT_BYTES: usize = 96;
const FIRST_MEMBER_BYTES: usize = 64;
const FURTHER_MEMBER_BYTES: usize = 224;
// A map or set has the root of a B-tree, however few entries it has.
const MAP_BYTES: usize = 640;
const SET_BYTES: usize = 280;
/// Prices are summed up to this before they touch the counters that all threads share.
const DEBT_BYTES_MAX: usize = 64 << 10;

pub enum Json<'a> {
    Null,
    Bool(bool),
    /// All parameters are integers. Amazon cuts a fraction off too.
    Integer(i64),
    Text(Cow<'a, str>),
    List(Vec<Json<'a>>),
    Object(Vec<(Cow<'a, str>, Json<'a>)>),
}

struct Builder<'a> {
    lease: &'a Lease,
    debt_bytes: usize,
    refusal: Option<Refusal>,
}

impl<'a> Json<'a> {
    /// Parses a body. serde_json bounds the depth at 128, and a valid request has about 70 levels at most.
    pub fn parse(text: &'a [u8], lease: &Lease) -> Result<Self> {
        let malformed = |cause: &dyn fmt::Display| Code::Serialization.with(format!("The body must be JSON: {cause}"));
        let mut builder = Builder { lease, debt_bytes: 0, refusal: None };
        let mut parser = serde_json::Deserializer::from_str(str::from_utf8(text).map_err(|error| malformed(&error))?);
        let json = match (&mut builder).deserialize(&mut parser) {
            Ok(json) => json,
            Err(error) if error.to_string().starts_with("recursion limit") => return Err(Invalid::too_deep().into()),
            Err(error) => return Err(builder.refusal.unwrap_or_else(|| malformed(&error))),
        };
        parser.end().map_err(|error| malformed(&error))?;
        lease.charge(builder.debt_bytes)?;
        Ok(json)
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub fn flag(&self) -> Result<bool> {
        if let Self::Bool(flag) = self { Ok(*flag) } else { Err(self.mismatch("Boolean")) }
    }

    pub fn integer(&self) -> Result<i64> {
        if let Self::Integer(integer) = self { Ok(*integer) } else { Err(self.mismatch("Integer")) }
    }

    pub fn text(&self) -> Result<&str> {
        if let Self::Text(text) = self { Ok(text) } else { Err(self.mismatch("String")) }
    }

    pub fn list(&self) -> Result<&[Self]> {
        if let Self::List(elements) = self { Ok(elements) } else { Err(self.mismatch("List")) }
    }

    pub fn members(&self) -> Result<&[(Cow<'a, str>, Self)]> {
        if let Self::Object(members) = self { Ok(members) } else { Err(self.mismatch("Map")) }
    }

    fn mismatch(&self, expected_type: &str) -> Refusal {
        let token = match self {
            Self::Null => "NULL_VALUE",
            Self::Bool(true) => "TRUE_VALUE",
            Self::Bool(false) => "FALSE_VALUE",
            Self::Integer(_) => "NUMBER_VALUE",
            Self::Text(_) => "STRING_VALUE",
            Self::List(_) => "A list",
            Self::Object(_) => "A structure or map",
        };
        Code::Serialization.with(format!("{token} cannot be converted to {expected_type}"))
    }
}

/// A batch returns its unprocessed entries as they came.
impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(flag) => serializer.serialize_bool(*flag),
            Self::Integer(integer) => serializer.serialize_i64(*integer),
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(elements) => serializer.collect_seq(elements),
            Self::Object(members) => serializer.collect_map(members.iter().map(|(name, value)| (name.as_ref(), value))),
        }
    }
}

impl Builder<'_> {
    fn pay<E: de::Error>(&mut self, bytes: usize) -> std::result::Result<(), E> {
        self.debt_bytes += bytes;
        if self.debt_bytes > DEBT_BYTES_MAX
            && let Err(refusal) = self.lease.charge(std::mem::take(&mut self.debt_bytes))
        {
            self.refusal = Some(refusal);
            return Err(E::custom("there is no memory"));
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Builder<'_> {
    type Value = Json<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<Json<'de>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Builder<'_> {
    type Value = Json<'de>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Bool(flag))
    }

    fn visit_i64<E>(self, integer: i64) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Integer(integer))
    }

    fn visit_u64<E>(self, integer: u64) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Integer(integer.try_into().unwrap_or(i64::MAX)))
    }

    fn visit_f64<E>(self, number: f64) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Integer(number as i64))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> std::result::Result<Json<'de>, E> {
        Ok(Json::Text(text.into()))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<Json<'de>, E> {
        self.pay(text.len())?;
        Ok(Json::Text(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> std::result::Result<Json<'de>, A::Error> {
        let mut elements = Vec::with_capacity(1);
        while let Some(element) = sequence.next_element_seed(&mut *self)? {
            self.pay(ELEMENT_BYTES)?;
            elements.push(element);
        }
        Ok(Json::List(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Json<'de>, A::Error> {
        self.pay(FIRST_MEMBER_BYTES)?;
        let mut members = Vec::with_capacity(1);
        while let Some(Json::Text(name)) = map.next_key_seed(&mut *self)? {
            if !members.is_empty() {
                self.pay(FURTHER_MEMBER_BYTES)?;
            }
            match &*name {
                "M" => self.pay(MAP_BYTES)?,
                "SS" | "NS" | "BS" => self.pay(SET_BYTES)?,
                _ => {}
            }
            members.push((name, map.next_value_seed(&mut *self)?));
        }
        Ok(Json::Object(members))
    }
}
