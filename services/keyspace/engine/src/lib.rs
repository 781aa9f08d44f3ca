//! What etcd's requests mean: revisions, transactions, leases, users and watchers, over the ordered map of a service. Pure.
//!
//! A [`Store`] runs one request on one view, and gives the changes as data. It does not know when those are durable, nor
//! whether its view is the latest one: the caller withholds the answer until the journal says so. What a takeover may lose
//! is in [`Memory`] and [`Watchers`].

#![forbid(unsafe_code)]

mod access;
pub mod bugs;
mod change_index;
mod check;
mod deadlines;
mod history;
mod key_range;
mod leases;
mod memory;
mod queues;
mod read_cache;
mod reading;
mod rows;
mod store;
mod subscribers;
mod transfer;
mod txn;
mod users;
mod validation;
mod watch;
mod watch_ledger;
mod watchers;
mod writing;

pub use check::Check;
pub use deadlines::Deadlines;
pub use history::ChangedKeys;
pub use key_range::KeyRange;
pub use memory::{Effect, Memory};
pub use queues::{Place, Standing};
pub use read_cache::ReadCache;
pub use reading::RangeCursor;
pub use rows::State;
pub use store::{Allowance, CHANGES_BYTES_MAX, Caller, Context, Store};
pub use subscribers::StreamId;
pub use users::Password;
pub use validation::{only_reads, validate_txn};
pub use watch::{Events, Watch};
pub use watch_ledger::{NO_WATCHER, Resumption, WatchLedger};
pub use watchers::{Step, WATCHERS_MAX, Watchers};
