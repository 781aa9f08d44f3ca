//! Reconciles VolumeBackupSchedules: creates the backups that are due ([`protection`]), deletes old ones
//! ([`retention`]), and tests restores ([`restore_test`]). The [`janitor`] deletes what backups and tests leave behind.
//!
//! Invariant: the object has no finalizer, and deleting it deletes nothing in a store. Only its retention does.

mod act;
mod cron;
mod janitor;
mod protection;
pub mod reconcile;
mod restore_test;
mod retention;
