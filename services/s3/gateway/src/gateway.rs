//! [`Gateway`]: authenticates a request, admits it, and runs its operation.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use holdfast_s3_data::{Client, Room};
use holdfast_s3_engine::access::{Caller, GetSecret};
use holdfast_s3_engine::objects::Name;
use holdfast_s3_engine::{Code, Result};
use holdfast_s3_signature::{Claim, Head, Secret, split_query};
use holdfast_service_metrics::Requests;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{Limits, REQUESTS_OF_KEY_MAX, Resources, admit};
use crate::operation::Operation;
use crate::request::body::Incoming;
use crate::request::{Request, Site, name_in};
use crate::response::{Answer, Body, Refusal, Response};
use crate::{cors, text};

const KEY_ID_BYTES_MAX: usize = 128;
const UNKNOWN_OPERATION: &str = "Other";
const PREFLIGHT: &str = "Preflight";

pub struct Gateway {
    client: Client,
    resources: Arc<Resources>,
    /// By their identifiers, with their secrets, which never change. The index checks in each call that a key still exists.
    keys: Mutex<HashMap<String, Arc<(Secret, Limits)>>>,
    anonymous: Arc<(Secret, Limits)>,
    /// Requests that wait for the secret of their key.
    lookups: Arc<Semaphore>,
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
}

/// What is known of a request so far.
#[derive(Default)]
struct Progress {
    bucket: String,
    operation: Option<&'static str>,
    key_id: Option<String>,
    permits: Vec<OwnedSemaphorePermit>,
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
        Gateway {
            client,
            keys: Mutex::default(),
            anonymous: Arc::new((Secret::default(), resources.limits())),
            resources,
            lookups: Arc::new(Semaphore::new(REQUESTS_OF_KEY_MAX)),
            counts: Mutex::default(),
            requests: Requests::default(),
        }
    }

    pub fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    pub async fn answer(&self, site: &Site, request: hyper::Request<hyper::body::Incoming>) -> hyper::Response<Body> {
        let began = Instant::now();
        let request_id = format!("{:016X}", getrandom::u64().unwrap_or(0));
        let (head, body) = request.into_parts();
        let is_held_back =
            head.headers.get("expect").is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let mut body = Incoming::new(body, is_held_back);
        let mut progress = Progress::default();
        let mut counted = self.requests.begin(UNKNOWN_OPERATION);
        let answer = self.run(site, &head, &mut body, &mut progress, &mut counted).await;
        counted.end(answer.as_ref().err().map(|Refusal(error, _)| error.code));
        let mut response = answer.unwrap_or_else(|refusal| {
            self.note_refusal(&refusal, &progress, &request_id);
            Response::of_refusal(refusal, &request_id)
        });
        if head.method != Method::OPTIONS && !progress.permits.is_empty() {
            response = cors::with_headers(&self.client, &progress.bucket, &head, response).await;
        }
        if !body.drain().await {
            response = response.header("connection", "close");
        }
        let mut response = response.header("x-amz-request-id", request_id).0;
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
        head: &Parts,
        body: &mut Incoming,
        progress: &mut Progress,
        counted: &mut holdfast_service_metrics::Request,
    ) -> Answer {
        let name = name_of(head, site)?;
        let query = split_query(head.uri.query().unwrap_or_default())?;
        counted.set_path(format_args!("{}/{}", name.bucket, name.key));
        progress.bucket.clone_from(&name.bucket);
        let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        let signed = Head { method: head.method.as_str(), path: head.uri.path(), query: &query, headers };
        let claim = if head.method == Method::OPTIONS { None } else { Claim::of(&signed, text::now())? };
        let mut caller = Caller::Anonymous;
        let mut key = Arc::clone(&self.anonymous);
        if let Some(claim) = claim {
            key = self.key(&claim.key_id).await?;
            body.protect(claim.payload()?, claim.verify(&signed, &key.0)?);
            counted.set_client(&claim.key_id);
            progress.key_id = Some(claim.key_id.clone());
            caller = Caller::Key(claim.key_id);
        }
        progress.permits = vec![admit(&key.1.requests)?, admit(&self.resources.requests)?];
        if head.method == Method::OPTIONS {
            progress.operation = Some(PREFLIGHT);
            counted.method = PREFLIGHT;
            return cors::preflight(&self.client, &name.bucket, head).await;
        }
        let method = head.method.clone();
        let headers = head.headers.clone();
        let mut request =
            Request { client: &self.client, site, limits: &key.1, caller, method, name, query, headers, body };
        request.move_headers_out_of_query()?;
        let operation = Operation::of(&request)?;
        progress.operation = Some(operation.name());
        counted.method = operation.name();
        let response = operation.run(&mut request).await?;
        let listed_bytes = response.0.body().size_hint().exact().filter(|_| head.method == Method::GET);
        progress.listing = listed_bytes.map(|bytes| key.1.listings.try_take(bytes as usize)).transpose()?;
        Ok(response)
    }

    async fn key(&self, id: &str) -> Result<Arc<(Secret, Limits)>> {
        if let Some(key) = self.keys.lock().get(id) {
            return Ok(Arc::clone(key));
        }
        Code::InvalidAccessKeyId.unless(id.len() <= KEY_ID_BYTES_MAX, "the store has no such access key")?;
        let _turn = admit(&self.lookups)?;
        let secret = self.client.ask(&Caller::Server, GetSecret { id: id.to_owned() }).await?;
        Ok(Arc::clone(
            self.keys
                .lock()
                .entry(id.to_owned())
                .or_insert_with(|| Arc::new((Secret::new(secret), self.resources.limits()))),
        ))
    }

    fn note_refusal(&self, Refusal(error, _): &Refusal, progress: &Progress, request_id: &str) {
        let (operation, bucket) = (progress.operation, &progress.bucket);
        match (error.code, &progress.key_id) {
            (Code::InvalidAccessKeyId, Some(id)) => drop(self.keys.lock().remove(id)),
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

fn name_of(head: &Parts, Site { domain, host_names, .. }: &Site) -> Result<Name> {
    let host = head.headers.get("host").and_then(|host| host.to_str().ok()).filter(|_| !domain.is_empty());
    let host = host.unwrap_or_default().split(':').next().unwrap_or_default().to_ascii_lowercase();
    let bucket = host.strip_suffix(domain).and_then(|bucket| bucket.strip_suffix('.'));
    name_in(head.uri.path(), bucket.filter(|_| !host_names.iter().any(|own| own.eq_ignore_ascii_case(&host))))
}
