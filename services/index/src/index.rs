//! [`Index`]: opens the map, and performs its requests and checkpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use holdfast_service_journal::{
    BLOCK_BYTES, Changes, Checkpoint, Header, HeaderError, Journal, Kind, Limits, Replay, Request, Round, Ticket, View,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;

use crate::cache::Cache;
use crate::device::{Device, WRITE_PAUSE};
use crate::error::Error;
use crate::tree::Reports;
use crate::tree_writer::{Step, TreeWriter};
use crate::waiting_device::{Phase, WaitingDevice};

/// A volume whose opening ends the process would take all other services of the pool with it, on one server after the other.
/// After this many unfinished openings in a row the next one waits, twice as long each time.
const UNFINISHED_OPENINGS_MAX: u32 = 3;
const OPENING_PAUSE_MAX: Duration = Duration::from_secs(600);
const LOCK_ATTEMPTS_MAX: u32 = 100;
/// An index that has had no transaction for this long takes a checkpoint, which frees memory and shortens the next opening.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A shorter journal waits for six such pauses. It may still have deletions that free much space.
const IDLE_JOURNAL_BYTES_MIN: u64 = 1 << 20;
const SHORT_JOURNAL_PAUSES: u32 = 6;
const VIEWS_CHECKED_EVERY: Duration = Duration::from_millis(50);

/// Its waits end only while [`Index::run`] is polled. Whatever uses it has to end with that.
pub struct Index {
    device: Arc<WaitingDevice>,
    /// Locked by the one step that runs.
    writer: Arc<Mutex<TreeWriter>>,
    reports: Arc<Reports>,
    lacks_space: AtomicBool,
    journal: Mutex<Journal>,
    has_work: Notify,
    has_advanced: Notify,
}

#[derive(Clone, Copy, Debug)]
pub struct Config {
    pub kind: Kind,
    /// For a new volume.
    pub ring_bytes: u64,
    pub limits: Limits,
}

impl Index {
    /// A volume whose first block is empty gets an empty map.
    pub async fn open(device: Arc<dyn Device>, config: Config, cache: Cache) -> Result<Index, Error> {
        let device = Arc::new(WaitingDevice::new(device));
        let header = begin_opening(&*device, &config).await?;
        let of_tree = Arc::clone(&device);
        let opening = spawn_blocking(move || TreeWriter::open(of_tree, cache, header, config.limits.checkpoint_bytes));
        let writer = opening.await.map_err(|_| Error::Stopped)??;
        let tree = writer.tree();
        let reports = Arc::clone(&tree.reports);
        let mut replay = Replay::new(header, tree.position);
        while let Some(reads) = replay.next_reads() {
            let results = try_join_all(reads.into_iter().map(|(offset, length)| device.read(offset, length))).await?;
            tokio::task::block_in_place(|| replay.on_read(&results));
        }
        let journal = Mutex::new(replay.finish(tree, config.limits, getrandom::u64()?));
        device.enter(Phase::Open);
        Ok(Index {
            device,
            writer: Arc::new(Mutex::new(writer)),
            reports,
            lacks_space: AtomicBool::new(false),
            journal,
            has_work: Notify::new(),
            has_advanced: Notify::new(),
        })
    }

    /// Whether the tree waits for its volume to grow. The service then has to refuse what adds rows, and report itself full.
    pub fn lacks_space(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed)
    }

    /// See [`Journal::latest_view`]. The caller lets one transaction run at a time.
    pub fn latest_view(&self) -> View {
        self.journal().latest_view()
    }

    pub fn durable_view(&self) -> View {
        self.journal().durable_view()
    }

    pub fn durable_sequence(&self) -> u64 {
        self.journal().durable_sequence()
    }

    /// See [`Journal::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.journal().memory_bytes()
    }

    /// Frees that memory soon.
    pub fn request_checkpoint(&self) {
        self.journal().request_checkpoint();
        self.has_work.notify_one();
    }

    /// `None`: nothing was changed for lack of room. The transaction has to begin again after [`Index::wait_for_room`].
    pub fn commit(&self, changes: Changes) -> Option<Ticket> {
        let mut journal = self.journal();
        let ticket = (changes.is_empty() || journal.has_room()).then(|| journal.commit(changes));
        drop(journal);
        self.has_work.notify_one();
        ticket
    }

    /// Afterwards [`Index::durable_view`] has everything that any holder had acknowledged before the call.
    pub async fn confirm(&self) {
        let ticket = self.journal().confirm();
        self.has_work.notify_one();
        self.wait_for_ticket(ticket).await;
    }

    pub async fn wait_for_ticket(&self, ticket: Ticket) {
        self.wait_until(|journal| journal.has_reached(ticket)).await;
    }

    pub async fn wait_for_room(&self) {
        self.wait_until(Journal::has_room).await;
    }

    /// Waits until [`Index::durable_sequence`] is higher.
    pub async fn wait_for_change(&self, sequence: u64) {
        self.wait_until(|journal| journal.durable_sequence() > sequence).await;
    }

    /// Writes the journal and the checkpoints.
    ///
    /// # Errors
    /// The index is useless from then on. What was not acknowledged may be there at the next opening, or not.
    pub async fn run(&self, are_disks_full: impl Fn() -> bool) -> Result<!, Error> {
        let mut requests = FuturesUnordered::new();
        let (checkpoint_sender, checkpoints) = mpsc::channel(1);
        let mut upkeep = std::pin::pin!(async {
            tokio::select! {
                ended = self.write_tree(checkpoints, are_disks_full) => ended,
                never = self.checkpoint_when_idle() => never,
                failure = self.reports.failure.wait() => Err(Error::Read(failure.clone())),
            }
        });
        loop {
            {
                let mut journal = self.journal();
                requests.extend(std::iter::from_fn(|| journal.take_request()).map(|request| self.perform(request)));
                if let Some(checkpoint) = journal.take_checkpoint() {
                    checkpoint_sender.try_send(checkpoint).expect("there is one checkpoint at a time");
                    // A frozen table counts less.
                    self.has_advanced.notify_waiters();
                }
            }
            tokio::select! {
                () = self.has_work.notified() => {}
                // Reads may count on the waiting write to confirm the holder, so they need a request of their own.
                () = self.device.refusals.notified() => {
                    self.journal().confirm();
                }
                Some(round) = requests.next() => {
                    self.journal().on_done(round?);
                    self.has_advanced.notify_waiters();
                }
                ended = &mut upkeep => return ended,
            }
            // The other tasks that can run add their transactions first, so that one record has them all.
            tokio::task::yield_now().await;
        }
    }

    async fn write_tree(
        &self,
        mut checkpoints: mpsc::Receiver<Checkpoint>,
        are_disks_full: impl Fn() -> bool,
    ) -> Result<!, Error> {
        let has_work = move || {
            let mut writer = self.writer.lock();
            writer.set_disks_full(are_disks_full());
            writer.has_work()
        };
        loop {
            let mut checkpoint = checkpoints.try_recv().ok();
            while !has_work() && checkpoint.is_none() {
                // Full disks may have suspended the merge that lacked space.
                self.lacks_space.store(false, Ordering::Relaxed);
                checkpoint = tokio::time::timeout(IDLE_AFTER, checkpoints.recv()).await.ok().flatten();
            }
            let writer = Arc::clone(&self.writer);
            let durable_sequence = self.durable_sequence();
            let span = tracing::Span::current();
            let step = spawn_blocking(move || {
                let mut writer = writer.lock();
                if let Some(checkpoint) = checkpoint {
                    writer.add_checkpoint(checkpoint);
                }
                span.in_scope(|| writer.step(durable_sequence))
            });
            self.on_step(step.await.map_err(|_| Error::Stopped)??).await?;
        }
    }

    async fn on_step(&self, step: Step) -> Result<(), Error> {
        let lacked_space = self.lacks_space.swap(matches!(step, Step::AwaitsGrowth), Ordering::Relaxed);
        match step {
            Step::Idle => {}
            Step::Merged(tree) => self.journal().on_merge(tree),
            Step::Stored(tree, released) => {
                // So that the ring takes little space in the cluster and in backups.
                try_join_all(released.into_iter().map(|(offset, length)| self.device.discard(offset, length.into())))
                    .await?;
                let former = self.latest_view();
                self.journal().on_checkpoint(tree);
                self.has_work.notify_one();
                self.has_advanced.notify_waiters();
                // Freeing the frozen table takes milliseconds.
                spawn_blocking(move || drop(former)).await.map_err(|_| Error::Stopped)?;
            }
            Step::AwaitsViews => {
                tokio::time::sleep(VIEWS_CHECKED_EVERY).await;
                while self.writer.lock().awaits_views() {
                    tokio::time::sleep(VIEWS_CHECKED_EVERY).await;
                }
            }
            Step::AwaitsDisks => tokio::time::sleep(WRITE_PAUSE).await,
            Step::AwaitsGrowth => {
                if !lacked_space {
                    tracing::warn!("an index does not fit into its volume; raise the size of its service");
                }
                tokio::time::sleep(WRITE_PAUSE).await;
                // An idle handle learns of a new size only with its next request.
                self.device.confirm().await?;
            }
        }
        Ok(())
    }

    async fn checkpoint_when_idle(&self) -> ! {
        let mut pauses: u32 = 0;
        loop {
            let sequence = self.durable_sequence();
            tokio::time::sleep(IDLE_AFTER).await;
            let has_levels = self.writer.try_lock().is_none_or(|writer| !writer.tree().levels.is_empty());
            let mut journal = self.journal();
            pauses = if sequence == journal.durable_sequence() { pauses.saturating_add(1) } else { 0 };
            let is_long = journal.active_bytes() >= IDLE_JOURNAL_BYTES_MIN;
            if is_long && pauses > 0 || has_levels && pauses == SHORT_JOURNAL_PAUSES {
                journal.request_checkpoint();
                self.has_work.notify_one();
            }
        }
    }

    /// A large transaction holds the lock for long, and those who wait for it must not occupy the workers of the runtime.
    fn journal(&self) -> MutexGuard<'_, Journal> {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            match self.journal.try_lock() {
                Some(journal) => return journal,
                None => std::thread::yield_now(),
            }
        }
        tokio::task::block_in_place(|| self.journal.lock())
    }

    async fn wait_until(&self, condition: impl Fn(&Journal) -> bool) {
        loop {
            let has_advanced = self.has_advanced.notified();
            if condition(&self.journal()) {
                return;
            }
            has_advanced.await;
        }
    }

    async fn perform(&self, Request { round, writes }: Request) -> Result<Round, Error> {
        if writes.is_empty() {
            self.device.confirm().await?;
        }
        try_join_all(writes.into_iter().map(|(offset, data)| self.device.write(offset, data))).await?;
        Ok(round)
    }
}

/// The thread of a checkpoint would otherwise go on waiting for space.
impl Drop for Index {
    fn drop(&mut self) {
        self.device.enter(Phase::Closed);
    }
}

/// Reads or creates the header, and counts the opening in it.
async fn begin_opening(device: &dyn Device, config: &Config) -> Result<Header, Error> {
    let new = Header {
        unfinished_openings: 0,
        kind: config.kind,
        salt: getrandom::u64()?,
        ring_bytes: config.ring_bytes,
        redb_bytes: 0,
        has_root: false,
    };
    let mut header = Header::decode(&device.read(0, BLOCK_BYTES as u32).await?, config.kind)?.unwrap_or(new);
    if device.size() <= header.tree_offset() {
        return Err(Error::TooSmall(header.tree_offset()));
    }
    if header.ring_bytes < config.limits.ring_bytes_min() {
        return Err(HeaderError::Damaged.into());
    }
    if let Some(excess) = header.unfinished_openings.checked_sub(UNFINISHED_OPENINGS_MAX) {
        let pause = OPENING_PAUSE_MAX.min(Duration::from_millis(250) * 2_u32.saturating_pow(excess));
        tracing::warn!(
            openings = header.unfinished_openings,
            ?pause,
            "the last openings of a volume did not finish; waiting"
        );
        tokio::time::sleep(pause).await;
    }
    header.unfinished_openings = header.unfinished_openings.saturating_add(1);
    device.write(0, header.encode()).await?;
    Ok(header)
}
