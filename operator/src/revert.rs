//! Reconciles VolumeReverts. The operator copies the slots itself, so a revert needs no BackupStore.
//!
//! Invariant: an object reverts its claim at most once, also if its status is lost. It records the epoch before it asks for
//! it, and the snapshot of that epoch proves that the revert has been carried out.

mod jobs;
mod plan;
pub mod reconcile;
