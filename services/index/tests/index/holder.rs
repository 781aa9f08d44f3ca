//! [`Holder`]: a running index, and the rows that it has to show.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use holdfast_service_index::{Cache, Config, Index};
use holdfast_service_journal::{Direction, Limits, RING_OFFSET, ReadError, Rows, Transaction};
use tokio::task::JoinSet;

use crate::recorder::Recorder;

pub const CONFIG: Config = Config {
    kind: *b"testing1",
    ring_bytes: 192 << 10,
    limits: Limits { checkpoint_bytes: 32 << 10, checkpoint_rows: 40, transaction_bytes_max: 48 << 10 },
};
pub const TREE_OFFSET: u64 = RING_OFFSET + CONFIG.ring_bytes;
/// The space of a tree that a test fills.
pub const TREE_BYTES: usize = 2 << 20;
const CACHE_BYTES: u64 = 256 << 10;
/// Only so that a test that hangs fails.
const WAIT_MAX: Duration = Duration::from_secs(120);

pub type Map = BTreeMap<Bytes, Bytes>;

pub struct Holder {
    pub device: Arc<Recorder>,
    pub index: Arc<Index>,
    pub rows: Map,
    config: Config,
    _running: JoinSet<()>,
}

impl Holder {
    pub async fn open(device: Arc<Recorder>, config: Config, rows: Map) -> Holder {
        let index = Arc::new(Index::open(Arc::clone(&device) as _, config, Cache::new(CACHE_BYTES)).await.unwrap());
        let mut running = JoinSet::new();
        let of_task = Arc::clone(&index);
        let reports = Arc::clone(&device);
        running.spawn(async move {
            panic!("{}", of_task.run(|| reports.reports_full.load(Ordering::Relaxed)).await.unwrap_err())
        });
        Holder { device, index, rows, config, _running: running }
    }

    /// The holder dies in the middle of whatever its tree does.
    pub async fn take_over(self) -> Holder {
        Holder::open(self.device.copy(), self.config, self.rows).await
    }

    #[track_caller]
    pub fn check(&self) {
        assert!(content(&self.index) == self.rows, "the rows differ");
    }

    /// Returns when the changes are durable.
    pub async fn commit(&mut self, changes: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        in_time(self.index.wait_for_room()).await;
        let nothing = Map::new();
        let mut transaction = Transaction::new(&nothing);
        for (key, value) in changes {
            if let Some(value) = value {
                self.rows.insert(key.clone(), value.clone());
                transaction.put(key, value);
            } else {
                self.rows.remove(&key);
                transaction.delete(key);
            }
        }
        in_time(self.index.wait_for_ticket(self.index.commit(transaction.finish()).unwrap())).await;
    }

    pub async fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.commit([(key.into(), Some(value.into()))]).await;
    }

    /// Changes one row again and again, which causes checkpoints.
    pub async fn write_until(&mut self, condition: impl Fn(&Holder) -> bool) {
        for _ in 0..10_000 {
            if condition(self) {
                return;
            }
            self.put("busy", "").await;
        }
        panic!("the condition is never met");
    }
}

pub async fn fill(holder: &mut Holder, bytes: usize, byte: u8) {
    for number in 0..bytes / 15_000 {
        holder.put(format!("key {number}"), vec![byte; 15_000]).await;
    }
}

pub async fn open(device: &Arc<Recorder>) -> Index {
    Index::open(Arc::clone(device) as _, CONFIG, Cache::new(CACHE_BYTES)).await.expect("the index opens")
}

pub async fn in_time<T>(wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, wait).await.expect("the index hangs")
}

pub async fn wait_until(condition: impl Fn() -> bool) {
    in_time(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

pub fn content(index: &Index) -> Map {
    all_rows(&index.durable_view()).expect("the tree can be read")
}

pub fn all_rows(rows: &dyn Rows) -> Result<Map, ReadError> {
    scan(rows, Direction::Forward, b"", b"z", usize::MAX).map(Map::from_iter)
}

pub fn scan(
    rows: &dyn Rows,
    direction: Direction,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
    let mut visited = Vec::new();
    rows.scan_in(direction, from, to, &mut |key, value| {
        visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if visited.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(visited)
}
