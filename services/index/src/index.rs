//! [`Index`]: opens the map, and performs its requests and checkpoints.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use holdfast_service_journal::{
    BLOCK_BYTES, Changes, Checkpoint, Header, HeaderError, Journal, Kind, Limits, Replay, Request, Round, Ticket, Tree,
    View,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use crate::backend::Backend;
use crate::device::Device;
use crate::error::Error;
use crate::tree::Database;
use crate::waiting_device::{Phase, WaitingDevice};

/// A volume whose opening ends the process would take all other services of the pool with it, on one server after the other.
/// After this many unfinished openings in a row the next one waits, twice as long each time.
const UNFINISHED_OPENINGS_MAX: u32 = 3;
const OPENING_PAUSE_MAX: Duration = Duration::from_secs(600);
const LOCK_ATTEMPTS_MAX: u32 = 100;
/// An index that has had no transaction for this long takes a checkpoint, which frees memory and shortens the next opening.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A shorter journal takes less memory than redb.
const IDLE_JOURNAL_BYTES_MIN: u64 = 1 << 20;

/// Its waits end only while [`Index::run`] is polled. Whatever uses it has to end with that.
pub struct Index {
    device: Arc<WaitingDevice>,
    database: Arc<Database>,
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
    /// Memory for pages of the tree.
    pub cache_bytes: usize,
}

enum Done {
    Request(Round),
    Checkpoint(Tree),
}

impl Index {
    /// A volume whose first block is empty gets an empty map.
    pub async fn open(device: Arc<dyn Device>, config: Config) -> Result<Index, Error> {
        let device = Arc::new(WaitingDevice::new(device));
        let header = begin_opening(&*device, &config).await?;
        let database = Arc::new(Database::new(Backend::new(Arc::clone(&device) as _, header), config.cache_bytes));
        let opening = Arc::clone(&database);
        let (tree, position) =
            spawn_blocking(move || opening.open(header.tree_bytes > 0)).await.map_err(|_| Error::Stopped)??;
        if database.needed_repair() {
            tracing::warn!("the whole tree of an index had to be read to open it");
        }
        let mut replay = Replay::new(header, position);
        while let Some(reads) = replay.next_reads() {
            let results = try_join_all(reads.into_iter().map(|(offset, length)| device.read(offset, length))).await?;
            tokio::task::block_in_place(|| replay.on_read(&results));
        }
        let journal = Mutex::new(replay.finish(tree, config.limits, getrandom::u64()?));
        device.enter(Phase::Open);
        Ok(Index { device, database, journal, has_work: Notify::new(), has_advanced: Notify::new() })
    }

    /// Whether the opening had to read the whole tree.
    pub fn needed_repair(&self) -> bool {
        self.database.needed_repair()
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
    pub async fn run(&self) -> Result<Infallible, Error> {
        let mut requests = FuturesUnordered::new();
        let mut checkpoints = FuturesUnordered::new();
        let mut idle_checks = std::pin::pin!(self.checkpoint_when_idle());
        loop {
            {
                let mut journal = self.journal();
                requests.extend(std::iter::from_fn(|| journal.take_request()).map(|request| self.perform(request)));
                checkpoints.extend(journal.take_checkpoint().map(|checkpoint| self.store(checkpoint)));
            }
            let done = tokio::select! {
                () = self.has_work.notified() => continue,
                () = self.device.refusals.notified() => {
                    // Reads may count on the waiting write to confirm the holder, so they need a request of their own.
                    self.journal().confirm();
                    continue;
                }
                Some(round) = requests.next() => Done::Request(round?),
                Some(tree) = checkpoints.next() => Done::Checkpoint(tree?),
                never = &mut idle_checks => match never {},
            };
            match done {
                Done::Request(round) => self.journal().on_done(round),
                Done::Checkpoint(tree) => {
                    // Freeing the frozen table takes milliseconds.
                    let former = self.latest_view();
                    self.journal().on_checkpoint(tree);
                    spawn_blocking(move || drop(former));
                }
            }
            self.has_advanced.notify_waiters();
        }
    }

    async fn checkpoint_when_idle(&self) -> Infallible {
        loop {
            let sequence = self.durable_sequence();
            tokio::time::sleep(IDLE_AFTER).await;
            let mut journal = self.journal();
            if sequence == journal.durable_sequence() && journal.active_bytes() >= IDLE_JOURNAL_BYTES_MIN {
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

    async fn store(&self, mut checkpoint: Checkpoint) -> Result<Tree, Error> {
        let (database, released) = (Arc::clone(&self.database), std::mem::take(&mut checkpoint.released));
        let tree = spawn_blocking(move || database.store(&checkpoint)).await.map_err(|_| Error::Stopped)??;
        // So that the ring takes little space in the cluster and in backups.
        try_join_all(released.into_iter().map(|(offset, length)| self.device.discard(offset, length.into()))).await?;
        Ok(tree)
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
        tree_bytes: 0,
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
