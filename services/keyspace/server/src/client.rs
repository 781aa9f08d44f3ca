//! [`Client`]: runs the requests of one caller on a keyspace, and withholds each answer until it may be given.

use std::cell::Cell;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::{Caller, Context, Memory, Store};
use holdfast_service_journal::{ReadError, Rows, View, Visit};
use holdfast_wire_etcd::{Error, REQUEST_BYTES_MAX, pb};
use tokio::task::block_in_place;

use crate::budget::Budget;
use crate::keyspace::{Alarm, Keyspace, folded, member_id};

/// That of etcd with its default timing.
const REQUEST_WITHIN: Duration = Duration::from_secs(7);
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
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
            response_bytes: keyspace.response_bytes.part(),
        }
    }

    pub fn header(&self, revision: i64) -> pb::ResponseHeader {
        let (cluster_id, raft_term) = (folded(self.keyspace.id.as_u128()), self.keyspace.handle.epoch().0);
        pb::ResponseHeader { cluster_id, member_id: member_id(self.member), revision, raft_term }
    }

    pub fn context(&self) -> Context {
        // While responses wait for clients that do not read, only short ones are added.
        let is_short = self.response_bytes.is_exceeded();
        Context {
            caller: self.caller.clone(),
            header: self.header(0),
            // The space that full disks keep for an index is only for deletions and compaction.
            quota_bytes: if self.keyspace.are_disks_full() { 0 } else { self.keyspace.quota_bytes() },
            response_bytes_max: if is_short { 2 * REQUEST_BYTES_MAX } else { RESPONSE_BYTES_MAX },
        }
    }

    /// A linearizable read. `request` may run twice.
    pub async fn read<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        in_time(self.keyspace.index.confirm()).await?;
        self.read_unconfirmed(request).await
    }

    /// Reads what is durable. A successor may have written more by now.
    pub async fn read_unconfirmed<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let run = |rows: &dyn Rows| request(&mut Store::open(rows, &self.context())?);
        let turn = in_time(self.keyspace.short_reads.acquire()).await?;
        if let Some(result) = LimitedRows::attempt(&self.keyspace.index.durable_view(), Limit::Short, run) {
            return self.noting_failure(result);
        }
        drop(turn);
        let turns =
            if self.caller == Caller::Server { &self.keyspace.long_event_reads } else { &self.keyspace.long_reads };
        let _turn = in_time(turns.acquire()).await?;
        self.noting_failure(self.run_long(&self.keyspace.index.durable_view(), run))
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
        let (keyspace, index) = (&self.keyspace, &self.keyspace.index);
        let (result, ticket) = loop {
            let mut memory = in_time(keyspace.memory.lock()).await?;
            let view = index.latest_view();
            let run = |rows: &dyn Rows| {
                let context = self.context();
                let mut store = Store::open(rows, &context)?;
                Ok((request(&mut store, &memory)?, store.finish()?))
            };
            let outcome = LimitedRows::attempt(&view, Limit::Short, run).unwrap_or_else(|| self.run_long(&view, run));
            // A refusal reveals the latest view too, so it waits for a ticket like any answer.
            let (result, (changes, effects)) = match self.noting_failure(outcome) {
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

    /// redb answers no further read after one has failed.
    pub fn noting_failure<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Storage(cause)) = &result {
            self.keyspace.fail(cause);
        }
        result
    }
}

impl LimitedRows<'_> {
    /// `None`: the request has reached the limit.
    fn attempt<T>(view: &View, limit: Limit, run: impl Fn(&dyn Rows) -> Result<T, Error>) -> Option<Result<T, Error>> {
        let rows = LimitedRows { view, limit, count: Cell::new(0), has_failed: Cell::new(false) };
        Some(run(&rows)).filter(|_| !rows.has_failed.get())
    }

    fn add(&self, bytes: usize) -> Result<(), ReadError> {
        self.count.set(self.count.get() + 1 + bytes / PAGE_BYTES);
        self.has_failed.set(match self.limit {
            Limit::Short => self.count.get() > SHORT_ROWS_MAX,
            Limit::Until(deadline) => Instant::now() > deadline,
        });
        if self.has_failed.get() { Err(ReadError("the request is long".into())) } else { Ok(()) }
    }
}

impl Rows for LimitedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = self.view.get(key)?;
        self.add(key.len() + value.as_ref().map_or(0, Bytes::len)).map(|()| value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.view.scan(from, to, &mut |key, value| {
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
