//! The port at which every server accepts the clients of a service.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_service_names::PORT_LABEL;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};

use crate::route::Route;
use crate::server::Server;

const BIND_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// After a failed accept(2).
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(25);

impl<T> Server<T> {
    /// Returns when it has the port. Of two volumes with the same port, none gets it anew: a client might reach the wrong one.
    pub async fn bind(&self, route: &Route<T>) -> TcpListener {
        loop {
            let port = route.volume().map_or(0, |volume| volume.port);
            let view = self.standby.view().borrow().clone();
            let rival = view.volumes.iter().find(|(id, volume)| volume.port == port && **id != route.id);
            let address = SocketAddr::new(self.config.listen.ip(), port as u16);
            let bound = match rival {
                _ if port == 0 => {
                    Err(format!("the volume has no label {PORT_LABEL}, or its storage nodes are not updated yet"))
                }
                Some((_, rival)) => {
                    Err(format!("the volume {} has the port {port} too; delete one of them", rival.name))
                }
                None => {
                    holdfast_wire_api::http::listen(address).map_err(|error| format!("listen on {address}: {error}"))
                }
            };
            match bound {
                Ok(listener) => return listener,
                Err(cause) => self.report_failure(route, &cause),
            }
            tokio::time::sleep(BIND_AGAIN_AFTER).await;
        }
    }

    /// `None`: the server stops.
    pub async fn accept(&self, listener: &TcpListener) -> Option<(TcpStream, SocketAddr)> {
        let mut is_stopping = self.is_stopping.subscribe();
        loop {
            let accepted = tokio::select! {
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => return None,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok(connection) => return Some(connection),
                Err(_) => tokio::time::sleep(ACCEPT_AGAIN_AFTER).await,
            }
        }
    }
}

/// The kernel finds peers that have vanished within a minute.
///
/// # Errors
/// The connection has ended.
pub fn prepare_connection(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(3))?;
    stream.set_nodelay(true)
}
