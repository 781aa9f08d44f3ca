//! One request of HTTP: a call in gRPC or in JSON, or one of etcd's pages.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use holdfast_wire_etcd::{Code, Error, Method, VERSION};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response, StatusCode};
use serde_json::json;
use tokio::time::Instant;

use crate::budget::{Charge, Priority, ROOM_CHECKED_EVERY, SHORT_BYTES_MAX, guarded};
use crate::call::{Call, Operation, Origin};
use crate::client::REQUEST_WITHIN;
use crate::messages::{Format, Messages, RequestBody};
use crate::protobuf::{count_nested, sized, split_batch};
use crate::relay::{self, Batches, Responses};
use crate::session::{Session, UNREAD_BYTES_MIN};
use crate::{json, token};

/// What a message takes beside its bytes: as text, and while it becomes text.
const JSON_MESSAGE_BYTES: usize = 120;
const DECODED_MESSAGE_BYTES: usize = 800;
/// What a response takes beside its bytes until it is sent.
const QUEUED_FRAME_BYTES: usize = 512;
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

pub(crate) type Body = Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, !>>>>;

/// Turns the batches of one call into its body.
struct Responder {
    session: Arc<Session>,
    format: Format,
    method: Method,
    _charge: Charge,
}

pub(crate) async fn answer(session: Arc<Session>, request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let is_grpc = is_grpc(&head.headers);
    let format = if is_grpc { Format::Grpc } else { Format::Json };
    let path = head.uri.path();
    let method = match if is_grpc { Method::of_grpc_path(path) } else { Method::of_gateway_path(path) } {
        Some(method) if head.method == hyper::Method::POST => method,
        Some(_) => return refusal(format, &Error::Unsupported("a call has to be a POST")),
        None if is_grpc => return refusal(format, &Error::Unsupported("etcd's API has no such method")),
        None => return page(&session, path).await,
    };
    let mut origin = Origin { memory: session.memory_for(method).clone(), ..session.origin.clone() };
    if let Some(token) = head.headers.get("token").or_else(|| head.headers.get(AUTHORIZATION)) {
        origin.caller = token::verify(&session.settings.token_key, token.as_bytes(), token::wall_clock());
    }
    drop(head);
    let responding = async {
        let _charge = session.charge_call(method)?;
        let responses = relay::run(&session, origin, method, Messages::new(body, format, method, &session)).await?;
        Responder { session, format, method, _charge }.respond(responses).await
    };
    responding.await.unwrap_or_else(|error| refusal(format, &error))
}

impl Responder {
    async fn respond(self, responses: Responses) -> Result<Response<Body>, Error> {
        let content_type = if self.format == Format::Grpc { GRPC } else { JSON };
        let frames = match responses {
            Responses::One(batch) if self.format == Format::Json => {
                let response = split_batch(batch).next().unwrap_or_default();
                return Ok(whole(StatusCode::OK, self.as_json(response, "", "").await?));
            }
            Responses::One(batch) => {
                stream::iter([Frame::data(self.unread(batch)), Frame::trailers(grpc_status(None))]).map(Ok).boxed()
            }
            Responses::Many(batches) => {
                let steps = stream::unfold(Some((self, batches)), |state| async {
                    let (responder, mut batches) = state?;
                    Some(match responder.next_frames(&mut batches).await {
                        Ok(Some(frames)) => (frames, Some((responder, batches))),
                        ended => (responder.last_frame(ended.err()).into_iter().collect(), None),
                    })
                });
                steps.flat_map(stream::iter).map(Ok).boxed()
            }
        };
        let mut response = Response::new(Either::Right(StreamBody::new(frames)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        Ok(response)
    }

    async fn next_frames(&self, batches: &mut Batches) -> Result<Option<Vec<Frame<Bytes>>>, Error> {
        // Short responses are never refused, so they would pile up.
        let memory = self.session.memory_for(self.method);
        while self.session.unread_bytes.get() > UNREAD_BYTES_MIN && !memory.has_room(0, Priority::LongResponse) {
            tokio::time::sleep(ROOM_CHECKED_EVERY).await;
        }
        let Some(batch) = batches.next().await.transpose()? else { return Ok(None) };
        let mut frames = Vec::new();
        if self.format == Format::Json {
            // Some clients parse each chunk as one object.
            for response in split_batch(batch) {
                frames.push(Frame::data(self.as_json(response, "{\"result\":", "}\n").await?));
            }
        } else if !batch.is_empty() {
            frames.push(Frame::data(self.unread(batch)));
        }
        Ok(Some(frames))
    }

    fn last_frame(&self, error: Option<Error>) -> Option<Frame<Bytes>> {
        // Clients open a stream again only after this code.
        let error = error.map(|error| match error {
            Error::NoMemory => Error::Relayed { code: Code::Unavailable, text: error.to_string() },
            error => error,
        });
        Some(match self.format {
            Format::Grpc => Frame::trailers(grpc_status(error.as_ref())),
            Format::Json => Frame::data(format!("{}\n", json!({ "error": json::error(&error?) })).into()),
        })
    }

    async fn as_json(&self, response: Bytes, before: &str, after: &str) -> Result<Bytes, Error> {
        let name = self.method.messages()[1];
        let messages = 2 + count_nested(name, &response);
        let text_bytes = response.len() * 4 / 3 + messages * JSON_MESSAGE_BYTES;
        let needed_bytes = text_bytes + messages * DECODED_MESSAGE_BYTES;
        let memory = self.session.memory_for(self.method);
        let mut charge = memory.charge(0);
        if response.len() > SHORT_BYTES_MAX && charge.try_set(needed_bytes, Priority::High).is_err() {
            let room = memory.wait_for_room(needed_bytes, Priority::High, Instant::now() + REQUEST_WITHIN);
            charge = room.await.map_err(|_| Error::ResponseLost)?;
        }
        let mut text = Vec::with_capacity(text_bytes);
        text.extend_from_slice(before.as_bytes());
        sized(response.len(), || json::append(&mut text, name, response));
        text.extend_from_slice(after.as_bytes());
        charge.set(text.capacity());
        Ok(self.unread(guarded(text, charge)))
    }

    /// They count until the connection has sent them.
    fn unread(&self, bytes: Bytes) -> Bytes {
        let unread = self.session.unread_bytes.add(bytes.len());
        guarded(bytes, (unread, self.session.memory_for(self.method).charge(QUEUED_FRAME_BYTES)))
    }
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(GRPC.as_bytes()))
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
async fn page(session: &Session, path: &str) -> Response<Body> {
    let (status, page) = match path {
        "/version" => (StatusCode::OK, json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION })),
        _ if path == "/health" || PROBES.contains(&path) => {
            let operation = if path == "/health" { Operation::Health } else { Operation::Readiness };
            match relay::begin(session, &Call::new(session.origin.clone(), operation, Ok(Bytes::new()))).await.map(drop)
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
