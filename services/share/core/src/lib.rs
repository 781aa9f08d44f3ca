//! The server of a share as a state machine: sessions, batches of changes, locks and recovery, over a [`Tree`] of files.
//!
//! One thread drives it. It passes the requests that have arrived, lets a batch run, and sends the replies. Another thread
//! commits the batch, and queries go on meanwhile.
//!
//! Invariants:
//! 1. A change is answered only when it is durable, and no answer shows what is not.
//! 2. A change takes effect once: the record of its session says before that it is begun and afterwards that it is done,
//!    and the tree keeps records and changes in one order. The next server completes what is begun before anything else.
//! 3. A lock is granted only if every session that may hold one has reported its locks, or has durably ended.
//! 4. A file that a session may have open keeps a hidden link when it loses its last name.
//! 5. Once the epoch of a host is revoked, nothing that was sent under it takes effect.
//! 6. A change is answered or shown only when no other host can use what it has cached from before.

#![forbid(unsafe_code)]

pub mod bugs;
mod record;
mod server;
mod tree;

pub use record::{Admission, RECORD_BYTES, SESSIONS_MAX};
pub use server::{Connection, Effect, Failed, SILENT_SECONDS_MAX, SMALL_CHANGES_MAX, Server};
pub use tree::{Commit, Tree};
