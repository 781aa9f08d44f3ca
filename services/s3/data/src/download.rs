//! [`Download`]: the bytes of a range of an object, with several pieces read ahead.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::{Content, Locate, Locations, PIECE_BYTES_MAX, Piece, SLICE_BYTES, Slices};
use holdfast_s3_engine::{Code, Error, Result};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::buffers::{Room, Share};
use crate::cache::{Address, Cache};
use crate::customer_key::CustomerKey;
use crate::link::{Link, ending};
use crate::pieces::read_slices;
use crate::volume::DataError;

/// Two segments, so two volumes.
const READS_AHEAD_MAX: usize = 8;
/// Once a tenant has this part of its memory, its downloads have only one read ahead.
const ONE_READ_FROM_PERCENT: usize = 25;
/// From this part on, their reads are short too, so that a thousand slow clients fit.
const SHORT_READS_FROM_PERCENT: usize = 50;
const SHORT_READ_BYTES: usize = 2 * SLICE_BYTES;
/// A longer read keeps its room if the client leaves, since the holder answers it anyway.
const CANCELLED_BYTES_MAX: usize = 16 << 10;
/// How often a read follows a piece that compaction has moved.
const MOVES_MAX: usize = 4;

pub struct Download {
    first: Option<Bytes>,
    rest: Option<mpsc::Receiver<JoinHandle<Result<Bytes>>>>,
}

/// What is still to be read.
pub struct Source {
    pub content: Content,
    pub range: Range<u64>,
    /// The first pieces of the range, as the index has given them.
    pub locations: Locations,
    /// Without it, an encrypted object is read as it is stored.
    pub key: Option<Arc<CustomerKey>>,
}

#[derive(Clone)]
pub(crate) struct Reader {
    pub link: Link,
    pub cache: Option<(Arc<Cache>, u128)>,
}

/// One read of a piece, or of some of its slices.
struct Read {
    reader: Reader,
    content: Content,
    key: Option<Arc<CustomerKey>>,
    /// That of the piece in the object.
    offset: u64,
    piece: Piece,
    slices: Slices,
    /// These two are ranges of the piece.
    fetched: Range<usize>,
    returned: Range<usize>,
    room: Room,
}

/// Bytes that count against the buffers until they are sent.
struct Held {
    bytes: Bytes,
    _room: Room,
}

impl Download {
    /// `None`: the range has ended.
    ///
    /// # Errors
    /// A piece cannot be read, or the object is gone. There are no further bytes.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(reads) = &mut self.rest else { return Ok(None) };
        let Some(read) = reads.recv().await else { return Ok(None) };
        read.await.map_err(|_| ending())?.map(Some)
    }
}

impl Reader {
    /// It returns once the first bytes are read.
    pub async fn download(&self, share: &Share, mut source: Source) -> Result<Download> {
        if source.range.is_empty() {
            return Ok(Download { first: None, rest: None });
        }
        let read = self.next_read(share, &mut source).await?;
        let first = Some(match read.fetched.len() {
            ..=CANCELLED_BYTES_MAX => read.run().await?,
            _ => tokio::spawn(read.run()).await.map_err(|_| ending())??,
        });
        if source.range.is_empty() {
            return Ok(Download { first, rest: None });
        }
        let (sender, receiver) = mpsc::channel(READS_AHEAD_MAX);
        let reader = self.clone();
        let share = share.clone();
        // A task, since a client that does not read must not keep its place in the queue for the buffers.
        tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = sender.closed() => Ok(()),
                outcome = reader.read_ahead(&share, source, &sender) => outcome,
            };
            if let Err(error) = outcome {
                let _ = sender.send(tokio::spawn(async { Err(error) })).await;
            }
        });
        Ok(Download { first, rest: Some(receiver) })
    }

    async fn read_ahead(
        &self,
        share: &Share,
        mut source: Source,
        reads: &mpsc::Sender<JoinHandle<Result<Bytes>>>,
    ) -> Result<()> {
        let free_places = || if share.used_percent() > ONE_READ_FROM_PERCENT { READS_AHEAD_MAX } else { 1 };
        while !source.range.is_empty()
            && let Some(turn) = reads.reserve_many(free_places()).await.ok().and_then(|mut turns| turns.next())
        {
            turn.send(tokio::spawn(self.next_read(share, &mut source).await?.run()));
        }
        Ok(())
    }

    /// Takes the beginning off the source, once there is memory for it.
    async fn next_read(&self, share: &Share, source: &mut Source) -> Result<Read> {
        let Source { content, range, locations, key } = source;
        locations.pieces.retain(|(offset, piece)| offset + u64::from(piece.length) > range.start);
        if locations.pieces.is_empty() {
            *locations = self.link.ask(&Caller::Server, Locate { content: *content, range: range.clone() }).await?;
        }
        let (offset, piece) = *locations.pieces.first().ok_or_else(gone)?;
        let slices = locations.slices.get(&offset).cloned().unwrap_or_default();
        let length = piece.length as usize;
        let mut returned = (range.start - offset) as usize..length.min((range.end - offset) as usize);
        let first_byte = returned.start - returned.start % SLICE_BYTES;
        if !slices.hashes.is_empty() && share.used_percent() > SHORT_READS_FROM_PERCENT {
            returned.end = returned.end.min(first_byte + SHORT_READ_BYTES);
        }
        let mut fetched = first_byte..length.min(returned.end.next_multiple_of(SLICE_BYTES));
        // A whole piece in the cache also serves all other ranges.
        if slices.hashes.is_empty() || fetched.len() > PIECE_BYTES_MAX / 2 {
            fetched = 0..length;
        }
        let room = share.take(fetched.len()).await?;
        range.start = offset + returned.end as u64;
        Ok(Read {
            reader: self.clone(),
            content: *content,
            key: key.clone(),
            offset,
            piece,
            slices,
            fetched,
            returned,
            room,
        })
    }
}

impl Read {
    async fn run(mut self) -> Result<Bytes> {
        let mut bytes = self.follow_piece().await?;
        if let Some(key) = &self.key {
            let mut slices = BytesMut::from(bytes);
            key.decrypt(self.slices.encryption.as_ref(), self.fetched.start / SLICE_BYTES, &mut slices)?;
            bytes = slices.freeze();
        }
        let bytes = bytes.slice(self.returned.start - self.fetched.start..self.returned.end - self.fetched.start);
        Ok(Bytes::from_owner(Held { bytes, _room: self.room }))
    }

    async fn follow_piece(&mut self) -> Result<Bytes> {
        for _ in 0..MOVES_MAX {
            match self.fetch().await {
                Err(DataError::OtherGeneration) => {}
                outcome => return Ok(outcome?),
            }
            let locate =
                Locate { content: self.content, range: self.offset..self.offset + u64::from(self.piece.length) };
            let pieces = self.reader.link.ask(&Caller::Server, locate).await?.pieces;
            let (_, piece) = pieces.into_iter().find(|(offset, _)| *offset == self.offset).ok_or_else(gone)?;
            if std::mem::replace(&mut self.piece, piece) == piece {
                tracing::error!(?piece, "a piece of an object is damaged");
                let remedy = "run `holdfast s3 check --data`, and restore the object";
                return Err(
                    Code::InternalError.with(format!("{} has lost data of the object: {remedy}", piece.grant.segment))
                );
            }
        }
        Err(DataError::OtherGeneration.into())
    }

    async fn fetch(&self) -> std::result::Result<Bytes, DataError> {
        let read = read_slices(&self.reader.link, self.piece, self.fetched.clone(), &self.slices.hashes);
        let Some((cache, store)) = &self.reader.cache else { return read.await };
        cache.get_or_read(Address { store: *store, piece: self.piece, range: self.fetched.clone() }, read).await
    }
}

fn gone() -> Error {
    Code::NoSuchKey.with("the object was deleted or replaced while it was read")
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
