//! [`Gateway`]: receives a request, authenticates it, and runs its operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use holdfast_service_metrics::Requests;
use holdfast_service_signature::Head;
use holdfast_table_parts::Client;
use http_body_util::Full;
use hyper::body::Body;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::authentication::{Authenticator, claim_of};
use crate::context::Context;
use crate::operation::Operation;
use crate::refusal::{Code, Result};
use crate::resources::{Account, Lease, Resources, Workers};
use crate::wire::body::{Reception, drain};
use crate::wire::json::Json;

const CHECKSUM: HeaderName = HeaderName::from_static("x-amz-crc32");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
/// The text of a body exists as it came, in decoded values, and in the calls to the parts.
const BODY_COPIES: usize = 3;
/// What a request takes besides its body.
const REQUEST_BYTES: usize = 8 << 10;
/// The size of a page is known only when it has come, so the number of those under way is limited instead.
const PAGES_MAX: usize = 64;

pub struct Gateway {
    client: Arc<Client>,
    authenticator: Authenticator,
    reception: Reception,
    memory: Arc<Account>,
    workers: Workers,
    pages: Semaphore,
    requests: Requests,
    next_request_id: AtomicU64,
}

/// The body of a response, whose memory counts until the connection has sent it.
struct Unsent {
    body: Vec<u8>,
    _lease: Lease,
}

impl Gateway {
    pub fn new(client: Arc<Client>, resources: Arc<Resources>) -> Gateway {
        Gateway {
            authenticator: Authenticator::new(Arc::clone(&client)),
            client,
            reception: Reception::new(&resources),
            memory: Account::new(&resources, 1),
            workers: Workers::new(resources),
            pages: Semaphore::new(PAGES_MAX),
            requests: Requests::default(),
            next_request_id: AtomicU64::new(getrandom::u64().unwrap_or(0)),
        }
    }

    pub fn requests(&self) -> &Requests {
        &self.requests
    }

    /// Answers a request. If the future is dropped, a change may or may not be made.
    pub async fn answer<B: Body<Data = Bytes> + Unpin>(&self, request: Request<B>) -> Response<Full<Bytes>> {
        let request_id = format!("{:016X}", self.next_request_id.fetch_add(1, Ordering::Relaxed));
        let (head, mut body) = request.into_parts();
        let lease = self.memory.lease();
        let mut record = self.requests.begin("Other");
        let answer = self.run(&head, &mut body, &lease, &mut record).await;
        let code = answer.as_ref().err().map(|refusal| refusal.code);
        let reply = answer.unwrap_or_else(|refusal| {
            tracing::debug!(operation = record.method, request_id, cause = refusal.message, "refused a request");
            refusal.into_body()
        });
        record.end(code);
        lease.resize(reply.capacity());
        let status = code.map_or(StatusCode::OK, Code::status);
        let mut response = response(status, Bytes::from_owner(Unsent { body: reply, _lease: lease }));
        response.headers_mut().insert(REQUEST_ID, request_id.try_into().expect("digits are valid in a header"));
        if code == Some(Code::RequestTimeout) || !drain(&mut body).await {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn run(
        &self,
        parts: &Parts,
        body: &mut (impl Body<Data = Bytes> + Unpin),
        lease: &Lease,
        record: &mut holdfast_service_metrics::Request,
    ) -> Result<Vec<u8>> {
        let head = head_of(parts);
        let host = head.header("host")?.unwrap_or_default();
        if matches!(parts.method, Method::GET | Method::HEAD) && head.path == "/" {
            record.method = "Health";
            return Ok(format!("healthy: {host} ").into_bytes());
        }
        if parts.method != Method::POST {
            return Err(Code::NotFound.with("This is the API of DynamoDB: send requests with POST"));
        }
        let operation = Operation::of_target(head.header("x-amz-target")?.unwrap_or_default())?;
        record.method = operation.name;
        let claim = claim_of(&head)?;
        let signatory = self.authenticator.identify(&claim).await?;
        let (text, unverified_lease) = self.reception.receive(body).await?;
        let body_hash = self.workers.run(text.len(), || hex::encode(Sha256::digest(&text))).await;
        let key = self.authenticator.verify(signatory, &claim, &head, &body_hash).await?;
        record.set_client(&key.id);
        drop(unverified_lease);
        lease.charge(REQUEST_BYTES + BODY_COPIES * text.len())?;
        let context = Context {
            client: &self.client,
            caller: key.caller(),
            host,
            region: claim.scope.split('/').nth(1).unwrap_or_default(),
            lease,
            workers: &self.workers,
            pages: &self.pages,
            body_bytes: text.len(),
            cached_tables: Default::default(),
        };
        let json = context.work_on_body(|| Json::parse(&text, lease)).await?;
        let fields = json.fields()?;
        if let Some(name) = fields.text("TableName")? {
            record.set_path(format_args!("{name:.255}"));
        }
        let answer = operation.run(&context, fields).await;
        if answer.as_ref().is_err_and(|refusal| matches!(refusal.code, Code::UnrecognizedClient | Code::AccessDenied)) {
            self.authenticator.forget(&key.id);
        }
        context.work_on_body(|| drop(json)).await;
        answer
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// The answer to a request without TLS, if its store requires that.
pub fn refuse_plain_http() -> Response<Full<Bytes>> {
    let refusal = Code::AccessDenied.with("This table store requires TLS: use an endpoint that begins with https://");
    response(refusal.code.status(), refusal.into_body().into())
}

/// The API has no parameters in the URL.
fn head_of(parts: &Parts) -> Head<'_> {
    let headers = parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
    Head { method: parts.method.as_str(), path: parts.uri.path(), query: &[], headers }
}

fn response(status: StatusCode, body: Bytes) -> Response<Full<Bytes>> {
    let checksum = crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, &body);
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.0"));
    response.headers_mut().insert(CHECKSUM, checksum.into());
    response
}
