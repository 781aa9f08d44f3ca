//! The commands in the log of a volume, and their encoding.
//!
//! A command is the header of a log entry; the data of a write is stored beside it as the entry's payload. Drawings and
//! field tables: `docs/internals/formats/volume-log.md`. Golden files contain encoded entries and must never change.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::block::{REQUEST_BYTES_MAX, ZEROES_BYTES_MAX};
use holdfast_types::change::Checksums;
use holdfast_types::fields::{FieldError, Reader, put_text};
use holdfast_types::id::SnapshotId;
use holdfast_types::memory::Arena;
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Session, Stamp};

use crate::name::Name;
use crate::range::{BLOCK, BLOCK_U64};

/// The version of every kind below; a later version of a kind gets a separate constant.
const VERSION: u8 = 1;
/// The first version of log entries with [`Command::AttachShared`].
const SHARED_VERSION: u16 = 7;

/// The most blocks of one write: a request of 1 MiB that starts within a block touches one block more than 256.
pub const WRITE_BLOCKS_MAX: u32 = REQUEST_BYTES_MAX / BLOCK as u32 + 1;
/// The longest payload of an entry, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = WRITE_BLOCKS_MAX as usize * BLOCK;
/// The most whole blocks of one write-zeroes or discard request.
pub const ZERO_BLOCKS_MAX: u64 = ZEROES_BYTES_MAX / BLOCK_U64;
/// The longest description, in bytes.
pub const DESCRIPTION_BYTES_MAX: usize = 4096;
/// The longest header of a description before entry version 5, which added space for a wrapped key.
const SHORT_DESCRIBE_BYTES_MAX: usize = 4 + 2 + 1024;
/// The longest header, in bytes: that of the longest description.
pub const HEADER_BYTES_MAX: usize = 4 + 2 + DESCRIPTION_BYTES_MAX;
const _: () = assert!(4 + 32 + 12 + 4 * WRITE_BLOCKS_MAX as usize <= HEADER_BYTES_MAX, "the longest write fits");
const _: () = assert!(HEADER_BYTES_MAX <= 64 << 10, "a log record's header has at most 64 KiB");

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Payload: `checksums.len()` blocks, 1 to [`WRITE_BLOCKS_MAX`].
    Write {
        stamp: Stamp,
        first_block: u64,
        /// The `holdfast_types::block::checksum` of each block of the payload.
        checksums: Checksums,
    },
    /// Zeroes `[first_block, first_block + count)`, 1 to [`ZERO_BLOCKS_MAX`] blocks. It also writes at most one block
    /// on each side: a block that the request covers only in part, with its remaining data. All of this is one entry,
    /// so the request stays atomic. Payload: the head block, if there is one, then the tail block, if there is one.
    Zero {
        stamp: Stamp,
        first_block: u64,
        count: u64,
        /// Whether the space is freed.
        discard: bool,
        /// Checksum of the block before `first_block`.
        head: Option<u32>,
        /// Checksum of the block at `first_block + count`.
        tail: Option<u32>,
    },
    Attach {
        holder: Name,
        instance: Instance,
        take_over: bool,
    },
    /// Grants an epoch beside those of other holders that share the volume.
    AttachShared {
        holder: Name,
        instance: Instance,
        read_only: bool,
    },
    OpenSession {
        epoch: Epoch,
        instance: Instance,
    },
    Detach {
        epoch: Epoch,
    },
    Resize {
        size_bytes: u64,
    },
    SetFormatted {
        epoch: Epoch,
        formatted: Formatted,
    },
    /// Keeps the blocks as of this entry as a snapshot.
    TakeSnapshot {
        snapshot: SnapshotId,
        name: Name,
    },
    DeleteSnapshot {
        snapshot: SnapshotId,
    },
    /// Stores the desired settings of the volume, as bytes that the volume does not interpret.
    Describe {
        /// At most [`DESCRIPTION_BYTES_MAX`].
        description: Bytes,
    },
}

/// Why this replica cannot apply an entry. The replica then stops: if it skipped the entry, the replicas would differ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("kind {kind} version {version} is not known to this version of the software")]
    Unknown { kind: u8, version: u8 },
    #[error("the bytes end before the fields do")]
    Short,
    #[error("{count} bytes follow the last field")]
    Trailing { count: usize },
    #[error("{field} breaks its bound")]
    Invalid { field: &'static str },
    #[error("the payload has {actual} bytes, the command names {expected}")]
    PayloadLength { expected: usize, actual: usize },
}

impl From<FieldError> for DecodeError {
    fn from(error: FieldError) -> DecodeError {
        match error {
            FieldError::Short { .. } => DecodeError::Short,
            FieldError::Trailing { extra, .. } => DecodeError::Trailing { count: extra },
            FieldError::Value { field, .. }
            | FieldError::ZeroId { field, .. }
            | FieldError::TooLong { field, .. }
            | FieldError::NotUtf8 { field, .. } => DecodeError::Invalid { field },
        }
    }
}

mod kind {
    pub const WRITE: u8 = 1;
    pub const ZERO: u8 = 2;
    pub const ATTACH: u8 = 3;
    pub const OPEN_SESSION: u8 = 4;
    pub const DETACH: u8 = 5;
    pub const RESIZE: u8 = 6;
    pub const SET_FORMATTED: u8 = 7;
    pub const TAKE_SNAPSHOT: u8 = 8;
    pub const DELETE_SNAPSHOT: u8 = 9;
    pub const DESCRIBE: u8 = 10;
    pub const ATTACH_SHARED: u8 = 11;
}

const FLAG_DISCARD: u8 = 1;
const FLAG_HEAD: u8 = 2;
const FLAG_TAIL: u8 = 4;

impl Command {
    pub fn stamp(&self) -> Option<&Stamp> {
        match self {
            Command::Write { stamp, .. } | Command::Zero { stamp, .. } => Some(stamp),
            _ => None,
        }
    }

    /// The length of the payload that belongs to this header, in bytes.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Command::Write { checksums, .. } => checksums.len() * BLOCK,
            Command::Zero { head, tail, .. } => (usize::from(head.is_some()) + usize::from(tail.is_some())) * BLOCK,
            _ => 0,
        }
    }

    /// The first entry version that has this kind of command, from 1; 1 where the header is not a known command.
    pub fn version(header: &[u8]) -> u16 {
        match header.first() {
            Some(&kind::ATTACH_SHARED) => SHARED_VERSION,
            Some(&kind::DESCRIBE) if header.len() > SHORT_DESCRIBE_BYTES_MAX => 5,
            Some(&(kind::TAKE_SNAPSHOT | kind::DELETE_SNAPSHOT | kind::DESCRIBE)) => 2,
            _ => 1,
        }
    }

    /// The number of whole blocks that the command with this header zeroes; 0 where the header cannot be decoded.
    pub fn zeroed_blocks(header: &[u8]) -> u64 {
        match header.first() {
            Some(&kind::ZERO) => match Command::decode(header) {
                Ok(Command::Zero { count, .. }) => count,
                Ok(_) | Err(_) => 0,
            },
            _ => 0,
        }
    }

    pub fn takes_snapshot(header: &[u8]) -> bool {
        header.first() == Some(&kind::TAKE_SNAPSHOT)
    }

    /// If a count is out of its stated bounds: the log must not contain an entry that no replica can apply.
    pub fn encode(&self) -> Bytes {
        self.encode_in(&mut Arena::default())
    }

    /// As [`Command::encode`], in memory of the arena.
    pub fn encode_in(&self, arena: &mut Arena) -> Bytes {
        let mut out = arena.take(64 + 4 * (self.payload_bytes() / BLOCK));
        match self {
            Command::Write { stamp, first_block, checksums } => {
                let count = u32::try_from(checksums.len()).unwrap_or(u32::MAX);
                assert!((1..=WRITE_BLOCKS_MAX).contains(&count), "blocks of a write");
                begin(&mut out, kind::WRITE);
                put_stamp(&mut out, stamp);
                out.put_u64_le(*first_block);
                out.put_u32_le(count);
                checksums.iter().for_each(|checksum| out.put_u32_le(*checksum));
            }
            Command::Zero { stamp, first_block, count, discard, head, tail } => {
                assert!(zero_range_fits(*first_block, *count, head.is_some()), "blocks of a zero");
                begin(&mut out, kind::ZERO);
                put_stamp(&mut out, stamp);
                out.put_u64_le(*first_block);
                out.put_u64_le(*count);
                let flag = |set: bool, flag: u8| if set { flag } else { 0 };
                out.put_u8(
                    flag(*discard, FLAG_DISCARD) | flag(head.is_some(), FLAG_HEAD) | flag(tail.is_some(), FLAG_TAIL),
                );
                out.put_bytes(0, 3);
                out.put_u32_le(head.unwrap_or(0));
                out.put_u32_le(tail.unwrap_or(0));
            }
            Command::Attach { holder, instance, take_over } => {
                begin(&mut out, kind::ATTACH);
                out.put_u128_le(instance.0);
                out.put_u8(u8::from(*take_over));
                put_text(&mut out, holder.as_str());
            }
            Command::AttachShared { holder, instance, read_only } => {
                begin(&mut out, kind::ATTACH_SHARED);
                out.put_u128_le(instance.0);
                out.put_u8(u8::from(*read_only));
                put_text(&mut out, holder.as_str());
            }
            Command::OpenSession { epoch, instance } => {
                begin(&mut out, kind::OPEN_SESSION);
                out.put_u64_le(epoch.0);
                out.put_u128_le(instance.0);
            }
            Command::Detach { epoch } => {
                begin(&mut out, kind::DETACH);
                out.put_u64_le(epoch.0);
            }
            Command::Resize { size_bytes } => {
                begin(&mut out, kind::RESIZE);
                out.put_u64_le(*size_bytes);
            }
            Command::SetFormatted { epoch, formatted } => {
                begin(&mut out, kind::SET_FORMATTED);
                out.put_u64_le(epoch.0);
                out.put_u8(encode_formatted(*formatted));
            }
            Command::TakeSnapshot { snapshot, name } => {
                begin(&mut out, kind::TAKE_SNAPSHOT);
                out.put_slice(&snapshot.to_bytes());
                put_text(&mut out, name.as_str());
            }
            Command::DeleteSnapshot { snapshot } => {
                begin(&mut out, kind::DELETE_SNAPSHOT);
                out.put_slice(&snapshot.to_bytes());
            }
            Command::Describe { description } => {
                begin(&mut out, kind::DESCRIBE);
                put_description(&mut out, description);
            }
        }
        out.freeze()
    }

    pub fn decode(header: &[u8]) -> Result<Command, DecodeError> {
        let mut reader = Reader::new("command", header);
        let kind = reader.u8("kind")?;
        let version = reader.u8("version")?;
        let reserved = reader.u16("reserved")?;
        if version != VERSION {
            return Err(DecodeError::Unknown { kind, version });
        }
        let command = match kind {
            kind::WRITE => {
                let stamp = read_stamp(&mut reader)?;
                let first_block = reader.u64("first_block")?;
                let count = reader.u32("count")?;
                if !(1..=WRITE_BLOCKS_MAX).contains(&count) || first_block.checked_add(u64::from(count)).is_none() {
                    return Err(DecodeError::Invalid { field: "blocks of a write" });
                }
                let fields = reader.bytes("checksums", 4 * count as usize)?.as_chunks().0;
                let checksums = fields.iter().map(|field| u32::from_le_bytes(*field)).collect();
                Command::Write { stamp, first_block, checksums }
            }
            kind::ZERO => read_zero(&mut reader)?,
            kind::ATTACH => {
                let instance = Instance(reader.u128("instance")?);
                let take_over = reader.flag("take-over")?;
                Command::Attach { holder: read_name(&mut reader)?, instance, take_over }
            }
            kind::ATTACH_SHARED => {
                let instance = Instance(reader.u128("instance")?);
                let read_only = reader.flag("read-only")?;
                Command::AttachShared { holder: read_name(&mut reader)?, instance, read_only }
            }
            kind::OPEN_SESSION => Command::OpenSession {
                epoch: Epoch(reader.u64("epoch")?),
                instance: Instance(reader.u128("instance")?),
            },
            kind::DETACH => Command::Detach { epoch: Epoch(reader.u64("epoch")?) },
            kind::RESIZE => Command::Resize { size_bytes: reader.u64("size_bytes")? },
            kind::SET_FORMATTED => {
                Command::SetFormatted { epoch: Epoch(reader.u64("epoch")?), formatted: read_formatted(&mut reader)? }
            }
            kind::TAKE_SNAPSHOT => Command::TakeSnapshot {
                snapshot: reader.id("snapshot", SnapshotId::from_bytes)?,
                name: read_name(&mut reader)?,
            },
            kind::DELETE_SNAPSHOT => {
                Command::DeleteSnapshot { snapshot: reader.id("snapshot", SnapshotId::from_bytes)? }
            }
            kind::DESCRIBE => Command::Describe { description: read_description(&mut reader)? },
            _ => return Err(DecodeError::Unknown { kind, version }),
        };
        if reserved != 0 {
            return Err(DecodeError::Invalid { field: "reserved bytes" });
        }
        reader.end()?;
        Ok(command)
    }
}

/// Whether the count is within its bounds, the head block exists and the number of the tail block does not overflow.
fn zero_range_fits(first_block: u64, count: u64, head: bool) -> bool {
    (1..=ZERO_BLOCKS_MAX).contains(&count)
        && first_block.checked_add(count + 1).is_some()
        && first_block >= u64::from(head)
}

fn begin(out: &mut BytesMut, kind: u8) {
    out.put_u8(kind);
    out.put_u8(VERSION);
    out.put_u16_le(0);
}

fn put_stamp(out: &mut BytesMut, stamp: &Stamp) {
    out.put_u64_le(stamp.epoch.0);
    out.put_u64_le(stamp.session.0);
    out.put_u64_le(stamp.sequence);
    out.put_u64_le(stamp.oldest);
}

fn read_zero(reader: &mut Reader<'_>) -> Result<Command, DecodeError> {
    let stamp = read_stamp(reader)?;
    let first_block = reader.u64("first_block")?;
    let count = reader.u64("count")?;
    let flags = reader.u8("flags")?;
    let pad = reader.array::<3>("padding")?;
    let head = reader.u32("head")?;
    let tail = reader.u32("tail")?;
    if flags & !(FLAG_DISCARD | FLAG_HEAD | FLAG_TAIL) != 0 || pad != [0; 3] {
        return Err(DecodeError::Invalid { field: "flags of a zero" });
    }
    let edge = |flag: u8, checksum: u32| match (flags & flag != 0, checksum) {
        (true, checksum) => Ok(Some(checksum)),
        (false, 0) => Ok(None),
        (false, _) => Err(DecodeError::Invalid { field: "checksum of an absent block" }),
    };
    let head = edge(FLAG_HEAD, head)?;
    let tail = edge(FLAG_TAIL, tail)?;
    if !zero_range_fits(first_block, count, head.is_some()) {
        return Err(DecodeError::Invalid { field: "blocks of a zero" });
    }
    Ok(Command::Zero { stamp, first_block, count, discard: flags & FLAG_DISCARD != 0, head, tail })
}

fn read_stamp(reader: &mut Reader<'_>) -> Result<Stamp, FieldError> {
    Ok(Stamp {
        epoch: Epoch(reader.u64("epoch")?),
        session: Session(reader.u64("session")?),
        sequence: reader.u64("sequence")?,
        oldest: reader.u64("oldest")?,
    })
}

pub(crate) fn read_name(reader: &mut Reader<'_>) -> Result<Name, DecodeError> {
    Name::new(reader.text("name", usize::MAX)?).map_err(|_| DecodeError::Invalid { field: "name" })
}

/// If the description is longer than [`DESCRIPTION_BYTES_MAX`].
pub(crate) fn put_description(out: &mut BytesMut, description: &Bytes) {
    assert!(description.len() <= DESCRIPTION_BYTES_MAX, "bytes of a description");
    out.put_u16_le(description.len() as u16);
    out.put_slice(description);
}

pub(crate) fn read_description(reader: &mut Reader<'_>) -> Result<Bytes, DecodeError> {
    let length = usize::from(reader.u16("description")?);
    if length > DESCRIPTION_BYTES_MAX {
        return Err(DecodeError::Invalid { field: "description" });
    }
    Ok(Bytes::copy_from_slice(reader.bytes("description", length)?))
}

pub(crate) fn encode_formatted(formatted: Formatted) -> u8 {
    match formatted {
        Formatted::None => 0,
        Formatted::Formatting => 1,
        Formatted::Formatted => 2,
    }
}

pub(crate) fn read_formatted(reader: &mut Reader<'_>) -> Result<Formatted, DecodeError> {
    match reader.u8("formatted")? {
        0 => Ok(Formatted::None),
        1 => Ok(Formatted::Formatting),
        2 => Ok(Formatted::Formatted),
        _ => Err(DecodeError::Invalid { field: "formatted" }),
    }
}
