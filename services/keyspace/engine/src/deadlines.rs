//! [`Deadlines`]: when the leases end. They have a lock of their own, so that a renewal waits for no transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use holdfast_types::time::Timestamp;

/// The memory of a lease, in two trees whose nodes are half full.
const LEASE_BYTES: usize = 100;

#[derive(Clone, Default)]
pub struct Deadlines(Arc<Mutex<Schedule>>);

#[derive(Default)]
pub(crate) struct Schedule {
    by_lease: BTreeMap<i64, Term>,
    by_deadline: BTreeSet<(Timestamp, i64)>,
    stalled: Duration,
    /// Threads may come with their times in another order.
    last_renewed_at: Timestamp,
    /// A transaction may be revoking the leases that end up to this time.
    expired_until: Option<Timestamp>,
}

#[derive(Clone, Copy)]
struct Term {
    /// On a clock that stands still during stalls.
    deadline: Timestamp,
    seconds: i64,
}

impl Deadlines {
    pub fn memory_bytes(&self) -> usize {
        self.lock().by_lease.len() * LEASE_BYTES
    }

    /// Renews a lease that surely is not being ended. Otherwise it returns false, and a transaction has to decide.
    pub fn try_renew(&self, lease: i64, seconds: i64, now: Timestamp) -> bool {
        let mut schedule = self.lock();
        let Some(&Term { deadline, seconds: granted }) = schedule.by_lease.get(&lease) else { return false };
        if granted != seconds || deadline <= schedule.lease_time(now) || Some(deadline) <= schedule.expired_until {
            return false;
        }
        schedule.renew(lease, seconds, now);
        true
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Schedule> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Schedule {
    pub fn remaining(&self, lease: i64, now: Timestamp) -> Option<Duration> {
        Some(self.by_lease.get(&lease)?.deadline.since(self.lease_time(now)))
    }

    pub fn first_remaining(&self, now: Timestamp) -> Option<Duration> {
        self.remaining(self.by_deadline.first()?.1, now)
    }

    pub fn first_expired(&mut self, now: Timestamp) -> Option<i64> {
        let &(deadline, lease) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= self.lease_time(now))?;
        self.expired_until = self.expired_until.max(Some(deadline));
        Some(lease)
    }

    /// A lease that was renewed meanwhile gets no more than its whole time.
    pub fn on_stall(&mut self, duration: Duration, now: Timestamp) {
        self.stalled += duration;
        let too_long = self.by_lease.iter().filter(|(_, term)| term.deadline > self.deadline_after(term.seconds, now));
        for (lease, seconds) in too_long.map(|(lease, term)| (*lease, term.seconds)).collect::<Vec<_>>() {
            self.renew(lease, seconds, now);
        }
    }

    pub fn renew(&mut self, lease: i64, seconds: i64, now: Timestamp) {
        self.last_renewed_at = self.last_renewed_at.max(now);
        let deadline = self.deadline_after(seconds, self.last_renewed_at);
        self.forget(lease);
        self.by_lease.insert(lease, Term { deadline, seconds });
        self.by_deadline.insert((deadline, lease));
    }

    pub fn forget(&mut self, lease: i64) {
        if let Some(Term { deadline, .. }) = self.by_lease.remove(&lease) {
            self.by_deadline.remove(&(deadline, lease));
        }
    }

    fn deadline_after(&self, seconds: i64, now: Timestamp) -> Timestamp {
        self.lease_time(now) + Duration::from_secs(seconds.unsigned_abs())
    }

    fn lease_time(&self, now: Timestamp) -> Timestamp {
        Timestamp::ZERO + now.since(Timestamp::ZERO + self.stalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn a_stall_adds_nothing_to_a_lease_that_was_renewed_during_it() {
        let deadlines = Deadlines::default();
        deadlines.lock().renew(1, 10, at(0));
        deadlines.lock().renew(2, 10, at(0));
        assert!((1..600).all(|second| deadlines.try_renew(1, 10, at(second))));
        deadlines.lock().on_stall(Duration::from_secs(597), at(600));
        assert_eq!([1, 2].map(|lease| deadlines.lock().remaining(lease, at(600)).unwrap().as_secs()), [10, 7]);
    }

    #[test]
    fn a_lease_that_was_chosen_for_revocation_is_not_renewed_by_a_thread_with_an_earlier_time() {
        let deadlines = Deadlines::default();
        deadlines.lock().renew(1, 10, at(0));
        assert!(deadlines.try_renew(1, 10, at(9)));
        assert_eq!(deadlines.lock().first_expired(at(18)), None);
        assert_eq!(deadlines.lock().first_expired(at(19)), Some(1));
        assert!(!deadlines.try_renew(1, 10, at(18)));
        assert!(!deadlines.try_renew(2, 10, at(0)));
    }
}
