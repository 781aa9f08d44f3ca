//! Reconciles BackupStores: runs the [`workload`] of each store's [`mover`], and has the store checked.
//!
//! A reconcile has [`deploy`] start the mover, opens the store, and runs the check that the pure [`plan`] finds due.
//!
//! The operator takes snapshots and decides. The mover of a store copies, and only it has the store's key and credentials.
//!
//! Invariants:
//! 1. The object has no finalizer, and deleting it deletes nothing in the store.
//! 2. Every call of a mover has a time limit, and the controllers of stores, backups and schedules share no queue with
//!    the others.
//! 3. The identifier of the store is in an annotation before the store is used. An object that has it opens no other store.

pub mod access;
pub mod deploy;
pub mod mover;
mod plan;
pub mod reconcile;
mod workload;
