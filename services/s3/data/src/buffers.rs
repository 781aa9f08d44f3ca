//! [`Buffers`]: memory of a server, or places for requests, and the [`Share`] of each tenant in them.
//!
//! No share is fixed. A tenant gets more only while as much stays free as it then has. So one alone gets half, greedy ones end
//! with equal amounts, and one that has nothing gets what is left.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_s3_engine::{Code, Error, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

const TAKEN_WITHIN: Duration = Duration::from_secs(50);
/// Many slow clients of a tenant may finish their pieces at the same moment. Others then wait behind only so many.
const SLOW_WRITES_MAX: usize = 2;

/// Uploads and downloads each have their own, since a copy waits for the one while it has the other.
pub struct Buffers(Arc<Pool>);

#[derive(Clone)]
pub struct Share(Arc<Account>);

/// It is given back when it is dropped.
pub struct Room {
    account: Arc<Account>,
    amount: usize,
}

struct Pool {
    capacity: usize,
    free: Mutex<usize>,
    released: Notify,
}

struct Account {
    pool: Arc<Pool>,
    /// It changes only while the pool is locked.
    used: AtomicUsize,
    /// The requests of a tenant wait in their order.
    turn: tokio::sync::Mutex<()>,
    slow_writes: Semaphore,
}

impl Buffers {
    pub fn new(capacity: usize) -> Buffers {
        Buffers(Arc::new(Pool { capacity, free: Mutex::new(capacity), released: Notify::new() }))
    }

    pub fn share(&self) -> Share {
        Share(Arc::new(Account {
            pool: Arc::clone(&self.0),
            used: AtomicUsize::new(0),
            turn: Default::default(),
            slow_writes: Semaphore::new(SLOW_WRITES_MAX),
        }))
    }

    pub fn used_bytes(&self) -> usize {
        self.0.capacity - *self.0.free.lock()
    }
}

impl Share {
    /// # Errors
    /// Others have kept the memory for too long.
    pub async fn take(&self, bytes: usize) -> Result<Room> {
        if let Some(room) = self.0.turn.try_lock().ok().and_then(|_turn| self.take_at_once(bytes)) {
            return Ok(room);
        }
        tokio::time::timeout(TAKEN_WITHIN, self.wait_for(bytes)).await.map_err(|_| exhausted())
    }

    pub async fn wait_for(&self, amount: usize) -> Room {
        let _turn = self.0.turn.lock().await;
        loop {
            let released = self.0.pool.released.notified();
            match self.take_at_once(amount) {
                Some(room) => return room,
                None => released.await,
            }
        }
    }

    /// For what is in memory already.
    ///
    /// # Errors
    /// Others have the memory.
    pub fn try_take(&self, bytes: usize) -> Result<Room> {
        self.take_at_once(bytes).ok_or_else(exhausted)
    }

    pub fn take_at_once(&self, amount: usize) -> Option<Room> {
        self.0.try_charge(amount).then(|| Room { account: Arc::clone(&self.0), amount })
    }

    /// How much the tenant has of what it could get now.
    pub(crate) fn used_percent(&self) -> usize {
        let free = self.0.pool.free.lock();
        (self.used() * 200).checked_div(self.used() + *free).unwrap_or(100)
    }

    pub(crate) async fn wait_for_turn_of_slow_write(&self) -> impl Sized + '_ {
        self.0.slow_writes.acquire().await
    }

    fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }
}

impl Room {
    pub(crate) fn try_grow(&mut self, amount: usize) -> bool {
        let is_charged = self.account.try_charge(amount);
        self.amount += if is_charged { amount } else { 0 };
        is_charged
    }
}

impl Account {
    fn try_charge(&self, amount: usize) -> bool {
        let mut free = self.pool.free.lock();
        let used = self.used.load(Ordering::Relaxed);
        let fits = free.checked_sub(amount).is_some_and(|left| used == 0 || amount == 0 || used + amount <= left);
        if fits {
            *free -= amount;
            self.used.store(used + amount, Ordering::Relaxed);
        }
        fits
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let mut free = self.account.pool.free.lock();
        *free += self.amount;
        self.account.used.fetch_sub(self.amount, Ordering::Relaxed);
        drop(free);
        self.account.pool.released.notify_waiters();
    }
}

fn exhausted() -> Error {
    Code::SlowDown.with("other requests have all memory that the server gives this tenant: send fewer at once")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn take_all(share: &Share) -> Vec<Room> {
        std::iter::from_fn(|| share.take_at_once(1)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn tenants_that_give_nothing_back_leave_some_to_the_next() {
        let buffers = Buffers::new(64);
        let shares = [(); 4].map(|()| buffers.share());
        let rooms = shares.each_ref().map(take_all);
        assert_eq!(rooms.each_ref().map(Vec::len), [32, 16, 8, 4]);
        assert!(shares[0].take(1).await.is_err());
        let mut waiting = std::pin::pin!(shares[0].take(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(buffers.share().take(4).now_or_never().is_some());
        drop(rooms);
        assert!(waiting.await.is_ok());
    }

    #[test]
    fn greedy_tenants_end_with_equal_amounts() {
        let buffers = Buffers::new(90);
        let shares = [(); 2].map(|()| buffers.share());
        let mut rooms = shares.each_ref().map(take_all);
        for tenant in (0..100).map(|turn| turn % 2) {
            rooms[tenant].pop();
            rooms[tenant].extend(take_all(&shares[tenant]));
        }
        assert_eq!(rooms.each_ref().map(Vec::len), [30, 30]);
    }
}
