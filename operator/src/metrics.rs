//! Counters of the operator's metrics.

pub mod backups;
pub mod mirrors;

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub struct Metrics {
    pub leading: AtomicU64,
    pub cluster_reconciles: AtomicU64,
    pub cluster_errors: AtomicU64,
    pub volume_reconciles: AtomicU64,
    pub volume_errors: AtomicU64,
    /// Of BackupStores, VolumeBackups, VolumeMirrors, VolumeReverts and schedules.
    pub backup_errors: AtomicU64,
    pub keyspace_errors: AtomicU64,
    /// Of S3Stores and BucketClaims.
    pub s3_errors: AtomicU64,
    /// Number of volumes in all storage clusters. Set by the reconciles of StorageClusters.
    pub volumes: AtomicU64,
    pub enrolments: AtomicU64,
    pub enrolments_refused: AtomicU64,
    /// Pods that were deleted on silent Kubernetes nodes, and those that stayed there.
    pub pods_moved: AtomicU64,
    pub pods_not_moved: AtomicU64,
}

impl Metrics {
    pub fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}
