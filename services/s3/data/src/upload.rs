//! [`Upload`]: cuts a body into pieces, and writes several at once.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::{BODY_BYTES_MAX, PIECE_BYTES_MAX, Piece};
use holdfast_s3_engine::{Call, Code, Result};
use holdfast_service_names::s3::SEGMENT_BYTES;
use tokio::task::JoinHandle;

use crate::buffers::{Room, Share};
use crate::link::ending;
use crate::session::Use;
use crate::session::packs::{Place, Placed};

/// Two segments, so two volumes.
const PIECES_IN_FLIGHT_MAX: usize = 8;

/// Dropping it gives its space back.
pub struct Upload {
    session: Use,
    share: Share,
    /// What is in no finished piece yet; without a size, the most that may still come.
    remaining: u64,
    has_size: bool,
    filling: Option<(BytesMut, Room)>,
    /// Where the next piece goes in a segment of its own.
    place: Option<Place>,
    writing: VecDeque<JoinHandle<Result<Placed>>>,
    placed: Vec<Placed>,
}

/// A body that is durable, and belongs to nothing yet.
pub struct Stored {
    session: Use,
    placed: Vec<Placed>,
}

impl Upload {
    pub(crate) fn new(session: Use, share: Share, size: Option<u64>) -> Upload {
        let (filling, place, writing, placed) = Default::default();
        Upload {
            session,
            share,
            remaining: size.unwrap_or(BODY_BYTES_MAX),
            has_size: size.is_some(),
            filling,
            place,
            writing,
            placed,
        }
    }

    /// # Errors
    /// There are more bytes than its size, or a piece could not be written.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let length = self.remaining.min(PIECE_BYTES_MAX as u64) as usize;
            Code::IncompleteBody.unless(length > 0, "the body is longer than its declared length, or than 5 GiB")?;
            let (mut piece, room) = match self.filling.take() {
                Some(filling) => filling,
                None => {
                    self.wait_for_pieces(PIECES_IN_FLIGHT_MAX - 1).await?;
                    let room = self.share.take(length).await?;
                    (BytesMut::with_capacity(length), room)
                }
            };
            piece.extend_from_slice(bytes.split_off(..bytes.len().min(length - piece.len())).expect("it has as many"));
            if piece.len() < length {
                self.filling = Some((piece, room));
                break;
            }
            self.send(piece, room).await?;
        }
        Ok(())
    }

    pub fn written_bytes(&self) -> u64 {
        self.placed.iter().map(|(piece, _)| u64::from(piece.length)).sum()
    }

    /// # Errors
    /// There were fewer bytes than its size, or a piece could not be written.
    pub async fn finish(mut self) -> Result<Stored> {
        Code::IncompleteBody
            .unless(self.remaining == 0 || !self.has_size, "the body is shorter than its declared length")?;
        if let Some((piece, room)) = self.filling.take() {
            self.send(piece, room).await?;
        }
        self.wait_for_pieces(0).await?;
        Ok(Stored { session: self.session, placed: self.placed })
    }

    async fn send(&mut self, piece: BytesMut, room: Room) -> Result<()> {
        let (session, place) = (self.session.clone(), self.next_place().await?);
        self.remaining -= piece.len() as u64;
        self.writing.push_back(tokio::spawn(async move {
            let _room = room;
            session.write_piece(piece.freeze(), place).await
        }));
        Ok(())
    }

    /// `None`: in a pack.
    async fn next_place(&mut self) -> Result<Option<Place>> {
        let (lease, offset) = match self.place.take() {
            Some(place) => place,
            None if self.has_size && self.remaining >= SEGMENT_BYTES => (Arc::new(self.session.lease().await?), 0),
            None => return Ok(None),
        };
        let next = offset + PIECE_BYTES_MAX as u32;
        self.place = (u64::from(next) < SEGMENT_BYTES).then(|| (Arc::clone(&lease), next));
        Ok(Some((lease, offset)))
    }

    async fn wait_for_pieces(&mut self, in_flight: usize) -> Result<()> {
        while self.writing.len() > in_flight
            && let Some(write) = self.writing.pop_front()
        {
            self.placed.push(write.await.map_err(|_| ending())??);
        }
        Ok(())
    }
}

impl Stored {
    /// # Errors
    /// The index refuses the call. After `ServiceUnavailable` it may still take effect.
    pub async fn commit<C: Call>(self, caller: &Caller, call: impl FnOnce(Vec<Piece>) -> C) -> Result<C::Answer> {
        self.session.change(caller, call(self.placed.iter().map(|(piece, _)| *piece).collect())).await
    }
}
