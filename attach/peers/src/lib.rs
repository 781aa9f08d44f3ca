//! The connections from a process that uses volumes to the storage nodes: addresses, certificates, reconnection.
//!
//! It has no event loop and decides nothing about a volume. The agent and the handle each drive one [`Peers`] from
//! their own `mio::Poll`, and pass its events to the client of each volume.

#![deny(unsafe_code)]

mod address;
mod candidates;
pub mod clock;
mod config;
mod credentials;
mod mode;
mod peers;
mod replicas;
mod request_queue;

pub use address::{Address, NodeAddress, ParseAddressError};
pub use config::{IdentityPaths, PeersConfig};
pub use credentials::{Credentials, CredentialsError};
pub use mode::AttachMode;
pub use peers::{NodeStatus, PeerEvent, Peers, PeersError};
pub use replicas::Replicas;
