//! The server of a share as a process: the state machine of `holdfast-share-core` over a mounted ext4 file system and the
//! transport. And the [`Directory`] of a pool, which gives agents the port of each share.
//!
//! One thread has the connections, one the state machine, one commits, one trims, and a few read the data of files. It
//! decides nothing about a file or a session, and knows nothing of volumes: it gets a mounted directory and its device.

#![deny(unsafe_code)]

mod directory;
mod endpoint;
mod ext4;
mod lease;
mod methods;
mod orders;
mod serving;
mod sys;
mod trimmer;

pub use directory::{Directory, Listing};
pub use endpoint::EndpointError;
pub use ext4::{Ext4, Ext4Error, check_features};
pub use lease::Lease;
pub use orders::{Order, Status};
pub use serving::{Inbox, Orders, ServeError, Serving, inbox};
