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
    /// Of any renewal or stall. Threads may come with their times in another order, also with one from before a stall.
    latest_time: Timestamp,
    /// When the empty schedule got a lease, unless its clock was started since.
    filled_at: Option<Timestamp>,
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

    /// Only for a holder that begins, or that had no leases at its last check.
    pub fn start_clock(&mut self, now: Timestamp) {
        if let Some(filled_at) = self.filled_at.take().filter(|_| !self.by_lease.is_empty()) {
            self.on_stall(now.since(filled_at), now);
        }
    }

    /// A lease that was renewed meanwhile gets no more than its whole time.
    pub fn on_stall(&mut self, duration: Duration, now: Timestamp) {
        self.latest_time = self.latest_time.max(now);
        self.stalled += duration;
        let too_long = self.by_lease.iter().filter(|(_, term)| term.deadline > self.deadline_after(term.seconds, now));
        for (lease, seconds) in too_long.map(|(lease, term)| (*lease, term.seconds)).collect::<Vec<_>>() {
            self.renew(lease, seconds, now);
        }
    }

    pub fn renew(&mut self, lease: i64, seconds: i64, now: Timestamp) {
        self.latest_time = self.latest_time.max(now);
        if self.by_lease.is_empty() {
            self.filled_at = Some(self.latest_time);
        }
        let deadline = self.deadline_after(seconds, self.latest_time);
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
    fn a_renewal_with_a_time_from_before_a_stall_does_not_shorten_its_lease() {
        let deadlines = Deadlines::default();
        deadlines.lock().renew(1, 10, at(1000));
        deadlines.lock().on_stall(Duration::from_secs(60), at(1062));
        assert!(deadlines.try_renew(1, 10, at(1001)));
        assert_eq!(deadlines.lock().remaining(1, at(1062)), Some(Duration::from_secs(10)));
    }

    #[test]
    fn leases_have_their_whole_time_when_the_clock_starts_late() {
        let mut schedule = Schedule::default();
        schedule.renew(1, 2, at(1000));
        schedule.renew(2, 10, at(1004));
        schedule.start_clock(at(1006));
        assert_eq!([1, 2].map(|lease| schedule.remaining(lease, at(1006)).unwrap().as_secs()), [2, 10]);
        schedule.start_clock(at(1008));
        assert_eq!(schedule.first_expired(at(1008)), Some(1), "a clock that runs is not started again");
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
