//! [`IndexedVolume`]: runs reads and transactions on the index of a part, and withholds each answer until it may be given.

use std::sync::Arc;

use anyhow::Result;
use holdfast_attach_handle::Handle;
use holdfast_daemon_standby::View as Pool;
use holdfast_service_index::{Cache, Config, Index};
use holdfast_service_journal::{Changes, ReadError, View};
use holdfast_service_server::Attached;
use holdfast_types::id::VolumeId;
use tokio::sync::{Mutex, Semaphore, watch};

/// Each blocks a thread while it waits for a page.
const READS_MAX: usize = 16;

/// Its waits end only while [`IndexedVolume::run`] is polled. That fails after a read has failed.
pub struct IndexedVolume {
    id: VolumeId,
    index: Index,
    handle: Arc<Handle>,
    pool: watch::Receiver<Pool>,
    /// Locked by the one transaction that runs.
    writer: Mutex<()>,
    reads: Semaphore,
}

impl IndexedVolume {
    pub async fn open<H>(attached: &Attached<'_, H>, config: Config, cache: Cache) -> Result<IndexedVolume> {
        Ok(IndexedVolume {
            id: attached.route.id,
            index: Index::open(Arc::clone(&attached.handle) as _, config, cache).await?,
            handle: Arc::clone(&attached.handle),
            pool: attached.server.standby.view(),
            writer: Mutex::default(),
            reads: Semaphore::new(READS_MAX),
        })
    }

    pub fn are_disks_full(&self) -> bool {
        self.pool.borrow().volumes.get(&self.id).is_some_and(|volume| volume.disks_full)
    }

    /// What its rows may take. `quota_of` gets the size of the volume.
    pub fn quota_bytes(&self, quota_of: fn(u64) -> u64) -> u64 {
        if self.index.lacks_space() {
            // With this quota it is full, whatever rows it has.
            return 1;
        }
        // An idle handle learns of a new size only with its next request.
        let reported_bytes = self.pool.borrow().volumes.get(&self.id).map_or(0, |volume| volume.size_bytes);
        quota_of(self.handle.size().max(reported_bytes))
    }

    /// Writes the journal, until the index has to be opened again.
    pub async fn run(&self) -> Result<!> {
        self.index.run(|| self.are_disks_full()).await.map_err(anyhow::Error::from)
    }

    /// The view has everything that any holder had acknowledged before the call, and nothing that a crash could undo.
    pub async fn read<T>(&self, run: impl FnOnce(View) -> T) -> T {
        self.index.confirm().await;
        let _turn = self.reads.acquire().await;
        run(self.index.durable_view())
    }

    /// The view also has what is not durable yet, and this server may have been replaced.
    pub async fn peek<T>(&self, run: impl FnOnce(&View) -> T) -> T {
        let _turn = self.reads.acquire().await;
        run(&self.index.latest_view())
    }

    /// Runs a transaction without effect if it would have to wait anyway. That reads its pages, so that it does not wait for
    /// the volume in its turn.
    pub async fn maybe_try_out<T>(&self, run: impl Fn(&View) -> Result<T, ReadError>) -> Result<(), ReadError> {
        if self.writer.try_lock().is_err() {
            self.peek(run).await?;
        }
        Ok(())
    }

    /// Runs one transaction at a time, and again if the journal had no room. Returns when it is durable.
    pub async fn change<T>(&self, run: impl Fn(&View) -> Result<(T, Changes), ReadError>) -> Result<T, ReadError> {
        let writer = self.writer.lock().await;
        loop {
            let (answer, changes) = run(&self.index.latest_view())?;
            if let Some(ticket) = self.index.commit(changes) {
                drop(writer);
                self.index.wait_for_ticket(ticket).await;
                return Ok(answer);
            }
            self.index.wait_for_room().await;
        }
    }
}
