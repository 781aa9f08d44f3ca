//! [`Cache`]: what was read lately, for all stores of a server.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_s3_engine::Code;
use holdfast_s3_engine::bodies::{PIECE_BYTES_MAX, Piece};

use crate::link::ANSWER_WITHIN;
use crate::volume::DataError;

/// What an entry of the cache takes beside its data.
const ENTRY_BYTES: u64 = 160;
/// For the number of shards, and of the evicted keys that are remembered.
const TYPICAL_PIECE_BYTES: u64 = 16 << 10;
const CACHE_SHARDS: usize = 2;

/// No address ever has other bytes, so it is never stale. What is read once leaves before what is read again, and simultaneous
/// misses share one read. It has the bytes as they are stored, so those of a client's key stay encrypted.
pub struct Cache {
    pieces: quick_cache::sync::Cache<Address, Bytes, Weighter>,
    reads: AtomicU64,
    misses: AtomicU64,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    /// The volume of the index, since a clone has the same pieces.
    pub store: u128,
    pub piece: Piece,
    /// The whole piece, or whole slices of it.
    pub range: Range<usize>,
}

#[derive(Clone)]
struct Weighter;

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

    pub(crate) async fn get_or_read(
        &self,
        address: Address,
        read: impl Future<Output = Result<Bytes, DataError>>,
    ) -> Result<Bytes, DataError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let whole = Address { range: 0..address.piece.length as usize, ..address };
        // Here and below, a few bytes are copied since they would keep their whole buffer.
        if address != whole
            && let Some(piece) = self.pieces.get(&whole)
        {
            return Ok(Bytes::copy_from_slice(&piece[address.range]));
        }
        let miss = async {
            self.misses.fetch_add(1, Ordering::Relaxed);
            read.await.map(|bytes| if bytes.len() < PIECE_BYTES_MAX { Bytes::copy_from_slice(&bytes) } else { bytes })
        };
        // Those who share a read that fails would otherwise each try for as long again.
        let shared = tokio::time::timeout(2 * ANSWER_WITHIN, self.pieces.get_or_insert_async(&address, miss)).await;
        shared
            .unwrap_or_else(|_| Err(DataError::Failed(Code::ServiceUnavailable.with("a data volume does not answer"))))
    }
}

impl quick_cache::Weighter<Address, Bytes> for Weighter {
    fn weight(&self, _: &Address, bytes: &Bytes) -> u64 {
        ENTRY_BYTES + bytes.len() as u64
    }
}
