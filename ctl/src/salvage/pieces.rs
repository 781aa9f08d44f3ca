//! What the commands have in common that copy a volume in pieces.

use std::ops::Range;

use anyhow::{Result, ensure};
use holdfast_storage_node_shard::survivor::Piece;
use holdfast_storage_node_store::chunk::SLOT_BYTES;
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_types::block::is_zero;
use holdfast_types::units::format_size;
use serde_json::{Value, json};

use crate::args::Format;
use crate::output::{print_error, print_result};

/// `VOLUME[@SNAPSHOT]`.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub volume: &'a str,
    pub snapshot: Option<&'a str>,
}

impl Source<'_> {
    pub fn parse(text: &str) -> Result<Source<'_>> {
        let source = match text.split_once('@') {
            Some((volume, snapshot)) => Source { volume, snapshot: Some(snapshot) },
            None => Source { volume: text, snapshot: None },
        };
        ensure!(!source.volume.is_empty() && source.snapshot != Some(""), "{text:?} must be VOLUME or VOLUME@SNAPSHOT");
        Ok(source)
    }

    /// Says what the copy will lack, before it is made.
    pub fn announce(&self, place: &str, index: u64, is_complete: bool) {
        let content = match (self.snapshot, is_complete) {
            (Some(_), _) => "a snapshot is the same on every replica, so no write is missing",
            (None, true) => {
                "no write was acknowledged without this replica, unless the replicas were changed after it left"
            }
            (None, false) => "later writes that other replicas have acknowledged without this one are missing",
        };
        print_error(&format!("reading the replica on {place} up to entry {index}: {content}"));
    }
}

#[derive(Default)]
pub struct Copied {
    written_bytes: u64,
    lost: Vec<Range<u64>>,
}

impl Copied {
    /// Counts a piece, and returns the ranges in its data that must be written, because they are not zero.
    pub fn add(&mut self, piece: &Piece) -> Vec<Range<usize>> {
        for offset in &piece.damaged_offsets {
            extend(&mut self.lost, *offset..offset + BLOCK_BYTES as u64);
        }
        let mut ranges = Vec::new();
        for (start, slot) in (0..).step_by(SLOT_BYTES).zip(piece.data.chunks(SLOT_BYTES)) {
            if !is_zero(slot) {
                self.written_bytes += slot.len() as u64;
                extend(&mut ranges, start..start + slot.len());
            }
        }
        ranges
    }

    /// `next`: what to do with the copy.
    pub fn print(&self, format: Format, target: &str, next: &str) -> Result<()> {
        let mut lines = vec![format!("copied {} to {target}", format_size(self.written_bytes))];
        let mut lost: Vec<Value> = Vec::new();
        for Range { start, end } in &self.lost {
            lines.push(format!("lost, and now zero: {} bytes at offset {start}", end - start));
            lost.push(json!({ "offset": start, "length": end - start }));
        }
        lines.push(next.to_owned());
        let value = json!({ "writtenBytes": self.written_bytes, "lost": lost, "next": next });
        print_result(format, lines.join("\n").trim_end(), &value)
    }
}

fn extend<T: PartialEq>(ranges: &mut Vec<Range<T>>, next: Range<T>) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start => last.end = next.end,
        _ => ranges.push(next),
    }
}
