//! [`Budget`]: how much of something the clients of one keyspace use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Clone)]
pub(crate) struct Budget {
    used: Arc<AtomicUsize>,
    /// What was charged through this part.
    own: Arc<AtomicUsize>,
    limit: usize,
}

/// Counts until it is dropped.
pub(crate) struct Charge {
    budget: Budget,
    amount: usize,
}

impl Budget {
    pub fn new(limit: usize) -> Budget {
        Budget { used: Arc::default(), own: Arc::default(), limit }
    }

    /// The same budget, which also counts what is charged through it.
    pub fn part(&self) -> Budget {
        Budget { own: Arc::default(), ..self.clone() }
    }

    pub fn used_by_part(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn is_exceeded(&self) -> bool {
        self.used() > self.limit
    }

    pub fn is_exceeded_twice(&self) -> bool {
        self.used() > 2 * self.limit
    }

    /// Also beyond the limit. The caller decides what follows from that.
    pub fn charge(&self, amount: usize) -> Charge {
        self.used.fetch_add(amount, Ordering::Relaxed);
        self.own.fetch_add(amount, Ordering::Relaxed);
        Charge { budget: self.clone(), amount }
    }
}

impl Charge {
    /// Returns whether the budget holds.
    pub fn set(&mut self, amount: usize) -> bool {
        *self = self.budget.charge(amount);
        !self.budget.is_exceeded()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
        self.budget.own.fetch_sub(self.amount, Ordering::Relaxed);
    }
}
