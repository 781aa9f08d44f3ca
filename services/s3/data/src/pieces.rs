//! Hashes pieces and their slices, and reads them verified.

use std::ops::Range;

use bytes::Bytes;
use holdfast_s3_engine::bodies::{Piece, SLICE_BYTES};
use twox_hash::XxHash3_64;

use crate::bugs;
use crate::link::{ANSWER_WITHIN, Link};
use crate::volume::{DataError, Operation};

pub(crate) fn hash(data: &[u8]) -> [u8; 8] {
    XxHash3_64::oneshot(data).to_le_bytes()
}

pub(crate) fn hash_slices(data: &[u8]) -> Vec<[u8; 4]> {
    data.chunks(SLICE_BYTES).map(|slice| (XxHash3_64::oneshot(slice) as u32).to_le_bytes()).collect()
}

pub(crate) async fn read(link: &Link, piece: Piece) -> Result<Bytes, DataError> {
    read_slices(link, piece, 0..piece.length as usize, &[]).await
}

/// `hashes`: those of all slices, unless the range is the whole piece.
///
/// Other bytes than those of the piece count as another generation: a reset may have been interrupted after its discard.
pub(crate) async fn read_slices(
    link: &Link,
    piece: Piece,
    range: Range<usize>,
    hashes: &[[u8; 4]],
) -> Result<Bytes, DataError> {
    let operation = Operation::Read(piece.grant, piece.offset + range.start as u32, range.len() as u32);
    let ((), bytes) = link.call_data(piece.grant.segment.part, (operation, Bytes::new()), ANSWER_WITHIN).await?;
    let is_intact = if range.len() == piece.length as usize {
        hash(&bytes) == piece.hash
    } else {
        let expected = hashes.get(range.start / SLICE_BYTES..range.end.div_ceil(SLICE_BYTES));
        expected == Some(&hash_slices(&bytes)) || bugs::S3_SLICE_UNCHECKED.is_planted()
    };
    if is_intact { Ok(bytes) } else { Err(DataError::OtherGeneration) }
}
