//! Where the data of an object lies. A body is the data of one PUT or part, as a list of pieces.

use std::collections::BTreeMap;
use std::ops::Range;

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::appended;
use crate::checksum::Checksum;
use crate::error::{Code, Result, damaged};
use crate::rows::{BODIES, OWNERS, PARTS, SLICES};
use crate::store::{Run, Store};
use crate::stored::SegmentId;
pub use crate::stored::{Content, Encryption, Piece, Slices};

pub const BODY_BYTES_MAX: u64 = 5 << 30;
pub const PARTS_MAX: u16 = 10_000;
/// One request to a volume.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// The least that can be read and verified of a piece.
pub const SLICE_BYTES: usize = 32 << 10;
/// A piece up to this length is always read whole.
pub const UNSLICED_BYTES_MAX: usize = 2 * SLICE_BYTES;
/// In one answer. It reaches further with [`Locate`].
const LOCATED_PIECES_MAX: usize = 64;
/// A piece weighs at least this much, since moving it costs as much as its bytes.
const WEIGHT_MIN: u32 = 64;

/// Consecutive pieces of an object.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Locations {
    /// With their offsets in the object.
    pub pieces: Vec<(u64, Piece)>,
    /// By the same offsets.
    #[serde(with = "appended")]
    pub slices: BTreeMap<u64, Slices>,
}

/// Those of a new body, by the positions of its pieces.
pub type NewSlices = Vec<(u32, Slices)>;

/// Data that a gateway has written to segments of its session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewBody {
    pub pieces: Vec<Piece>,
    pub md5: [u8; 16],
    pub checksum: Checksum,
}

impl NewBody {
    pub(crate) fn size(&self) -> u64 {
        size_of(&self.pieces)
    }
}

pub(crate) fn size_of(pieces: &[Piece]) -> u64 {
    pieces.iter().map(|piece| u64::from(piece.length)).sum()
}

/// What the pieces add to each of their segments.
pub(crate) fn weights(pieces: &[Piece]) -> BTreeMap<SegmentId, u32> {
    let mut weights = BTreeMap::new();
    pieces.iter().for_each(|piece| *weights.entry(piece.grant.segment).or_default() += piece.length.max(WEIGHT_MIN));
    weights
}

impl Store<'_> {
    pub(crate) fn add_body(&mut self, pieces: &[Piece], slices: &NewSlices) -> Result<Content> {
        if pieces.is_empty() {
            return Ok(Content::Empty);
        }
        pieces.chunk_by(|a, b| a.grant == b.grant).try_for_each(|run| self.check_grant(run[0].grant))?;
        let id = self.new_id();
        if self.has_format_2() {
            slices.iter().for_each(|(position, slices)| self.insert(SLICES, &(id, position), slices));
        }
        for (segment, weight) in weights(pieces) {
            self.change_weight(segment, weight.into())?;
            self.insert(OWNERS, &(segment, id), &());
        }
        self.insert(BODIES, &id, &pieces.to_vec());
        Ok(Content::Body(id))
    }

    /// Returns the number of its segments.
    pub(crate) fn free_body(&mut self, id: u64) -> Result<usize> {
        let pieces = self.get(BODIES, &id)?.ok_or_else(|| damaged(format_args!("body {id} is missing")))?;
        for (row, _) in self.range(SLICES, &Span::within(&id), usize::MAX)? {
            self.delete(SLICES, &row)?;
        }
        self.change_body(id, &pieces, &[]).map(|()| weights(&pieces).len())
    }

    /// A body without pieces has no row.
    pub(crate) fn change_body(&mut self, id: u64, former: &[Piece], later: &[Piece]) -> Result<()> {
        let (former_weights, later_weights) = (weights(former), weights(later));
        let added = later_weights.keys().filter(|segment| !former_weights.contains_key(segment));
        for segment in former_weights.keys().chain(added) {
            let [former, later] = [&former_weights, &later_weights].map(|it| it.get(segment).copied().unwrap_or(0));
            if former != later {
                self.change_weight(*segment, i64::from(later) - i64::from(former))?;
                if later > 0 { self.put(OWNERS, &(segment, id), &())? } else { self.delete(OWNERS, &(segment, id))? }
            }
        }
        if later.is_empty() { self.delete(BODIES, &id) } else { self.put(BODIES, &id, &later.to_vec()) }
    }

    /// The first pieces with bytes of the range.
    pub(crate) fn locate(&self, content: Content, range: Range<u64>, may_be_encrypted: bool) -> Result<Locations> {
        let mut located = Vec::new();
        let mut slices = BTreeMap::new();
        let mut add = |content, mut offset: u64| {
            let Content::Body(id) = content else { return Ok(true) };
            for (position, piece) in (0_u32..).zip(self.get(BODIES, &id)?.unwrap_or_default()) {
                let end = offset + u64::from(piece.length);
                if end > range.start && offset < range.end && located.len() < LOCATED_PIECES_MAX {
                    located.push((offset, piece));
                    if may_be_encrypted || piece.length as usize > UNSLICED_BYTES_MAX {
                        slices.extend(self.get(SLICES, &(id, position))?.map(|of_piece| (offset, of_piece)));
                    }
                }
                offset = end;
            }
            Ok(offset < range.end && located.len() < LOCATED_PIECES_MAX)
        };
        if let Content::Parts(upload) = content {
            let parts = Span::within(&upload).from(&(upload, self.first_part_beyond(upload, range.start)?));
            self.visit_while(PARTS, &parts, |_, part| add(part.content, part.offset))?;
        } else {
            add(content, 0)?;
        }
        let is_whole = located.is_sorted_by(|(offset, piece), (next, _)| offset + u64::from(piece.length) == *next)
            && (range.is_empty() || located.first().is_some_and(|(offset, _)| *offset <= range.start));
        Code::NoSuchKey.unless(is_whole, "the object was deleted or replaced while it was read")?;
        Ok(Locations { pieces: located, slices })
    }

    /// No part below the returned number has a byte from this offset on.
    fn first_part_beyond(&self, upload: u64, offset: u64) -> Result<u16> {
        let (mut low, mut high) = (0, if offset == 0 { 0 } else { PARTS_MAX + 1 });
        while low < high {
            let middle = low.midpoint(high);
            match self.first(PARTS, &Span::within(&upload).from(&(upload, middle)))? {
                Some(((_, number), part)) if part.offset + part.size <= offset => low = number + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }
}

/// Continues a read that the index has allowed. It works while the content waits in the trash.
#[derive(Debug, Serialize, Deserialize)]
pub struct Locate {
    pub content: Content,
    pub range: Range<u64>,
}

impl Run for Locate {
    type Answer = Locations;

    fn run(&self, store: &mut Store<'_>) -> Result<Locations> {
        store.locate(self.content, self.range.clone(), true)
    }
}
