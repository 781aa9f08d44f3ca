//! The encoding of a volume's state in checkpoints and rebuilds.
//!
//! Equal states have equal bytes, so replicas are compared by their encoded states. Field table and drawing:
//! `docs/internals/formats/volume-log.md`. Checkpoints and rebuilds protect the encoded state with their own checksums.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::block::{Geometry, HOLDERS_MAX};
use holdfast_types::fields::{Reader, put_text};
use holdfast_types::id::{ID_BYTES, SnapshotId, VolumeId};
use holdfast_wire_protocol::session::{Epoch, Instance, Session};

use super::attachments::{Access, Attachment, Attachments, FORMER_INSTANCES_MAX};
use crate::bugs;
use crate::command::{
    DESCRIPTION_BYTES_MAX, DecodeError, encode_formatted, put_description, read_description, read_formatted, read_name,
};
use crate::name::NAME_BYTES_MAX;
use crate::volume::{SNAPSHOTS_MAX, Snapshot, Volume};
use crate::window::{WORDS, Window};

/// Identifies an encoded state. Kinds of log commands are below 128, so a state cannot be mistaken for a command.
const KIND: u8 = 128;
/// The layout version of a state without snapshots and description.
const VERSION: u8 = 1;
/// The layout version with a list of snapshots at the end.
const VERSION_SNAPSHOTS: u8 = 2;
/// The layout version with a description after the list of snapshots, which may be empty.
const VERSION_DESCRIPTION: u8 = 3;
/// The layout version of a shared volume. Its attachments follow the description, which may be empty.
const VERSION_SHARED: u8 = 4;

const NAME_FIELD_BYTES_MAX: usize = 2 + NAME_BYTES_MAX;
const FIXED_BYTES: usize = 4 + ID_BYTES + 8 + 8 + 4 + 1 + 8 + 8 + 1 + 1;
const ATTACHMENT_BYTES_MAX: usize = NAME_FIELD_BYTES_MAX + 16 + 8 + 8 * WORDS;
const SHARED_BYTES_MAX: usize = ATTACHMENT_BYTES_MAX + 8 + 8 + 1 + 1 + 16 * FORMER_INSTANCES_MAX;
/// The longest encoded state, in bytes.
pub const STATE_BYTES_MAX: usize = FIXED_BYTES
    + NAME_FIELD_BYTES_MAX
    + 16 * FORMER_INSTANCES_MAX
    + 1
    + HOLDERS_MAX * SHARED_BYTES_MAX
    + SNAPSHOTS_BYTES_MAX
    + 2
    + DESCRIPTION_BYTES_MAX;
const SNAPSHOTS_BYTES_MAX: usize = 1 + SNAPSHOTS_MAX * (ID_BYTES + 8 + 8 + NAME_FIELD_BYTES_MAX);
const _: () = assert!(STATE_BYTES_MAX == 33934, "the bound stated in docs/internals/formats/volume-log.md");

impl Volume {
    pub fn encode_state(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1024);
        out.put_u8(KIND);
        let version = match (self.description.is_empty(), self.snapshots.is_empty()) {
            _ if self.attachments.is_shared() => VERSION_SHARED,
            (true, true) => VERSION,
            (true, false) => VERSION_SNAPSHOTS,
            (false, _) => VERSION_DESCRIPTION,
        };
        out.put_u8(version);
        out.put_u16_le(0);
        out.put_slice(&self.id.to_bytes());
        out.put_u64_le(self.applied);
        out.put_u64_le(self.geometry.size_bytes);
        out.put_u32_le(self.geometry.logical_block_bytes);
        out.put_u8(encode_formatted(self.formatted));
        let Attachments { epoch, session, open, former } = &self.attachments;
        let exclusive = open.first().filter(|attachment| !attachment.access.is_shared());
        out.put_u64_le(epoch.0);
        out.put_u64_le(session.0);
        out.put_u8(u8::try_from(former.len()).expect("at most 16 former instances"));
        out.put_u8(u8::from(exclusive.is_some()));
        put_text(&mut out, self.name.as_str());
        former.iter().for_each(|instance| out.put_u128_le(instance.0));
        if let Some(attachment) = exclusive {
            put_session(&mut out, attachment);
        }
        if version >= VERSION_SNAPSHOTS {
            out.put_u8(u8::try_from(self.snapshots.len()).expect("at most 64 snapshots"));
            for snapshot in &self.snapshots {
                out.put_slice(&snapshot.id.to_bytes());
                out.put_u64_le(snapshot.index);
                out.put_u64_le(snapshot.size_bytes);
                put_text(&mut out, snapshot.name.as_str());
            }
        }
        if version >= VERSION_DESCRIPTION {
            put_description(&mut out, &self.description);
        }
        if version >= VERSION_SHARED {
            out.put_u8(u8::try_from(open.len()).expect("at most 16 holders"));
            open.iter().for_each(|attachment| put_shared(&mut out, attachment));
        }
        assert!(out.len() <= STATE_BYTES_MAX);
        out.freeze()
    }

    pub fn decode_state(bytes: &[u8]) -> Result<Volume, DecodeError> {
        let invalid = |field| DecodeError::Invalid { field };
        let mut reader = Reader::new("state", bytes);
        let kind = reader.u8("kind")?;
        let version = reader.u8("version")?;
        let reserved = reader.u16("reserved")?;
        if kind != KIND || !(VERSION..=VERSION_SHARED).contains(&version) {
            return Err(DecodeError::Unknown { kind, version });
        }
        let id = reader.id("volume", VolumeId::from_bytes)?;
        let applied = reader.u64("applied")?;
        let geometry =
            Geometry::new(reader.u64("size_bytes")?, reader.u32("logical_block_bytes")?).ok_or(invalid("geometry"))?;
        let formatted = read_formatted(&mut reader)?;
        let epoch = Epoch(reader.u64("epoch")?);
        let session = Session(reader.u64("session")?);
        let former_count = usize::from(reader.u8("former instances")?);
        let attached = reader.u8("attached")?;
        if reserved != 0 || former_count > FORMER_INSTANCES_MAX || attached > 1 {
            return Err(invalid("counts"));
        }
        let name = read_name(&mut reader)?;
        let former = read_instances(&mut reader, former_count)?;
        let mut open = Vec::from_iter((attached == 1).then(|| read_session(&mut reader, epoch, session)).transpose()?);
        let snapshots = if version >= VERSION_SNAPSHOTS { read_snapshots(&mut reader, applied)? } else { Vec::new() };
        if version == VERSION_SNAPSHOTS && snapshots.is_empty() || snapshots.len() > SNAPSHOTS_MAX {
            return Err(invalid("count of snapshots"));
        }
        let description = if version >= VERSION_DESCRIPTION { read_description(&mut reader)? } else { Bytes::new() };
        if version == VERSION_DESCRIPTION && description.is_empty() {
            return Err(invalid("description"));
        }
        if version >= VERSION_SHARED {
            for _ in 0..reader.u8("holders")? {
                open.push(read_shared(&mut reader)?);
            }
        }
        reader.end()?;
        let attachments = Attachments { epoch, session, open, former };
        if !attachments.is_valid() || attachments.is_shared() != (version >= VERSION_SHARED) {
            return Err(invalid("epoch and session"));
        }
        Ok(Volume { id, name, geometry, applied, formatted, attachments, snapshots, description })
    }
}

fn put_session(out: &mut BytesMut, attachment: &Attachment) {
    put_text(out, attachment.holder.as_str());
    out.put_u128_le(attachment.instance.0);
    if bugs::SESSION_LOST_IN_SNAPSHOT.is_planted() {
        out.put_u64_le(1);
        out.put_bytes(0, 8 * WORDS);
    } else {
        out.put_u64_le(attachment.window.oldest());
        attachment.window.words().iter().for_each(|word| out.put_u64_le(*word));
    }
}

/// Returns an exclusive attachment.
fn read_session(reader: &mut Reader<'_>, epoch: Epoch, session: Session) -> Result<Attachment, DecodeError> {
    let holder = read_name(reader)?;
    let instance = Instance(reader.u128("instance")?);
    let oldest = reader.u64("oldest")?;
    let mut words = [0; WORDS];
    for word in &mut words {
        *word = reader.u64("window")?;
    }
    let window = Window::from_parts(oldest, words).ok_or(DecodeError::Invalid { field: "window" })?;
    Ok(Attachment { holder, access: Access::Exclusive, epoch, session, instance, window, former: VecDeque::new() })
}

fn put_shared(out: &mut BytesMut, attachment: &Attachment) {
    out.put_u64_le(attachment.epoch.0);
    out.put_u64_le(attachment.session.0);
    out.put_u8(u8::from(attachment.access == Access::Reader));
    out.put_u8(u8::try_from(attachment.former.len()).expect("at most 16 former instances"));
    attachment.former.iter().for_each(|instance| out.put_u128_le(instance.0));
    put_session(out, attachment);
}

fn read_shared(reader: &mut Reader<'_>) -> Result<Attachment, DecodeError> {
    let (epoch, session) = (Epoch(reader.u64("epoch")?), Session(reader.u64("session")?));
    let access = if reader.flag("read-only")? { Access::Reader } else { Access::Writer };
    let former_count = usize::from(reader.u8("former instances")?);
    let former = read_instances(reader, former_count)?;
    Ok(Attachment { access, former, ..read_session(reader, epoch, session)? })
}

fn read_instances(reader: &mut Reader<'_>, count: usize) -> Result<VecDeque<Instance>, DecodeError> {
    (0..count).map(|_| Ok(Instance(reader.u128("former instance")?))).collect()
}

fn read_snapshots(reader: &mut Reader<'_>, applied: u64) -> Result<Vec<Snapshot>, DecodeError> {
    let mut snapshots: Vec<Snapshot> = Vec::new();
    for _ in 0..reader.u8("snapshots")? {
        let id = reader.id("snapshot", SnapshotId::from_bytes)?;
        let index = reader.u64("index")?;
        let size_bytes = reader.u64("size_bytes")?;
        let name = read_name(reader)?;
        let is_unlike = |existing: &Snapshot| existing.id != id && existing.name != name && existing.index < index;
        if index > applied || !snapshots.iter().all(is_unlike) {
            return Err(DecodeError::Invalid { field: "snapshots" });
        }
        snapshots.push(Snapshot { id, index, size_bytes, name });
    }
    Ok(snapshots)
}
