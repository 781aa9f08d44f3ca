//! Accepts the connections of one keyspace, and brings each to its holder.
//!
//! A server that passes a connection on sends a greeting first: four bytes that neither TLS nor HTTP begins with, the
//! identifier of the volume (16), and its own address as IPv6 (16). The holder answers with one byte when it has the keyspace
//! open. Until then nothing of the client is read, so the connection can still go to another holder.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_service_names::{KEYSPACE_POOL, server_address};
use holdfast_service_server::prepare_connection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::budget::Budget;
use crate::client::Client;
use crate::keyspace::{Keyspace, members_in};
use crate::{Route, Server, connection};

const MAGIC: [u8; 4] = *b"\0HF1";
const GREETING_BYTES: usize = 36;
/// For one keyspace on one server, with those that are passed on or not served yet.
const CONNECTIONS_MAX: usize = 12_000;
/// How long a new connection waits for a holder. It outlasts every take-over.
const HOLDER_WITHIN: Duration = Duration::from_secs(10);
/// After a holder did not take a connection.
const PAUSE: Duration = Duration::from_millis(25);
const COPIED_BYTES: usize = 16 << 10;

/// Where a connection goes.
enum Destination {
    Here(Client),
    /// The connection to the holder, and its epoch.
    There(TcpStream, u64),
}

/// Returns when the server stops.
pub(crate) async fn accept(server: &Arc<Server>, route: &Arc<Route>, listener: TcpListener) {
    let connections = Budget::new(CONNECTIONS_MAX);
    while let Some((stream, peer)) = server.accept(&listener).await {
        let charge = connections.charge(1);
        if connections.is_exceeded() {
            continue;
        }
        let server = Arc::clone(server);
        let route = Arc::clone(route);
        let serving = async move {
            if let Err(error) = serve(&server, &route, stream).await {
                tracing::debug!("a connection has failed: {error:#}");
            }
            drop(charge);
        };
        tokio::spawn(serving.instrument(tracing::error_span!("connection", %peer)));
    }
}

async fn serve(server: &Server, route: &Route, mut stream: TcpStream) -> anyhow::Result<()> {
    prepare_connection(&stream)?;
    match timeout(HOLDER_WITHIN, destination(server, route, &mut stream)).await?? {
        Destination::Here(client) => connection::serve(client, stream).await,
        Destination::There(mut holder, epoch) => tokio::select! {
            // A holder that is paused or cut off closes nothing.
            () = route.wait_for_end_of(epoch) => Ok(()),
            copied = tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut holder, COPIED_BYTES, COPIED_BYTES) => Ok(copied.map(drop)?),
        },
    }
}

/// Waits until this server has proved that it holds the keyspace. After a pause it may only believe so, and would have to close
/// a connection that it could have passed on.
async fn held(route: &Route) -> Arc<Keyspace> {
    loop {
        let keyspace = route.opened().await;
        tokio::select! {
            () = keyspace.index.confirm() => return Arc::clone(&keyspace),
            () = route.wait_for_closing_of(&keyspace) => {}
        }
    }
}

async fn destination(server: &Server, route: &Route, stream: &mut TcpStream) -> io::Result<Destination> {
    let (own_address, mut first) = (server.config.listen.ip(), [0]);
    if stream.peek(&mut first).await? == 1 && first[0] == MAGIC[0] {
        let member = read_greeting(route, stream).await?;
        let _ = server.standby.view().wait_for(|view| members_in(view).any(|known| known == member)).await;
        let client = Client { member, ..Client::of_server(&held(route).await) };
        stream.write_all(&[1]).await?;
        return Ok(Destination::Here(client));
    }
    loop {
        let volume = route.volume().ok_or(io::ErrorKind::NotFound)?;
        let holder =
            server_address(KEYSPACE_POOL, &volume.holder).map(|api| api.ip()).filter(|holder| *holder != own_address);
        let greeted = async {
            let Some(holder) = holder else { return std::future::pending().await };
            loop {
                match greet(route, SocketAddr::new(holder, volume.port as u16), own_address).await {
                    Ok(holder) => return holder,
                    Err(_) => sleep(PAUSE).await,
                }
            }
        };
        tokio::select! {
            biased;
            keyspace = held(route) => return Ok(Destination::Here(Client::of_server(&keyspace))),
            () = route.wait_for_end_of(volume.epoch) => tokio::task::yield_now().await,
            holder = greeted => return Ok(Destination::There(holder, volume.epoch)),
        }
    }
}

async fn greet(route: &Route, holder: SocketAddr, own_address: IpAddr) -> io::Result<TcpStream> {
    let own_address = match own_address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let mut stream = TcpStream::connect(holder).await?;
    prepare_connection(&stream)?;
    stream.write_all(&[&MAGIC[..], &route.id.to_bytes(), &own_address.octets()].concat()).await?;
    stream.read_u8().await.map(|_| stream)
}

/// Returns the address of the server that greets. Anybody may claim one, which gives no rights.
async fn read_greeting(route: &Route, stream: &mut TcpStream) -> io::Result<IpAddr> {
    let mut greeting = [0; GREETING_BYTES];
    stream.read_exact(&mut greeting).await?;
    let address = greeting.strip_prefix(&MAGIC).and_then(|rest| rest.strip_prefix(&route.id.to_bytes()));
    let address: [u8; 16] = address.and_then(|address| address.try_into().ok()).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Ipv6Addr::from(address).to_canonical())
}
