//! Links batches backwards from the last whole one, and distinguishes a torn tail from damage.
//!
//! Every batch names the one before it, which was durable when it was written. So every batch that the last whole batch
//! or the mark links to must be whole; if it is not, it is damaged. A bad batch that no other links to may be torn,
//! unless the device cannot read it: a crash that tears a write leaves readable sectors.

use crate::bugs;
use crate::wal::format::{BatchHeader, TableEntry};
use crate::wal::recovery::scan::{Found, Scan};

/// A stretch of the log.
pub(super) enum Node<'a> {
    Whole {
        found: &'a Found,
        table: &'a [TableEntry],
    },
    /// The records are unreadable, but the table shows whose records are lost.
    Damaged {
        header: &'a BatchHeader,
        table: &'a [TableEntry],
    },
    /// One or more batches up to this sequence whose content is not known.
    Lost {
        to: u64,
    },
}

impl Node<'_> {
    pub fn header(&self) -> Option<&BatchHeader> {
        match self {
            Node::Whole { found, .. } => Some(&found.header),
            Node::Damaged { header, .. } => Some(header),
            Node::Lost { .. } => None,
        }
    }
}

pub(super) struct Chain<'a> {
    /// Ascending by sequence.
    pub nodes: Vec<Node<'a>>,
    /// The last batch that was flushed, may have been flushed, or is whole. 0: none.
    pub flushed_sequence: u64,
    /// The last batch that is whole. 0: none.
    pub whole_sequence: u64,
    /// Where the next batch is placed.
    pub end_generation: u64,
    pub end_offset: u64,
    /// Generations below this one may be overwritten.
    pub oldest_generation: u64,
}

impl<'a> Chain<'a> {
    pub fn link(scan: &'a Scan) -> Chain<'a> {
        let last = scan.found.values().rev().find(|found| found.whole).map(|found| &found.header);
        let mark = scan.mark().filter(|mark| mark.sequence > 0);
        let mut chain = Chain {
            nodes: Vec::new(),
            flushed_sequence: 0,
            whole_sequence: last.map_or(0, |last| last.sequence),
            end_generation: 1,
            end_offset: 0,
            oldest_generation: 1,
        };
        if let Some(last) = last {
            chain.flushed_sequence = last.sequence;
            chain.end_generation = last.generation;
            chain.end_offset = scan.offset_in_segment(last) + u64::from(last.length);
            chain.oldest_generation = last.oldest_generation.max(mark.map_or(0, |mark| mark.oldest_generation));
        }
        if let Some(mark) = mark.filter(|mark| mark.sequence > chain.whole_sequence) {
            chain.flushed_sequence = mark.sequence;
            chain.end_generation = mark.generation;
            chain.end_offset = mark.end;
            chain.oldest_generation = mark.oldest_generation;
        }
        chain.reach_unreadable(scan);
        let oldest = |header: &BatchHeader| header.oldest_sequence;
        let oldest_sequence = last.map_or(0, oldest).max(mark.map_or(0, |mark| mark.oldest_sequence));
        chain.walk(scan, oldest_sequence);
        chain
    }

    /// Extends the chain to a batch behind the end that the device cannot read, because it may have been flushed. There
    /// is at most one, as any later batch would link to it.
    fn reach_unreadable(&mut self, scan: &Scan) {
        if bugs::UNREADABLE_TAIL_IS_TORN.is_planted() {
            return;
        }
        if let Some((sequence, Found { header, .. })) = scan.found.range(self.flushed_sequence + 1..).next_back() {
            if scan.has_unreadable(header.offset, u64::from(header.length)) {
                self.flushed_sequence = *sequence;
                self.end_generation = header.generation;
                self.end_offset = scan.offset_in_segment(header) + u64::from(header.length);
            }
            return;
        }
        // The unreadable batch starts here or, if it did not fit, in the next segment; but not in a segment that still
        // contains needed batches.
        let here = (self.end_offset < scan.segment_bytes).then_some((self.end_generation, self.end_offset));
        let next =
            Some((self.end_generation + 1, 0)).filter(|(next, _)| *next < self.oldest_generation + scan.segments);
        let mut places = here.into_iter().chain(next);
        if places.any(|(generation, offset)| scan.has_unreadable(scan.device_offset(generation, offset), 1)) {
            // The sequence of the batch is not known. The next batch overwrites it, and links to a batch that does not
            // exist.
            self.flushed_sequence = scan.sequence_max();
        }
    }

    fn walk(&mut self, scan: &'a Scan, oldest_sequence: u64) {
        let place = |found: &Found| (found.header.generation, scan.offset_in_segment(&found.header));
        let mut expected = self.flushed_sequence;
        // The batch that is found next lies before this place.
        let mut end = (self.end_generation, self.end_offset);
        while expected != 0 && expected >= oldest_sequence {
            match scan.found.get(&expected) {
                Some(found @ Found { whole: true, table: Some(table), .. }) => {
                    self.nodes.push(Node::Whole { found, table });
                    end = place(found);
                    expected = found.header.previous;
                }
                Some(found @ Found { header, table: Some(table), .. }) => {
                    self.nodes.push(Node::Damaged { header, table });
                    end = place(found);
                    expected = header.previous;
                }
                _ => {
                    self.nodes.push(Node::Lost { to: expected });
                    // Skips batches further on in the log, which an earlier life of the disk left there.
                    let mut before = scan.found.range(..expected).rev().filter(|(_, found)| place(found) < end);
                    expected = before.next().map_or(0, |(sequence, _)| *sequence);
                }
            }
        }
        self.nodes.reverse();
        if bugs::TRUNCATE_AT_BAD_CHECKSUM.is_planted() {
            let intact = self.nodes.iter().position(|node| !matches!(node, Node::Whole { .. }));
            self.nodes.truncate(intact.unwrap_or(self.nodes.len()));
        }
    }
}
