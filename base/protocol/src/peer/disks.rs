//! What storage nodes with several disks add to the peer protocol: which disks they serve, and for which of them a
//! message is.
//!
//! Each disk has a shard of its own, and all shards of two storage nodes share a connection. A message between the
//! disks with number 0 is sent as it is, so storage nodes with one disk exchange nothing else.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::fields::Reader;
use holdfast_types::id::NODE_DISKS_MAX;

use super::kind;
use crate::wire::{DecodeError, Encoded, no_payload};

/// The first protocol version with these messages.
pub const VERSION: u16 = 4;
/// The first one with [`Heartbeats`].
pub const HEARTBEATS_VERSION: u16 = 11;
/// The first one in which a disk can have a connection of its own.
pub const SIDE_CONNECTIONS_VERSION: u16 = 11;

const _: () = assert!(NODE_DISKS_MAX as u32 <= u32::BITS, "a u32 has a bit for each disk");

/// A peer message with the numbers of the disks whose shards exchange it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BetweenDisks {
    pub from: u8,
    pub to: u8,
    pub message: Encoded,
}

impl BetweenDisks {
    /// The message itself, if it is between the disks with number 0.
    pub fn encode(self) -> Encoded {
        let BetweenDisks { from, to, message } = self;
        if (from, to) == (0, 0) {
            return message;
        }
        let mut meta = BytesMut::with_capacity(4 + message.meta.len());
        meta.put_u8(from);
        meta.put_u8(to);
        meta.put_u16_le(message.kind);
        meta.put_slice(&message.meta);
        Encoded { kind: kind::BETWEEN_DISKS, meta: meta.freeze(), payload: message.payload }
    }

    pub fn decode(kind: u16, meta: Bytes, payload: Bytes) -> Result<BetweenDisks, DecodeError> {
        if kind != kind::BETWEEN_DISKS {
            return Ok(BetweenDisks { from: 0, to: 0, message: Encoded { kind, meta, payload } });
        }
        let mut reader = Reader::new("BetweenDisks", &meta);
        let (from, to) = (read_number(&mut reader, "from")?, read_number(&mut reader, "to")?);
        let kind = reader.u16("kind")?;
        if (from, to) == (0, 0) || kind == kind::BETWEEN_DISKS {
            return Err(reader.invalid_value("kind", u64::from(kind)).into());
        }
        Ok(BetweenDisks { from, to, message: Encoded { kind, meta: meta.slice_ref(reader.rest()), payload } })
    }
}

/// The heartbeats of several pairs of disks, and the replies to them, as one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeats(pub Vec<BetweenDisks>);

impl Heartbeats {
    /// Whether a message of this kind may be among them.
    pub fn admits(kind: u16) -> bool {
        matches!(kind, kind::HEARTBEAT | kind::HEARTBEAT_REPLY)
    }

    pub fn encode(self) -> Encoded {
        let mut meta = BytesMut::new();
        for BetweenDisks { from, to, message } in self.0 {
            assert!(Heartbeats::admits(message.kind));
            meta.put_u8(from);
            meta.put_u8(to);
            meta.put_u16_le(message.kind);
            meta.put_u8(u8::try_from(message.meta.len()).expect("a heartbeat is short"));
            meta.put_slice(&message.meta);
        }
        Encoded { kind: kind::HEARTBEATS, meta: meta.freeze(), payload: Bytes::new() }
    }

    pub fn decode(meta: &Bytes, payload: &Bytes) -> Result<Heartbeats, DecodeError> {
        no_payload("Heartbeats", payload)?;
        let mut reader = Reader::new("Heartbeats", meta);
        let mut messages = Vec::new();
        while !reader.rest().is_empty() {
            let from = read_number(&mut reader, "from")?;
            let to = read_number(&mut reader, "to")?;
            let kind = reader.u16("kind")?;
            if !Heartbeats::admits(kind) {
                return Err(reader.invalid_value("kind", u64::from(kind)).into());
            }
            let length = reader.u8("length")?;
            let meta = meta.slice_ref(reader.bytes("meta", length.into())?);
            messages.push(BetweenDisks { from, to, message: Encoded { kind, meta, payload: Bytes::new() } });
        }
        Ok(Heartbeats(messages))
    }
}

/// The sender has admitted the side connection for the disks with this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SideOpened(pub u8);

impl SideOpened {
    pub fn encode(self) -> Encoded {
        Encoded { kind: kind::SIDE_OPENED, meta: Bytes::copy_from_slice(&[self.0]), payload: Bytes::new() }
    }

    pub fn decode(meta: &Bytes, payload: &Bytes) -> Result<SideOpened, DecodeError> {
        let mut reader = Reader::new("SideOpened", meta);
        let number = read_number(&mut reader, "number")?;
        reader.end()?;
        no_payload("SideOpened", payload)?;
        Ok(SideOpened(number))
    }
}

fn read_number(reader: &mut Reader<'_>, field: &'static str) -> Result<u8, DecodeError> {
    let number = reader.u8(field)?;
    if number < NODE_DISKS_MAX { Ok(number) } else { Err(reader.invalid_value(field, u64::from(number)).into()) }
}

/// The disks that the sender serves: bit i stands for the one with number i. Without this message it is number 0 alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disks(pub u32);

impl Default for Disks {
    fn default() -> Disks {
        Disks::of([0])
    }
}

impl Disks {
    pub fn of(numbers: impl IntoIterator<Item = u8>) -> Disks {
        Disks(numbers.into_iter().fold(0, |bits, number| bits | 1 << number))
    }

    pub fn contains(self, number: u8) -> bool {
        number < NODE_DISKS_MAX && self.0 & 1 << number != 0
    }

    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (0..NODE_DISKS_MAX).filter(move |number| self.contains(*number))
    }

    pub fn encode(self) -> Encoded {
        Encoded { kind: kind::DISKS, meta: Bytes::copy_from_slice(&self.0.to_le_bytes()), payload: Bytes::new() }
    }

    pub fn decode(meta: &Bytes, payload: &Bytes) -> Result<Disks, DecodeError> {
        let mut reader = Reader::new("Disks", meta);
        let disks = Disks(reader.u32("disks")?);
        reader.end()?;
        no_payload("Disks", payload)?;
        Ok(disks)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(kind: u16, meta: &'static [u8]) -> Encoded {
        Encoded { kind, meta: Bytes::from_static(meta), payload: Bytes::from_static(b"data") }
    }

    #[test]
    fn these_messages_have_these_bytes() {
        let message = encoded(kind::RAFT, b"meta");
        let sent = BetweenDisks { from: 0, to: 0, message: message.clone() }.encode();
        assert_eq!(sent, message, "storage nodes with one disk add nothing");
        let sent = BetweenDisks { from: 2, to: 0, message }.encode();
        assert_eq!(
            (sent.kind, &sent.meta[..], &sent.payload[..]),
            (0x030a, &b"\x02\x00\x03\x03meta"[..], &b"data"[..])
        );
        let disks = Disks::of([0, 1, 9]);
        assert_eq!((disks.encode().kind, &disks.encode().meta[..]), (0x030b, &[3, 2, 0, 0][..]));
        assert_eq!(disks.numbers().collect::<Vec<u8>>(), [0, 1, 9]);
        assert_eq!(Disks::decode(&disks.encode().meta, &Bytes::new()), Ok(disks));
    }

    #[test]
    fn heartbeats_have_these_bytes_and_no_other_kinds() {
        let between = |from, to, kind, meta| BetweenDisks {
            from,
            to,
            message: Encoded { payload: Bytes::new(), ..encoded(kind, meta) },
        };
        let heartbeats =
            Heartbeats(vec![between(0, 0, kind::HEARTBEAT, b"xy"), between(2, 1, kind::HEARTBEAT_REPLY, b"z")]);
        let Encoded { kind, meta, payload } = heartbeats.clone().encode();
        assert_eq!((kind, &meta[..]), (0x030c, &b"\x00\x00\x01\x03\x02xy\x02\x01\x02\x03\x01z"[..]));
        assert_eq!(Heartbeats::decode(&meta, &payload), Ok(heartbeats));
        for meta in [meta.slice(..6), meta.slice(..8), Bytes::from_static(b"\x00\x00\x03\x03\x00")] {
            assert!(Heartbeats::decode(&meta, &payload).is_err(), "{meta:?}");
        }
    }

    #[test]
    fn invalid_numbers_are_refused() {
        for meta in [&b""[..], b"\x00\x01\x03", b"\x20\x00\x03\x03", b"\x00\x20\x03\x03", b"\x00\x00\x03\x03"] {
            let Encoded { kind, meta, payload } = encoded(kind::BETWEEN_DISKS, meta);
            assert!(BetweenDisks::decode(kind, meta.clone(), payload).is_err(), "{meta:?}");
        }
        assert!(Disks::decode(&Bytes::from_static(&[1, 0, 0]), &Bytes::new()).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_canonical(kind in 0x0300u16..=0x030b, meta in proptest::collection::vec(any::<u8>(), 0..20)) {
            let (meta, payload) = (Bytes::from(meta), Bytes::new());
            if let Ok(decoded) = BetweenDisks::decode(kind, meta.clone(), payload.clone()) {
                prop_assert_eq!(decoded.encode(), Encoded { kind, meta: meta.clone(), payload: payload.clone() });
            }
            if let Ok(disks) = Disks::decode(&meta, &payload) {
                prop_assert_eq!(disks.encode().meta, meta);
            }
        }
    }
}
