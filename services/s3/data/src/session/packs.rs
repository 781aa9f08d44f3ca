//! Writes pieces. Those that fill no segment of their own go end to end into a pack, which many bodies share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use holdfast_s3_engine::Result;
use holdfast_s3_engine::bodies::{PIECE_BYTES_MAX, Piece};
use holdfast_service_names::s3::SEGMENT_BYTES;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::bugs;
use crate::link::{ANSWER_WITHIN, ending};
use crate::pieces::hash;
use crate::session::{Lease, Use, no_space_in_time};
use crate::volume::{BLOCK_BYTES, DataError, Operation};

/// After each of these times without an answer, the data goes to another place. They rise, so that slow disks get no more work.
const WRITTEN_WITHIN: [Duration; 4] =
    [Duration::from_secs(2), Duration::from_secs(4), Duration::from_secs(8), Duration::from_secs(16)];
const WRITES_IN_FLIGHT_MAX: usize = 24;
/// Pieces up to this length wait for the next batch while one is being written.
const BATCHED_BYTES_MAX: usize = 64 << 10;
/// A write costs far more than a piece in it, so a further batch is written at the same time only if it has this many.
const FURTHER_BATCH_PIECES_MIN: usize = 16;
const BATCHES_IN_FLIGHT_MAX: usize = 4;

pub(crate) struct Packs {
    open: OpenPack,
    /// A pack is not freed while an upload with a piece in it goes on, so slow uploads have one of their own.
    open_for_slow: OpenPack,
    queue: Mutex<Queue>,
    writes: Semaphore,
}

#[derive(Default)]
struct Queue {
    pieces: VecDeque<(Bytes, Reply)>,
    writers: usize,
}

/// With its first free byte.
type OpenPack = tokio::sync::Mutex<Option<Place>>;

type Reply = oneshot::Sender<Result<Placed>>;

/// A segment and an offset.
pub(crate) type Place = (Arc<Lease>, u32);

/// A durable piece, whose segment stays with the session for as long as this lives.
pub(crate) type Placed = (Piece, Arc<Lease>);

impl Default for Packs {
    fn default() -> Packs {
        Packs {
            open: Default::default(),
            open_for_slow: Default::default(),
            queue: Mutex::default(),
            writes: Semaphore::new(WRITES_IN_FLIGHT_MAX),
        }
    }
}

impl Queue {
    fn has_batch_beside(&self, other_writers: usize) -> bool {
        other_writers == 0 || other_writers < BATCHES_IN_FLIGHT_MAX && self.pieces.len() >= FURTHER_BATCH_PIECES_MIN
    }
}

impl Use {
    /// `place`: in a segment of the caller.
    pub async fn write_piece(&self, data: Bytes, place: Option<Place>) -> Result<Placed> {
        if data.len() > BATCHED_BYTES_MAX || place.is_some() {
            return self.write_alone(data, place, false).await;
        }
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.packs.queue.lock();
            queue.pieces.push_back((data, sender));
            if queue.has_batch_beside(queue.writers) {
                queue.writers += 1;
                tokio::spawn(self.clone().write_batches());
            }
        }
        receiver.await.unwrap_or_else(|_| Err(ending()))
    }

    /// Batches do not wait in its queue, so long uploads delay no short ones.
    pub async fn write_alone(&self, data: Bytes, place: Option<Place>, is_slow: bool) -> Result<Placed> {
        let pack = if is_slow { &self.packs.open_for_slow } else { &self.packs.open };
        self.write(&[data], place, pack, Some(&self.packs.writes)).await.map(|mut placed| placed.remove(0))
    }

    pub async fn write_together(&self, pieces: &[Bytes]) -> Result<Vec<Placed>> {
        self.write(pieces, None, &self.packs.open, None).await
    }

    /// What still fits into the open pack.
    pub async fn room_in_pack(&self) -> usize {
        self.packs.open.lock().await.as_ref().map_or(0, |(_, used)| (SEGMENT_BYTES - u64::from(*used)) as usize)
    }

    /// In one write, which is padded to whole blocks. Together the pieces have at most [`PIECE_BYTES_MAX`].
    async fn write(
        &self,
        pieces: &[Bytes],
        mut own_place: Option<Place>,
        pack: &OpenPack,
        turns: Option<&Semaphore>,
    ) -> Result<Vec<Placed>> {
        let data = match pieces {
            [piece] if piece.len().is_multiple_of(BLOCK_BYTES) => piece.clone(),
            _ => {
                let length = pieces.iter().map(Bytes::len).sum::<usize>().next_multiple_of(BLOCK_BYTES);
                let mut data = Vec::with_capacity(length);
                pieces.iter().for_each(|piece| data.extend_from_slice(piece));
                data.resize(length, 0);
                data.into()
            }
        };
        let mut failure = DataError::OtherGeneration;
        for within in WRITTEN_WITHIN {
            let (lease, offset) = match own_place.take() {
                Some(place) => place,
                None => self.place_in_pack(pack, data.len() as u32).await?,
            };
            let part = lease.grant.segment.part;
            let turn = OptionFuture::from(turns.map(Semaphore::acquire)).await;
            match self.link.call_data::<()>(part, (Operation::Write(lease.grant, offset), data.clone()), within).await {
                Err(error) if !bugs::S3_WRITE_FAILURE_IGNORED.is_planted() => failure = error,
                _ => return Ok(describe(pieces, &lease, offset)),
            }
            drop(turn);
            self.avoid(part);
            pack.lock().await.take_if(|(open, _)| open.grant.segment.part == part);
        }
        Err(failure.into())
    }

    pub async fn close_pack(&self) {
        self.packs.open.lock().await.take();
    }

    async fn place_in_pack(&self, pack: &OpenPack, length: u32) -> Result<Place> {
        let placing = async {
            let mut open = pack.lock().await;
            let (lease, offset) = match open.take().filter(|(_, used)| u64::from(used + length) <= SEGMENT_BYTES) {
                Some(place) => place,
                None => (Arc::new(self.lease_for_pack().await?), 0),
            };
            *open = Some((Arc::clone(&lease), offset + length));
            Ok((lease, offset))
        };
        // Otherwise each writer in the queue would wait for a segment as long again.
        tokio::time::timeout(ANSWER_WITHIN, placing).await.map_err(|_| no_space_in_time())?
    }

    async fn write_batches(self) {
        while let Some((pieces, senders)) = self.take_batch() {
            match self.write_together(&pieces).await {
                Ok(placed) => senders.into_iter().zip(placed).for_each(|(sender, placed)| _ = sender.send(Ok(placed))),
                Err(error) => senders.into_iter().for_each(|sender| _ = sender.send(Err(error.clone()))),
            }
        }
    }

    fn take_batch(&self) -> Option<(Vec<Bytes>, Vec<Reply>)> {
        let mut queue = self.packs.queue.lock();
        let mut bytes = 0;
        let count = queue.pieces.iter().take_while(|(piece, _)| {
            bytes += piece.len();
            bytes <= PIECE_BYTES_MAX
        });
        let count = if queue.has_batch_beside(queue.writers - 1) { count.count() } else { 0 };
        queue.writers -= usize::from(count == 0);
        (count > 0).then(|| queue.pieces.drain(..count).unzip())
    }
}

fn describe(pieces: &[Bytes], lease: &Arc<Lease>, mut offset: u32) -> Vec<Placed> {
    let describe = |data: &Bytes| {
        let piece = Piece { grant: lease.grant, offset, length: data.len() as u32, hash: hash(data) };
        offset += piece.length;
        (piece, Arc::clone(lease))
    };
    pieces.iter().map(describe).collect()
}
