//! Messages in protobuf: their prefixes of gRPC, and how many structures they become.

use bytes::{Buf as _, BufMut as _, Bytes};
use holdfast_wire_etcd::Error;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};

use crate::budget::SHORT_BYTES_MAX;
use crate::json::descriptor;

/// Whether the message is compressed (1), and its length (4).
pub(crate) const GRPC_PREFIX_BYTES: usize = 5;
/// A longer message is encoded on a thread of its own.
const QUICK_BYTES_MAX: usize = 256 << 10;
/// prost refuses deeper messages.
const DEPTH_MAX: u32 = 100;

pub(crate) fn decode<T: Message + Default>(request: Bytes) -> Result<T, Error> {
    T::decode(request).map_err(|error| Error::Invalid(format!("the request is not valid: {:.200}", error.to_string())))
}

/// A batch: each message with its prefix.
pub(crate) fn encode_batch(messages: &[impl Message]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages {
        let length = message.encoded_len();
        bytes.reserve(GRPC_PREFIX_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(length as u32);
        sized(length, || message.encode(&mut bytes)).expect("a vector grows");
    }
    bytes
}

pub(crate) fn split_batch(mut batch: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        batch.try_get_u8().ok()?;
        let length = batch.try_get_u32().ok()? as usize;
        (length <= batch.len()).then(|| batch.split_to(length))
    })
}

/// Runs work on this many bytes where it delays no other keyspace.
pub(crate) fn sized<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes <= QUICK_BYTES_MAX { work() } else { tokio::task::block_in_place(work) }
}

/// The number of messages within a long one of this name. Decoded, each can take a hundred times its length.
pub(crate) fn count_nested(name: &str, bytes: &[u8]) -> usize {
    let mut count = 0;
    if bytes.len() > SHORT_BYTES_MAX {
        sized(bytes.len(), || add_nested(&descriptor(name), bytes, DEPTH_MAX, &mut count));
    }
    count
}

/// `None`: decoding would fail here.
fn add_nested(message: &MessageDescriptor, mut bytes: &[u8], depth_left: u32, count: &mut usize) -> Option<()> {
    while !bytes.is_empty() {
        let (tag, wire_type) = decode_key(&mut bytes).ok()?;
        if wire_type == WireType::LengthDelimited
            && let Some(Kind::Message(nested)) = message.get_field(tag).map(|field| field.kind())
        {
            let length = decode_varint(&mut bytes).ok()? as usize;
            *count += 1;
            add_nested(&nested, bytes.split_off(..length)?, depth_left.checked_sub(1)?, count)?;
        } else {
            skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use holdfast_wire_etcd::{Method, pb};

    use super::*;

    #[test]
    fn a_batch_is_taken_apart_into_its_messages() {
        let responses = [0, 300, 7].map(|watch_id| pb::WatchResponse { watch_id, ..Default::default() });
        assert!(split_batch(encode_batch(&responses).into()).eq(responses.iter().map(Message::encode_to_vec)));
    }

    #[test]
    fn the_messages_of_nested_transactions_are_counted_and_values_are_not() {
        let inner = pb::TxnRequest { success: vec![Default::default(); 5000], ..Default::default() };
        let put = pb::PutRequest { value: inner.encode_to_vec().into(), ..Default::default() };
        let requests = [pb::request_op::Request::RequestPut(put), pb::request_op::Request::RequestTxn(inner)];
        let failure = requests.map(|request| pb::RequestOp { request: Some(request) }).to_vec();
        let bytes = pb::TxnRequest { failure, ..Default::default() }.encode_to_vec();
        assert_eq!(count_nested(Method::Txn.messages()[0], &bytes), 5004);
    }
}
