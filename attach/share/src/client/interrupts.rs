//! Calls that the server does not answer must not keep their processes from ending.
//!
//! The kernel reports a signal, but not whether it is fatal. And a process that exits gets no signal at all while it closes
//! its files. A change or a write whose request fails in this way stays queued.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::Errno;
use holdfast_wire_share::lock::{LockKind, Owner};
use holdfast_wire_share::message::Request;

use super::{Client, KernelReply};
use crate::state::{Call, Sequel, Work};

/// A call whose process has got a signal fails after this many seconds. Most signals are not fatal, and most programs do
/// not expect such an error from a file, so an ordinary outage must not cause it.
const INTERRUPTED_SECONDS_MAX: u32 = 30;
/// A close fails after this many seconds in which no write was answered.
const CLOSE_SECONDS_MAX: u32 = 300;

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// For how many seconds the interrupted calls and the closes have waited, by their order.
    seconds: BTreeMap<u64, u32>,
    /// The processes with a close that was given up. Their other files do not wait as long again.
    closing_owners: BTreeSet<Owner>,
}

impl Waits {
    /// The server works, however slowly.
    pub fn on_write_answered(&mut self) {
        self.seconds.clear();
        self.closing_owners.clear();
    }

    fn seconds_max(&self, call: &Call) -> Option<u32> {
        call.unique?;
        match call.work {
            Work::Flush { owner } if self.closing_owners.contains(&owner) => Some(0),
            _ if call.is_interrupted => Some(INTERRUPTED_SECONDS_MAX),
            Work::Flush { .. } => Some(CLOSE_SECONDS_MAX),
            _ => None,
        }
    }
}

impl Client {
    /// A wait for a lock ends at once, and any other after a while.
    pub(super) fn on_interrupt(&mut self, unique: u64) {
        let Some((&order, call)) = self.state.calls.iter().rfind(|(_, call)| call.unique == Some(unique)) else {
            return;
        };
        if call.takes_lock() {
            if !self.progress.sent.contains_key(&order) {
                return self.withdraw(order);
            }
            self.effects.requests.push(Request::Cancel { id: order });
        }
        self.state.calls.change(order).expect("found above").is_interrupted = true;
    }

    pub(super) fn end_overdue_waits(&mut self) {
        let former = std::mem::take(&mut self.waits.seconds);
        let mut overdue = Vec::new();
        for (order, call) in self.state.calls.iter() {
            let Some(seconds_max) = self.waits.seconds_max(call) else { continue };
            let seconds = former.get(order).unwrap_or(&0) + 1;
            self.waits.seconds.insert(*order, seconds);
            overdue.extend((seconds > seconds_max).then_some(*order));
        }
        overdue.into_iter().for_each(|order| self.give_up(order));
    }

    fn give_up(&mut self, order: u64) {
        let Some(call) = self.state.calls.change(order) else { return };
        match call.work {
            Work::Query { .. } | Work::Open | Work::TestLock { .. } => return self.withdraw(order),
            Work::Change { .. } if call.ticket.is_none() => return self.withdraw(order),
            Work::Flush { owner } => _ = self.waits.closing_owners.insert(owner),
            _ => {}
        }
        self.effects
            .replies
            .extend(call.unique.take().map(|unique| KernelReply::new(unique, Answer::Error(Errno::IO))));
        if let Some(handle) = call.opened_handle() {
            self.close_handle(handle);
        }
    }
}

impl Call {
    pub(super) fn takes_lock(&self) -> bool {
        matches!(self.work, Work::Lock { lock, .. } if lock.kind != LockKind::Unlock)
    }

    /// The handle of a reply that waits, which the kernel does not know yet.
    fn opened_handle(&self) -> Option<u64> {
        match &self.work {
            Work::DropPages { then: Sequel::Reply(Answer::Opened(opened) | Answer::Created(_, opened)), .. } => {
                Some(opened.handle)
            }
            _ => None,
        }
    }
}
