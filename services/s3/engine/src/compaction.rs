//! Compaction: the pieces of sparse segments are written to new ones, and their bodies then name those.

use std::collections::BTreeMap;

use holdfast_service_journal::row_key::Span;
use holdfast_service_names::s3::SEGMENT_BYTES;
use serde::{Deserialize, Serialize};

use crate::bodies::PIECE_BYTES_MAX;
use crate::error::Result;
use crate::rows::{BODIES, OWNERS, SPARSE};
use crate::segments::SPARSE_WEIGHT;
use crate::store::{Run, Store};
use crate::stored::{Piece, SegmentId};

/// From this usage on, any run of sparse segments that frees one is worth the work.
const URGENT_PERCENT: u64 = 85;
/// Below that, a run needs this many segments that are less than half full.
const RUN_SEGMENTS_MIN: usize = 8;
const RUN_SEGMENTS_MAX: usize = 16;
/// From this usage on, segments that are nearly full are compacted too.
const LAST_RESORT_PERCENT: u64 = 90;
/// A new segment is left when the next piece does not fit.
const FILLED_BYTES_MIN: u64 = SEGMENT_BYTES - PIECE_BYTES_MAX as u64;
/// In one step. Long bodies count as several, since their rows are long.
const STEP_BODIES: usize = 512;
const PIECES_PER_BODY: usize = 64;

impl Store<'_> {
    /// Compaction comes to an end: a run needs fewer segments than it empties, or it takes one that is listed only for a
    /// deletion, and needs no more than it empties.
    pub(crate) fn worth_compacting(&self, skipped: &[SegmentId]) -> Result<Vec<SegmentId>> {
        let is_urgent = self.state.is_fuller_than(URGENT_PERCENT);
        let sparse = self.range(SPARSE, &Span::ALL, RUN_SEGMENTS_MAX + skipped.len())?.into_iter().map(|(key, ())| key);
        let (weights, mut run): (Vec<_>, Vec<_>) =
            sparse.filter(|(_, id)| !skipped.contains(id)).take(RUN_SEGMENTS_MAX).unzip();
        let frees_segment = |count: usize, filled_bytes| {
            weights[..count].iter().copied().map(u64::from).sum::<u64>().div_ceil(filled_bytes) < count as u64
        };
        let weight_max = if is_urgent { SPARSE_WEIGHT } else { SEGMENT_BYTES as u32 / 2 };
        let cheap_count = weights.partition_point(|weight| *weight < weight_max);
        if frees_segment(cheap_count, FILLED_BYTES_MIN) && (is_urgent || cheap_count >= RUN_SEGMENTS_MIN) {
            run.truncate(cheap_count);
            return Ok(run);
        }
        let is_last_resort = self.state.is_fuller_than(LAST_RESORT_PERCENT) && cheap_count < run.len();
        Ok(if is_last_resort && frees_segment(run.len(), SEGMENT_BYTES) { run } else { Vec::new() })
    }
}

/// Returns the segments of the next run, and whether the store is nearly full.
#[derive(Debug, Serialize, Deserialize)]
pub struct PlanCompaction {
    /// They cannot be read.
    pub skipped: Vec<SegmentId>,
}

impl Run for PlanCompaction {
    type Answer = (Vec<SegmentId>, bool);

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        Ok((store.worth_compacting(&self.skipped)?, store.state.is_fuller_than(URGENT_PERCENT)))
    }
}

/// The pieces that the first bodies have in a segment, each with its body.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListPieces(pub SegmentId);

impl Run for ListPieces {
    type Answer = Vec<(u64, Piece)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let (mut pieces, mut work) = (Vec::new(), 0);
        store.visit_while(OWNERS, &Span::within(&self.0), |(_, body), ()| {
            let of_body = store.get(BODIES, &body)?.unwrap_or_default();
            work += of_body.len().div_ceil(PIECES_PER_BODY);
            pieces.extend(of_body.into_iter().filter(|piece| piece.grant.segment == self.0).map(|piece| (body, piece)));
            Ok(work < STEP_BODIES)
        })?;
        Ok(pieces)
    }
}

/// It needs a turn. A piece that its body no longer has is left out.
#[derive(Debug, Serialize, Deserialize)]
pub struct MovePieces(pub Vec<Move>);

#[derive(Debug, Serialize, Deserialize)]
pub struct Move {
    pub body: u64,
    pub from: Piece,
    pub to: Piece,
}

impl Run for MovePieces {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let mut of_bodies = BTreeMap::<u64, Vec<&Move>>::new();
        for moved in &self.0 {
            store.check_grant(moved.to.grant)?;
            of_bodies.entry(moved.body).or_default().push(moved);
        }
        for (body, moves) in of_bodies {
            let Some(former) = store.get(BODIES, &body)? else { continue };
            let moved =
                |piece: &Piece| moves.iter().find(|moved| moved.from == *piece).map_or(*piece, |moved| moved.to);
            store.change_body(body, &former, &former.iter().map(moved).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}
