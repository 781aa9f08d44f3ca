//! [`Buffers`]: the memory for pieces that a server receives or sends, which the access keys get in turn.

use std::sync::Arc;
use std::time::Duration;

use holdfast_s3_engine::{Code, Error, Result};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

const TAKEN_WITHIN: Duration = Duration::from_secs(50);

/// Uploads and downloads each have their own, since a copy waits for the one while it has the other.
pub struct Buffers {
    all: Arc<Semaphore>,
    bytes: usize,
}

/// What one access key may take: half of all, so that its slow clients stop nobody else.
#[derive(Clone)]
pub struct Share {
    all: Arc<Semaphore>,
    own: Arc<Semaphore>,
    own_bytes: usize,
    /// A key has one place in the queue for `all`.
    turn: Arc<Mutex<()>>,
}

/// It is given back when it is dropped.
pub struct Room {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Buffers {
    pub fn new(bytes: usize) -> Buffers {
        Buffers { all: Arc::new(Semaphore::new(bytes)), bytes }
    }

    pub fn share(&self) -> Share {
        let own_bytes = self.bytes / 2;
        Share { all: Arc::clone(&self.all), own: Arc::new(Semaphore::new(own_bytes)), own_bytes, turn: Arc::default() }
    }

    pub fn used_bytes(&self) -> usize {
        self.bytes - self.all.available_permits()
    }
}

impl Share {
    /// # Errors
    /// Others have kept the memory for too long.
    pub async fn take(&self, bytes: usize) -> Result<Room> {
        let taking = async {
            let own = Arc::clone(&self.own).acquire_many_owned(bytes as u32).await;
            let _turn = self.turn.lock().await;
            let all = Arc::clone(&self.all).acquire_many_owned(bytes as u32).await;
            Room { _permits: [own, all].map(|permit| permit.expect("the semaphores are never closed")) }
        };
        tokio::time::timeout(TAKEN_WITHIN, taking).await.map_err(|_| exhausted())
    }

    /// Whether the key has taken a quarter of its share, or all keys together leave it no more than that would.
    pub(crate) fn is_scarce(&self) -> bool {
        self.own.available_permits().min(self.all.available_permits()) < self.own_bytes / 4 * 3
    }

    /// For what is in memory already.
    ///
    /// # Errors
    /// Others have the memory.
    pub fn try_take(&self, bytes: usize) -> Result<Room> {
        let take =
            |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(bytes as u32).map_err(|_| exhausted());
        Ok(Room { _permits: [take(&self.own)?, take(&self.all)?] })
    }
}

fn exhausted() -> Error {
    Code::SlowDown.with("other requests have all memory that the server gives this access key: send fewer at once")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_that_gives_nothing_back_leaves_half_to_the_others() {
        let buffers = Buffers::new(8);
        let (slow, other) = (buffers.share(), buffers.share());
        let _kept = slow.take(4).await;
        let mut waiting = std::pin::pin!(slow.take(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(other.take(4).now_or_never().is_some());
        assert!(slow.try_take(1).is_err() && waiting.await.is_err());
    }
}
