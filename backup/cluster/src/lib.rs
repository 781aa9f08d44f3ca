//! Backups of the volumes of a cluster: a snapshot as the [`Source`] of a backup, a volume as the [`Destination`] of a
//! restore, and the [`mover`], which runs both for the operator. The command line uses the first two as well.
//!
//! A [`revert`] copies from the one to the other within a volume. Nothing here knows of Kubernetes.

mod destination;
pub mod mover;
mod process;
pub mod revert;
mod source;

pub use destination::{Destination, UNAVAILABLE_AFTER};
pub use process::{unix_ms, yield_to_volumes};
pub use source::Source;
