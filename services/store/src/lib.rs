//! What the servers of S3 and of tables have in common. A *store* has several volumes, its parts. Every server is a gateway of
//! every store, at that store's port. It also holds some parts, and serves the calls that the other servers have for those.
//!
//! A kind of store implements [`Service`], and runs a [`Process`]. This crate reads neither calls nor requests.

#![forbid(unsafe_code)]

pub mod admin;
mod batching;
mod call_stream;
mod connection;
mod credentials;
mod indexed_volume;
mod message;
mod parts;
mod peer_service;
mod peers;
mod process;
mod running;
mod settings;
mod site;
mod store_routes;
mod volume;

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use holdfast_service_server::Attached;
use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use tokio_rustls::rustls::ServerConfig;

pub use crate::credentials::Credentials;
pub use crate::indexed_volume::IndexedVolume;
pub use crate::message::{Message, Unanswered};
pub use crate::process::Process;
pub use crate::settings::{Settings, Stored, TlsSettings};
pub use crate::store_routes::StoreRoutes;
pub use crate::volume::Volume;

/// Its value is what all stores of one process share.
pub trait Service: Sized + Send + Sync + 'static {
    /// The latest format of stores that this server opens.
    const STORE_FORMAT: u32;
    /// What the answers to one other server may take while they wait to be sent.
    const UNSENT_BYTES_MAX: usize;
    /// The most headers of a request. With more than 100, the parser allocates and fills a table for each request.
    const HEADERS_MAX: usize = 100;

    /// A part that this server has open.
    type Held: Send + Sync;
    type Settings: Settings;
    /// What answers the clients of one store.
    type Gateway: Send + Sync;
    type Body: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send;

    /// Opens and publishes a part, and keeps it open.
    fn hold(
        routes: StoreRoutes<Self>,
        part: u8,
        attached: Attached<'_, Self::Held>,
    ) -> impl Future<Output = Result<!>> + Send;

    /// Answers the call of a server. It may never return once the part is closed.
    fn serve(held: &Self::Held, call: Message) -> impl Future<Output = Result<Message, Unanswered>> + Send;

    /// Reads the settings of a store. `None`: nothing has changed.
    fn next_entrance(
        routes: &StoreRoutes<Self>,
        former: Option<&Entrance<Self>>,
    ) -> impl Future<Output = Result<Option<Entrance<Self>>>> + Send;

    /// Answers the request of a client.
    fn answer(
        gateway: &Self::Gateway,
        peer: Peer,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Self::Body>> + Send;

    /// The answer to a request without TLS, if the store needs that.
    fn refuse_plain_http() -> Response<Self::Body>;
}

/// What a connection needs. It is replaced when the settings change.
pub struct Entrance<S: Service> {
    pub gateway: S::Gateway,
    pub stored: Stored<S::Settings>,
    pub(crate) tls: Arc<ServerConfig>,
}

/// The other end of the connection of a client.
#[derive(Clone, Copy)]
pub struct Peer {
    pub address: IpAddr,
    /// Such as `1.3`.
    pub tls_version: Option<&'static str>,
}

impl<S: Service> Entrance<S> {
    /// # Errors
    /// The settings give no certificate for this server.
    pub fn new(routes: &StoreRoutes<S>, gateway: S::Gateway, stored: Stored<S::Settings>) -> Result<Entrance<S>> {
        let tls = stored.tls(routes.process.server.config.listen.ip())?;
        Ok(Entrance { gateway, stored, tls })
    }
}
