//! [`Gauge`]: a sum, each part of which counts until it is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Clone, Default)]
pub(crate) struct Gauge(Arc<AtomicUsize>);

pub(crate) struct Summand {
    gauge: Gauge,
    amount: usize,
}

impl Gauge {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub fn add(&self, amount: usize) -> Summand {
        self.0.fetch_add(amount, Ordering::Relaxed);
        Summand { gauge: self.clone(), amount }
    }
}

impl Drop for Summand {
    fn drop(&mut self) {
        self.gauge.0.fetch_sub(self.amount, Ordering::Relaxed);
    }
}
