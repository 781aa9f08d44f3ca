//! What every part does by itself from time to time. An idle part writes only its date.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use holdfast_table_engine::expiry::{Expire, SaveDate};
use holdfast_table_engine::planner::has_crowded_part;
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::sessions::{EndSession, ListSessions};
use holdfast_table_engine::transactions::CancelTransactions;
use holdfast_table_engine::upkeep::{EmptyTrash, FillIndexes};
use holdfast_table_engine::{Call, Refusal};
use tokio::time::{Instant, sleep};

use super::HeldPart;
use crate::storage::Storage;
use crate::survey::ask_each;

const TICK: Duration = Duration::from_secs(1);
/// After a step, the next one may only be waiting for its messages to be delivered.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const VOTES_AWAITED_TICKS: usize = 5;
const DATE_SAVED_EVERY: Duration = Duration::from_secs(60);
/// Much longer than a gateway repeats a change.
const SESSION_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The length of the next pause of a task that finds no work.
struct Pause(Duration);

impl<S: Storage> HeldPart<S> {
    pub(super) async fn keep_up(self: Arc<Self>) -> ! {
        let mut from_space_id = 0;
        let mut pause = Pause(TICK);
        let mut date_saved_at = Instant::now();
        loop {
            let emptied = self.take_step(EmptyTrash).await;
            let expired = self.take_step(Expire { from_space_id }).await;
            from_space_id = expired.unwrap_or(0);
            if date_saved_at.elapsed() >= DATE_SAVED_EVERY {
                date_saved_at = Instant::now();
                self.take_step(SaveDate).await;
            }
            pause.take(emptied.is_some() || expired.is_some()).await;
        }
    }

    pub(super) async fn fill_indexes(self: Arc<Self>) -> ! {
        let mut pause = Pause(TICK);
        let mut survey_due_at = Instant::now();
        loop {
            let has_filled = self.take_step(FillIndexes).await.is_some();
            if has_filled && survey_due_at <= Instant::now() {
                survey_due_at = self.wait_for_moves().await;
            }
            pause.take(has_filled).await;
        }
    }

    pub(super) async fn cancel_late_transactions(self: Arc<Self>) -> ! {
        // The number of the last transaction at each of the last ticks.
        let mut last_numbers = VecDeque::new();
        let mut first_undecided = 1;
        loop {
            self.waiters.lock().retain(|_, waiter| !waiter.is_closed());
            let report = self.report().await.ok().filter(|report| report.is_served);
            last_numbers.extend(report.map(|report| report.last_transaction));
            let last_late = if last_numbers.len() > VOTES_AWAITED_TICKS { last_numbers.pop_front() } else { None };
            while let Some(last_late) = last_late.filter(|last_late| first_undecided <= *last_late) {
                match self.maybe_change(CancelTransactions(first_undecided..=last_late)).await {
                    Ok(Some(())) => {}
                    Ok(None) => first_undecided = last_late + 1,
                    Err(_) => break,
                }
            }
            sleep(TICK).await;
        }
    }

    pub(super) async fn end_silent_sessions(self: Arc<Self>) -> ! {
        loop {
            let open_sessions = self.peek(ListSessions).await.unwrap_or_default();
            let last_uses: BTreeMap<u64, Instant> = {
                let mut sessions = self.sessions.lock();
                let with_last_use = |id| (id, sessions.get(&id).copied().unwrap_or_else(Instant::now));
                *sessions = open_sessions.into_iter().map(with_last_use).collect();
                sessions.clone()
            };
            for (session, last_use) in last_uses {
                if last_use.elapsed() >= SESSION_SILENCE_MAX && self.sessions.lock().get(&session) == Some(&last_use) {
                    self.take_step(EndSession(session)).await;
                }
            }
            sleep(SESSION_SILENCE_MAX / 4).await;
        }
    }

    /// The rows of an index with few keys reach one part faster than they move away from it. Some rows cannot move, so the
    /// wait ends in any case, and all parts together still take one step in each tick.
    ///
    /// Returns when to ask the parts again. A silent part makes that slow, so the steps then get a tick of their own.
    async fn wait_for_moves(&self) -> Instant {
        let parts = self.report().await.map_or(0, |report| report.catalogue.parts);
        for _ in 1..parts {
            let reports: Vec<_> = ask_each(&*self.holders, parts, &GetReport).await.into_iter().flatten().collect();
            if !has_crowded_part(&reports) {
                let has_silent_part = reports.len() < usize::from(parts);
                return Instant::now() + if has_silent_part { TICK } else { Duration::ZERO };
            }
            sleep(TICK).await;
        }
        Instant::now()
    }

    /// `None`: there was nothing to do, or it has failed.
    async fn take_step<C: Call>(&self, call: C) -> Option<C::Answer> {
        let result = self.maybe_change(call).await;
        if let Err(Refusal::Error(error)) = &result {
            tracing::error!(step = std::any::type_name::<C>(), "the upkeep of a part has failed: {error}");
        }
        result.ok().flatten()
    }
}

impl Pause {
    /// After a step, the next one follows at once. Without work, the pauses grow to a tick.
    async fn take(&mut self, had_work: bool) {
        if had_work {
            self.0 = FIRST_PAUSE;
        } else {
            sleep(self.0).await;
            self.0 = TICK.min(2 * self.0);
        }
    }
}
