//! What a server, and one access key at it, may have under way.

use std::sync::Arc;

use holdfast_s3_data::{Buffers, Share};
use holdfast_s3_engine::{Code, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// On one server, for all stores.
const REQUESTS_MAX: usize = 4096;
const UPLOAD_BUFFER_BYTES: usize = 256 << 20;
pub const DOWNLOAD_BUFFER_BYTES: usize = 256 << 20;
const LISTING_BUFFER_BYTES: usize = 128 << 20;
/// A copy keeps memory of uploads while it waits for that of downloads, and the other way round. So few cannot take all of
/// the former.
const COPIES_MAX: usize = 32;
/// Requests without a signature count as one key.
pub(crate) const REQUESTS_OF_KEY_MAX: usize = 1024;

/// What the gateways of one server share.
pub struct Resources {
    pub uploads: Buffers,
    pub downloads: Buffers,
    listings: Buffers,
    copies: Arc<Semaphore>,
    pub(crate) requests: Arc<Semaphore>,
}

/// Those of one access key.
pub(crate) struct Limits {
    pub uploads: Share,
    pub downloads: Share,
    pub listings: Share,
    /// Its own, and those of the server.
    copies: [Arc<Semaphore>; 2],
    pub(crate) requests: Arc<Semaphore>,
}

impl Default for Resources {
    fn default() -> Resources {
        let (uploads, downloads) = (Buffers::new(UPLOAD_BUFFER_BYTES), Buffers::new(DOWNLOAD_BUFFER_BYTES));
        let (listings, copies) = (Buffers::new(LISTING_BUFFER_BYTES), Arc::new(Semaphore::new(COPIES_MAX)));
        Resources { uploads, downloads, listings, copies, requests: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }
}

impl Resources {
    pub(crate) fn limits(&self) -> Limits {
        let requests = Arc::new(Semaphore::new(REQUESTS_OF_KEY_MAX));
        let copies = [Arc::new(Semaphore::new(COPIES_MAX / 2)), Arc::clone(&self.copies)];
        Limits {
            uploads: self.uploads.share(),
            downloads: self.downloads.share(),
            listings: self.listings.share(),
            copies,
            requests,
        }
    }
}

impl Limits {
    pub async fn wait_for_turn_to_copy(&self) -> impl Sized + '_ {
        (self.copies[0].acquire().await, self.copies[1].acquire().await)
    }
}

pub(crate) fn admit(requests: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit> {
    let message = "a server takes 1,024 requests of one access key at a time, and 4,096 of all";
    Arc::clone(requests).try_acquire_owned().map_err(|_| Code::SlowDown.with(message))
}
