//! Copies the pieces of sparse segments into a pack, like an upload, and then has their bodies name the copies.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::{PIECE_BYTES_MAX, Piece};
use holdfast_s3_engine::compaction::{ListPieces, Move, MovePieces, PlanCompaction};
use holdfast_s3_engine::segments::SegmentId;
use holdfast_s3_engine::{Code, Result};
use parking_lot::Mutex;

use crate::client::Client;
use crate::pieces::read;
use crate::session::Use;
use crate::volume::DataError;

/// Unless the store is nearly full.
const BYTES_PER_SECOND_MAX: f64 = (20 << 20) as f64;
const READS_AT_ONCE: usize = 32;

/// One run, if one is due. `skipped`: the segments with damaged pieces, which stay where they are.
pub(crate) async fn compact(client: &Client, skipped: &Mutex<BTreeSet<SegmentId>>) -> Result<bool> {
    let plan = PlanCompaction { skipped: skipped.lock().iter().copied().collect() };
    let (segments, is_urgent) = client.ask(&Caller::Server, plan).await?;
    if segments.is_empty() {
        return Ok(false);
    }
    let session = client.session().await?;
    for segment in segments {
        if !empty_segment(&session, segment, is_urgent).await? {
            tracing::error!(%segment, "a segment has a damaged piece, so it is not compacted; run `holdfast s3 check --data`");
            skipped.lock().insert(segment);
        }
    }
    session.close_pack().await;
    Ok(true)
}

/// Returns false if a piece cannot be read.
async fn empty_segment(session: &Use, segment: SegmentId, is_urgent: bool) -> Result<bool> {
    let mut unreadable = None;
    loop {
        let pieces = session.link.ask(&Caller::Server, ListPieces(segment)).await?;
        // A piece that was freed while it was read is not listed again.
        if pieces.is_empty() || pieces.iter().any(|(_, piece)| Some(*piece) == unreadable) {
            return Ok(pieces.is_empty());
        }
        let mut copies = Vec::new();
        for some in pieces.chunks(READS_AT_ONCE) {
            let reads: Vec<_> = some.iter().map(|(_, piece)| read(&session.link, *piece)).collect();
            for ((body, piece), outcome) in some.iter().zip(join_all(reads).await) {
                match outcome {
                    Ok(data) => copies.push((*body, *piece, data)),
                    Err(DataError::Failed(error)) if error.code != Code::InternalError => return Err(error),
                    Err(_) => unreadable = Some(*piece),
                }
            }
        }
        move_pieces(session, &copies).await?;
        if !is_urgent {
            let bytes: usize = copies.iter().map(|(_, _, data)| data.len()).sum();
            tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MAX)).await;
        }
    }
}

async fn move_pieces(session: &Use, copies: &[(u64, Piece, Bytes)]) -> Result<()> {
    let mut placed = Vec::new();
    while let rest @ [(_, _, first), ..] = &copies[placed.len()..] {
        // A pack is left only when the next piece does not fit, or else nearly full segments would need more new ones.
        let room = session.room_in_pack().await;
        let limit = if first.len() <= room { room.min(PIECE_BYTES_MAX) } else { PIECE_BYTES_MAX };
        let mut bytes = 0;
        let batch = rest.iter().map(|(_, _, data)| data).take_while(|data| {
            bytes += data.len();
            bytes <= limit
        });
        let batch: Vec<_> = batch.cloned().collect();
        placed.extend(session.write_together(&batch).await?);
    }
    let moves = copies.iter().zip(&placed).map(|((body, from, _), (to, _))| Move { body: *body, from: *from, to: *to });
    let moves = MovePieces(moves.collect());
    session.change(&Caller::Server, moves).await
}
