//! [`Client`]: sends each request once, to one endpoint.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use reqwest::header::HeaderMap;
use reqwest::{Body, Response};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

const REGION: &str = "holdfast";
const S3: &str = "s3";

#[derive(Clone)]
pub struct Client {
    /// It uses the first one.
    pub urls: Vec<String>,
    service: &'static str,
    credential: Arc<AwsCredential>,
    http: reqwest::Client,
}

pub struct Reply {
    pub status: u16,
    headers: HeaderMap,
    pub body: Bytes,
}

impl Client {
    /// `authority`: the only one that it trusts, as PEM.
    pub fn new(urls: Vec<String>, key_id: &str, secret: &str, authority: &str) -> Result<Client> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authority.as_bytes()).flatten());
        #[expect(deprecated, reason = "ring has no post-quantum key exchange; CONTRIBUTING.md says why it is used")]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        // A gateway does not read a body while it waits for memory, which may take longer than reqwest's 30 s.
        let http =
            reqwest::Client::builder().no_proxy().tcp_user_timeout(None).tls_backend_preconfigured(tls).build()?;
        Ok(Client {
            urls,
            service: S3,
            credential: Arc::new(AwsCredential { key_id: key_id.into(), secret_key: secret.into(), token: None }),
            http,
        })
    }

    /// It signs for another service of AWS, and also signs the bodies.
    pub fn for_service(self, service: &'static str) -> Client {
        Client { service, ..self }
    }

    /// A client of the endpoint with this number, counted round.
    pub fn at(&self, number: usize) -> Client {
        let mut client = self.clone();
        client.urls.rotate_left(number % self.urls.len());
        client
    }

    /// `request`: the method, and the encoded path with its query, such as `GET /bucket/key?tagging`.
    pub async fn send(&self, request: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Result<Reply> {
        let response = self.begin(request, headers, body.into()).await?;
        Ok(Reply {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            body: response.bytes().await?,
        })
    }

    pub async fn put(&self, path: &str, body: impl Into<Bytes>) -> Result<Reply> {
        self.send(&format!("PUT /{path}"), &[], body.into()).await?.success()
    }

    pub async fn get(&self, path: &str) -> Result<Bytes> {
        Ok(self.send(&format!("GET /{path}"), &[], "").await?.success()?.body)
    }

    /// Returns the number of bytes, and keeps none.
    pub async fn download(&self, path: &str) -> Result<u64> {
        let (mut response, mut bytes) =
            (self.begin(&format!("GET /{path}"), &[], "".into()).await?.error_for_status()?, 0);
        while let Some(chunk) = response.chunk().await? {
            bytes += chunk.len() as u64;
        }
        Ok(bytes)
    }

    /// A multipart upload, with eight parts at a time.
    pub async fn upload(&self, path: &str, parts: &[Bytes]) -> Result<()> {
        let id = self.send(&format!("POST /{path}?uploads"), &[], "").await?.success()?.values("UploadId").concat();
        let put_part = async |(number, part): (u32, Bytes)| {
            let etag = self.put(&format!("{path}?partNumber={number}&uploadId={id}"), part).await?.header("etag");
            anyhow::Ok(format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"))
        };
        let listed: String = stream::iter((1..).zip(parts.to_vec())).map(put_part).buffered(8).try_collect().await?;
        let list = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
        self.send(&format!("POST /{path}?uploadId={id}"), &[], list).await?.success().map(drop)
    }

    async fn begin(&self, request: &str, headers: &[(&str, &str)], body: Body) -> Result<Response> {
        let (method, target) = request.split_once(' ').context("a request has a method and a path")?;
        let builder = hyper::Request::builder().method(method).uri(format!("{}{target}", self.urls[0]));
        let signed_body = body.as_bytes().filter(|_| self.service != S3);
        let mut request = headers
            .iter()
            .fold(builder, |builder, (name, value)| builder.header(*name, *value))
            .body(HttpRequestBody::from(signed_body.unwrap_or_default().to_vec()))?;
        AwsAuthorizer::new(&self.credential, self.service, REGION)
            .with_sign_payload(signed_body.is_some())
            .try_authorize(&mut request, None)?;
        if let Some(bytes) = body.as_bytes().filter(|_| ["PUT", "POST"].contains(&method)) {
            request.headers_mut().insert("content-length", bytes.len().into());
        }
        Ok(self.http.execute(request.map(|_| body).try_into()?).await?)
    }
}

impl Reply {
    pub fn success(self) -> Result<Reply> {
        ensure!(self.status < 300, "status {}: {}", self.status, String::from_utf8_lossy(&self.body));
        Ok(self)
    }

    /// That of the error, or else `OK`.
    pub fn code(&self) -> String {
        if self.status < 300 { "OK".into() } else { self.values("Code").concat() }
    }

    pub fn header(&self, name: &str) -> String {
        self.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into()).unwrap_or_default()
    }

    /// The texts of the elements with this name, as they were sent.
    pub fn values(&self, name: &str) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.body);
        text.split(&format!("<{name}>")).skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.to_owned())).collect()
    }
}

/// A body with these bytes so many times. `ends`: otherwise its sender falls silent after them.
pub fn repeated(bytes: &Bytes, times: usize, ends: bool) -> Body {
    let frames = stream::repeat(bytes.clone()).take(times).chain(stream::pending().take(usize::from(!ends)));
    Body::wrap(StreamBody::new(frames.map(|bytes| Ok::<_, std::io::Error>(Frame::data(bytes)))))
}
