//! [`Directory`]: where agents ask for a share. Each share has a process with a port of its own, on some server.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use holdfast_attach_peers::IdentityPaths;
use holdfast_wire_share::message::{Reply, Request};
use parking_lot::{Mutex, MutexGuard};

use crate::endpoint::{Endpoint, EndpointError, Input};

/// What a directory answers.
#[derive(Default)]
pub struct Listing {
    /// The directories of all servers of the pool.
    pub servers: Vec<SocketAddr>,
    /// For each share that another server holds, the directory of that.
    pub elsewhere: BTreeMap<u128, SocketAddr>,
    /// For each share of this server, its port or why it is not served.
    pub own: BTreeMap<u128, Result<u16, String>>,
}

#[derive(Clone, Default)]
pub struct Directory(Arc<Mutex<Listing>>);

impl Directory {
    pub fn listing(&self) -> MutexGuard<'_, Listing> {
        self.0.lock()
    }

    /// Answers agents for as long as the process runs.
    ///
    /// # Errors
    /// The host lacks a resource.
    pub fn serve(&self, listener: TcpListener, identity: IdentityPaths) -> Result<!, EndpointError> {
        let (mut endpoint, _waker) = Endpoint::new(listener, identity)?;
        loop {
            for input in endpoint.receive()? {
                let Input::Request(connection, Request::Hello(hello)) = input else { continue };
                let listing = self.listing();
                let reply = match (listing.elsewhere.get(&hello.volume), listing.own.get(&hello.volume).cloned()) {
                    (Some(directory), _) => Reply::Moved { directory: *directory },
                    (None, Some(Ok(port))) => Reply::Elsewhere { port },
                    (None, Some(Err(reason))) => Reply::Refused { reason },
                    (None, None) => Reply::Refused { reason: "no server has taken the share".into() },
                };
                endpoint.send(connection, &Reply::Servers { directories: listing.servers.clone() });
                endpoint.send(connection, &reply);
                endpoint.close(connection);
            }
        }
    }
}
