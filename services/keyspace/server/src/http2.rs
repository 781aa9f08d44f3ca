//! A connection of HTTP/2. It uses h2 directly, because hyper cannot set the limit on small frames.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use futures::StreamExt as _;
use h2::server::{Builder, SendResponse};
use h2::{RecvStream, SendStream};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::Instrument as _;

use crate::client::Client;
use crate::http::{self, Body};
use crate::messages::{GRPC_PREFIX_BYTES, RequestBody};

/// Calls on one connection. A client waits with further ones.
const STREAMS_MAX: u32 = 8192;
/// What a client may send ahead, for one call and for all.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// h2 charges each unread frame up to 256 bytes, and closes the connection beyond a budget. Clients send each renewal of a
/// lease in a frame of its own, so this covers a window full of the shortest requests.
const SMALL_FRAMES_BUDGET: usize = CONNECTION_WINDOW_BYTES as usize / GRPC_PREFIX_BYTES * 256;
/// It counts for the whole life of a connection, which may be months.
const BROKEN_STREAMS_MAX: usize = 65_536;
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// After `has_to_drain`, the connection takes no further calls, and ends with the last one.
pub(crate) async fn serve(
    client: &Client,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    has_to_drain: impl Future<Output = ()>,
) -> Result<(), h2::Error> {
    let mut connection = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        // After a pause, a client may have given up all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_local_error_reset_streams(Some(BROKEN_STREAMS_MAX))
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(SMALL_FRAMES_BUDGET)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .handshake(stream)
        .await?;
    let mut has_to_drain = std::pin::pin!(futures::FutureExt::fuse(has_to_drain));
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                let Some((request, responder)) = accepted.transpose()? else { return Ok(()) };
                tokio::spawn(answer(client.clone(), request, responder).in_current_span());
            }
            () = &mut has_to_drain => connection.graceful_shutdown(),
        }
    }
}

/// The call ends as soon as its client has given it up, or its connection has ended.
async fn answer(
    client: Client,
    request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let response = tokio::select! {
        biased;
        response = http::answer(client, request.map(request_body)) => response,
        reset = poll_fn(|context| responder.poll_reset(context)) => return reset.map(drop),
    };
    let (head, body) = response.into_parts();
    let sender = responder.send_response(Response::from_parts(head, ()), body.is_end_stream())?;
    if body.is_end_stream() { Ok(()) } else { send_body(body, sender).await }
}

fn request_body(mut receiver: RecvStream) -> RequestBody {
    let parts = futures::stream::poll_fn(move |context| {
        let Some(bytes) = std::task::ready!(receiver.poll_data(context)?) else { return Poll::Ready(None) };
        receiver.flow_control().release_capacity(bytes.len())?;
        Poll::Ready(Some(Ok(bytes)))
    });
    parts.boxed()
}

async fn send_body(mut body: Body, mut sender: SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            reset = poll_fn(|context| sender.poll_reset(context)) => return reset.map(drop),
        };
        let Some(Ok(frame)) = frame else { return sender.send_data(Bytes::new(), true) };
        let bytes = match frame.into_data() {
            Ok(bytes) => bytes,
            Err(frame) => return sender.send_trailers(frame.into_trailers().unwrap_or_default()),
        };
        // h2 buffers whatever it gets. It has capacity only when the client has made room for the earlier frames.
        sender.reserve_capacity(1);
        while sender.capacity() == 0 {
            poll_fn(|context| sender.poll_capacity(context)).await.ok_or(h2::Reason::CANCEL)??;
        }
        sender.send_data(bytes, false)?;
    }
}
