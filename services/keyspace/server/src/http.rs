//! One request of HTTP: a call in gRPC or in JSON, or one of etcd's pages.

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use holdfast_keyspace_engine::Caller;
use holdfast_wire_etcd::{Code, Error, Method, VERSION};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response, StatusCode};
use serde_json::json;

use crate::budget::{Budget, Charge};
use crate::calls::{self, Encoded, Reply};
use crate::client::Client;
use crate::messages::{Format, Messages, RequestBody};
use crate::{json, token};

const GRPC: &str = "application/grpc";
const JSON: &str = "application/json";
/// Those of etcd 3.6. All make the same check here.
const PROBES: [&str; 7] = [
    "/livez",
    "/livez/serializable_read",
    "/readyz",
    "/readyz/data_corruption",
    "/readyz/linearizable_read",
    "/readyz/non_learner",
    "/readyz/serializable_read",
];

pub(crate) type Body = Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

/// Bytes that count against the keyspace until the connection has sent them.
struct Charged {
    bytes: Vec<u8>,
    _charge: Charge,
}

pub(crate) async fn answer(mut client: Client, request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let is_grpc = head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(GRPC.as_bytes()));
    let (format, method) = match head.uri.path() {
        path if is_grpc => (Format::Grpc, Method::of_grpc_path(path)),
        path => (Format::Json, Method::of_gateway_path(path)),
    };
    let method = match method {
        Some(method) if head.method == hyper::Method::POST => method,
        Some(_) => return refusal(format, &Error::Unsupported("a call has to be a POST")),
        None if is_grpc => return refusal(format, &Error::Unsupported("etcd's API has no such method")),
        None => return page(&client, head.uri.path()).await,
    };
    let keyspace = std::sync::Arc::clone(&client.keyspace);
    keyspace.calls_total.fetch_add(1, Ordering::Relaxed);
    let mut counted = keyspace.requests.begin(method.name());
    let call = keyspace.calls.charge(1);
    // Other calls must not keep a client from renewing its leases.
    let has_too_many_calls = if method == Method::LeaseKeepAlive {
        keyspace.calls.is_exceeded_twice()
    } else {
        keyspace.calls.is_exceeded()
    };
    if has_too_many_calls || method != Method::LeaseKeepAlive && client.response_bytes.is_exceeded_twice() {
        counted.end(Some(Error::TooManyRequests.code()));
        return refusal(format, &Error::TooManyRequests);
    }
    if let Some(token) = head.headers.get("token").or_else(|| head.headers.get(AUTHORIZATION)) {
        client.caller = token::verify(&keyspace.settings().token_key, token.as_bytes(), token::wall_clock());
    }
    if let Caller::Certificate(user) | Caller::Token { user, .. } = &client.caller {
        counted.set_client(user);
    }
    let _short_call = (!matches!(method, Method::Lock | Method::Campaign)).then(|| keyspace.short_calls.charge(1));
    let messages = Messages::new(body, format, method, &keyspace);
    let budget = client.response_bytes.clone();
    let reply = calls::run(client, method, messages).await;
    counted.end(reply.as_ref().err().map(Error::code));
    match (reply, format) {
        (Err(error), _) => refusal(format, &error),
        (Ok(Reply::One(message)), Format::Json) => whole(
            StatusCode::OK,
            charged(&budget, as_json(method, message.responses().next().unwrap_or_default(), "", "")),
        ),
        (Ok(Reply::One(message)), Format::Grpc) => {
            streamed(format, method, budget, call, stream::iter([Ok(message)]).boxed())
        }
        (Ok(Reply::Many(messages)), _) => streamed(format, method, budget, call, messages),
    }
}

/// The stream ends with its first error.
fn streamed(
    format: Format,
    method: Method,
    budget: Budget,
    call: Charge,
    messages: BoxStream<'static, Result<Encoded, Error>>,
) -> Response<Body> {
    let frames = stream::unfold(Some((messages, budget, call)), move |state| async move {
        let (mut messages, budget, call) = state?;
        let data = |bytes| Frame::data(charged(&budget, bytes));
        let next = messages.next().await.transpose();
        let goes_on = matches!(next, Ok(Some(_)));
        let frames = match (next, format) {
            (Ok(Some(Encoded(bytes))), Format::Grpc) => vec![data(bytes)],
            // Some clients parse each chunk as one object.
            (Ok(Some(batch)), Format::Json) => {
                batch.responses().map(|response| data(as_json(method, response, "{\"result\":", "}\n"))).collect()
            }
            (ended, Format::Grpc) => vec![Frame::trailers(grpc_status(ended.err().as_ref()))],
            (Ok(None), Format::Json) => Vec::new(),
            (Err(error), Format::Json) => vec![data(format!("{}\n", json!({ "error": json::error(&error) })).into())],
        };
        Some((stream::iter(frames), goes_on.then_some((messages, budget, call))))
    });
    let mut response = Response::new(Either::Right(StreamBody::new(frames.flatten().map(Ok).boxed())));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(if format == Format::Grpc { GRPC } else { JSON }));
    response
}

fn as_json(method: Method, response: &[u8], before: &str, after: &str) -> Vec<u8> {
    let mut text = before.as_bytes().to_vec();
    calls::sized(response.len(), || json::append(&mut text, method.messages()[1], response));
    text.extend_from_slice(after.as_bytes());
    text
}

fn refusal(format: Format, error: &Error) -> Response<Body> {
    if format == Format::Grpc {
        let mut response = Response::new(Either::Left(Full::default()));
        *response.headers_mut() = grpc_status(Some(error));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        return response;
    }
    let status = match error.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    };
    whole(status, json::error(error).to_string().into())
}

fn grpc_status(error: Option<&Error>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let (code, text) = error.map_or((0, String::new()), |error| (error.code() as i32, error.to_string()));
    tonic::Status::new(code.into(), text).add_header(&mut headers).expect("tonic escapes the text");
    headers
}

/// These need no user, as in etcd.
async fn page(client: &Client, path: &str) -> Response<Body> {
    let (status, page) = match path {
        "/version" => (StatusCode::OK, json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION })),
        _ if path == "/health" || PROBES.contains(&path) => {
            let client = Client { caller: Caller::Anonymous, ..client.clone() };
            match client
                .read(|store| if store.is_full() && path == "/health" { Err(Error::NoSpace) } else { Ok(()) })
                .await
            {
                Ok(()) if path != "/health" => return Response::new(Either::Left(Full::from("ok\n"))),
                Ok(()) => (StatusCode::OK, json!({ "health": "true", "reason": "" })),
                Err(error) => {
                    (StatusCode::SERVICE_UNAVAILABLE, json!({ "health": "false", "reason": error.to_string() }))
                }
            }
        }
        _ => (
            StatusCode::NOT_FOUND,
            json!({ "code": Code::NotFound as u8, "message": "Not Found; calls are below /v3/" }),
        ),
    };
    whole(status, page.to_string().into())
}

fn whole(status: StatusCode, json: Bytes) -> Response<Body> {
    let mut response = Response::new(Either::Left(Full::new(json)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

fn charged(budget: &Budget, bytes: Vec<u8>) -> Bytes {
    Bytes::from_owner(Charged { _charge: budget.charge(bytes.len()), bytes })
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
