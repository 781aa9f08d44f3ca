//! S3 Object Lock: the server keeps versions of objects, and refuses to delete one before a date.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, SecondsFormat, Utc};
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::{HttpClient, HttpRequest};
use object_store::path::Path;
use object_store::signer::Signer as _;
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;

/// Locks are extended once a day. They last this much longer than requested, so that one extension may fail.
const SPARE_DAYS: i64 = 2;
pub(crate) const DAY_MS: i64 = 86_400_000;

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

/// A version of an object, or a delete marker.
#[derive(Debug)]
pub(crate) struct Version {
    /// Without the prefix of the store.
    pub(crate) key: String,
    pub(crate) id: String,
    /// Equal for versions with equal content.
    pub(crate) tag: String,
    pub(crate) unix_ms: u64,
    pub(crate) is_marker: bool,
    pub(crate) is_latest: bool,
}

/// Where a listing of versions continues: a key and a version.
pub(crate) type ListingMarker = (String, String);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    mode: String,
    retain_until_date: DateTime<Utc>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct VersionPage {
    version: Vec<ListedVersion>,
    delete_marker: Vec<ListedVersion>,
    is_truncated: bool,
    next_key_marker: String,
    next_version_id_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedVersion {
    key: String,
    version_id: String,
    #[serde(default)]
    e_tag: String,
    last_modified: DateTime<Utc>,
    #[serde(default)]
    is_latest: bool,
}

impl Lock {
    /// The end of a lock that is set now. It is a midnight, so that all requests of one day agree.
    pub(crate) fn until(self, unix_ms: u64) -> DateTime<Utc> {
        let day = unix_ms.cast_signed() / DAY_MS + 1 + i64::from(self.days) + SPARE_DAYS;
        DateTime::from_timestamp_millis(day * DAY_MS).unwrap_or(DateTime::<Utc>::MAX_UTC)
    }
}

impl Locker {
    /// Locks the object until then, unless it is locked for longer or does not exist. Returns the mode that it has.
    pub(crate) async fn extend(
        &self,
        key: &str,
        mode: LockMode,
        until: DateTime<Utc>,
    ) -> object_store::Result<LockMode> {
        let Some(mut refusal) = self.set(key, mode, until).await? else { return Ok(mode) };
        // A server refuses to shorten a lock, and to change its mode.
        match self.present(key).await? {
            Some((present, date)) if date >= until => return Ok(present),
            Some((present, _)) if present != mode => match self.set(key, present, until).await? {
                Some(again) => refusal = again,
                None => return Ok(present),
            },
            _ => {}
        }
        Err(refused("the bucket needs Object Lock, and the credentials s3:PutObjectRetention", &refusal))
    }

    /// The lock that the object has.
    pub(crate) async fn present(&self, key: &str) -> object_store::Result<Option<(LockMode, DateTime<Utc>)>> {
        let (_, answer) = self.request(Method::GET, self.url(key, "retention", "").await?, String::new()).await?;
        Ok(quick_xml::de::from_str::<Retention>(&answer).ok().map(|lock| {
            (
                if lock.mode == "GOVERNANCE" { LockMode::Governance } else { LockMode::Compliance },
                lock.retain_until_date,
            )
        }))
    }

    /// One page of the versions in the store, and where the next one begins.
    pub(crate) async fn versions(
        &self,
        after: Option<&ListingMarker>,
    ) -> object_store::Result<(Vec<Version>, Option<ListingMarker>)> {
        let prefix: String = self.prefix.parts().map(|part| format!("{}/", part.as_ref())).collect();
        let mut query = vec![("prefix", prefix.as_str()), ("versions", "")];
        query.extend(after.iter().flat_map(|(key, id)| [("key-marker", key.as_str()), ("version-id-marker", id)]));
        let (status, answer) =
            self.request(Method::GET, self.address(&Path::default(), &query).await?, String::new()).await?;
        if !status.is_success() {
            return Err(refused("the credentials need s3:ListBucketVersions", &format!("{status}: {answer:.300}")));
        }
        let page: VersionPage = quick_xml::de::from_str(&answer).map_err(passing)?;
        let kinds = [(page.version, false), (page.delete_marker, true)];
        let listed = kinds.into_iter().flat_map(|(all, is_marker)| all.into_iter().map(move |one| (one, is_marker)));
        let versions = listed.filter_map(|(listed, is_marker)| {
            let ListedVersion { key, version_id: id, e_tag: tag, last_modified, is_latest } = listed;
            let unix_ms = last_modified.timestamp_millis().unsigned_abs();
            Some(Version { key: key.strip_prefix(&prefix)?.to_owned(), id, tag, unix_ms, is_marker, is_latest })
        });
        Ok((versions.collect(), page.is_truncated.then_some((page.next_key_marker, page.next_version_id_marker))))
    }

    pub(crate) async fn delete_version(&self, key: &str, id: &str) -> object_store::Result<()> {
        let (status, answer) =
            self.request(Method::DELETE, self.url(key, "versionId", id).await?, String::new()).await?;
        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok(());
        }
        Err(refused("the credentials need s3:DeleteObjectVersion", &format!("{status}: {answer:.300}")))
    }

    /// Returns the refusal of the server, if there is one.
    async fn set(&self, key: &str, mode: LockMode, until: DateTime<Utc>) -> object_store::Result<Option<String>> {
        let mode = if mode == LockMode::Governance { "GOVERNANCE" } else { "COMPLIANCE" };
        let date = until.to_rfc3339_opts(SecondsFormat::Secs, true);
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{date}</RetainUntilDate></Retention>"
        );
        let (status, answer) = self.request(Method::PUT, self.url(key, "retention", "").await?, body).await?;
        // An object behind a delete marker gets the second answer. A check reports it as missing.
        let is_absent = answer.contains("NoSuchKey") || status == StatusCode::METHOD_NOT_ALLOWED;
        Ok((!status.is_success() && !is_absent).then(|| format!("{status}: {answer:.300}")))
    }

    async fn url(&self, key: &str, parameter: &str, value: &str) -> object_store::Result<Url> {
        self.address(&self.prefix.parts().chain(Path::from(key).parts()).collect(), &[(parameter, value)]).await
    }

    async fn address(&self, path: &Path, query: &[(&str, &str)]) -> object_store::Result<Url> {
        // Only a signed address reveals how the library addresses the bucket.
        let mut url = self.bucket.signed_url(Method::GET, path, std::time::Duration::from_secs(1)).await?;
        url.query_pairs_mut().clear().extend_pairs(query);
        Ok(url)
    }

    /// An answer that may pass is an error.
    async fn request(&self, method: Method, url: Url, body: String) -> object_store::Result<(StatusCode, String)> {
        let digest = STANDARD.encode(Md5::digest(&body)).parse().map_err(passing)?;
        let mut request = HttpRequest::new(body.into());
        (*request.method_mut(), *request.uri_mut()) = (method, url.as_str().parse().map_err(passing)?);
        request.headers_mut().insert("content-md5", digest);
        let credential = self.bucket.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let answer = self.http.execute(request).await.map_err(passing)?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(passing)?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED || status == StatusCode::TOO_MANY_REQUESTS
        {
            return Err(passing(format!("{status}: {body:.300}")));
        }
        Ok((status, body))
    }
}

fn refused(remedy: &str, answer: &str) -> object_store::Error {
    object_store::Error::NotSupported { source: format!("{remedy}: {answer}").into() }
}

/// An error after which the request is repeated.
fn passing(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: cause.into() }
}
