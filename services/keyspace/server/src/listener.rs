//! Accepts the connections of one keyspace: those of clients, and those of the other servers.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_keyspace_engine::Caller;
use holdfast_service_server::prepare_connection;
use prost::Message as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::call::{Call, Operation, Origin, next_output};
use crate::connections::Place;
use crate::endpoint::{Endpoint, Holder, PAUSE, Way};
use crate::greeting::Greeting;
use crate::keyspace::{NOTICED_WITHIN, members_in};
use crate::session::Session;
use crate::settings::{Settings, Stored};
use crate::{HOLDER_WITHIN, connection, link};

const COPIED_BYTES: usize = 16 << 10;

/// What becomes of the connection of a client.
enum Destination {
    Here(Arc<Settings>),
    Tunnel { holder: TcpStream, epoch: u64 },
}

/// Returns when the server stops. The connections end when the volume leaves the view, so that they come to its next route.
pub(crate) async fn accept(endpoint: &Arc<Endpoint>, listener: TcpListener) {
    while let Some((stream, peer)) = endpoint.server.accept(&listener).await {
        let Some(place) = endpoint.connections.accept(peer.ip()) else { continue };
        let endpoint = Arc::clone(endpoint);
        let serving = async move {
            let route = Arc::clone(&endpoint.route);
            let mut serving = pin!(serve(endpoint, stream, place));
            let ended = match route.while_in_view(&mut serving).await {
                Some(ended) => ended,
                // The last answers are still to be written.
                None => timeout(NOTICED_WITHIN, serving).await.unwrap_or(Ok(())),
            };
            if let Err(error) = ended {
                tracing::debug!("a connection has failed: {error:#}");
            }
        };
        tokio::spawn(serving.instrument(tracing::error_span!("connection", %peer)));
    }
}

async fn serve(endpoint: Arc<Endpoint>, mut stream: TcpStream, place: Place) -> Result<()> {
    prepare_connection(&stream)?;
    let member = match timeout(HOLDER_WITHIN, Greeting::read(&mut stream, endpoint.route.id)).await?? {
        None => endpoint.own_address(),
        Some((Greeting::Link, _)) => {
            Greeting::answer(&mut stream).await?;
            return Box::pin(link::serve(&endpoint.server, &endpoint.route, stream, place)).await;
        }
        Some((Greeting::Tunnel, member)) => {
            timeout(HOLDER_WITHIN, wait_until_holder_for(&endpoint, member)).await??;
            Greeting::answer(&mut stream).await?;
            member
        }
    };
    let memory = endpoint.resources.memory.for_connection();
    let origin = Origin { connection: place.number, member, caller: Caller::Anonymous, memory };
    match timeout(HOLDER_WITHIN, destination(&endpoint, &origin)).await? {
        Destination::Here(settings) => connection::serve(Session::new(endpoint, settings, origin), stream).await,
        Destination::Tunnel { mut holder, epoch } => tokio::select! {
            // A holder that is paused or cut off closes nothing.
            () = endpoint.route.wait_for_end_of(epoch) => Ok(()),
            copied = tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut holder, COPIED_BYTES, COPIED_BYTES) => Ok(copied.map(drop)?),
        },
    }
}

/// Until the greeting is answered, the other server can still bring its client to another holder.
async fn wait_until_holder_for(endpoint: &Endpoint, member: IpAddr) -> Result<()> {
    let _ = endpoint.server.standby.view().wait_for(|view| members_in(view).any(|known| known == member)).await;
    endpoint.route.opened().await.context("the volume has left the view")?;
    Ok(())
}

async fn destination(endpoint: &Endpoint, origin: &Origin) -> Destination {
    loop {
        let way = endpoint.wait_for(|way| way.has_holder().then(|| way.clone())).await;
        let destination = match way {
            Way::None | Way::Silent => None,
            Way::Calls(holder, known) => present_settings(holder, known, origin).await.map(Destination::Here),
            Way::Tunnel { holder, epoch } => tunnel(endpoint, holder, epoch).await,
        };
        match destination {
            Some(destination) => return destination,
            None => sleep(PAUSE).await,
        }
    }
}

/// Each connection asks, so that new credentials work at once, and a server without a holder takes no clients.
async fn present_settings(holder: Holder, known: Arc<Settings>, origin: &Origin) -> Option<Arc<Settings>> {
    let call = Call::new(origin.clone(), Operation::Settings, Ok(Default::default()));
    let stored = Stored::decode(next_output(&mut holder.start(call, None)).await.ok()?.batch).ok()?;
    known.updated(stored).ok().filter(|present| present.admits_like(&known))
}

async fn tunnel(endpoint: &Endpoint, holder: SocketAddr, epoch: u64) -> Option<Destination> {
    tokio::select! {
        () = endpoint.route.wait_for_end_of(epoch) => None,
        greeted = Greeting::Tunnel.send(endpoint.own_address(), holder, endpoint.route.id) => {
            Some(Destination::Tunnel { holder: greeted.ok()?, epoch })
        }
    }
}
