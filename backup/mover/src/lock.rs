//! S3 Object Lock: the server refuses to delete a version of an object before a date.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, SecondsFormat, Utc};
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::{HttpClient, HttpRequest};
use object_store::path::Path;
use object_store::signer::Signer as _;
use reqwest::{Method, StatusCode};

/// Locks are extended once a day. They last this much longer than requested, so that one extension may fail.
const SPARE_DAYS: i64 = 2;
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    pub mode: LockMode,
    /// How long an object stays locked after the last backup that needs it was deleted.
    pub days: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Users with a special permission can delete the object.
    Governance,
    /// Nobody can.
    Compliance,
}

/// Sends the requests that the library has no function for.
#[derive(Clone)]
pub(crate) struct Locker {
    pub(crate) bucket: AmazonS3,
    pub(crate) http: HttpClient,
    pub(crate) prefix: Path,
    pub(crate) region: String,
}

impl Lock {
    /// The end of a lock that is set now. It is a midnight, so that all requests of one day agree.
    pub(crate) fn until(self, unix_ms: u64) -> DateTime<Utc> {
        let day = unix_ms.cast_signed() / DAY_MS + 1 + i64::from(self.days) + SPARE_DAYS;
        DateTime::from_timestamp_millis(day * DAY_MS).unwrap_or(DateTime::<Utc>::MAX_UTC)
    }
}

impl Locker {
    /// Locks the object until then, unless it is locked for longer or does not exist.
    pub(crate) async fn extend(&self, key: &str, mode: LockMode, until: DateTime<Utc>) -> object_store::Result<()> {
        let mode = if mode == LockMode::Governance { "GOVERNANCE" } else { "COMPLIANCE" };
        let date = until.to_rfc3339_opts(SecondsFormat::Secs, true);
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{date}</RetainUntilDate></Retention>"
        );
        let (status, answer) = self.request(Method::PUT, key, body).await?;
        if status.is_success() || answer.contains("NoSuchKey") {
            return Ok(());
        }
        let cause = format!("{status}: {answer:.300}");
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(passing(cause));
        }
        // A server refuses to shorten a lock.
        let (_, present) = self.request(Method::GET, key, String::new()).await?;
        let present = present.split("RetainUntilDate>").nth(1).and_then(|rest| rest.split('<').next());
        if present.and_then(|date| DateTime::parse_from_rfc3339(date).ok()).is_some_and(|date| date >= until) {
            return Ok(());
        }
        let remedy = "the bucket needs Object Lock, and the credentials s3:PutObjectRetention";
        Err(object_store::Error::NotSupported { source: format!("{remedy}: {cause}").into() })
    }

    async fn request(&self, method: Method, key: &str, body: String) -> object_store::Result<(StatusCode, String)> {
        // Only a signed address reveals how the library addresses the bucket.
        let path: Path = self.prefix.parts().chain(Path::from(key).parts()).collect();
        let mut url = self.bucket.signed_url(method.clone(), &path, std::time::Duration::from_secs(1)).await?;
        url.set_query(Some("retention="));
        let digest = STANDARD.encode(Md5::digest(&body)).parse().map_err(passing)?;
        let mut request = HttpRequest::new(body.into());
        (*request.method_mut(), *request.uri_mut()) = (method, url.as_str().parse().map_err(passing)?);
        request.headers_mut().insert("content-md5", digest);
        let credential = self.bucket.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let answer = self.http.execute(request).await.map_err(passing)?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(passing)?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}

/// An error after which the request is repeated.
fn passing(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: cause.into() }
}
