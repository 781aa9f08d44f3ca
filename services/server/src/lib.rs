//! What the servers of keyspaces and of stores have in common. A [`Server`] stands by for the volumes of its pool, has a
//! [`Route`] to each of them, and opens those that it holds. What an open volume is, `T`, is the matter of the service.

#![forbid(unsafe_code)]

mod config;
mod holding;
mod ports;
mod process;
mod route;
mod server;

pub use config::Config;
pub use holding::Attached;
pub use ports::prepare_connection;
pub use process::{Listeners, run};
pub use route::Route;
pub use server::Server;
