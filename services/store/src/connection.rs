//! One connection of a client: HTTP/1.1, with TLS or without.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt as _;
use holdfast_service_server::prepare_connection;
use holdfast_wire_api::channel::accept_tls;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ProtocolVersion;

use crate::settings::Settings as _;
use crate::{Entrance, Peer, Service};

/// For the first answer of part 0 and the handshake together.
const OPENED_WITHIN: Duration = Duration::from_secs(10);
/// For the head of a request. It is also how long a connection may be idle, which has to be longer than clients keep theirs.
const HEAD_WITHIN: Duration = Duration::from_secs(120);
/// A client that takes nothing of a response for this long is cut off.
const READ_WITHIN_MS: u32 = 60_000;
/// The kernel would otherwise keep megabytes for each slow reader, which count for no tenant.
const UNSENT_BYTES_MAX: u32 = 512 << 10;
/// Also the longest head.
const BUFFER_BYTES_MAX: usize = 128 << 10;
const TLS_HANDSHAKE: u8 = 22;

/// `None` until part 0 has answered. It is closed when the store is gone.
pub(crate) type Entrances<S> = watch::Receiver<Option<Arc<Entrance<S>>>>;

pub(crate) async fn serve<S: Service>(
    stream: TcpStream,
    mut entrances: Entrances<S>,
    is_stopping: watch::Receiver<bool>,
) -> Result<()> {
    prepare_connection(&stream)?;
    rustix::net::sockopt::set_tcp_user_timeout(&stream, READ_WITHIN_MS)?;
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    let address = stream.peer_addr()?.ip();
    let deadline = tokio::time::Instant::now() + OPENED_WITHIN;
    let mut first = [0];
    let entrance = tokio::time::timeout_at(deadline, entrances.wait_for(Option::is_some)).await??.clone();
    let tls = TlsAcceptor::from(Arc::clone(&entrance.context("there is one")?.tls));
    tokio::time::timeout_at(deadline, stream.peek(&mut first)).await??;
    if first[0] != TLS_HANDSHAKE {
        return serve_http(stream, Peer { address, tls_version: None }, entrances, is_stopping).await;
    }
    let stream = timeout(OPENED_WITHIN, accept_tls(tls, stream)).await??;
    let version = if stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_2) { "1.2" } else { "1.3" };
    serve_http(stream, Peer { address, tls_version: Some(version) }, entrances, is_stopping).await
}

async fn serve_http<S: Service>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: Peer,
    entrances: Entrances<S>,
    mut is_stopping: watch::Receiver<bool>,
) -> Result<()> {
    let mut of_store = entrances.clone();
    let service = service_fn(move |request| {
        let entrance = entrances.borrow().clone().expect("the connection has waited for it");
        async move {
            if peer.tls_version.is_none() && !entrance.stored.values.tls().is_optional {
                return Ok(S::refuse_plain_http());
            }
            Ok::<_, !>(S::answer(&entrance.gateway, peer, request).await)
        }
    });
    let mut builder = Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WITHIN)
        .max_buf_size(BUFFER_BYTES_MAX)
        .max_headers(S::HEADERS_MAX);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        ended = &mut connection => return Ok(ended?),
        () = is_stopping.wait_for(|is_stopping| *is_stopping).map(drop) => {}
        () = of_store.wait_for(|_| false).map(drop) => {}
    }
    connection.as_mut().graceful_shutdown();
    Ok(connection.await?)
}
