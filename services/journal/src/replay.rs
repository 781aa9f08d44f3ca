//! [`Replay`]: reads the journal from the last checkpoint to its end, into memory.

use crate::header::Header;
use crate::journal::{Journal, Limits};
use crate::record::{self, Decoded, Position};
use crate::rows::Tree;
use crate::table::Table;

/// The length of a read doubles from the first to the second, so that a short journal costs little.
const READ_BYTES: std::ops::Range<u64> = 64 << 10..4 << 20;

pub struct Replay {
    header: Header,
    checkpoint: Position,
    position: Position,
    /// What was read from `position` on.
    unparsed: Vec<u8>,
    read_bytes: u64,
    has_ended: bool,
    is_end_torn: bool,
    table: Table,
}

impl Replay {
    /// `checkpoint`: what the tree has stored; the default if there is no tree.
    pub fn new(header: Header, checkpoint: Position) -> Replay {
        let (unparsed, table) = (Vec::new(), Table::default());
        Replay {
            header,
            checkpoint,
            position: checkpoint,
            unparsed,
            read_bytes: READ_BYTES.start,
            has_ended: false,
            is_end_torn: false,
            table,
        }
    }

    /// The offsets and lengths to read next. `None`: the end is found.
    pub fn next_reads(&self) -> Option<Vec<(u64, u32)>> {
        let from = self.position.offset + self.unparsed.len() as u64;
        (!self.has_ended).then(|| self.header.extents(from..from + self.read_bytes.min(self.header.ring_bytes)))
    }

    /// Takes the results of [`Replay::next_reads`], in their order.
    pub fn on_read(&mut self, results: &[impl AsRef<[u8]>]) {
        results.iter().for_each(|bytes| self.unparsed.extend_from_slice(bytes.as_ref()));
        self.read_bytes = READ_BYTES.end.min(2 * self.read_bytes);
        let mut parsed_bytes = 0;
        while !self.has_ended {
            match record::decode(&self.header, self.position, &self.unparsed[parsed_bytes..]) {
                Decoded::Record { mut changes, next } => {
                    while let Some((key, value)) = record::take_change(&mut changes) {
                        self.table.insert(0, key, value);
                    }
                    parsed_bytes += (next.offset - self.position.offset) as usize;
                    self.position = next;
                }
                Decoded::Incomplete => break,
                Decoded::Torn => (self.has_ended, self.is_end_torn) = (true, true),
                Decoded::End => self.has_ended = true,
            }
        }
        self.unparsed.drain(..parsed_bytes);
    }

    /// `opening`: a random number.
    pub fn finish(self, tree: Tree, limits: Limits, opening: u64) -> Journal {
        assert!(self.has_ended, "the journal is read to its end");
        let positions = (self.checkpoint, self.position);
        Journal::new(self.header, limits, opening, positions, self.is_end_torn, self.table, tree)
    }
}
