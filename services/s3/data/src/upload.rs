//! [`Upload`]: cuts a body into pieces, and writes several at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_s3_engine::bodies::{BODY_BYTES_MAX, NewSlices, PIECE_BYTES_MAX, Piece, Slices, UNSLICED_BYTES_MAX};
use holdfast_s3_engine::origin::Origin;
use holdfast_s3_engine::{Call, Code, Result};
use holdfast_service_names::s3::SEGMENT_BYTES;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::buffers::{Room, Share};
use crate::customer_key::CustomerKey;
use crate::link::ending;
use crate::pieces::hash_slices;
use crate::session::Use;
use crate::session::packs::{Place, Placed};

/// Two segments, so two volumes.
const PIECES_IN_FLIGHT_MAX: usize = 8;
/// Once a tenant has this part of its memory, a piece begins short. That of a slow client then grows as its data arrives.
const SHORT_PIECES_FROM_PERCENT: usize = 12;
const SHORT_PIECE_BYTES: usize = 64 << 10;
/// From this part on it is written instead.
const NO_GROWTH_FROM_PERCENT: usize = 90;
const GROWTH_BYTES: usize = 32 << 10;
/// A client that needs longer for a short piece would keep a whole one for over four seconds.
const SLOW_AFTER: Duration = Duration::from_millis(250);
/// Of one body, so that its row in the index at most doubles.
const SHORT_PIECES_MAX: usize = 4096;

/// Dropping it gives its space back.
pub struct Upload {
    session: Use,
    share: Share,
    /// What is in no finished piece yet; without a size, the most that may still come.
    remaining: u64,
    has_size: bool,
    key: Option<Arc<CustomerKey>>,
    filling: Option<Filling>,
    short_pieces: usize,
    /// Where the next piece goes in a segment of its own.
    place: Option<Place>,
    writing: VecDeque<JoinHandle<Result<Written>>>,
    placed: Vec<Placed>,
    slices: NewSlices,
}

/// A body that is durable, and belongs to nothing yet.
pub struct Stored {
    session: Use,
    placed: Vec<Placed>,
    slices: NewSlices,
}

type Written = (Placed, Option<Slices>);

/// The piece that is being received.
struct Filling {
    data: Vec<u8>,
    length: usize,
    room: Room,
    began: Instant,
}

impl Upload {
    pub(crate) fn new(session: Use, share: Share, size: Option<u64>, key: Option<Arc<CustomerKey>>) -> Upload {
        Upload {
            session,
            share,
            remaining: size.unwrap_or(BODY_BYTES_MAX),
            has_size: size.is_some(),
            key,
            filling: None,
            short_pieces: 0,
            place: None,
            writing: VecDeque::new(),
            placed: Vec::new(),
            slices: Vec::new(),
        }
    }

    /// # Errors
    /// There are more bytes than its size, or a piece could not be written.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let room_in_segment = SEGMENT_BYTES - self.place.as_ref().map_or(0, |(_, offset)| u64::from(*offset));
            let whole_length = self.remaining.min(room_in_segment).min(PIECE_BYTES_MAX as u64) as usize;
            Code::IncompleteBody.unless(
                self.filled_bytes() < self.remaining,
                "the body is longer than its declared length, or than 5 GiB",
            )?;
            let mut piece = match self.filling.take() {
                Some(piece) => piece,
                None => self.begin_piece(whole_length).await?,
            };
            let taken = bytes.len().min(piece.length - piece.data.len());
            piece.data.extend_from_slice(bytes.split_off(..taken).expect("it has as many"));
            // The last piece waits for `finish`. Once written, it would keep its whole pack for as long as the client likes.
            if piece.data.len() < piece.length || piece.data.len() as u64 == self.remaining {
                self.filling = Some(piece);
            } else if piece.length == whole_length {
                self.send(piece, false).await?;
            } else if piece.began.elapsed() >= SLOW_AFTER {
                self.grow_or_send(piece, whole_length).await?;
            } else {
                // If it kept its room while it waits for more, all uploads of a tenant could wait for each other.
                drop(piece.room);
                self.filling = Some(self.make_room(piece.data, whole_length).await?);
            }
        }
        Ok(())
    }

    /// # Errors
    /// There were fewer bytes than its size, or a piece could not be written.
    pub async fn finish(mut self) -> Result<Stored> {
        Code::IncompleteBody.unless(
            self.remaining == self.filled_bytes() || !self.has_size,
            "the body is shorter than its declared length",
        )?;
        if let Some(piece) = self.filling.take() {
            self.send(piece, false).await?;
        }
        self.wait_for_pieces(0).await?;
        Ok(Stored { session: self.session, placed: self.placed, slices: self.slices })
    }

    fn filled_bytes(&self) -> u64 {
        self.filling.as_ref().map_or(0, |piece| piece.data.len() as u64)
    }

    async fn begin_piece(&mut self, whole_length: usize) -> Result<Filling> {
        self.wait_for_pieces(PIECES_IN_FLIGHT_MAX - 1).await?;
        let is_short = self.share.used_percent() > SHORT_PIECES_FROM_PERCENT && self.short_pieces < SHORT_PIECES_MAX;
        self.make_room(Vec::new(), if is_short { whole_length.min(SHORT_PIECE_BYTES) } else { whole_length }).await
    }

    async fn grow_or_send(&mut self, mut piece: Filling, whole_length: usize) -> Result<()> {
        let added = GROWTH_BYTES.min(whole_length - piece.length);
        if self.share.used_percent() >= NO_GROWTH_FROM_PERCENT || !piece.room.try_grow(added) {
            self.short_pieces += 1;
            return self.send(piece, true).await;
        }
        piece.data.reserve_exact(added);
        piece.length += added;
        self.filling = Some(piece);
        Ok(())
    }

    async fn make_room(&self, mut data: Vec<u8>, length: usize) -> Result<Filling> {
        let room = self.share.take(length).await?;
        data.reserve_exact(length - data.len());
        Ok(Filling { data, length, room, began: Instant::now() })
    }

    async fn send(&mut self, Filling { mut data, room, .. }: Filling, is_slow: bool) -> Result<()> {
        let place = self.next_place(data.len() as u32).await?;
        let session = self.session.clone();
        let share = self.share.clone();
        let key = self.key.clone();
        self.remaining -= data.len() as u64;
        self.writing.push_back(tokio::spawn(async move {
            let _room = room;
            let encryption = key.map(|key| key.encrypt(&mut data));
            let is_sliced = encryption.is_some() || data.len() > UNSLICED_BYTES_MAX;
            let slices = is_sliced.then(|| Slices { hashes: hash_slices(&data), encryption });
            if is_slow {
                let _turn = share.wait_for_turn_of_slow_write().await;
                return Ok((session.write_alone(data.into(), place, true).await?, slices));
            }
            Ok((session.write_piece(data.into(), place).await?, slices))
        }));
        Ok(())
    }

    /// `None`: in a pack.
    async fn next_place(&mut self, length: u32) -> Result<Option<Place>> {
        // A slow body without a size must not keep ever more packs.
        let is_long = self.has_size || self.short_pieces * SHORT_PIECE_BYTES > PIECE_BYTES_MAX;
        let (lease, offset) = match self.place.take() {
            Some(place) => place,
            None if is_long && self.remaining >= SEGMENT_BYTES => (Arc::new(self.session.lease().await?), 0),
            None => return Ok(None),
        };
        let next = offset + length;
        self.place = (u64::from(next) < SEGMENT_BYTES).then(|| (Arc::clone(&lease), next));
        Ok(Some((lease, offset)))
    }

    async fn wait_for_pieces(&mut self, in_flight: usize) -> Result<()> {
        while self.writing.len() > in_flight
            && let Some(write) = self.writing.pop_front()
        {
            let (placed, slices) = write.await.map_err(|_| ending())??;
            self.slices.extend(slices.map(|slices| (self.placed.len() as u32, slices)));
            self.placed.push(placed);
        }
        Ok(())
    }
}

impl Stored {
    /// # Errors
    /// The index refuses the call. After `ServiceUnavailable` it may still take effect.
    pub async fn commit<C: Call>(
        self,
        origin: impl Into<Origin>,
        call: impl FnOnce(Vec<Piece>, NewSlices) -> C,
    ) -> Result<C::Answer> {
        self.session.change(origin, call(self.placed.iter().map(|(piece, _)| *piece).collect(), self.slices)).await
    }
}
