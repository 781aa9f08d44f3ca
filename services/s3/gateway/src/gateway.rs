//! [`Gateway`]: authenticates a request, admits it, and runs its operation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use holdfast_s3_data::{Client, Room};
use holdfast_s3_engine::objects::Name;
use holdfast_s3_engine::{Code, Result};
use holdfast_s3_signature::{Claim, ClaimV2, Payload, split_query};
use holdfast_service_metrics::Requests;
use holdfast_service_signature::Head;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use parking_lot::Mutex;

use crate::limits::{Limits, Resources};
use crate::operation::Operation;
use crate::request::body::Incoming;
use crate::request::{Peer, Request, Site, name_in};
use crate::response::{Answer, Body, Refusal, Response};
use crate::tenants::{Key, Tenants};
use crate::{cors, text};

const UNKNOWN_OPERATION: &str = "Other";
const PREFLIGHT: &str = "Preflight";
/// Clients choose the names, so further ones are counted together.
const IGNORED_NAMES_MAX: usize = 64;

pub struct Gateway {
    client: Client,
    tenants: Tenants,
    counts: Mutex<Counts>,
    pub requests: Requests,
}

#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// By the operation and the status.
    pub requests: BTreeMap<(&'static str, u16), u64>,
    /// Until the head of the response, by the operation.
    pub microseconds: BTreeMap<&'static str, u64>,
    pub received_bytes: u64,
    /// As announced in the heads.
    pub sent_bytes: u64,
    /// By the name of the header or parameter.
    pub ignored: BTreeMap<String, u64>,
}

/// What is known of a request so far.
#[derive(Default)]
struct Progress {
    bucket: String,
    operation: Option<&'static str>,
    key: Option<Arc<Key>>,
    /// Its tenant, and its place among the requests of that.
    admission: Option<(Arc<Limits>, Room)>,
    listing: Option<Room>,
}

/// Bytes of a response. Its request counts until the connection has sent them.
struct Unsent(Bytes, #[expect(dead_code, reason = "it is kept")] Arc<Progress>);

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Gateway {
    pub fn new(client: Client, resources: Arc<Resources>) -> Gateway {
        Gateway { client, tenants: Tenants::new(resources), counts: Mutex::default(), requests: Requests::default() }
    }

    pub fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    pub async fn answer(
        &self,
        site: &Site,
        peer: Peer,
        request: hyper::Request<hyper::body::Incoming>,
    ) -> hyper::Response<Body> {
        let began = Instant::now();
        let request_id = format!("{:016X}", getrandom::u64().unwrap_or(0));
        let (head, body) = request.into_parts();
        let is_held_back =
            head.headers.get("expect").is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let mut body = Incoming::new(body, is_held_back);
        let mut progress = Progress::default();
        let mut counted = self.requests.begin(UNKNOWN_OPERATION);
        let answer = self.run(site, peer, &head, &mut body, &mut progress, &mut counted).await;
        counted.end(answer.as_ref().err().map(|Refusal(error, _)| error.code));
        let mut response = answer.unwrap_or_else(|refusal| {
            self.note_refusal(&refusal, &progress, &request_id);
            Response::of_refusal(refusal, &request_id)
        });
        if head.method != Method::OPTIONS && progress.admission.is_some() {
            response = cors::with_headers(&self.client, &progress.bucket, &head, response).await;
        }
        if !body.drain().await {
            response = response.header("connection", "close");
        }
        let mut response =
            response.header("x-amz-request-id", request_id).header("date", text::http_time(text::now())).0;
        self.count(progress.operation.unwrap_or(UNKNOWN_OPERATION), began, body.received_bytes, &response);
        let progress = Arc::new(progress);
        let keep = move |bytes| Bytes::from_owner(Unsent(bytes, Arc::clone(&progress)));
        // The mapped body no longer knows its length.
        let length = response.body().size_hint().exact().filter(|length| *length > 0);
        if let Some(length) = length {
            response.headers_mut().insert("content-length", length.into());
        }
        if response.body().is_end_stream() {
            return response;
        }
        response.map(|body| body.map_frame(move |frame| frame.map_data(&keep)).boxed_unsync())
    }

    async fn run(
        &self,
        site: &Site,
        peer: Peer,
        head: &Parts,
        body: &mut Incoming,
        progress: &mut Progress,
        counted: &mut holdfast_service_metrics::Request,
    ) -> Answer {
        let bucket_of_host = site.bucket_of_host(&head.headers);
        let name = name_in(head.uri.path(), bucket_of_host.as_deref())?;
        let query = split_query(head.uri.query().unwrap_or_default())?;
        counted.set_path(format_args!("{}/{}", name.bucket, name.key));
        progress.bucket.clone_from(&name.bucket);
        if head.method != Method::OPTIONS {
            let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
            let signed = Head { method: head.method.as_str(), path: head.uri.path(), query: &query, headers };
            progress.key = self.authenticate(&signed, bucket_of_host.as_deref(), body).await?;
        }
        let limits = if let Some(key) = &progress.key {
            counted.set_client(&key.id);
            Arc::clone(&key.limits)
        } else {
            match self.tenants.strangers_of(&self.client, &name.bucket).await? {
                None if is_health_check_of_minio(&head.method, &name) => return Ok(Response::ok()),
                limits => limits.unwrap_or_else(|| Arc::clone(&self.tenants.nobody)),
            }
        };
        progress.admission = Some((Arc::clone(&limits), limits.admit()?));
        if head.method == Method::OPTIONS {
            progress.operation = Some(PREFLIGHT);
            counted.method = PREFLIGHT;
            return cors::preflight(&self.client, &name.bucket, head).await;
        }
        let mut request = Request {
            client: &self.client,
            tenants: &self.tenants,
            site,
            peer,
            limits,
            key: progress.key.clone(),
            method: head.method.clone(),
            name,
            query,
            headers: head.headers.clone(),
            facts: Vec::new(),
            ignored: Vec::new(),
            body,
        };
        request.move_headers_out_of_query()?;
        let operation = Operation::of(&mut request)?;
        progress.operation = Some(operation.name());
        counted.method = operation.name();
        request.note_facts();
        let answer = operation.run(&mut request).await;
        self.count_ignored(&request.ignored);
        // A form has its signature in its body.
        if let Some(key) = request.key.filter(|_| progress.key.is_none()) {
            counted.set_client(&key.id);
            progress.key = Some(key);
        }
        let response = answer?;
        let listed_bytes = response.0.body().size_hint().exact().filter(|_| head.method == Method::GET);
        progress.listing = listed_bytes.map(|bytes| request.limits.listings.try_take(bytes as usize)).transpose()?;
        Ok(response)
    }

    /// `None`: its head has no signature.
    async fn authenticate(
        &self,
        head: &Head<'_>,
        bucket_of_host: Option<&str>,
        body: &mut Incoming,
    ) -> Result<Option<Arc<Key>>> {
        let now = text::now();
        if let Some(claim) = ClaimV2::of(head, now)? {
            let verify = |secret: &_| claim.verify(head, bucket_of_host, secret);
            let (key, payload) = self.tenants.authenticate(&self.client, &claim.key_id, verify).await?;
            body.protect(payload, None);
            return Ok(Some(key));
        }
        let Some(claim) = Claim::of(head, now)? else {
            // Over TLS, the SDKs send chunks with a checksum also without a signature.
            if head.headers.contains(&("x-amz-content-sha256", b"STREAMING-UNSIGNED-PAYLOAD-TRAILER")) {
                body.protect(Payload::Chunked { is_signed: false }, None);
            }
            return Ok(None);
        };
        let (key, signer) =
            self.tenants.authenticate(&self.client, claim.key_id(), |secret| claim.verify(head, secret)).await?;
        body.protect(claim.payload()?, Some(signer));
        Ok(Some(key))
    }

    fn count_ignored(&self, names: &[String]) {
        for name in names {
            let ignored = &mut self.counts.lock().ignored;
            let is_word = name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let is_named = is_word && (ignored.len() < IGNORED_NAMES_MAX || ignored.contains_key(name));
            *ignored.entry(if is_named { name.clone() } else { "other".into() }).or_default() += 1;
        }
    }

    fn note_refusal(&self, Refusal(error, _): &Refusal, progress: &Progress, request_id: &str) {
        let Progress { operation, bucket, key, .. } = progress;
        match (error.code, key) {
            (Code::InvalidAccessKeyId, Some(key)) => self.tenants.forget_key(&key.id),
            (Code::InternalError, _) => tracing::error!(operation, bucket, request_id, "a request has failed: {error}"),
            _ => tracing::debug!(operation, bucket, request_id, "refused a request: {error}"),
        }
    }

    fn count(&self, operation: &'static str, began: Instant, received_bytes: u64, response: &hyper::Response<Body>) {
        let announced = response.headers().get("content-length").filter(|_| operation == "GetObject");
        let announced = announced.and_then(|length| length.to_str().ok()?.parse().ok());
        let mut counts = self.counts.lock();
        *counts.requests.entry((operation, response.status().as_u16())).or_default() += 1;
        *counts.microseconds.entry(operation).or_default() += began.elapsed().as_micros() as u64;
        counts.received_bytes += received_bytes;
        counts.sent_bytes += announced.unwrap_or_else(|| response.body().size_hint().lower());
    }
}

/// Scripts and `mc ready` wait for these before they begin.
fn is_health_check_of_minio(method: &Method, name: &Name) -> bool {
    let is_check =
        ["health/live", "health/ready", "health/cluster", "health/cluster/read"].contains(&name.key.as_str());
    matches!(*method, Method::GET | Method::HEAD) && name.bucket == "minio" && is_check
}
