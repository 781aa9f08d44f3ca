//! The bytes of the tree on the volume, in format 2. The messages are protobuf.
//!
//! | What | Where | Content |
//! |---|---|---|
//! | root | at 4096, in one write with the header | its length (8) and XXH3 (8), little-endian, and a [`Root`] |
//! | manifest | in the extents that the root names | a [`Manifest`] |
//! | sorted file | in the extents that the manifest names | sections, and a [`Branch`] that points to theirs |
//! | section | in a file | [`SECTION_BLOCKS`] blocks (the last one may have fewer), and a [`Branch`] that points to them |
//! | block | in a section | rows; see [`crate::block`] |
//!
//! Only the root is ever overwritten. Everything else is protected by the checksum in the pointer to it.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message;
use twox_hash::XxHash3_64;

use crate::error::Error;

pub(crate) const SECTION_BLOCKS: usize = 32;
/// Outside of blocks, a key is cut to this length. So long keys take no memory in manifests and branches.
const CUT_KEY_BYTES: usize = 256;

/// Whole blocks of the volume.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Extent {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub length: u64,
}

#[derive(Clone, Message)]
pub(crate) struct Pointer {
    /// From the start of the file.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub length: u64,
    /// XXH3.
    #[prost(fixed64, tag = "3")]
    pub checksum: u64,
    /// The last key below it, cut.
    #[prost(bytes = "bytes", tag = "4")]
    pub last_key: Bytes,
    #[prost(uint64, tag = "5")]
    pub rows: u64,
}

#[derive(Message)]
pub(crate) struct Branch {
    #[prost(message, repeated, tag = "1")]
    pub children: Vec<Pointer>,
    /// Only a section has one; see [`crate::filter`].
    #[prost(bytes = "bytes", tag = "2")]
    pub filter: Bytes,
}

#[derive(Clone, Message)]
pub(crate) struct FileSummary {
    /// The last thing in the file.
    #[prost(message, required, tag = "1")]
    pub top: Pointer,
    /// It is cut.
    #[prost(bytes = "bytes", tag = "2")]
    pub first_key: Bytes,
    #[prost(uint64, tag = "3")]
    pub blocks: u64,
    /// An estimate of the older rows that its deletions hide. Zero: it has no deletions.
    #[prost(uint64, tag = "4")]
    pub deleted_bytes: u64,
}

#[derive(Message)]
pub(crate) struct StoredFile {
    #[prost(message, required, tag = "1")]
    pub summary: FileSummary,
    #[prost(message, repeated, tag = "2")]
    pub extents: Vec<Extent>,
}

#[derive(Message)]
pub(crate) struct StoredRun {
    #[prost(message, repeated, tag = "1")]
    pub files: Vec<StoredFile>,
}

/// See [`crate::tree::Level`].
#[derive(Message)]
pub(crate) struct StoredLevel {
    #[prost(message, required, tag = "1")]
    pub run: StoredRun,
    #[prost(bytes = "bytes", tag = "2")]
    pub next_key: Bytes,
    #[prost(message, repeated, tag = "3")]
    pub inputs: Vec<StoredRun>,
}

#[derive(Message)]
pub(crate) struct Manifest {
    /// Where the replay of the journal begins.
    #[prost(uint64, tag = "1")]
    pub journal_offset: u64,
    #[prost(fixed64, tag = "2")]
    pub journal_checksum: u64,
    #[prost(message, repeated, tag = "3")]
    pub levels: Vec<StoredLevel>,
    /// These may not be discarded yet.
    #[prost(message, repeated, tag = "4")]
    pub unused_extents: Vec<Extent>,
    /// Until a tree of format 1 is converted: what is copied so far, and where that tree lies.
    #[prost(message, optional, tag = "5")]
    pub redb_copy: Option<StoredLevel>,
    #[prost(message, repeated, tag = "6")]
    pub redb_extents: Vec<Extent>,
}

#[derive(Message)]
pub(crate) struct Root {
    #[prost(message, required, tag = "1")]
    pub manifest: Pointer,
    #[prost(message, repeated, tag = "2")]
    pub extents: Vec<Extent>,
}

impl Extent {
    pub fn end(&self) -> u64 {
        self.offset + self.length
    }
}

impl Pointer {
    pub fn to(bytes: &[u8], offset: u64) -> Pointer {
        Pointer { offset, length: bytes.len() as u64, checksum: XxHash3_64::oneshot(bytes), ..Pointer::default() }
    }

    pub fn end(&self) -> u64 {
        self.offset + self.length
    }

    pub fn verify<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], Error> {
        if XxHash3_64::oneshot(bytes) == self.checksum { Ok(bytes) } else { Err(Error::Damaged) }
    }
}

pub(crate) fn decode<T: Message + Default>(bytes: impl bytes::Buf) -> Result<T, Error> {
    T::decode(bytes).map_err(|_| Error::Damaged)
}

pub(crate) fn cut(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(CUT_KEY_BYTES)])
}

/// Compares a key that was cut with a whole one. `None`: the order depends on what was cut off.
pub(crate) fn compare_cut(cut_key: &[u8], key: &[u8]) -> Option<Ordering> {
    (cut_key.len() < CUT_KEY_BYTES || !key.starts_with(cut_key)).then(|| cut_key.cmp(key))
}
