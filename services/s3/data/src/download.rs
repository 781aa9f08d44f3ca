//! [`Download`]: the bytes of a range of an object, with several pieces read ahead.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::{Content, Locate, Located, PIECE_BYTES_MAX, Piece};
use holdfast_s3_engine::{Code, Error, Result};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::buffers::{Room, Share};
use crate::link::{ANSWER_WITHIN, Link, ending};
use crate::session::packs::hash;
use crate::volume::{DataError, Operation};

/// Two segments, so two volumes.
const PIECES_AHEAD_MAX: usize = 8;
/// The read of a longer piece keeps its room if the client leaves, since the holder answers it anyway.
const CANCELLED_BYTES_MAX: u32 = 16 << 10;
/// How often a read follows a piece that compaction has moved.
const MOVES_MAX: usize = 4;
/// What an entry of the cache takes beside its data.
const ENTRY_BYTES: u64 = 160;
/// For the number of shards, and of the evicted keys that are remembered.
const TYPICAL_PIECE_BYTES: u64 = 16 << 10;
const CACHE_SHARDS: usize = 2;

/// Pieces by their addresses, for all stores of a server. No address ever has other bytes, so it is never stale. A piece that
/// is read once leaves before those that are read again, and simultaneous misses share one read.
pub struct Cache {
    /// The first part of a key is the volume of the index, since a clone has the same addresses.
    pieces: quick_cache::sync::Cache<(u128, Piece), Bytes, Weighter>,
    reads: AtomicU64,
    misses: AtomicU64,
}

#[derive(Clone)]
struct Weighter;

#[derive(Clone)]
pub(crate) struct Reader {
    pub link: Link,
    pub cache: Option<(Arc<Cache>, u128)>,
}

pub struct Download {
    first: Option<Bytes>,
    rest: Option<mpsc::Receiver<JoinHandle<Result<Bytes>>>>,
}

/// Bytes that count against the buffers until they are sent.
struct Held {
    bytes: Bytes,
    _room: Room,
}

impl Cache {
    pub fn new(bytes: u64) -> Cache {
        let mut options = quick_cache::OptionsBuilder::new();
        options.weight_capacity(bytes).estimated_items_capacity(1 + (bytes / TYPICAL_PIECE_BYTES) as usize);
        let options = options.shards(CACHE_SHARDS).build().expect("the options are complete");
        let pieces = quick_cache::sync::Cache::with_options(options, Weighter, Default::default(), Default::default());
        Cache { pieces, reads: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    pub fn used_bytes(&self) -> u64 {
        self.pieces.weight()
    }

    pub fn reads_and_misses(&self) -> [u64; 2] {
        [&self.reads, &self.misses].map(|count| count.load(Ordering::Relaxed))
    }
}

impl quick_cache::Weighter<(u128, Piece), Bytes> for Weighter {
    fn weight(&self, _: &(u128, Piece), bytes: &Bytes) -> u64 {
        ENTRY_BYTES + bytes.len() as u64
    }
}

impl Reader {
    /// `located`: the first pieces of the range. It returns once the first one is read.
    pub async fn download(
        &self,
        share: &Share,
        content: Content,
        mut range: Range<u64>,
        located: Vec<Located>,
    ) -> Result<Download> {
        let mut located = located.into_iter();
        if range.is_empty() {
            return Ok(Download { first: None, rest: None });
        }
        let (offset, piece) = located.next().ok_or_else(gone)?;
        let room = share.take(piece.length as usize).await?;
        let reading = self.clone().read_part(content, (offset, piece), range.clone(), room);
        let first = Some(match piece.length {
            ..=CANCELLED_BYTES_MAX => reading.await?,
            _ => tokio::spawn(reading).await.map_err(|_| ending())??,
        });
        range.start = offset + u64::from(piece.length);
        if range.is_empty() {
            return Ok(Download { first, rest: None });
        }
        let ((sender, receiver), reader, share) = (mpsc::channel(PIECES_AHEAD_MAX), self.clone(), share.clone());
        // A task, since a client that does not read must not keep its place in the queue for the buffers.
        tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = sender.closed() => Ok(()),
                outcome = reader.read_ahead(&share, content, range, located, &sender) => outcome,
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
        content: Content,
        mut range: Range<u64>,
        mut located: std::vec::IntoIter<Located>,
        reads: &mpsc::Sender<JoinHandle<Result<Bytes>>>,
    ) -> Result<()> {
        // While memory is scarce, one piece ahead has to do, so that slow clients leave some to the others.
        let free_places = || if share.is_scarce() { PIECES_AHEAD_MAX } else { 1 };
        while !range.is_empty()
            && let Some(turn) = reads.reserve_many(free_places()).await.ok().and_then(|mut turns| turns.next())
        {
            if located.len() == 0 {
                located = self.link.ask(&Caller::Server, Locate { content, range: range.clone() }).await?.into_iter();
            }
            let (offset, piece) = located.next().ok_or_else(gone)?;
            let room = share.take(piece.length as usize).await?;
            turn.send(tokio::spawn(self.clone().read_part(content, (offset, piece), range.clone(), room)));
            range.start = offset + u64::from(piece.length);
        }
        Ok(())
    }

    /// What the piece has of the range.
    async fn read_part(
        self,
        content: Content,
        (offset, mut piece): Located,
        range: Range<u64>,
        room: Room,
    ) -> Result<Bytes> {
        let whole = offset..offset + u64::from(piece.length);
        for _ in 0..MOVES_MAX {
            match self.read_through_cache(piece).await {
                Ok(bytes) => {
                    let part =
                        (range.start.max(offset) - offset) as usize..(range.end.min(whole.end) - offset) as usize;
                    return Ok(Bytes::from_owner(Held { bytes: bytes.slice(part), _room: room }));
                }
                Err(DataError::OtherGeneration) => {}
                Err(DataError::Failed(error)) => return Err(error),
            }
            let located = self.link.ask(&Caller::Server, Locate { content, range: whole.clone() }).await?;
            let (_, moved) = located.into_iter().find(|(at, _)| *at == offset).ok_or_else(gone)?;
            if std::mem::replace(&mut piece, moved) == moved {
                tracing::error!(?piece, "a piece of an object is damaged");
                let remedy = "run `holdfast s3 check --data`, and restore the object";
                return Err(
                    Code::InternalError.with(format!("{} has lost data of the object: {remedy}", piece.grant.segment))
                );
            }
        }
        Err(DataError::OtherGeneration.into())
    }

    async fn read_through_cache(&self, piece: Piece) -> std::result::Result<Bytes, DataError> {
        let Some((cache, store)) = &self.cache else { return read(&self.link, piece).await };
        cache.reads.fetch_add(1, Ordering::Relaxed);
        let miss = async {
            cache.misses.fetch_add(1, Ordering::Relaxed);
            // A short piece would keep the whole buffer in which it has arrived.
            let own = |bytes: Bytes| if bytes.len() < PIECE_BYTES_MAX { Bytes::copy_from_slice(&bytes) } else { bytes };
            read(&self.link, piece).await.map(own)
        };
        // Those who share a read that fails would otherwise each try for as long again.
        let shared =
            tokio::time::timeout(2 * ANSWER_WITHIN, cache.pieces.get_or_insert_async(&(*store, piece), miss)).await;
        shared
            .unwrap_or_else(|_| Err(DataError::Failed(Code::ServiceUnavailable.with("a data volume does not answer"))))
    }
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

/// Other bytes than those of the piece count as another generation: a reset may have been interrupted after its discard.
pub(crate) async fn read(link: &Link, piece: Piece) -> std::result::Result<Bytes, DataError> {
    let operation = (Operation::Read(piece.grant, piece.offset, piece.length), Bytes::new());
    let ((), bytes) = link.call_data(piece.grant.segment.part, operation, ANSWER_WITHIN).await?;
    if hash(&bytes) == piece.hash { Ok(bytes) } else { Err(DataError::OtherGeneration) }
}

fn gone() -> Error {
    Code::NoSuchKey.with("the object was deleted or replaced while it was read")
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
