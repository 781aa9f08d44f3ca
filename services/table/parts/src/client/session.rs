//! [`Session`]: the turns of one client at one part.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_table_engine::Reply;
use holdfast_table_engine::sessions::{SLOTS_MAX, Turn};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

pub(super) struct Session {
    id: Mutex<Arc<OnceCell<u64>>>,
    /// The last one is used first, so that the part stores few answers.
    free_slots: Mutex<Vec<u16>>,
    permits: Semaphore,
    last_number: AtomicU64,
}

/// It is free again when it is dropped.
pub(super) struct Slot<'a> {
    session: &'a Session,
    index: u16,
    _permit: SemaphorePermit<'a>,
}

impl Session {
    pub fn new() -> Session {
        Session {
            id: Mutex::default(),
            free_slots: Mutex::new((0..SLOTS_MAX).rev().collect()),
            permits: Semaphore::new(SLOTS_MAX.into()),
            last_number: AtomicU64::new(0),
        }
    }

    /// Runs `open` unless it is open.
    pub async fn id(&self, open: impl Future<Output = Reply<u64>>) -> Reply<u64> {
        let id = Arc::clone(&self.id.lock());
        id.get_or_try_init(|| Box::pin(open)).await.copied()
    }

    pub fn forget(&self, ended_id: u64) {
        let mut id = self.id.lock();
        if id.get() == Some(&ended_id) {
            *id = Arc::default();
        }
    }

    pub async fn take_slot(&self) -> Slot<'_> {
        let permit = self.permits.acquire().await.expect("it is never closed");
        let index = self.free_slots.lock().pop().expect("there is a slot for each permit");
        Slot { session: self, index, _permit: permit }
    }
}

impl Slot<'_> {
    pub fn turn(&self, session: u64) -> Turn {
        Turn { session, slot: self.index, number: self.session.last_number.fetch_add(1, Ordering::Relaxed) + 1 }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.session.free_slots.lock().push(self.index);
    }
}
