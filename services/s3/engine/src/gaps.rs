//! Gaps: the ranges of a sparse segment that no piece has. Discarding them needs no space, unlike a compaction. A sealed
//! segment only loses pieces, so a gap stays one until the next generation.

use std::ops::Range;

use holdfast_service_journal::row_key::Span;
use holdfast_service_names::s3::SEGMENT_BYTES;
use serde::{Deserialize, Serialize};

use crate::bodies::weights;
use crate::error::Result;
use crate::rows::{BODIES, OWNERS, SPARSE};
use crate::store::{Run, Store};
use crate::stored::{Grant, Piece};

/// Disks free space in aligned slots of this size.
const SLOT_BYTES: u32 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub struct Gaps {
    pub grant: Grant,
    /// With the segment, this is its position among the sparse ones.
    pub weight: u32,
    pub ranges: Vec<Range<u32>>,
}

/// The gaps of the next sparse segment, the emptiest first. There is a first one only while the disks are full.
#[derive(Debug, Serialize, Deserialize)]
pub struct NextGaps {
    pub after: Option<Gaps>,
}

impl Run for NextGaps {
    type Answer = Option<Gaps>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<Gaps>> {
        let span = match &self.after {
            Some(former) => Span::ALL.after(&(former.weight, former.grant.segment)),
            None if store.context.is_any_part_on_full_disks => Span::ALL,
            None => return Ok(None),
        };
        let Some(((weight, segment), ())) = store.first(SPARSE, &span)? else { return Ok(None) };
        let mut pieces: Vec<Piece> = Vec::new();
        store.visit_while(OWNERS, &Span::within(&segment), |(_, body), ()| {
            let of_body = store.get(BODIES, &body)?.unwrap_or_default();
            pieces.extend(of_body.into_iter().filter(|piece| piece.grant.segment == segment));
            Ok(true)
        })?;
        let grant = Grant { segment, generation: store.segment(segment)?.generation };
        // Otherwise the index is damaged, and a piece that is missing here would be discarded.
        let has_all_pieces = weights(&pieces).get(&segment) == Some(&weight);
        let used = pieces.iter().map(|piece| piece.offset..piece.offset + piece.length).collect();
        Ok(Some(Gaps { grant, weight, ranges: if has_all_pieces { free_slots(used) } else { Vec::new() } }))
    }
}

/// The runs of whole slots of a segment that none of the ranges touches.
fn free_slots(mut used: Vec<Range<u32>>) -> Vec<Range<u32>> {
    used.sort_by_key(|range| range.start);
    used.push(SEGMENT_BYTES as u32..SEGMENT_BYTES as u32);
    let mut gaps = Vec::new();
    let mut start = 0;
    for range in used {
        let end = range.start - range.start % SLOT_BYTES;
        if start < end {
            gaps.push(start..end);
        }
        start = start.max(range.end.next_multiple_of(SLOT_BYTES));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_with_one_used_byte_is_no_gap() {
        let slot = |number: u32| number * SLOT_BYTES;
        let used = vec![slot(9)..slot(10), slot(2) - 1..slot(3) + 1, slot(4)..slot(4) + 1];
        assert_eq!(free_slots(used), [0..slot(1), slot(5)..slot(9), slot(10)..slot(64)]);
    }
}
