//! [`SpaceQueue`]: the mutations of a device, as far as they have to wait for space on the disks. Pure.
//!
//! A refused mutation leaves the client, and so its window, which reads and discards need. One of them is sent again at
//! each interval. When one is completed, all others are sent again.
//!
//! Invariants:
//! 1. A mutation is sent again only after all that were sent before its refused attempt are answered. The stamp of the new
//!    attempt then moves the session's low-water mark beyond the refused one. So a late duplicate of that cannot take
//!    effect after the mutation is completed.
//! 2. No mutation is sent while an earlier one that overlaps it is delayed.
//! 3. Without a refused mutation there is no deadline.

use std::ops::Range;
use std::time::Duration;

use holdfast_attach_control::WhenFull;
use holdfast_types::block::{Completion, Error, Operation, Request, RequestId};
use holdfast_types::memory::QueueMap;
use holdfast_types::time::Timestamp;

use crate::throttle::data_bytes;

/// An attempt sends up to 1 MiB to the leader, which refuses it without using its disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// If no attempt was refused for this long, the mutations wait for something else, such as a quorum.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct SpaceQueue {
    when_full: WhenFull,
    /// A mutation that is refused after this time fails.
    wait_max: Option<Duration>,
    /// All that are not completed. Their identifiers rise in the order of their submission.
    mutations: QueueMap<u64, Mutation>,
    /// How many of them are delayed.
    delayed_count: usize,
    /// The data of those that are not in [`State::Sent`].
    held_bytes: u64,
    attempt_last: u64,
    retry_at: Option<Timestamp>,
    refused_at: Timestamp,
    /// A mutation was given up because of [`WhenFull::Stop`]. Never reset.
    has_stopped: bool,
}

struct Mutation {
    operation: Operation,
    range: Range<u64>,
    submitted_at: Timestamp,
    /// The place of its last attempt in the order in which the client has got them; zero before the first.
    attempt: u64,
    state: State,
    /// It has been in another state than [`State::Sent`].
    is_delayed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The client has it.
    Sent,
    Refused,
    /// It is sent as soon as the invariants allow.
    Due,
}

/// What to do with a mutation that has waited.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send(Request),
    Fail(RequestId),
}

impl SpaceQueue {
    pub fn new(wait_max: Option<Duration>) -> SpaceQueue {
        SpaceQueue { wait_max, ..SpaceQueue::default() }
    }

    pub fn when_full(&self) -> WhenFull {
        self.when_full
    }

    pub fn delayed_count(&self) -> usize {
        self.delayed_count
    }

    pub fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub fn waits_for_space(&self, now: Timestamp) -> bool {
        self.delayed_count > 0 && now.since(self.refused_at) < REFUSAL_COUNTS_FOR
    }

    /// When to call [`SpaceQueue::on_deadline`].
    pub fn deadline(&self) -> Option<Timestamp> {
        self.retry_at
    }

    /// Returns whether the request may be sent now. Otherwise [`SpaceQueue::poll`] returns it later.
    pub fn on_submit(&mut self, now: Timestamp, request: &Request) -> bool {
        let range = match request.operation {
            Operation::Read { .. } | Operation::Flush => return true,
            Operation::Write { offset, ref data } => offset..offset.saturating_add(data.len() as u64),
            Operation::WriteZeroes { offset, length } | Operation::Discard { offset, length } => {
                offset..offset.saturating_add(length)
            }
        };
        let is_delayed = self.has_stopped || self.is_behind_delayed(request.id.0, &range);
        let operation = request.operation.clone();
        let mut mutation = Mutation { operation, range, submitted_at: now, attempt: 0, state: State::Due, is_delayed };
        if is_delayed {
            self.delayed_count += 1;
            self.held_bytes += data_bytes(&mutation.operation);
        } else {
            self.attempt_last += 1;
            mutation.attempt = self.attempt_last;
            mutation.state = State::Sent;
        }
        self.mutations.insert(request.id.0, mutation);
        !is_delayed
    }

    /// Returns whether the user gets this completion of the client. Otherwise the request waits.
    pub fn on_completion(&mut self, now: Timestamp, completion: &Completion) -> bool {
        let Some(mutation) = self.mutations.get_mut(&completion.id.0) else { return true };
        let is_refused = matches!(completion.result, Err(Error::NoSpace));
        let is_overdue = self.wait_max.is_some_and(|limit| now.since(mutation.submitted_at) >= limit);
        if is_refused && self.when_full == WhenFull::Wait && !is_overdue {
            self.delayed_count += usize::from(!mutation.is_delayed);
            self.held_bytes += data_bytes(&mutation.operation);
            mutation.is_delayed = true;
            mutation.state = State::Refused;
            self.refused_at = now;
            self.retry_at.get_or_insert(now + RETRY_INTERVAL);
            return false;
        }
        self.has_stopped |= is_refused && self.when_full == WhenFull::Stop;
        if mutation.is_delayed {
            self.delayed_count -= 1;
            self.retry_all();
        }
        self.mutations.remove(&completion.id.0);
        true
    }

    /// The refused mutations take turns, because a discard may succeed where a write does not. Does nothing before
    /// [`SpaceQueue::deadline`].
    pub fn on_deadline(&mut self, now: Timestamp) {
        if self.retry_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let refused = self.mutations.values_mut().filter(|mutation| mutation.state == State::Refused);
        if let Some(mutation) = refused.min_by_key(|mutation| mutation.attempt) {
            mutation.state = State::Due;
        }
        if self.mutations.values().any(|mutation| mutation.state == State::Refused) {
            self.retry_at = Some(now + RETRY_INTERVAL);
        }
    }

    pub fn set_when_full(&mut self, when_full: WhenFull) {
        self.when_full = when_full;
        self.has_stopped |= when_full == WhenFull::Stop && self.delayed_count > 0;
        self.retry_all();
    }

    /// The caller must give a request to the client before it calls anything else here.
    pub fn poll(&mut self) -> Option<Step> {
        if self.delayed_count == 0 {
            return None;
        }
        let sent = self.mutations.values().filter(|mutation| mutation.state == State::Sent);
        let oldest_attempt = sent.map(|mutation| mutation.attempt).min().unwrap_or(u64::MAX);
        let mut due = self.mutations.iter().filter(|(_, mutation)| mutation.state == State::Due);
        let (&id, _) = due.find(|(id, mutation)| {
            self.has_stopped || (mutation.attempt < oldest_attempt && !self.is_behind_delayed(**id, &mutation.range))
        })?;
        drop(due);
        let mutation = self.mutations.get_mut(&id).expect("it was just found");
        self.held_bytes -= data_bytes(&mutation.operation);
        if self.has_stopped {
            self.delayed_count -= 1;
            self.mutations.remove(&id);
            return Some(Step::Fail(RequestId(id)));
        }
        self.attempt_last += 1;
        mutation.attempt = self.attempt_last;
        mutation.state = State::Sent;
        Some(Step::Send(Request { id: RequestId(id), operation: mutation.operation.clone() }))
    }

    fn is_behind_delayed(&self, id: u64, range: &Range<u64>) -> bool {
        if self.delayed_count == 0 {
            return false;
        }
        let mut earlier = self.mutations.iter().take_while(|(other, _)| **other < id);
        earlier.any(|(_, other)| other.is_delayed && other.range.start < range.end && range.start < other.range.end)
    }

    fn retry_all(&mut self) {
        self.retry_at = None;
        for mutation in self.mutations.values_mut().filter(|mutation| mutation.state == State::Refused) {
            mutation.state = State::Due;
        }
    }
}

#[cfg(test)]
mod tests;
