//! Encodes peer messages as bytes: `docs/internals/protocols/peer.md`.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::fields::Reader;
use holdfast_types::id::{DiskId, GroupId, ReplicaId};
use holdfast_types::memory::Arena;
use holdfast_types::support::SupportEpoch;

use super::{DiskLife, DiskReport, PeerMessage, SlotCopy, kind};
use crate::wire::{DecodeError, Encoded, no_payload};

/// Size of a block. Sixteen blocks are a slot.
const BLOCK_BYTES: usize = 4096;
/// The first slot number that no volume has: a map has at most 2^40 blocks.
const SLOTS_MAX: u64 = (1 << 40) / 16;
/// Upper bound for counts of a disk. No real count comes near it, and a receiver that adds to a count must not
/// overflow.
const DISK_COUNTS_MAX: u64 = 1 << 62;
/// Size of the address that precedes the replica layer's own meta in `Raft` and `Delta`.
pub(crate) const ADDRESS_BYTES: usize = GroupId::BYTES + 2 * 16;

impl PeerMessage {
    pub fn encode(&self) -> Encoded {
        self.encode_in(&mut Arena::default())
    }

    /// As [`Self::encode`], with the meta in memory of the arena.
    pub fn encode_in(&self, arena: &mut Arena) -> Encoded {
        let mut meta = arena.take(match self {
            PeerMessage::Raft { meta, .. } | PeerMessage::Delta { meta, .. } => ADDRESS_BYTES + meta.len(),
            _ => 96,
        });
        let (kind, payload) = match self {
            PeerMessage::Heartbeat { sequence, boot, disk_stalled, disk_full, disk } => {
                meta.put_u64_le(*sequence);
                meta.put_u64_le(*boot);
                meta.put_u8(u8::from(*disk_stalled));
                meta.put_u8(u8::from(*disk_full));
                disk.iter().for_each(|disk| put_disk_report(&mut meta, *disk));
                (kind::HEARTBEAT, Bytes::new())
            }
            PeerMessage::HeartbeatReply { sequence, boot, support } => {
                meta.put_u64_le(*sequence);
                meta.put_u64_le(*boot);
                meta.put_u64_le(support.boot);
                meta.put_u64_le(support.count);
                (kind::HEARTBEAT_REPLY, Bytes::new())
            }
            PeerMessage::Raft { group, from, to, meta: inner, payload } => {
                put_addressed(&mut meta, *group, *from, *to, inner);
                (kind::RAFT, payload.clone())
            }
            PeerMessage::Control { body } => (kind::CONTROL, body.clone()),
            PeerMessage::Delta { group, from, to, meta: inner, payload } => {
                put_addressed(&mut meta, *group, *from, *to, inner);
                (kind::DELTA, payload.clone())
            }
            PeerMessage::RepairRequest { group, from, to, snapshot, slot } => {
                put_addressed(&mut meta, *group, *from, *to, &Bytes::new());
                meta.put_u64_le(*slot);
                snapshot.iter().for_each(|index| meta.put_u64_le(*index));
                (kind::REPAIR_REQUEST, Bytes::new())
            }
            PeerMessage::RepairReply { group, from, to, snapshot, slot, copy } => {
                put_addressed(&mut meta, *group, *from, *to, &Bytes::new());
                meta.put_u64_le(*slot);
                meta.put_u8(u8::from(copy.is_some()));
                if let Some(SlotCopy { index, present, bad, data: _ }) = copy {
                    meta.put_u64_le(*index);
                    meta.put_u16_le(*present);
                    meta.put_u16_le(*bad);
                }
                snapshot.iter().for_each(|index| meta.put_u64_le(*index));
                (kind::REPAIR_REPLY, copy.as_ref().map_or(Bytes::new(), |copy| copy.data.clone()))
            }
            PeerMessage::DiskLife { life, heard } => {
                meta.put_u8(u8::from(*heard));
                put_life(&mut meta, life);
                (kind::DISK_LIFE, Bytes::new())
            }
            PeerMessage::DiskRemembered { life } => {
                meta.put_u8(u8::from(life.is_some()));
                life.iter().for_each(|life| put_life(&mut meta, life));
                (kind::DISK_REMEMBERED, Bytes::new())
            }
        };
        Encoded { kind, meta: meta.freeze(), payload }
    }

    pub fn decode(kind: u16, meta: Bytes, payload: Bytes) -> Result<PeerMessage, DecodeError> {
        match kind {
            kind::HEARTBEAT => {
                let mut reader = Reader::new("Heartbeat", &meta);
                let message = PeerMessage::Heartbeat {
                    sequence: reader.u64("sequence")?,
                    boot: reader.u64("boot")?,
                    disk_stalled: reader.flag("disk_stalled")?,
                    disk_full: reader.flag("disk_full")?,
                    disk: read_disk_report(&mut reader)?,
                };
                reader.end()?;
                no_payload("Heartbeat", &payload)?;
                Ok(message)
            }
            kind::HEARTBEAT_REPLY => {
                let mut reader = Reader::new("HeartbeatReply", &meta);
                let message = PeerMessage::HeartbeatReply {
                    sequence: reader.u64("sequence")?,
                    boot: reader.u64("boot")?,
                    support: SupportEpoch { boot: reader.u64("support.boot")?, count: reader.u64("support.count")? },
                };
                reader.end()?;
                no_payload("HeartbeatReply", &payload)?;
                Ok(message)
            }
            kind::RAFT => {
                let (group, from, to, meta) = read_addressed("Raft", &meta)?;
                Ok(PeerMessage::Raft { group, from, to, meta, payload })
            }
            kind::CONTROL => {
                Reader::new("Control", &meta).end()?;
                Ok(PeerMessage::Control { body: payload })
            }
            kind::DELTA => {
                let (group, from, to, meta) = read_addressed("Delta", &meta)?;
                Ok(PeerMessage::Delta { group, from, to, meta, payload })
            }
            kind::REPAIR_REQUEST => read_repair_request(&meta, &payload),
            kind::REPAIR_REPLY => read_repair_reply(&meta, payload),
            kind::DISK_LIFE => {
                let mut reader = Reader::new("DiskLife", &meta);
                let heard = reader.flag("heard")?;
                let life = read_life(&mut reader)?;
                reader.end()?;
                no_payload("DiskLife", &payload)?;
                Ok(PeerMessage::DiskLife { life, heard })
            }
            kind::DISK_REMEMBERED => {
                let mut reader = Reader::new("DiskRemembered", &meta);
                let life = if reader.flag("remembered")? { Some(read_life(&mut reader)?) } else { None };
                reader.end()?;
                no_payload("DiskRemembered", &payload)?;
                Ok(PeerMessage::DiskRemembered { life })
            }
            kind => Err(DecodeError::UnknownKind { kind }),
        }
    }
}

fn read_repair_request(meta: &Bytes, payload: &Bytes) -> Result<PeerMessage, DecodeError> {
    let (group, from, to, meta) = read_addressed("RepairRequest", meta)?;
    let mut reader = Reader::new("RepairRequest", &meta);
    let slot = read_slot(&mut reader)?;
    let snapshot = read_snapshot(reader)?;
    no_payload("RepairRequest", payload)?;
    Ok(PeerMessage::RepairRequest { group, from, to, snapshot, slot })
}

fn read_repair_reply(meta: &Bytes, payload: Bytes) -> Result<PeerMessage, DecodeError> {
    let (group, from, to, meta) = read_addressed("RepairReply", meta)?;
    let mut reader = Reader::new("RepairReply", &meta);
    let slot = read_slot(&mut reader)?;
    let copy = if reader.flag("answered")? {
        let index = reader.u64("index")?;
        let (present, bad) = (reader.u16("present")?, reader.u16("bad")?);
        if payload.len() != (present & !bad).count_ones() as usize * BLOCK_BYTES {
            return Err(reader.invalid_value("present", u64::from(present)).into());
        }
        Some(SlotCopy { index, present, bad, data: payload })
    } else {
        no_payload("RepairReply", &payload)?;
        None
    };
    let snapshot = read_snapshot(reader)?;
    Ok(PeerMessage::RepairReply { group, from, to, snapshot, slot, copy })
}

fn put_disk_report(meta: &mut BytesMut, disk: DiskReport) {
    meta.put_u32_le(disk.write_ms);
    meta.put_u32_le(disk.read_ms);
    meta.put_u8(u8::from(disk.reads_slowly));
    meta.put_u32_le(disk.free_blocks);
    meta.put_u32_le(disk.spare_blocks);
    meta.put_u8(u8::from(disk.lacks_spare));
}

/// The last fields of a heartbeat; absent in earlier versions.
fn read_disk_report(reader: &mut Reader<'_>) -> Result<Option<DiskReport>, DecodeError> {
    if reader.rest().is_empty() {
        return Ok(None);
    }
    Ok(Some(DiskReport {
        write_ms: reader.u32("write_ms")?,
        read_ms: reader.u32("read_ms")?,
        reads_slowly: reader.flag("reads_slowly")?,
        free_blocks: reader.u32("free_blocks")?,
        spare_blocks: reader.u32("spare_blocks")?,
        lacks_spare: reader.flag("lacks_spare")?,
    }))
}

fn put_life(meta: &mut BytesMut, life: &DiskLife) {
    meta.put_slice(&life.disk.to_bytes());
    meta.put_u64_le(life.life);
    meta.put_u64_le(life.boot);
    meta.put_u64_le(life.flushed);
}

fn read_life(reader: &mut Reader<'_>) -> Result<DiskLife, DecodeError> {
    let disk = reader.id("disk", DiskId::from_bytes)?;
    let life = reader.u64("life")?;
    if life == 0 {
        return Err(reader.invalid_value("life", life).into());
    }
    Ok(DiskLife { disk, life, boot: read_count(reader, "boot")?, flushed: read_count(reader, "flushed")? })
}

fn read_count(reader: &mut Reader<'_>, field: &'static str) -> Result<u64, DecodeError> {
    let count = reader.u64(field)?;
    if count >= DISK_COUNTS_MAX { Err(reader.invalid_value(field, count).into()) } else { Ok(count) }
}

fn read_slot(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let slot = reader.u64("slot")?;
    if slot >= SLOTS_MAX {
        return Err(reader.invalid_value("slot", slot).into());
    }
    Ok(slot)
}

/// The last field; absent if the volume's present blocks are meant and not a snapshot.
fn read_snapshot(mut reader: Reader<'_>) -> Result<Option<u64>, DecodeError> {
    let snapshot = if reader.rest().is_empty() { None } else { Some(reader.u64("snapshot")?) };
    reader.end()?;
    Ok(snapshot)
}

fn put_addressed(meta: &mut BytesMut, group: GroupId, from: ReplicaId, to: ReplicaId, inner: &Bytes) {
    meta.put_slice(&group.to_bytes());
    meta.put_slice(&from.to_bytes());
    meta.put_slice(&to.to_bytes());
    debug_assert_eq!(meta.len(), ADDRESS_BYTES);
    meta.put_slice(inner);
}

fn read_addressed(message: &'static str, meta: &Bytes) -> Result<(GroupId, ReplicaId, ReplicaId, Bytes), DecodeError> {
    let mut reader = Reader::new(message, meta);
    let group = reader.id("group", GroupId::from_bytes)?;
    let from = reader.id("from", ReplicaId::from_bytes)?;
    let to = reader.id("to", ReplicaId::from_bytes)?;
    Ok((group, from, to, meta.slice_ref(reader.rest())))
}
