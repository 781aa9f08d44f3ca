//! A connection of HTTP/2. It uses h2 directly, because hyper cannot set the limit on small frames.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _, TryStreamExt as _};
use h2::server::{Builder, SendResponse};
use h2::{RecvStream, SendStream};
use holdfast_wire_etcd::{Error, Method};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::Instrument as _;

use crate::budget::{Budget, Priority};
use crate::call::CALL_BYTES;
use crate::http::{self, Body};
use crate::messages::{RequestBody, cut_off};
use crate::protobuf::GRPC_PREFIX_BYTES;
use crate::session::Session;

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
/// A whole batch of renewals.
const PASSED_BYTES: usize = 8 << 10;
/// While memory is short, a stream ends whose many requests are not taken for this long, as when its client does not read.
const TAKEN_WITHIN: Duration = Duration::from_secs(2);

/// After `has_to_drain`, the connection takes no further calls, and ends with the last one.
pub(crate) async fn serve(
    session: &Arc<Session>,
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
    let mut has_to_drain = std::pin::pin!(has_to_drain.fuse());
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                let Some((request, responder)) = accepted.transpose()? else { return Ok(()) };
                begin(session, request, responder);
            }
            () = &mut has_to_drain => connection.graceful_shutdown(),
        }
    }
}

fn begin(session: &Arc<Session>, request: Request<RecvStream>, mut responder: SendResponse<Bytes>) {
    // Outside gRPC even a refusal has a body, which waits until the client reads.
    let waiting_bytes = if http::is_grpc(request.headers()) { 0 } else { CALL_BYTES };
    let Ok(charge) = session.origin.memory.try_charge(waiting_bytes, Priority::High) else {
        return responder.send_reset(h2::Reason::REFUSED_STREAM);
    };
    // Boxed, so that a stream does not keep the memory of its beginning.
    let response = Box::pin(http::answer(Arc::clone(session), with_body(session, request)));
    tokio::spawn(answer(response, responder).map(|_| drop(charge)).in_current_span());
}

/// The call ends as soon as its client has given it up, or its connection has ended.
async fn answer(
    response: impl Future<Output = Response<Body>>,
    mut responder: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let response = tokio::select! {
        biased;
        response = response => response,
        reset = poll_fn(|context| responder.poll_reset(context)) => return reset.map(drop),
    };
    let (head, body) = response.into_parts();
    let sender = responder.send_response(Response::from_parts(head, ()), body.is_end_stream())?;
    if body.is_end_stream() { Ok(()) } else { send_body(body, sender).await }
}

fn with_body(session: &Session, request: Request<RecvStream>) -> Request<RequestBody> {
    let path = request.uri().path();
    let method = Method::of_grpc_path(path).or_else(|| Method::of_gateway_path(path));
    let Some(method) = method.filter(|method| method.streams_requests()) else { return request.map(request_body) };
    let memory = session.memory_for(method).clone();
    request.map(|receiver| {
        let (mut sender, parts) = mpsc::channel(0);
        // The task ends with the body.
        let mut task = tokio::task::JoinSet::new();
        task.spawn(async move {
            if let Err(error) = buffer_requests(receiver, &memory, &mut sender).await {
                let _ = sender.send(Err(error)).await;
            }
        });
        parts.inspect(move |_| _ = &task).boxed()
    })
}

/// Takes the frames of a stream out of h2 at once. There a short request would take twenty times its length, uncounted.
async fn buffer_requests(
    mut receiver: RecvStream,
    memory: &Budget,
    sender: &mut mpsc::Sender<Result<Bytes, Error>>,
) -> Result<(), Error> {
    let mut buffer = BytesMut::new();
    let mut charge = memory.charge(0);
    let mut has_ended = false;
    loop {
        tokio::select! {
            biased;
            data = receiver.data(), if !has_ended => match data {
                Some(bytes) => buffer.extend_from_slice(&bytes.map_err(cut_off)?),
                None => has_ended = true,
            },
            ready = poll_fn(|context| sender.poll_ready(context)), if !buffer.is_empty() => {
                let length = buffer.len().min(PASSED_BYTES);
                ready.and_then(|()| sender.start_send(Ok(Bytes::copy_from_slice(&buffer[..length])))).map_err(cut_off)?;
                buffer.advance(length);
                receiver.flow_control().release_capacity(length).map_err(cut_off)?;
            }
            () = async { tokio::time::sleep(TAKEN_WITHIN).await }, if buffer.len() > PASSED_BYTES => {
                if !memory.has_room(0, Priority::LongResponse) {
                    return Err(Error::NoMemory);
                }
            }
            else => return Ok(()),
        }
        if buffer.is_empty() {
            buffer = BytesMut::new();
        }
        charge.try_set_if_long(buffer.capacity(), Priority::High)?;
    }
}

fn request_body(mut receiver: RecvStream) -> RequestBody {
    let parts = futures::stream::poll_fn(move |context| {
        let Some(bytes) = std::task::ready!(receiver.poll_data(context)?) else { return Poll::Ready(None) };
        receiver.flow_control().release_capacity(bytes.len())?;
        Poll::Ready(Some(Ok(bytes)))
    });
    parts.map_err(|error: h2::Error| cut_off(error)).boxed()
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
