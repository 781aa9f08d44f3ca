//! The metadata plane's state machine: which nodes, disks and volumes exist, and where the replicas are.
//!
//! Pure and synchronous. A driver replicates [`Command`]s through one consensus group and passes them to
//! [`Catalogue::apply`] in log order. On the leader it asks [`planner`] for placements, [`lint`] whether a command may
//! be proposed, [`upkeep`] for maintenance that is due, [`balance`] for moves, and [`executor`] for instructions to nodes.
//! The metadata plane is not in the data path: volumes serve, elect and fail over without it.
//!
//! Invariants, checked on every decoded state and by the tests after every command:
//! 1. Equal commands in equal order give equal states, hashes and outcomes, whatever snapshot was taken in between.
//! 2. Every member and tombstone names a disk that the catalogue knows, on the node that has it.
//! 3. A replica is never both a member and a tombstone, and never a member twice.
//! 4. A node is instructed to delete a replica only because of a tombstone for that very replica.
//! 5. No command that places replicas raises the placed bytes of a disk above its capacity, less the reserve, times the
//!    overcommit ratio. The exception is a clone that borrows space until the balancer has made room.
//!
//! The rules of [`lint`] and [`spec`] are part of the state machine, because `apply` refuses by them: replicas of mixed
//! versions must refuse the same commands, so a changed rule needs a new [`command::COMMAND_VERSION`].

#![forbid(unsafe_code)]

mod apply;
pub mod availability;
pub mod balance;
pub mod bugs;
pub mod catalogue;
mod clones;
pub mod command;
mod error;
pub mod executor;
pub mod intent;
mod layout;
pub mod lint;
pub mod load;
mod moving;
pub mod pairs;
pub mod planner;
pub mod reason;
pub mod recover;
mod replacing;
pub mod spec;
pub mod state;
pub mod upkeep;

pub use apply::{Outcome, Refusal};
pub use catalogue::Catalogue;
pub use command::Command;
pub use error::{ApplyError, DecodeError};
