//! Reconciles BackupStores: runs the [`workload`] of each store's [`mover`], and has the store checked.
//!
//! The operator takes snapshots and decides. The mover of a store copies, and only it has the store's key and credentials.
//!
//! Invariants:
//! 1. The object has no finalizer, and deleting it deletes nothing in the store.
//! 2. Every call of a mover has a time limit, and the controllers of stores, backups and schedules share no queue with
//!    the others.

pub mod access;
mod checks;
pub mod mover;
pub mod reconcile;
mod workload;
