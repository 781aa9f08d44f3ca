//! Messages in the JSON of etcd's gateway: the canonical form of protobuf, with the original names of the fields.

use std::sync::LazyLock;

use bytes::Bytes;
use holdfast_wire_etcd::{DESCRIPTORS, Error};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value, json};

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the descriptors are generated"));

/// The length of the first object of a stream. `None`: it is not complete yet.
pub(crate) fn first_length(text: &[u8]) -> Result<Option<usize>, Error> {
    let mut values = Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => Ok(Some(values.byte_offset())),
        Some(Err(error)) if !error.is_eof() => Err(invalid(&error)),
        Some(Err(_)) | None => Ok(None),
    }
}

/// Like etcd, it ignores fields that it does not know, and line breaks in base64.
pub(crate) fn to_protobuf(message: &str, text: &[u8]) -> Result<Vec<u8>, Error> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let parsed =
        DynamicMessage::deserialize_with_options(descriptor(message), &mut Deserializer::from_slice(text), &options);
    let parsed = parsed.or_else(|_| {
        let mut value = serde_json::from_slice(text)?;
        join_lines(&mut value, &Kind::Message(descriptor(message)));
        DynamicMessage::deserialize_with_options(descriptor(message), value, &options)
    });
    parsed.map(|parsed| parsed.encode_to_vec()).map_err(|error| invalid(&error))
}

pub(crate) fn append(text: &mut Vec<u8>, message: &str, protobuf: Bytes) {
    let decoded = DynamicMessage::decode(descriptor(message), protobuf).expect("the server has encoded this message");
    let options = SerializeOptions::new().use_proto_field_name(true);
    decoded.serialize_with_options(&mut serde_json::Serializer::new(text), &options).expect("a vector takes any JSON");
}

/// Clients read the text from `error` or from `message`, and the code of a stream from `code` or from `grpc_code`.
pub(crate) fn error(error: &Error) -> Value {
    let (text, code) = (error.to_string(), error.code() as u8);
    json!({ "error": text, "code": code, "grpc_code": code, "message": text })
}

/// Removes the line breaks from all fields of bytes.
fn join_lines(value: &mut Value, kind: &Kind) {
    match (value, kind) {
        (Value::String(text), Kind::Bytes) => text.retain(|character| !matches!(character, '\r' | '\n')),
        (Value::Array(items), _) => items.iter_mut().for_each(|item| join_lines(item, kind)),
        (Value::Object(members), Kind::Message(message)) => {
            for (name, member) in members {
                if let Some(field) = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name)) {
                    join_lines(member, &field.kind());
                }
            }
        }
        _ => {}
    }
}

pub(crate) fn descriptor(message: &str) -> MessageDescriptor {
    POOL.get_message_by_name(message).expect("every method has its messages")
}

fn invalid(error: &serde_json::Error) -> Error {
    Error::Invalid(format!(
        "the request is not valid; keys and values have to be in base64: {:.200}",
        error.to_string()
    ))
}

#[cfg(test)]
mod tests {
    use holdfast_wire_etcd::Method;

    use super::*;

    #[test]
    fn every_method_has_its_messages() {
        for message in Method::ALL.iter().flat_map(|method| method.messages()) {
            assert_eq!(to_protobuf(message, b"{}"), Ok(Vec::new()), "{message}");
        }
    }

    #[test]
    fn requests_may_have_either_spelling_and_answers_have_that_of_etcd() {
        let request =
            br#"{"key": "YQ==", "rangeEnd": "Yg", "limit": "3", "revision": 4, "sort_order": "DESCEND", "x": 1}"#;
        let mut text = Vec::new();
        append(&mut text, "etcd.RangeRequest", to_protobuf("etcd.RangeRequest", request).unwrap().into());
        assert_eq!(text, br#"{"key":"YQ==","range_end":"Yg==","limit":"3","revision":"4","sort_order":"DESCEND"}"#);
    }

    #[test]
    fn base64_may_have_line_breaks_and_a_name_keeps_them() {
        let parse = |key| {
            to_protobuf(
                Method::RoleGrantPermission.messages()[0],
                json!({ "name": "a\n", "perm": { "key": key } }).to_string().as_bytes(),
            )
        };
        assert_eq!(parse("YW\r\nJj\n").unwrap(), parse("YWJj").unwrap());
    }
}
