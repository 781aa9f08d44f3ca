//! [`Memory`]: what only the present holder knows: when leases end, and which calls wait for locks.
//!
//! A successor gives every lease its whole time again. A lease therefore never ends before its time since the last renewal.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_types::time::Timestamp;

use crate::deadlines::Deadlines;

#[derive(Default)]
pub struct Memory {
    pub deadlines: Deadlines,
    /// The keys in queues that nobody was granted yet, each with the latest call that waits with it.
    waiting: BTreeMap<Bytes, u64>,
}

/// What a request does to the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Renewed { lease: i64, seconds: i64 },
    Ended { lease: i64 },
    Waiting { key: Bytes, call: u64 },
    NotWaiting { key: Bytes },
}

impl Memory {
    /// `None`: there is no such lease.
    pub fn remaining(&self, lease: i64, now: Timestamp) -> Option<Duration> {
        self.deadlines.lock().remaining(lease, now)
    }

    /// How long it is until the first lease ends.
    pub fn first_remaining(&self, now: Timestamp) -> Option<Duration> {
        self.deadlines.lock().first_remaining(now)
    }

    pub fn first_expired(&self, now: Timestamp) -> Option<i64> {
        self.deadlines.lock().first_expired(now)
    }

    pub(crate) fn is_latest_call(&self, key: &[u8], call: u64) -> bool {
        self.waiting.get(key) == Some(&call)
    }

    /// The holder detects stalls from now on. The time since the first lease does not count: clients may have had no way to renew.
    pub fn start_clock(&mut self, now: Timestamp) {
        self.deadlines.lock().start_clock(now);
    }

    /// For this long no client could renew: the process was paused, or the volume did not answer.
    pub fn on_stall(&mut self, duration: Duration, now: Timestamp) {
        self.deadlines.lock().on_stall(duration, now);
    }

    pub fn apply(&mut self, now: Timestamp, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Renewed { lease, seconds } => self.deadlines.lock().renew(lease, seconds, now),
                Effect::Ended { lease } => self.deadlines.lock().forget(lease),
                Effect::Waiting { key, call } => drop(self.waiting.insert(key, call)),
                Effect::NotWaiting { key } => drop(self.waiting.remove(&key)),
            }
        }
    }
}
