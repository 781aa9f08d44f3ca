//! [`Directory`]: the one address that agents know of a server. Each of its shares has a process with a port of its own.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};

use holdfast_wire_share::message::{Reply, Request};

use crate::endpoint::{Credentials, Endpoint, EndpointError, Input};

/// For each volume, the port of its share, or why it is not served.
#[derive(Clone, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<u128, Result<u16, String>>>>);

impl Directory {
    pub fn set(&self, volume: u128, port: Result<u16, String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(volume, port);
    }

    pub fn remove(&self, volume: u128) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&volume);
    }

    /// Answers agents for as long as the process runs.
    ///
    /// # Errors
    /// The host lacks a resource.
    pub fn serve(&self, listener: TcpListener, credentials: Credentials) -> Result<Infallible, EndpointError> {
        let (mut endpoint, _waker) = Endpoint::new(listener, credentials)?;
        loop {
            for input in endpoint.receive()? {
                let Input::Request(connection, Request::Hello(hello)) = input else { continue };
                let port = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&hello.volume).cloned();
                let reply = match port.unwrap_or_else(|| Err("the server does not have this share".into())) {
                    Ok(port) => Reply::Elsewhere { port },
                    Err(reason) => Reply::Refused { reason },
                };
                endpoint.send(connection, &reply);
                endpoint.close(connection);
            }
        }
    }
}
