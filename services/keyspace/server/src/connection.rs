//! One connection at the holder: TLS, and HTTP/2 or HTTP/1.1.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt as _;
use holdfast_keyspace_engine::Caller;
use holdfast_wire_api::channel::accept_tls;
use holdfast_wire_transport::clients::user_of;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, rustls, server};
use tracing::Instrument as _;

use crate::budget::Budget;
use crate::client::Client;
use crate::http;
use crate::keyspace::{Phase, members_in};
use crate::settings::Settings;

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// Calls on one connection. A client waits with further ones.
const STREAMS_MAX: u32 = 8192;
/// What a client may send ahead, for one call and for all.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// How long a client may leave long responses unread while the keyspace has no room for further ones.
const READ_WITHIN: Duration = Duration::from_secs(15);
const TLS_HANDSHAKE: u8 = 22;
const NEEDS_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis keyspace needs TLS: use https and its credentials\n";

/// The caller of `client` is replaced by what the connection proves.
pub(crate) async fn serve(client: Client, stream: TcpStream) -> Result<()> {
    let (keyspace, settings) = (Arc::clone(&client.keyspace), client.keyspace.settings());
    let refused = |error: anyhow::Error| {
        keyspace.refused_connections_total.fetch_add(1, Ordering::Relaxed);
        error
    };
    let _charge = keyspace.connections.charge(1);
    if keyspace.connections.is_exceeded() {
        return Err(refused(anyhow::anyhow!("the keyspace has too many connections")));
    }
    let Some(config) = settings.tls(client.member)? else {
        return serve_http(Client { caller: Caller::Anonymous, ..client }, &settings, stream).await;
    };
    let stream = timeout(HANDSHAKE_WITHIN, handshake(config, stream))
        .await
        .unwrap_or_else(|late| Err(late.into()))
        .map_err(refused)?;
    let user = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(user_of);
    serve_http(Client { caller: user.map_or(Caller::Anonymous, Caller::Certificate), ..client }, &settings, stream)
        .await
}

async fn handshake(config: Arc<rustls::ServerConfig>, mut stream: TcpStream) -> Result<server::TlsStream<TcpStream>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0] != TLS_HANDSHAKE {
        stream.write_all(NEEDS_TLS).await?;
        stream.shutdown().await?;
        // Unread input would make the kernel drop the answer.
        tokio::io::copy(&mut stream.take(STREAM_WINDOW_BYTES.into()), &mut tokio::io::sink()).await?;
        bail!("the client does not speak TLS");
    }
    Ok(accept_tls(TlsAcceptor::from(config), stream).await?)
}

async fn serve_http(
    client: Client,
    settings: &Settings,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<()> {
    let (keyspace, member) = (Arc::clone(&client.keyspace), client.member);
    let response_bytes = client.response_bytes.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        // After a pause, a client may have given up all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .auto_date_header(false);
    let service = service_fn(move |request| {
        let client = client.clone();
        async { Ok::<_, Infallible>(http::answer(client, request).await) }.in_current_span()
    });
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let (mut phase, mut pool, mut later_settings) =
        (keyspace.phase.subscribe(), keyspace.pool.clone(), keyspace.settings.subscribe());
    let has_to_end = async {
        let mut phase = keyspace.phase.subscribe();
        tokio::select! {
            _ = phase.wait_for(|phase| *phase == Phase::Closed).map(drop) => {}
            _ = later_settings.wait_for(|later| later.as_ref().is_some_and(|later| !later.admits_like(settings))).map(drop) => {}
        }
    };
    let has_to_drain = async {
        let has_left =
            pool.wait_for(|pool| member != keyspace.own_address && members_in(pool).all(|known| known != member));
        tokio::select! {
            _ = phase.wait_for(|phase| *phase != Phase::Open).map(drop) => {}
            _ = has_left.map(drop) => {}
        }
    };
    let serving = async {
        tokio::select! {
            ended = &mut connection => return ended,
            () = has_to_drain => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    tokio::select! {
        ended = serving => ended.map_err(anyhow::Error::from_boxed),
        () = has_to_end => Ok(()),
        () = has_stopped_reading(&response_bytes) => bail!("the client does not read, and others need the memory of its responses"),
    }
}

async fn has_stopped_reading(response_bytes: &Budget) {
    let mut former = 0;
    loop {
        tokio::time::sleep(READ_WITHIN).await;
        let unread = if response_bytes.is_exceeded() { response_bytes.used_by_part() } else { 0 };
        if unread == std::mem::replace(&mut former, unread) && unread > STREAM_WINDOW_BYTES as usize {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_does_not_read_is_cut_off_and_only_when_memory_is_short() {
        let all = Budget::new(10 << 20);
        let (hung, idle) = (all.part(), all.part());
        let is_cut_off = async |part| timeout(10 * READ_WITHIN, has_stopped_reading(part)).await.is_ok();
        let _first = hung.charge(8 << 20);
        assert!(!is_cut_off(&hung).await);
        let _second = hung.charge(8 << 20);
        assert!(is_cut_off(&hung).await && !is_cut_off(&idle).await);
    }
}
