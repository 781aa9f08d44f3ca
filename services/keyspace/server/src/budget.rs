//! [`Budget`]: how much of something a server uses, and how much of that each keyspace and connection does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Clone)]
pub(crate) struct Budget(Arc<Account>);

struct Account {
    used: AtomicUsize,
    limit: usize,
    /// It is charged too.
    whole: Option<Budget>,
}

/// Counts until it is dropped.
pub(crate) struct Charge {
    budget: Budget,
    amount: usize,
}

impl Budget {
    pub fn new(limit: usize) -> Budget {
        Budget(Arc::new(Account { used: AtomicUsize::new(0), limit, whole: None }))
    }

    /// A part may use this much even while others have used up the whole, and more while they have not.
    pub fn part(&self, guaranteed: usize) -> Budget {
        Budget(Arc::new(Account { used: AtomicUsize::new(0), limit: guaranteed, whole: Some(self.clone()) }))
    }

    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    pub fn is_exceeded(&self) -> bool {
        self.accounts().all(|account| account.used.load(Ordering::Relaxed) > account.limit)
    }

    pub fn is_exceeded_twice(&self) -> bool {
        self.accounts().all(|account| account.used.load(Ordering::Relaxed) > 2 * account.limit)
    }

    /// Also beyond the limit. The caller decides what follows from that.
    pub fn charge(&self, amount: usize) -> Charge {
        self.accounts().for_each(|account| _ = account.used.fetch_add(amount, Ordering::Relaxed));
        Charge { budget: self.clone(), amount }
    }

    fn accounts(&self) -> impl Iterator<Item = &Account> {
        std::iter::successors(Some(self), |budget| budget.0.whole.as_ref()).map(|budget| &*budget.0)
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
        self.budget.accounts().for_each(|account| _ = account.used.fetch_sub(self.amount, Ordering::Relaxed));
    }
}
