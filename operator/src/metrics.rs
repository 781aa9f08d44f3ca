//! Counters of the operator's metrics.

pub mod backups;
pub mod mirrors;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire_api::http::Labels;
use parking_lot::Mutex;

#[derive(Default)]
pub struct Metrics {
    pub leading: AtomicU64,
    pub reconciles: ByKind,
    pub errors: ByKind,
    /// Number of volumes in all storage clusters. Set by the reconciles of StorageClusters.
    pub volumes: AtomicU64,
    pub enrolments: AtomicU64,
    pub enrolments_refused: AtomicU64,
    /// Pods that were deleted on silent Kubernetes nodes, and those that stayed there.
    pub pods_moved: AtomicU64,
    pub pods_not_moved: AtomicU64,
}

/// A counter for each kind of object.
#[derive(Default)]
pub struct ByKind(Mutex<BTreeMap<String, u64>>);

impl Metrics {
    pub fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl ByKind {
    pub fn add(&self, kind: &str, count: u64) {
        *self.0.lock().entry(kind.to_owned()).or_default() += count;
    }

    pub fn series(&self) -> Vec<(Labels, u64)> {
        self.0.lock().iter().map(|(kind, count)| (vec![("kind", kind.clone())], *count)).collect()
    }
}
