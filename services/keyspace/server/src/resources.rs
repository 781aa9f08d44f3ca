//! [`Resources`]: the memory that all keyspaces of a server share.

use holdfast_service_index::Cache;

use crate::budget::Budget;

const CACHE_BYTES: u64 = 128 << 20;
const REQUESTS_BYTES: usize = 256 << 20;
const RESPONSES_BYTES: usize = 256 << 20;
/// Of both, whatever the other keyspaces use.
pub(crate) const KEYSPACE_BYTES_MIN: usize = 8 << 20;
/// Of the responses, whatever the other connections use.
pub(crate) const CONNECTION_BYTES_MIN: usize = 64 << 10;

#[derive(Clone)]
pub(crate) struct Resources {
    pub cache: Cache,
    /// Requests that are arriving or running.
    pub request_bytes: Budget,
    /// Responses that their clients have not read.
    pub response_bytes: Budget,
}

impl Resources {
    pub fn new() -> Resources {
        Resources {
            cache: Cache::new(CACHE_BYTES),
            request_bytes: Budget::new(REQUESTS_BYTES),
            response_bytes: Budget::new(RESPONSES_BYTES),
        }
    }
}
