//! One connection at the holder: TLS, and HTTP/2 or HTTP/1.1.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use holdfast_keyspace_engine::Caller;
use holdfast_wire_api::channel::accept_tls;
use holdfast_wire_transport::clients::user_of;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, rustls, server};

use crate::budget::Budget;
use crate::client::Client;
use crate::client_stream::ClientStream;
use crate::keyspace::{Phase, members_in};
use crate::settings::Settings;
use crate::{http, http2};

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// What is read of a client that does not speak TLS.
const REFUSED_BYTES_MAX: u64 = 256 << 10;
/// How long a client may leave long responses unread while the keyspace has no room for further ones.
const READ_WITHIN: Duration = Duration::from_secs(15);
/// More than the answers to its pings.
const READ_BYTES_MIN: usize = 64 << 10;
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
        tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await?;
        bail!("the client does not speak TLS");
    }
    Ok(accept_tls(TlsAcceptor::from(config), stream).await?)
}

async fn serve_http(
    client: Client,
    settings: &Settings,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<()> {
    let keyspace = &client.keyspace;
    let member = client.member;
    let mut phase = keyspace.phase.subscribe();
    let mut pool = keyspace.pool.clone();
    let mut later_settings = keyspace.settings.subscribe();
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
    let sent_bytes = AtomicUsize::new(0);
    let serving = async {
        let stream = ClientStream::open(stream, &sent_bytes).await?;
        if stream.is_http2() {
            Ok(http2::serve(&client, stream, has_to_drain).await?)
        } else {
            Ok(serve_http1(&client, stream, has_to_drain).await?)
        }
    };
    tokio::select! {
        ended = serving => ended,
        () = has_to_end => Ok(()),
        () = has_stopped_reading(&client.response_bytes, &sent_bytes) => bail!("the client does not read, and others need the memory of its responses"),
    }
}

async fn serve_http1(
    client: &Client,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    has_to_drain: impl Future<Output = ()>,
) -> hyper::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        let request = request.map(|body| body.into_data_stream().err_into().boxed());
        http::answer(client.clone(), request).map(Ok::<_, Infallible>).boxed()
    });
    let mut connection = std::pin::pin!(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        ended = &mut connection => return ended,
        () = has_to_drain => connection.as_mut().graceful_shutdown(),
    }
    connection.await
}

async fn has_stopped_reading(response_bytes: &Budget, sent_bytes: &AtomicUsize) {
    loop {
        let was_exceeded = response_bytes.is_exceeded();
        tokio::time::sleep(READ_WITHIN).await;
        if sent_bytes.swap(0, Ordering::Relaxed) < READ_BYTES_MIN && was_exceeded && response_bytes.is_exceeded() {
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
        let hung = all.part(0);
        let idle = all.part(0);
        let is_cut_off =
            async |part| timeout(10 * READ_WITHIN, has_stopped_reading(part, &AtomicUsize::new(0))).await.is_ok();
        let _first = hung.charge(8 << 20);
        assert!(!is_cut_off(&hung).await);
        let _second = hung.charge(8 << 20);
        assert!(is_cut_off(&hung).await && !is_cut_off(&idle).await);
        let slow_reading = AtomicUsize::new(READ_BYTES_MIN);
        assert!(timeout(READ_WITHIN * 3 / 2, has_stopped_reading(&hung, &slow_reading)).await.is_err());
    }
}
