//! Reconciles VolumeBackups: takes the [`snapshot`] of a [`source`], and has the mover of its store copy it.
//!
//! A reconcile consists of [`observe`], [`mod@plan`], [`act`] and [`status`]; the second and the last are pure.
//!
//! Invariants:
//! 1. The object has no finalizer, and deleting it deletes nothing in a store. Only the retention of a schedule does.
//! 2. A backup's identifier is stored in its status and in an annotation before the first byte is copied. An object that
//!    has either never stands for a later state of its claim.

mod act;
mod observe;
mod parts;
pub mod plan;
pub mod reconcile;
pub mod snapshot;
pub mod source;
mod status;
