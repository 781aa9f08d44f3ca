//! The attach agent: attaches volumes to this host and serves each of them over NBD on a Unix socket, or as a device:
//! a loop device over a FUSE file, or one of the kernel's nbd driver. The [`Keeper`], another process, keeps a loop device
//! alive while no agent runs. The agent also mounts shares, each with a [`holdfast_attach_share::Client`] on a thread of its own.
//!
//! The agent combines parts that make their own decisions: a [`holdfast_attach_client::Client`] per volume, the
//! [`holdfast_attach_peers::Peers`] to the nodes, a [`holdfast_attach_nbd::Session`] per NBD connection. All parts of a
//! volume are on the thread of one worker. What the agent leaves for the next one is decided in
//! [`holdfast_attach_handover`]. It decides only which worker gets a volume, which clients to accept, and when to record
//! an epoch.
//! It is not a Kubernetes component: the CSI driver and administrators use its control socket.
//!
//! Invariants:
//! 1. A restarted agent resumes the epoch that the state directory records, with a new session; it attaches no volume
//!    that it was not asked to attach. A fenced volume stays fenced until a command detaches it.
//! 2. A device is served only once its epoch is durably recorded.
//! 3. Stopping the agent never detaches a volume.
//! 4. Every wait has a limit, except that of a device's requests for their volume: they are meant to survive an outage.

#![deny(unsafe_code)]

mod agent;
mod config;
mod control;
mod device;
mod error;
mod keeper;
mod keeper_link;
mod nbd;
mod packet;
mod placement;
mod random;
mod record;
mod share;
mod shared_keeper;
mod socket;
mod stall;
mod sys;
mod throttle;
mod tokens;
mod unanswered;
mod volume;
mod worker;

pub use agent::Agent;
pub use config::{AgentConfig, KeeperConfig};
pub use error::AgentError;
pub use keeper::{Keeper, KeeperError, KeeperView, PublishedKeeperView};
pub use keeper_link::KeeperLinkError;
pub use record::{RecordError, wait_for_predecessor};
pub use share::write_notifications;
pub use socket::SocketError;
