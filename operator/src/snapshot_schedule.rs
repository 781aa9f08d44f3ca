//! Reconciles VolumeSnapshotSchedules. They create and delete ordinary VolumeSnapshots, and have no state but those.

mod plan;
pub mod reconcile;
