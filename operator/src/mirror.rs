//! Reconciles VolumeMirrors. The crate `holdfast_backup_mirror` decides each step; this module gives it the [`claims`] of a
//! namespace and the mover of a store as its [`platform`], and adds the [`drill`]. [`plan`] is pure.
//!
//! Invariants:
//! 1. The object holds no state: the journal and the volumes do. It may be lost, or restored from an older backup.
//! 2. The finalizer needs neither the store nor the other site.

pub mod claims;
mod drill;
pub mod plan;
mod platform;
pub mod reconcile;
mod standby_claim;
