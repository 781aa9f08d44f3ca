//! A mutation as its client requested it, and its conversion to an entry of whole physical blocks.

use bytes::{Bytes, BytesMut};
use holdfast_types::block::Operation;
use holdfast_wire_protocol::session::Stamp;

use crate::command::Command;
use crate::range::{BLOCK, BLOCK_U64, BlockRange};

/// A mutation in logical blocks.
#[derive(Debug)]
pub(crate) struct Change {
    offset: u64,
    length: u64,
    kind: ChangeKind,
}

#[derive(Debug)]
enum ChangeKind {
    Write(Bytes),
    Zeroes { discard: bool },
}

/// The blocks that a change covers only in part: its first, its last, or both. With `Both` the two may be the same
/// block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edge {
    Head,
    Tail,
    Both,
}

impl Change {
    /// The operation is not a read or a flush: the caller serves these without the admission.
    pub fn from_operation(operation: Operation) -> Change {
        match operation {
            Operation::Write { offset, data } => {
                Change { offset, length: data.len() as u64, kind: ChangeKind::Write(data) }
            }
            Operation::WriteZeroes { offset, length } => {
                Change { offset, length, kind: ChangeKind::Zeroes { discard: false } }
            }
            Operation::Discard { offset, length } => {
                Change { offset, length, kind: ChangeKind::Zeroes { discard: true } }
            }
            Operation::Read { .. } | Operation::Flush => unreachable!("reads and flushes are not admitted"),
        }
    }

    /// Never empty: `Geometry::check` has refused empty requests before.
    pub fn blocks(&self) -> BlockRange {
        BlockRange::touching(self.offset, self.length)
    }

    pub fn data_bytes(&self) -> usize {
        match &self.kind {
            ChangeKind::Write(data) => data.len(),
            ChangeKind::Zeroes { .. } => 0,
        }
    }

    pub fn edge(&self) -> Option<Edge> {
        let end = self.offset + self.length;
        match (!self.offset.is_multiple_of(BLOCK_U64), !end.is_multiple_of(BLOCK_U64)) {
            (false, false) => None,
            (true, false) => Some(Edge::Head),
            (false, true) => Some(Edge::Tail),
            (true, true) => Some(Edge::Both),
        }
    }

    /// `head` is the content of the first block if the change starts within it, `tail` that of the last if it ends
    /// within it. If both are the same block, both are given.
    pub fn into_entry(
        self,
        stamp: Stamp,
        blocks: BlockRange,
        head: Option<Bytes>,
        tail: Option<Bytes>,
    ) -> (Command, Bytes) {
        let (has_head, has_tail) = (head.is_some(), tail.is_some());
        let skip = (self.offset % BLOCK_U64) as usize;
        match self.kind {
            ChangeKind::Write(data) => {
                let payload = if has_head || has_tail { merge(blocks.count, head, tail, skip, &data) } else { data };
                (write(stamp, blocks.first, &payload), payload)
            }
            ChangeKind::Zeroes { discard } => {
                let edges = u64::from(has_head) + u64::from(has_tail);
                if blocks.count <= edges {
                    let zeroes = vec![0; self.length as usize];
                    let payload = merge(blocks.count, head, tail, skip, &zeroes);
                    return (write(stamp, blocks.first, &payload), payload);
                }
                let cut = ((self.offset + self.length) % BLOCK_U64) as usize;
                let mut payload = BytesMut::with_capacity(edges as usize * BLOCK);
                let head = head.map(|block| {
                    payload.extend_from_slice(&block[..skip]);
                    payload.resize(BLOCK, 0);
                    holdfast_types::block::checksum(&payload)
                });
                let tail = tail.map(|block| {
                    let start = payload.len();
                    payload.resize(start + cut, 0);
                    payload.extend_from_slice(&block[cut..]);
                    holdfast_types::block::checksum(&payload[start..])
                });
                let first_block = blocks.first + u64::from(has_head);
                let count = blocks.count - edges;
                (Command::Zero { stamp, first_block, count, discard, head, tail }, payload.freeze())
            }
        }
    }
}

/// Returns `count` blocks: the first is `head` and the last is `tail` where given, overwritten with `data` from `skip`
/// on.
fn merge(count: u64, head: Option<Bytes>, tail: Option<Bytes>, skip: usize, data: &[u8]) -> Bytes {
    let length = count as usize * BLOCK;
    let mut merged = BytesMut::with_capacity(length);
    if let Some(head) = head {
        merged.extend_from_slice(&head[..skip]);
    }
    merged.extend_from_slice(data);
    if let Some(tail) = tail {
        let within = merged.len() - (count as usize - 1) * BLOCK;
        merged.extend_from_slice(&tail[within..]);
    }
    assert_eq!(merged.len(), length, "a part of an edge block is missing");
    merged.freeze()
}

fn write(stamp: Stamp, first_block: u64, payload: &Bytes) -> Command {
    let checksums = payload.chunks(BLOCK).map(holdfast_types::block::checksum).collect();
    Command::Write { stamp, first_block, checksums }
}
