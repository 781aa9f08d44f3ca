//! Three parts whose rows are maps in memory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_service_journal::{Changes, ReadError, Rows};
use holdfast_table_engine::{AnyCall, Error, Reply, Request, Room, decode, encode};
use holdfast_table_parts::{HeldPart, Holders, Options, Storage, Unanswered};
use parking_lot::Mutex;

#[derive(Default)]
pub struct Parts {
    holders: [OnceLock<Arc<HeldPart<Memory>>>; 3],
    /// By the part: its answer to all reads and writes of single items.
    pub errors: Mutex<BTreeMap<u8, Error>>,
    pub silent_part: Mutex<Option<u8>>,
}

struct Memory {
    rows: Mutex<BTreeMap<Bytes, Bytes>>,
    draws: AtomicU64,
}

impl Parts {
    pub async fn start() -> Arc<Self> {
        let parts = Arc::new(Self::default());
        for part in parts.parts() {
            let memory = Memory { rows: Mutex::default(), draws: AtomicU64::new(u64::from(part + 1) << 32) };
            let options = Options { part, volume: u128::from(part) + 1, moves_constantly: false };
            let holder = HeldPart::open(memory, parts.clone(), options).await.unwrap();
            tokio::spawn(Arc::clone(parts.holders[usize::from(part)].get_or_init(|| holder)).run());
        }
        parts
    }
}

impl Holders for Parts {
    fn call(&self, part: u8, request: Bytes) -> BoxFuture<'_, Result<Bytes, Unanswered>> {
        Box::pin(async move {
            if *self.silent_part.lock() == Some(part) {
                return std::future::pending().await;
            }
            if let Some(error) = self.errors.lock().get(&part)
                && matches!(decode::<Request>(&request).unwrap().call, AnyCall::GetItem(_) | AnyCall::WriteItem(_))
            {
                return Ok(encode(&Reply::<()>::Err(error.clone().into())).into());
            }
            let holder = self.holders[usize::from(part)].get().ok_or_else(|| Unanswered("it is not open".into()))?;
            holder.serve(request).await
        })
    }

    fn parts(&self) -> Vec<u8> {
        vec![0, 1, 2]
    }
}

impl Storage for Memory {
    async fn read<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.peek(run).await
    }

    async fn peek<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        run(&*self.rows.lock())
    }

    async fn change<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<(T, Changes), ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        tokio::task::yield_now().await;
        let mut rows = self.rows.lock();
        let (result, changes) = run(&*rows)?;
        changes.apply_to(&mut rows);
        Ok(result)
    }

    fn room(&self) -> Room {
        Room { quota_bytes: 1 << 30, are_disks_full: false }
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn random(&self) -> u64 {
        self.draws.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
    }
}

pub fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}
