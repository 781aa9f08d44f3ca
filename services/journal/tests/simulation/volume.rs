//! [`Volume`]: the ring, the tree and the epoch. One write is atomic, and so is one commit of the tree.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{BLOCK_BYTES, Checkpoint, Header, Journal, Limits, Position, RING_OFFSET, Replay};

pub const LIMITS: Limits = Limits { checkpoint_bytes: 16 << 10, checkpoint_rows: 12, transaction_bytes_max: 20 << 10 };
/// The shortest ring that the limits allow.
pub const HEADER: Header = Header {
    unfinished_openings: 0,
    kind: *b"testing1",
    salt: 7,
    ring_bytes: LIMITS.ring_bytes_min(),
    redb_bytes: 0,
    has_root: false,
};

pub type Map = BTreeMap<Bytes, Bytes>;

pub struct Volume {
    /// Only the holder with this epoch is served.
    pub epoch: u64,
    pub tree: Arc<Map>,
    pub checkpoint: Position,
    ring: Vec<u8>,
}

impl Volume {
    pub fn new() -> Volume {
        let ring = vec![0; HEADER.ring_bytes as usize];
        Volume { epoch: 0, tree: Arc::default(), checkpoint: Position::default(), ring }
    }

    /// Fences all former holders, and replays the journal.
    pub fn take_over(&mut self, opening: u64) -> Journal {
        self.epoch += 1;
        let mut replay = Replay::new(HEADER, self.checkpoint);
        while let Some(reads) = replay.next_reads() {
            let read = |(offset, length)| &self.ring[in_ring(offset, length as usize)];
            replay.on_read(&reads.into_iter().map(read).collect::<Vec<_>>());
        }
        replay.finish(self.tree.clone(), LIMITS, opening)
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.ring[in_ring(offset, bytes.len())].copy_from_slice(bytes);
    }

    pub fn discard(&mut self, offset: u64, length: u32) {
        self.ring[in_ring(offset, length as usize)].fill(0);
    }

    pub fn store(&mut self, checkpoint: &Checkpoint) {
        let tree = Arc::make_mut(&mut self.tree);
        for (key, value) in checkpoint.changes() {
            match value {
                Some(value) => tree.insert(key, value),
                None => tree.remove(&key),
            };
        }
        self.checkpoint = checkpoint.position;
    }
}

fn in_ring(offset: u64, length: usize) -> Range<usize> {
    assert!(offset.is_multiple_of(BLOCK_BYTES) && (length as u64).is_multiple_of(BLOCK_BYTES), "blocks are whole");
    let start = (offset - RING_OFFSET) as usize;
    start..start + length
}
