//! Reconciles VolumeBackupSchedules: creates the backups that are due ([`protection`]), deletes old ones
//! ([`retention`]), and tests restores ([`restore_test`]). The [`janitor`] deletes what backups and tests leave behind.
//!
//! A reconcile consists of [`observe`], the pure [`mod@plan`], and [`act`].
//!
//! Invariant: the object has no finalizer, and deleting it deletes nothing in a store. Only its retention does.

mod act;
pub mod cron;
pub mod janitor;
mod observe;
mod plan;
mod protection;
pub mod reconcile;
pub mod restore_test;
mod retention;
