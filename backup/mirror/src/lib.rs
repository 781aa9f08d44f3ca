//! Mirrors: a group of volumes that a second site follows through a backup store, and can take over.
//!
//! The [`Journal`] in the store says which site is primary. [`advance`] reads it and the volumes of one [`Site`], and does
//! what is due. It keeps nothing between two calls, and has no I/O, clock or runtime of its own, so a simulator can stop it
//! between any two operations. `docs/internals/mirrors.md` has the reasons.
//!
//! Invariants, with one process for each site, which may end at any moment:
//! 1. A write that a site has acknowledged stays in its volume, in that of another site, or in a snapshot `diverged-…`.
//! 2. The members that a site releases to users show one instant.
//! 3. A site becomes primary only after a release, or if a person names the present term.
//! 4. None of this depends on a clock.

#![forbid(unsafe_code)]

pub mod bugs;
mod failure;
mod journal;
mod local;
mod names;
mod record;
mod report;
mod site;
mod step;

pub use failure::is_store_away;
pub use journal::{Hint, JOURNALS, Journal, JournalError, Seal};
pub use names::{Names, PointId, WRITER, is_passing_snapshot};
pub use record::{Claim, Member, Point, Record, State};
pub use report::{Divergence, Held, Kept, Report, Standing};
pub use site::{Download, Intent, Lasting, Role, Site, Snapshot, Stored, Upload, Volume};
pub use step::{Dissolved, MEMBERS_MAX, advance, dissolve, held_snapshots, inspect};
