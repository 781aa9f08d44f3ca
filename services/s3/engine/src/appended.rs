//! Encodes a field that was appended to a row, a call or an answer after its release, for `#[serde(with = "appended")]`.
//!
//! Earlier versions ignore what follows the fields that they know, and here a field that is missing has its default. So only
//! other appended fields may follow it in a message that an earlier version reads or writes.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Precedes the value, so that a damaged value is not taken for a missing one.
const MARK: u8 = 1;

struct FieldVisitor<T>(PhantomData<T>);

pub(crate) fn serialize<S: Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    (MARK, value).serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    deserializer.deserialize_tuple(2, FieldVisitor(PhantomData))
}

impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for FieldVisitor<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an appended field")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<T, A::Error> {
        match parts.next_element::<u8>() {
            // Reading one byte fails only at the end of the message.
            Err(_) => Ok(T::default()),
            Ok(Some(MARK)) => parts.next_element()?.ok_or_else(|| A::Error::missing_field("value")),
            Ok(_) => Err(A::Error::custom("the field has an unknown mark")),
        }
    }
}
