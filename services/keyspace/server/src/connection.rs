//! One connection of a client: TLS, and HTTP/2 or HTTP/1.1.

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
use tokio::time::{Instant, timeout};
use tokio_rustls::{TlsAcceptor, rustls, server};

use crate::client_stream::ClientStream;
use crate::endpoint::{Holder, Way};
use crate::gauge::Gauge;
use crate::keyspace::members_in;
use crate::messages::cut_off;
use crate::session::{Session, UNREAD_BYTES_MIN};
use crate::{http, http2};

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// What is read of a client that does not speak TLS.
const REFUSED_BYTES_MAX: u64 = 256 << 10;
/// How long a client may leave long responses unread while the server is short of memory.
const READ_WITHIN: Duration = Duration::from_secs(30);
const READING_CHECKED_EVERY: Duration = Duration::from_secs(5);
/// More than the answers to its pings.
const READ_BYTES_MIN: usize = 64 << 10;
/// It also limits the headers.
const HTTP1_BUFFER_BYTES: usize = 32 << 10;
const TLS_HANDSHAKE: u8 = 22;
const NEEDS_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis keyspace needs TLS: use https and its credentials\n";

pub(crate) async fn serve(mut session: Session, stream: TcpStream) -> Result<()> {
    let Some(config) = session.settings.tls(session.origin.member)? else { return serve_http(session, stream).await };
    let stream =
        timeout(HANDSHAKE_WITHIN, Box::pin(handshake(config, stream))).await.unwrap_or_else(|late| Err(late.into()));
    let stream =
        stream.inspect_err(|_| _ = session.endpoint.connections.refused_total.fetch_add(1, Ordering::Relaxed))?;
    let user = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(user_of);
    session.origin.caller = user.map_or(Caller::Anonymous, Caller::Certificate);
    serve_http(session, stream).await
}

async fn handshake(
    config: Arc<rustls::ServerConfig>,
    mut stream: TcpStream,
) -> Result<Box<server::TlsStream<TcpStream>>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0] != TLS_HANDSHAKE {
        stream.write_all(NEEDS_TLS).await?;
        stream.shutdown().await?;
        // Unread input would make the kernel drop the answer.
        tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await?;
        bail!("the client does not speak TLS");
    }
    // Boxed, since each future that it passes through would have room for it.
    Ok(Box::new(accept_tls(TlsAcceptor::from(config), stream).await?))
}

async fn serve_http(session: Session, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<()> {
    let session = Arc::new(session);
    let has_to_drain = wait_until_client_must_move(&session);
    let sent_bytes = AtomicUsize::new(0);
    let serving = async {
        let stream = ClientStream::open(stream, &sent_bytes).await?;
        if stream.is_http2() {
            Ok(http2::serve(&session, stream, has_to_drain).await?)
        } else {
            Ok(serve_http1(&session, stream, has_to_drain).await?)
        }
    };
    tokio::select! {
        ended = serving => ended,
        () = session.wait_for_end() => Ok(()),
        () = has_stopped_reading(&session.unread_bytes, &sent_bytes, || session.shortages()) => bail!("the client does not read, and others need the memory of its responses"),
    }
}

async fn serve_http1(
    session: &Arc<Session>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    has_to_drain: impl Future<Output = ()>,
) -> hyper::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        let request = request.map(|body| body.into_data_stream().map_err(cut_off).boxed());
        http::answer(Arc::clone(session), request).map(Ok::<_, !>).boxed()
    });
    let mut connection = std::pin::pin!(
        http1::Builder::new().max_buf_size(HTTP1_BUFFER_BYTES).serve_connection(TokioIo::new(stream), service)
    );
    tokio::select! {
        ended = &mut connection => return ended,
        () = has_to_drain => connection.as_mut().graceful_shutdown(),
    }
    connection.await
}

/// A tunnel also ends with the server at its other end, and with the holder.
async fn wait_until_client_must_move(session: &Session) {
    let member = session.origin.member;
    let mut is_stopping = session.endpoint.server.is_stopping.subscribe();
    let mut pool = session.endpoint.server.standby.view();
    let is_tunnelled = member != session.endpoint.own_address();
    let has_moved = session.endpoint.wait_for(|way| (!matches!(way, Way::Calls(Holder::Here(_), _))).then_some(()));
    let has_left = pool.wait_for(|pool| members_in(pool).all(|known| known != member));
    tokio::select! {
        () = is_stopping.wait_for(|is_stopping| *is_stopping).map(drop) => {}
        () = has_left.map(drop), if is_tunnelled => {}
        () = has_moved, if is_tunnelled => {}
    }
}

async fn has_stopped_reading(unread_bytes: &Gauge, sent_bytes: &AtomicUsize, shortages: impl Fn() -> u64) {
    let mut unread_since = None;
    loop {
        let shortages_before = shortages();
        tokio::time::sleep(READING_CHECKED_EVERY).await;
        if sent_bytes.load(Ordering::Relaxed) >= READ_BYTES_MIN || unread_bytes.get() <= UNREAD_BYTES_MIN {
            sent_bytes.store(0, Ordering::Relaxed);
            unread_since = None;
        } else if unread_since.get_or_insert_with(Instant::now).elapsed() >= READ_WITHIN
            && shortages() > shortages_before
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_does_not_read_is_cut_off_and_only_when_memory_is_short() {
        let started = Instant::now();
        let is_cut_off = async |unread_bytes, sent_bytes, is_short| {
            let gauge = Gauge::default();
            let _unread = gauge.add(unread_bytes);
            let shortages = || if is_short { started.elapsed().as_secs() } else { 0 };
            timeout(
                READ_WITHIN + READING_CHECKED_EVERY * 3 / 2,
                has_stopped_reading(&gauge, &AtomicUsize::new(sent_bytes), shortages),
            )
            .await
            .is_ok()
        };
        assert!(is_cut_off(8 << 20, 0, true).await);
        assert!(!is_cut_off(8 << 20, 0, false).await);
        assert!(!is_cut_off(8 << 20, READ_BYTES_MIN, true).await);
        assert!(!is_cut_off(0, 0, true).await);
    }
}
