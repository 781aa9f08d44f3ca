//! [`HeldPart`]: one opening of the volume of a part.

mod activation;
mod balance;
mod delivery;
mod membership;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_service_journal::{Changes, ReadError, Rows, advance_date};
use holdfast_service_names::tables::PARTS_MAX;
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::transactions::Transact;
use holdfast_table_engine::{
    self as engine, AnyCall, Call, Context, Error, Outcome, Reply, Report, Request, Turn, decode,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

use crate::holders::{Holders, Unanswered, decode_answer, server_request};
use crate::storage::Storage;

/// After this the gateway repeats its turn, and gets the decision from the rows.
const DECISION_AWAITED_FOR: Duration = Duration::from_millis(500);

pub struct HeldPart<S> {
    storage: S,
    holders: Arc<dyn Holders>,
    options: Options,
    opening: u64,
    /// See [`Context::last_inherited_transaction`].
    last_inherited_transaction: u64,
    date: Mutex<Date>,
    /// By the receiver.
    has_messages: [Notify; PARTS_MAX],
    /// See [`Context::silent_parts`].
    silent_parts: AtomicU32,
    /// When each session was last used.
    sessions: Mutex<BTreeMap<u64, Instant>>,
    /// Those who wait for the decision of a transaction.
    waiters: Mutex<BTreeMap<Turn, oneshot::Sender<Vec<u8>>>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub part: u8,
    pub volume: u128,
    /// For tests: part 0 moves ranges at random, instead of evening the parts out.
    pub moves_constantly: bool,
}

/// See [`advance_date`].
struct Date {
    ms: u64,
    instant: Instant,
}

impl<S: Storage> HeldPart<S> {
    /// # Errors
    /// Its rows cannot be read.
    pub async fn open(storage: S, holders: Arc<dyn Holders>, options: Options) -> Result<Arc<Self>, Unanswered> {
        let mut part = HeldPart {
            last_inherited_transaction: 0,
            opening: storage.random(),
            storage,
            holders,
            options,
            date: Mutex::new(Date { ms: 0, instant: Instant::now() }),
            has_messages: std::array::from_fn(|_| Notify::new()),
            silent_parts: AtomicU32::new(0),
            sessions: Mutex::default(),
            waiters: Mutex::default(),
        };
        let report = part.report().await.map_err(|error| Unanswered(error.to_string()))?;
        part.date.lock().ms = report.date_ms;
        part.last_inherited_transaction = report.last_transaction;
        let busy_channels = report.channels.iter().filter(|(_, channel)| !channel.is_idle());
        busy_channels.for_each(|(receiver, _)| part.has_messages[usize::from(*receiver)].notify_one());
        Ok(Arc::new(part))
    }

    /// From the latest rows, so it does not wait for the volume to confirm this holder.
    ///
    /// # Errors
    /// They cannot be read.
    pub async fn report(&self) -> Result<Report, Error> {
        Ok(self.peek(GetReport).await?)
    }

    /// It may never return once the volume is closed.
    ///
    /// # Errors
    /// The request or the rows cannot be read.
    pub async fn serve(&self, request: Bytes) -> Result<Bytes, Unanswered> {
        let request: Request = decode(&request).ok_or_else(|| Unanswered("the call has an unknown format".into()))?;
        if let Some(turn) = request.turn {
            self.sessions.lock().insert(turn.session, Instant::now());
        }
        let answer = match (&request.call, request.turn) {
            (AnyCall::Transact(_), Some(turn)) => self.coordinate(&request, turn).await,
            _ => self.perform(&request).await,
        };
        answer.map(Bytes::from).map_err(|ReadError(cause)| Unanswered(cause))
    }

    /// Delivers its messages and keeps it up. Part 0 also directs the whole store.
    pub async fn run(self: Arc<Self>) -> ! {
        // Tasks of their own, since one that reads the volume blocks its thread.
        let mut tasks = JoinSet::new();
        for receiver in 0..PARTS_MAX as u8 {
            tasks.spawn(Arc::clone(&self).deliver_to(receiver).in_current_span());
        }
        tasks.spawn(Arc::clone(&self).keep_up().in_current_span());
        tasks.spawn(Arc::clone(&self).fill_indexes().in_current_span());
        tasks.spawn(Arc::clone(&self).cancel_late_transactions().in_current_span());
        tasks.spawn(Arc::clone(&self).end_silent_sessions().in_current_span());
        if self.options.part == 0 {
            let (sender, surveys) = watch::channel(Arc::default());
            tasks.spawn(Arc::clone(&self).follow_parts(sender).in_current_span());
            tasks.spawn(Arc::clone(&self).activate_indexes(surveys.clone()).in_current_span());
            tasks.spawn(Arc::clone(&self).move_ranges(surveys).in_current_span());
        }
        let Err(failure) = tasks.join_next().await.expect("there are tasks");
        match failure.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    async fn coordinate(&self, request: &Request, turn: Turn) -> Result<Vec<u8>, ReadError> {
        let (waiter, decision) = oneshot::channel();
        self.waiters.lock().insert(turn, waiter);
        let answer = self.perform(request).await?;
        if !Transact::is_undecided(&answer) {
            return Ok(answer);
        }
        Ok(timeout(DECISION_AWAITED_FOR, decision).await.ok().and_then(Result::ok).unwrap_or(answer))
    }

    /// On this very opening, so a holder that was replaced gets no answer.
    async fn ask<C: Call>(&self, call: C) -> Reply<C::Answer> {
        decode_answer::<C>(&self.perform(&server_request(call)).await?)
    }

    /// See [`Storage::peek`]. It changes nothing.
    async fn peek<C: Call>(&self, call: C) -> Reply<C::Answer> {
        let request = server_request(call);
        let (outcome, _) = self.storage.peek(|rows| self.execute(rows, &request)).await?;
        decode_answer::<C>(&outcome.answer)
    }

    /// Returns `None` if the call would change nothing. The trial also reads its rows, so no other change waits for that.
    async fn maybe_change<C: Call>(&self, call: C) -> Reply<Option<C::Answer>> {
        let request = server_request(call);
        let (trial, changes) = self.storage.peek(|rows| self.execute(rows, &request)).await?;
        if changes.is_empty() {
            return decode_answer::<C>(&trial.answer).map(|_| None);
        }
        decode_answer::<C>(&self.perform(&request).await?).map(Some)
    }

    async fn perform(&self, request: &Request) -> Result<Vec<u8>, ReadError> {
        if !request.call.is_change() {
            let (outcome, _) = self.storage.read(|rows| self.execute(rows, request)).await?;
            return Ok(outcome.answer);
        }
        let outcome = self.storage.change(|rows| {
            let (outcome, changes) = self.execute(rows, request)?;
            // Now, since the caller may give up before the commit is durable. The outbox is read in a later transaction.
            outcome.receivers.iter().for_each(|receiver| self.has_messages[usize::from(*receiver)].notify_one());
            Ok((outcome, changes))
        });
        let outcome = outcome.await?;
        for (turn, answer) in outcome.decisions {
            if let Some(waiter) = self.waiters.lock().remove(&turn) {
                let _ = waiter.send(answer);
            }
        }
        Ok(outcome.answer)
    }

    fn execute(&self, rows: &dyn Rows, request: &Request) -> Result<(Outcome, Changes), ReadError> {
        let Options { part, volume, .. } = self.options;
        let now_ms = self.storage.now_ms();
        let date_ms = self.date.lock().advance(now_ms);
        let silent_parts = self.silent_parts.load(Ordering::Relaxed);
        let context = Context {
            part,
            volume,
            opening: self.opening,
            now_ms,
            date_ms,
            room: self.storage.room(),
            silent_parts,
            last_inherited_transaction: self.last_inherited_transaction,
        };
        engine::execute(rows, context, request)
    }
}

impl Date {
    fn advance(&mut self, now_ms: u64) -> u64 {
        let elapsed_ms = self.instant.elapsed().as_millis() as u64;
        self.instant += Duration::from_millis(elapsed_ms);
        self.ms = advance_date(self.ms, now_ms, elapsed_ms);
        self.ms
    }
}
