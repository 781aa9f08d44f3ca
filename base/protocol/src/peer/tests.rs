use holdfast_types::fields::FieldError;
use proptest::prelude::*;

use super::*;
use crate::wire::{DecodeError, Encoded};

fn group(volume: u128, shard: u16) -> GroupId {
    let mut bytes = [0; GroupId::BYTES];
    bytes[..16].copy_from_slice(&volume.to_be_bytes());
    bytes[16..].copy_from_slice(&shard.to_be_bytes());
    GroupId::from_bytes(bytes).expect("the volume is not zero")
}

fn replica(value: u128) -> ReplicaId {
    ReplicaId::from_bytes(value.to_be_bytes()).expect("not zero")
}

fn disk(value: u128) -> DiskId {
    DiskId::from_bytes(value.to_be_bytes()).expect("not zero")
}

#[track_caller]
fn golden(message: PeerMessage, kind: u16, meta: &str, payload: &[u8]) {
    let encoded = message.encode();
    assert_eq!((encoded.kind, hex::encode(&encoded.meta).as_str(), &encoded.payload[..]), (kind, meta, payload));
    assert_eq!(PeerMessage::decode(encoded.kind, encoded.meta, encoded.payload), Ok(message));
}

#[test]
fn peer_messages_have_these_bytes() {
    let heartbeat =
        |disk| PeerMessage::Heartbeat { sequence: 0x0102, boot: 3, disk_stalled: true, disk_full: false, disk };
    golden(heartbeat(None), 0x0301, "020100000000000003000000000000000100", b"");
    let report = DiskReport {
        write_ms: 0x0405,
        read_ms: 6,
        reads_slowly: true,
        free_blocks: 7,
        spare_blocks: 8,
        lacks_spare: true,
    };
    golden(
        heartbeat(Some(report)),
        0x0301,
        "020100000000000003000000000000000100050400000600000001070000000800000001",
        b"",
    );
    let reply =
        PeerMessage::HeartbeatReply { sequence: 0x0102, boot: 3, support: SupportEpoch { boot: 4, count: 0x0506 } };
    golden(reply, 0x0302, "0201000000000000030000000000000004000000000000000605000000000000", b"");
    let address = format!("{:032x}0102{:032x}{:032x}", 0xaau8, 0xbbu8, 0xccu8);
    let (meta, payload) = (Bytes::from_static(b"\x01\x02"), Bytes::from_static(b"entries"));
    let (group, from, to) = (group(0xaa, 0x0102), replica(0xbb), replica(0xcc));
    let raft = PeerMessage::Raft { group, from, to, meta: meta.clone(), payload: payload.clone() };
    golden(raft, 0x0303, &format!("{address}0102"), b"entries");
    golden(PeerMessage::Control { body: Bytes::from_static(b"intent") }, 0x0304, "", b"intent");
    golden(PeerMessage::Delta { group, from, to, meta, payload }, 0x0305, &format!("{address}0102"), b"entries");
    let slot = "0504030201000000";
    let copy = SlotCopy { index: 7, present: 0x8003, bad: 0x0012, data: Bytes::from(vec![5; 2 * 4096]) };
    for (snapshot, index) in [(None, ""), (Some(7), "0700000000000000")] {
        let request = PeerMessage::RepairRequest { group, from, to, snapshot, slot: 0x01_0203_0405 };
        golden(request, 0x0306, &format!("{address}{slot}{index}"), b"");
        let reply = |copy| PeerMessage::RepairReply { group, from, to, snapshot, slot: 0x01_0203_0405, copy };
        golden(reply(None), 0x0307, &format!("{address}{slot}00{index}"), b"");
        let meta = format!("{address}{slot}01070000000000000003801200{index}");
        golden(reply(Some(copy.clone())), 0x0307, &meta, &[5; 2 * 4096]);
    }
    let life = DiskLife { disk: disk(0xdd), life: 5, boot: 6, flushed: 0x0708 };
    let fields = format!("{:032x}050000000000000006000000000000000807000000000000", 0xddu8);
    golden(PeerMessage::DiskLife { life, heard: true }, 0x0308, &format!("01{fields}"), b"");
    golden(PeerMessage::DiskRemembered { life: None }, 0x0309, "00", b"");
    golden(PeerMessage::DiskRemembered { life: Some(life) }, 0x0309, &format!("01{fields}"), b"");
}

#[test]
fn the_inner_message_is_shared_and_not_copied() {
    let (meta, payload) = (Bytes::from(vec![1; 64]), Bytes::from(vec![2; 4096]));
    let data = payload.as_ptr();
    let message = PeerMessage::Raft { group: group(1, 0), from: replica(2), to: replica(3), meta, payload };
    let encoded = message.encode();
    assert_eq!(encoded.payload.as_ptr(), data);
    let inner = encoded.meta[50..].as_ptr();
    let Ok(PeerMessage::Raft { meta, payload, .. }) = PeerMessage::decode(encoded.kind, encoded.meta, encoded.payload)
    else {
        panic!("a Raft message is decoded as one")
    };
    assert_eq!((meta.as_ptr(), payload.as_ptr()), (inner, data));
}

#[test]
fn every_decode_error_names_the_cause() {
    let decode = |kind, meta: &[u8], payload: &'static [u8]| {
        PeerMessage::decode(kind, Bytes::copy_from_slice(meta), Bytes::from_static(payload))
    };
    assert_eq!(decode(0x030a, b"", b""), Err(DecodeError::UnknownKind { kind: 0x030a }));
    assert_eq!(
        decode(kind::HEARTBEAT, &[0; 16], b""),
        Err(DecodeError::Field(FieldError::Short { message: "Heartbeat", field: "disk_stalled", missing: 1 }))
    );
    assert_eq!(
        decode(kind::HEARTBEAT, &[2; 18], b""),
        Err(DecodeError::Field(FieldError::Value { message: "Heartbeat", field: "disk_stalled", value: 2 }))
    );
    assert_eq!(
        decode(kind::HEARTBEAT_REPLY, &[0; 33], b""),
        Err(DecodeError::Field(FieldError::Trailing { message: "HeartbeatReply", extra: 1 }))
    );
    assert_eq!(
        decode(kind::HEARTBEAT, &[0; 18], b"x"),
        Err(DecodeError::UnexpectedPayload { message: "Heartbeat", length: 1 })
    );
    assert_eq!(
        decode(kind::RAFT, &[0; 50], b""),
        Err(DecodeError::Field(FieldError::ZeroId { message: "Raft", field: "group" }))
    );
    assert_eq!(
        decode(kind::DISK_LIFE, &[&[1; 17][..], &[0; 24]].concat(), b""),
        Err(DecodeError::Field(FieldError::Value { message: "DiskLife", field: "life", value: 0 }))
    );
    assert_eq!(
        decode(kind::CONTROL, &[0], b"x"),
        Err(DecodeError::Field(FieldError::Trailing { message: "Control", extra: 1 }))
    );
    let mut no_receiver = [1; 50];
    no_receiver[34..].fill(0);
    assert_eq!(
        decode(kind::DELTA, &no_receiver, b""),
        Err(DecodeError::Field(FieldError::ZeroId { message: "Delta", field: "to" }))
    );
    let beyond = [&[1; 50][..], &(1u64 << 36).to_le_bytes()].concat();
    assert_eq!(
        decode(kind::REPAIR_REQUEST, &beyond, b""),
        Err(DecodeError::Field(FieldError::Value { message: "RepairRequest", field: "slot", value: 1 << 36 }))
    );
    let answered = [&[1; 50][..], &[0; 8], &[2]].concat();
    assert_eq!(
        decode(kind::REPAIR_REPLY, &answered, b""),
        Err(DecodeError::Field(FieldError::Value { message: "RepairReply", field: "answered", value: 2 }))
    );
    let one_block = [&[1; 50][..], &[0; 8], &[1], &[0; 8], &[1, 0], &[0, 0]].concat();
    assert_eq!(
        decode(kind::REPAIR_REPLY, &one_block, b"short"),
        Err(DecodeError::Field(FieldError::Value { message: "RepairReply", field: "present", value: 1 }))
    );
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn any_life() -> impl Strategy<Value = DiskLife> {
    let fields = (1..=u128::MAX, 1..=u64::MAX, 0..1u64 << 62, 0..1u64 << 62);
    fields.prop_map(|(id, life, boot, flushed)| DiskLife { disk: disk(id), life, boot, flushed })
}

fn any_disk_report() -> impl Strategy<Value = DiskReport> {
    any::<([u32; 4], [bool; 2])>().prop_map(|(numbers, [reads_slowly, lacks_spare])| {
        let [write_ms, read_ms, free_blocks, spare_blocks] = numbers;
        DiskReport { write_ms, read_ms, reads_slowly, free_blocks, spare_blocks, lacks_spare }
    })
}

fn any_message() -> impl Strategy<Value = PeerMessage> {
    let address = || {
        (1..=u128::MAX, any::<u16>(), 1..=u128::MAX, 1..=u128::MAX)
            .prop_map(|(volume, shard, from, to)| (group(volume, shard), replica(from), replica(to)))
    };
    prop_oneof![
        (any::<(u64, u64, bool, bool)>(), proptest::option::of(any_disk_report())).prop_map(|(fields, disk)| {
            let (sequence, boot, disk_stalled, disk_full) = fields;
            PeerMessage::Heartbeat { sequence, boot, disk_stalled, disk_full, disk }
        }),
        any::<(u64, u64, u64, u64)>().prop_map(|(sequence, boot, supporter, count)| PeerMessage::HeartbeatReply {
            sequence,
            boot,
            support: SupportEpoch { boot: supporter, count }
        }),
        (address(), any_bytes(), any_bytes()).prop_map(|((group, from, to), meta, payload)| PeerMessage::Raft {
            group,
            from,
            to,
            meta,
            payload
        }),
        any_bytes().prop_map(|body| PeerMessage::Control { body }),
        (address(), any_bytes(), any_bytes()).prop_map(|((group, from, to), meta, payload)| PeerMessage::Delta {
            group,
            from,
            to,
            meta,
            payload
        }),
        (address(), any::<Option<u64>>(), 0u64..1 << 36).prop_map(|((group, from, to), snapshot, slot)| {
            PeerMessage::RepairRequest { group, from, to, snapshot, slot }
        }),
        (address(), any::<Option<u64>>(), 0u64..1 << 36, any::<Option<(u64, u16, u16)>>()).prop_map(
            |(address, snapshot, slot, copy)| {
                let (group, from, to) = address;
                let copy = copy.map(|(index, present, bad)| SlotCopy {
                    index,
                    present,
                    bad,
                    data: vec![6; (present & !bad).count_ones() as usize * 4096].into(),
                });
                PeerMessage::RepairReply { group, from, to, snapshot, slot, copy }
            }
        ),
        (any_life(), any::<bool>()).prop_map(|(life, heard)| PeerMessage::DiskLife { life, heard }),
        proptest::option::of(any_life()).prop_map(|life| PeerMessage::DiskRemembered { life }),
    ]
}

proptest! {
    #[test]
    fn any_message_is_decoded_unchanged(message in any_message()) {
        let encoded = message.encode();
        prop_assert_eq!(PeerMessage::decode(encoded.kind, encoded.meta, encoded.payload), Ok(message));
    }

    /// Accepted bytes are the only encoding of their message.
    #[test]
    fn any_bytes_are_refused_or_canonical(kind in 0x02ffu16..=0x030a, meta in any_bytes(), payload in any_bytes()) {
        if let Ok(message) = PeerMessage::decode(kind, meta.clone(), payload.clone()) {
            prop_assert_eq!(message.encode(), Encoded { kind, meta, payload });
        }
    }
}
