//! [`Client`]: runs the requests of one caller on a keyspace, and withholds each answer until it may be given.

use std::cell::Cell;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::{Caller, Context, Memory, Store};
use holdfast_service_journal::{Direction, ReadError, Rows, View, Visit};
use holdfast_wire_etcd::{Error, pb};
use tokio::task::block_in_place;

use crate::call::Origin;
use crate::keyspace::{Alarm, Keyspace, folded, member_id};
use crate::reservation::Reservation;

/// That of etcd with its default timing.
pub(crate) const REQUEST_WITHIN: Duration = Duration::from_secs(7);
/// The clock is read once for so many rows.
const ROWS_BETWEEN_CHECKS: usize = 64;
/// A request that reads more rows or pages than this begins again on a thread of its own, where it delays no other keyspace.
const SHORT_ROWS_MAX: usize = 512;
const PAGE_BYTES: usize = 4096;
/// Some times what a call costs without its read.
const COSTLY_FROM: Duration = Duration::from_micros(100);
const RENEWALS_READ_WITHIN: Duration = Duration::from_millis(100);
/// A long request of a client is given up after this time. Until then it may keep others from writing.
const LONG_REQUEST_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(crate) struct Client {
    pub keyspace: Arc<Keyspace>,
    pub caller: Caller,
    /// The server that it has connected to.
    pub member: IpAddr,
    pub reservation: Arc<Reservation>,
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
    pub fn new(keyspace: Arc<Keyspace>, Origin { caller, member, memory, .. }: Origin) -> Client {
        Client { keyspace, caller, member, reservation: Arc::new(Reservation::of_client(memory)) }
    }

    pub fn of_server(keyspace: &Arc<Keyspace>) -> Client {
        Client {
            keyspace: Arc::clone(keyspace),
            caller: Caller::Server,
            member: keyspace.own_address,
            reservation: Arc::new(Reservation::of_server(keyspace.resources.memory.clone())),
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
            response_bytes_max: keyspace.resources.response_bytes_max,
            allowance: Arc::clone(&self.reservation) as _,
            read_cache: Arc::clone(&keyspace.read_cache),
        }
    }

    /// A linearizable read. `request` may run twice.
    pub async fn read<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        in_time(self.keyspace.index.confirm()).await?;
        self.read_unconfirmed(request).await
    }

    /// Reads what is durable. A successor may have written more by now. A long response waits for memory.
    pub async fn read_unconfirmed<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let deadline = tokio::time::Instant::now() + REQUEST_WITHIN;
        loop {
            match self.read_once(&request).await {
                Err(Error::NoMemory) => self.reservation.wait(deadline).await?,
                result => return result,
            }
        }
    }

    /// A linearizable read that waits only for other renewals. `None`: it would keep them waiting for too long.
    pub async fn read_for_renewal<T>(&self, request: impl Fn(&mut Store<'_>) -> T) -> Result<Option<T>, Error> {
        in_time(self.keyspace.index.confirm()).await?;
        let _turn = in_time(self.keyspace.renewals.acquire()).await?;
        let view = self.keyspace.index.durable_view();
        let run = |rows: &dyn Rows| Ok(request(&mut Store::open(rows, &self.context())?));
        LimitedRows::attempt(&view, Limit::Until(Instant::now() + RENEWALS_READ_WITHIN), run).transpose()
    }

    async fn read_once<T>(&self, request: impl Fn(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let run = |rows: &dyn Rows| request(&mut Store::open(rows, &self.context())?);
        let turn = in_time(Arc::clone(&self.keyspace.short_reads).acquire_owned()).await?;
        let started = Instant::now();
        let outcome = LimitedRows::attempt(&self.keyspace.index.durable_view(), Limit::Short, run);
        end_turn(turn, started.elapsed());
        if let Some(result) = outcome {
            return result;
        }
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
        let deadline = tokio::time::Instant::now() + REQUEST_WITHIN;
        loop {
            match self.write_once(&request).await {
                Err(Error::NoMemory) => self.reservation.wait(deadline).await?,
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
                let (changes, effects) = store.finish()?;
                if !changes.is_empty() && self.caller != Caller::Server {
                    keyspace.check_journal_memory()?;
                }
                Ok((answer, (changes, effects)))
            };
            let outcome = LimitedRows::attempt(&view, Limit::Short, run).unwrap_or_else(|| self.run_long(&view, run));
            // A refusal reveals the latest view too, so it waits for a ticket like any answer.
            let (result, (changes, effects)) = match outcome {
                Ok((answer, outcome)) => (Ok(answer), outcome),
                Err(error) => (Err(error), Default::default()),
            };
            let is_long = changes.len() > SHORT_ROWS_MAX;
            let ticket = if is_long { block_in_place(|| index.commit(changes)) } else { index.commit(changes) };
            keyspace.count_memory();
            self.reservation.release_changes();
            if let Some(ticket) = ticket {
                if !effects.is_empty() {
                    memory.apply(clock::now(), effects);
                    keyspace.leases_charge.lock().set(memory.deadlines.memory_bytes());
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

impl LimitedRows<'_> {
    /// `None`: the request has reached the limit.
    fn attempt<T>(view: &View, limit: Limit, run: impl Fn(&dyn Rows) -> Result<T, Error>) -> Option<Result<T, Error>> {
        let rows = LimitedRows { view, limit, count: Cell::new(0), has_failed: Cell::new(false) };
        let result = run(&rows);
        (!rows.has_failed.get()).then_some(result)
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

    fn prefetch(&self, keys: &[Vec<u8>]) -> Result<(), ReadError> {
        self.view.prefetch(keys)
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.view.scan_in(direction, from, to, &mut |key, value| {
            if self.add(key.len() + value.len()).is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        self.add(0)
    }
}

/// A costly read keeps its turn until the other tasks have run. Otherwise thousands of them could be ready at once, and
/// renewals and other keyspaces would wait for them all.
fn end_turn(turn: impl Send + 'static, took: Duration) {
    if took >= COSTLY_FROM {
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            drop(turn);
        });
    }
}

pub(crate) async fn in_time<T>(wait: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(REQUEST_WITHIN, wait).await.map_err(|_| Error::Timeout)
}

pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the kernel gave random numbers when the process started")
}
