//! What the servers of S3 and of tables have in common. A *store* has several volumes, its parts. Every server is a gateway of
//! every store, at that store's port. It also holds some parts, and serves the calls that the other servers have for those.
//!
//! A kind of store implements [`Service`], and runs a [`Process`]. This crate reads neither calls nor requests.

#![forbid(unsafe_code)]

pub mod admin;
mod call_stream;
mod connection;
mod credentials;
mod indexed_volume;
mod parts;
mod peer_service;
mod peers;
mod process;
mod service;
mod settings;
mod site;
mod store_routes;

pub use credentials::Credentials;
pub use indexed_volume::IndexedVolume;
pub use parts::Volume;
pub use process::Process;
pub use service::{Entrance, Message, Peer, Service, Unanswered};
pub use settings::{Settings, Stored, TlsSettings};
pub use store_routes::StoreRoutes;
