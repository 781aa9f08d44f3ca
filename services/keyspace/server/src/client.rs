//! [`Client`]: runs the requests of one caller on a keyspace, and withholds each answer until it may be given.

use std::cell::Cell;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::{Caller, Context, Memory, Store};
use holdfast_service_journal::{Direction, ReadError, Rows, View, Visit};
use holdfast_wire_etcd::{Error, REQUEST_BYTES_MAX, pb};
use tokio::task::block_in_place;

use crate::budget::Budget;
use crate::keyspace::{Alarm, Keyspace, folded, member_id};
use crate::resources::CONNECTION_BYTES_MIN;

/// That of etcd with its default timing.
const REQUEST_WITHIN: Duration = Duration::from_secs(7);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// A response up to this length is given however many are unread, so that locks and elections go on.
const SHORT_RESPONSE_BYTES_MAX: usize = 4096;
/// How often a request checks whether unread responses leave room for its own.
const ROOM_CHECKED_EVERY: Duration = Duration::from_millis(100);
/// The clock is read once for so many rows.
const ROWS_BETWEEN_CHECKS: usize = 64;
/// A request that reads more rows or pages than this begins again on a thread of its own, where it delays no other keyspace.
const SHORT_ROWS_MAX: usize = 512;
const PAGE_BYTES: usize = 4096;
/// A long request of a client is given up after this time. Until then it may keep others from writing.
const LONG_REQUEST_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(crate) struct Client {
    pub keyspace: Arc<Keyspace>,
    pub caller: Caller,
    /// The server that it has connected to.
    pub member: IpAddr,
    /// The part of its connection in the responses of the keyspace.
    pub response_bytes: Budget,
}

/// Lets a request wait whose response is too long only while others are unread.
struct Room<'a> {
    client: &'a Client,
    deadline: Instant,
    /// The limit of its last attempt.
    tried_bytes: AtomicUsize,
}

/// Fails when a request has read too much, or for too long.
struct LimitedRows<'a> {
    view: &'a View,
    limit: Limit,
    count: Cell<usize>,
    has_failed: Cell<bool>,
}

#[derive(Clone, Copy)]
enum Limit {
    Short,
    Until(Instant),
}

impl Client {
    pub fn of_server(keyspace: &Arc<Keyspace>) -> Client {
        Client {
            keyspace: Arc::clone(keyspace),
            caller: Caller::Server,
            member: keyspace.own_address,
            response_bytes: keyspace.response_bytes.part(CONNECTION_BYTES_MIN),
        }
    }

    pub fn header(&self, revision: i64) -> pb::ResponseHeader {
        let (cluster_id, raft_term) = (folded(self.keyspace.id.as_u128()), self.keyspace.handle.epoch().0);
        pb::ResponseHeader { cluster_id, member_id: member_id(self.member), revision, raft_term }
    }

    pub fn context(&self) -> Context {
        let keyspace = &self.keyspace;
        Context {
            caller: self.caller.clone(),
            header: self.header(0),
            // The space that is left then is only for deletions and compaction.
            quota_bytes: if keyspace.are_disks_full() || keyspace.index.lacks_space() {
                0
            } else {
                keyspace.quota_bytes()
            },
            response_bytes_max: self.response_bytes_max(),
            read_cache: Arc::clone(&keyspace.read_cache),
        }
    }

    /// While too many responses are unread, the connections that have them are limited first, and then their keyspace.
    fn response_bytes_max(&self) -> usize {
        let of_keyspace = &self.keyspace.response_bytes;
        if self.response_bytes.is_exceeded() || of_keyspace.is_exceeded_twice() {
            SHORT_RESPONSE_BYTES_MAX
        } else if of_keyspace.is_exceeded() {
            2 * REQUEST_BYTES_MAX + SHORT_RESPONSE_BYTES_MAX
        } else {
            RESPONSE_BYTES_MAX
        }
    }

    /// A linearizable read. `request` may run twice.
    pub async fn read<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        in_time(self.keyspace.index.confirm()).await?;
        self.read_unconfirmed(request).await
    }

    /// Reads what is durable. A successor may have written more by now. A long response waits for room.
    pub async fn read_unconfirmed<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let room = Room::new(self);
        loop {
            match self.read_once(|store| room.note(request(store), store)).await {
                Err(Error::ResponseTooLarge) => room.wait().await?,
                result => return result,
            }
        }
    }

    async fn read_once<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let run = |rows: &dyn Rows| request(&mut Store::open(rows, &self.context())?);
        let turn = in_time(self.keyspace.short_reads.acquire()).await?;
        if let Some(result) = LimitedRows::attempt(&self.keyspace.index.durable_view(), Limit::Short, run) {
            return result;
        }
        drop(turn);
        let turns =
            if self.caller == Caller::Server { &self.keyspace.long_event_reads } else { &self.keyspace.long_reads };
        let _turn = in_time(turns.acquire()).await?;
        self.run_long(&self.keyspace.index.durable_view(), run)
    }

    fn run_long<T>(&self, view: &View, run: impl Fn(&dyn Rows) -> Result<T, Error>) -> Result<T, Error> {
        if self.caller == Caller::Server {
            return block_in_place(|| run(view));
        }
        let outcome =
            block_in_place(|| LimitedRows::attempt(view, Limit::Until(Instant::now() + LONG_REQUEST_WITHIN), run));
        let seconds = LONG_REQUEST_WITHIN.as_secs();
        outcome.unwrap_or_else(|| {
            Err(Error::Invalid(format!(
                "the request was given up after {seconds} s; read or delete fewer keys at once"
            )))
        })
    }

    /// A transaction. `request` may run several times; the last run counts. After [`Error::Timeout`] it may still take effect.
    pub async fn write<T>(&self, request: impl Fn(&mut Store<'_>, &Memory) -> Result<T, Error>) -> Result<T, Error> {
        let room = Room::new(self);
        loop {
            match self.write_once(|store, memory| room.note(request(store, memory), store)).await {
                Err(Error::ResponseTooLarge) => room.wait().await?,
                result => return result,
            }
        }
    }

    async fn write_once<T>(&self, request: impl Fn(&mut Store<'_>, &Memory) -> Result<T, Error>) -> Result<T, Error> {
        let keyspace = &self.keyspace;
        let index = &keyspace.index;
        let (result, ticket) = loop {
            let mut memory = in_time(keyspace.memory.lock()).await?;
            let view = index.latest_view();
            let run = |rows: &dyn Rows| {
                let context = self.context();
                let mut store = Store::open(rows, &context)?;
                let answer = request(&mut store, &memory)?;
                Ok((answer, store.finish()?))
            };
            let outcome = LimitedRows::attempt(&view, Limit::Short, run).unwrap_or_else(|| self.run_long(&view, run));
            // A refusal reveals the latest view too, so it waits for a ticket like any answer.
            let (result, (changes, effects)) = match outcome {
                Ok((answer, outcome)) => (Ok(answer), outcome),
                Err(error) => (Err(error), Default::default()),
            };
            let is_long = changes.len() > SHORT_ROWS_MAX;
            let ticket = if is_long { block_in_place(|| index.commit(changes)) } else { index.commit(changes) };
            if let Some(ticket) = ticket {
                if !effects.is_empty() {
                    memory.apply(clock::now(), effects);
                    keyspace.has_leases.notify_one();
                }
                break (result, ticket);
            }
            drop((memory, view));
            in_time(index.wait_for_room()).await?;
        };
        in_time(index.wait_for_ticket(ticket)).await?;
        if matches!(result, Err(Error::NoSpace)) {
            let mut alarm = keyspace.alarm.lock();
            if *alarm == Alarm::Disarmed {
                *alarm = Alarm::Armed;
            }
        }
        result
    }
}

impl Room<'_> {
    fn new(client: &Client) -> Room<'_> {
        Room { client, deadline: Instant::now() + REQUEST_WITHIN, tried_bytes: AtomicUsize::new(0) }
    }

    fn note<T>(&self, result: T, store: &Store<'_>) -> T {
        self.tried_bytes.store(store.context().response_bytes_max, Ordering::Relaxed);
        result
    }

    async fn wait(&self) -> Result<(), Error> {
        let tried_bytes = self.tried_bytes.load(Ordering::Relaxed);
        if tried_bytes == RESPONSE_BYTES_MAX {
            return Err(Error::ResponseTooLarge);
        }
        while Instant::now() < self.deadline {
            tokio::time::sleep(ROOM_CHECKED_EVERY).await;
            if self.client.response_bytes_max() > tried_bytes {
                return Ok(());
            }
        }
        Err(Error::TooManyRequests)
    }
}

impl LimitedRows<'_> {
    /// `None`: the request has reached the limit.
    fn attempt<T>(view: &View, limit: Limit, run: impl Fn(&dyn Rows) -> Result<T, Error>) -> Option<Result<T, Error>> {
        let rows = LimitedRows { view, limit, count: Cell::new(0), has_failed: Cell::new(false) };
        Some(run(&rows)).filter(|_| !rows.has_failed.get())
    }

    fn add(&self, bytes: usize) -> Result<(), ReadError> {
        let count = self.count.get() + 1 + bytes / PAGE_BYTES;
        let is_check_due = count / ROWS_BETWEEN_CHECKS > self.count.replace(count) / ROWS_BETWEEN_CHECKS;
        let is_beyond_limit = match self.limit {
            Limit::Short => count > SHORT_ROWS_MAX,
            Limit::Until(deadline) => is_check_due && Instant::now() > deadline,
        };
        if is_beyond_limit {
            self.has_failed.set(true);
        }
        if self.has_failed.get() { Err(ReadError("the request is long".into())) } else { Ok(()) }
    }
}

impl Rows for LimitedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = self.view.get(key)?;
        self.add(key.len() + value.as_ref().map_or(0, Bytes::len)).map(|()| value)
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.view.scan_in(direction, from, to, &mut |key, value| {
            if self.add(key.len() + value.len()).is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        self.add(0)
    }
}

pub(crate) async fn in_time<T>(wait: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(REQUEST_WITHIN, wait).await.map_err(|_| Error::Timeout)
}

pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the kernel gave random numbers when the process started")
}
