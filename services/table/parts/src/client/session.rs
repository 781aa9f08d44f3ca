//! [`Session`]: the turns of one client at one part.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryFutureExt as _;
use holdfast_table_engine::sessions::{ReleaseAnswer, SLOTS_MAX};
use holdfast_table_engine::{Reply, Turn};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::patience::Patience;
use crate::holders::{Holders, ask_once};

/// It is then replaced, so that the part can forget the answers in slots that are seldom used. It is shorter than the
/// silence after which a part ends a session.
const USED_FOR: Duration = Duration::from_secs(45);

pub(super) struct Session {
    /// With the instant of its opening.
    id: Mutex<Arc<OnceCell<(u64, Instant)>>>,
    /// The last one is used first, so that the part stores few answers.
    free_slots: Mutex<Vec<u16>>,
    permits: Semaphore,
    /// Transactions may wait for another part, so they get only half of the slots.
    transaction_permits: Semaphore,
    last_number: AtomicU64,
}

/// It is free again when it is dropped.
pub(super) struct Slot<'a> {
    session: &'a Session,
    index: u16,
    _permit: SemaphorePermit<'a>,
    _transaction_permit: Option<SemaphorePermit<'a>>,
}

impl Session {
    pub fn new() -> Session {
        Session {
            id: Mutex::default(),
            free_slots: Mutex::new((0..SLOTS_MAX).rev().collect()),
            permits: Semaphore::new(SLOTS_MAX.into()),
            transaction_permits: Semaphore::new((SLOTS_MAX / 2).into()),
            last_number: AtomicU64::new(0),
        }
    }

    /// Runs `open` unless it is open.
    pub async fn id(&self, open: impl Future<Output = Reply<u64>>) -> Reply<u64> {
        let cell = {
            let mut cell = self.id.lock();
            if cell.get().is_some_and(|(_, opened_at)| opened_at.elapsed() >= USED_FOR) {
                *cell = Arc::default();
            }
            Arc::clone(&cell)
        };
        let (id, _) = *cell.get_or_try_init(|| Box::pin(open.map_ok(|id| (id, Instant::now())))).await?;
        Ok(id)
    }

    pub fn forget(&self, ended_id: u64) {
        let mut id = self.id.lock();
        if id.get().is_some_and(|(id, _)| *id == ended_id) {
            *id = Arc::default();
        }
    }

    pub async fn take_slot(&self, is_for_transaction: bool) -> Slot<'_> {
        let transaction_permit = if is_for_transaction { self.transaction_permits.acquire().await.ok() } else { None };
        let permit = self.permits.acquire().await.expect("it is never closed");
        let index = self.free_slots.lock().pop().expect("there is a slot for each permit");
        Slot { session: self, index, _permit: permit, _transaction_permit: transaction_permit }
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

/// If this fails, the answer goes with the next turn in its slot, or with its session.
pub(super) async fn release_answer(holders: Arc<dyn Holders>, part: u8, turn: Turn) {
    let mut patience = Patience::new();
    let deadline = patience.deadline;
    let attempts = async {
        while ask_once(&*holders, part, ReleaseAnswer(turn)).await.is_err() {
            patience.pause().await;
        }
    };
    let _ = timeout_at(deadline, attempts).await;
}
