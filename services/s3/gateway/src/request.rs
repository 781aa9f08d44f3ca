//! [`Request`]: one request whose signature is verified.

pub mod body;
mod facts;
mod query;

use std::net::IpAddr;
use std::sync::Arc;

use holdfast_s3_data::Client;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::buckets::GetBucket;
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::Name;
use holdfast_s3_engine::origin::{Circumstances, Facts, Origin};
use holdfast_s3_engine::settings::PublicAccess;
use holdfast_s3_engine::uploads::no_upload;
use holdfast_s3_engine::versions::{Id, VersionId};
use holdfast_s3_engine::{Action, Call, Code, Error, Result};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

use crate::limits::Limits;
use crate::request::body::Incoming;
use crate::tenants::{Key, Tenants};
use crate::text;

const KEY_BYTES_MAX: usize = 1024;
/// An operation asks for some thirty headers that are mostly absent. Comparing so few names is faster than parsing and hashing one.
const SEARCHED_HEADERS_MAX: usize = 24;

/// What a gateway has to know of the settings of its store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// Empty: none.
    pub domain: String,
    /// Those of the store itself. They name no bucket, also if they are in the domain.
    pub host_names: Vec<String>,
    pub is_encrypted: bool,
    /// Otherwise the holder of its index may have an earlier version, which would ignore what it does not know.
    pub has_format_2: bool,
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub struct Peer {
    pub address: IpAddr,
    /// Such as `1.3`.
    pub tls_version: Option<&'static str>,
}

pub struct Request<'a> {
    pub client: &'a Client,
    pub tenants: &'a Tenants,
    pub site: &'a Site,
    pub peer: Peer,
    pub limits: Arc<Limits>,
    /// The one that has signed it.
    pub key: Option<Arc<Key>>,
    pub method: Method,
    /// The key, or both, may be empty.
    pub name: Name,
    pub query: Vec<(String, String)>,
    pub headers: HeaderMap,
    pub facts: Facts,
    /// The names of its headers and parameters that have no effect.
    pub ignored: Vec<String>,
    pub body: &'a mut Incoming,
}

impl Site {
    pub(crate) fn bucket_of_host(&self, headers: &HeaderMap) -> Option<String> {
        let host = headers.get("host").filter(|_| !self.domain.is_empty())?.to_str().ok()?;
        let host = host.split(':').next()?.to_ascii_lowercase();
        if self.host_names.iter().any(|own| own.eq_ignore_ascii_case(&host)) {
            return None;
        }
        Some(host.strip_suffix(&self.domain)?.strip_suffix('.')?.to_owned())
    }
}

impl Request<'_> {
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn parsed_parameter<T>(&self, name: &str, parse: impl FnOnce(&str, &str) -> Result<T>) -> Result<Option<T>> {
        self.parameter(name).map(|text| parse(name, text)).transpose()
    }

    pub fn has_header(&self, name: &str) -> bool {
        if self.headers.keys_len() > SEARCHED_HEADERS_MAX {
            return self.headers.contains_key(name);
        }
        self.headers.keys().any(|known| known.as_str() == name)
    }

    /// The values of a repeated header are joined by commas.
    pub fn header(&self, name: &str) -> Result<Option<String>> {
        if !self.has_header(name) {
            return Ok(None);
        }
        let values: Vec<_> = self.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        let joined = (!values.is_empty()).then(|| String::from_utf8(values.join(&b',')));
        joined.transpose().map_err(|_| Code::InvalidArgument.with(format!("the header {name:.80} is not UTF-8")))
    }

    pub fn parsed_header<T>(&self, name: &str, parse: impl FnOnce(&str, &str) -> Result<T>) -> Result<Option<T>> {
        self.header(name)?.map(|text| parse(name, &text)).transpose()
    }

    pub fn flag(&self, name: &str) -> Result<bool> {
        Ok(self.parsed_header(name, text::boolean)? == Some(true))
    }

    pub fn version(&self) -> Result<Option<VersionId>> {
        self.parsed_parameter("versionId", version_id)
    }

    pub fn upload(&self) -> Result<Id> {
        self.parameter("uploadId").and_then(|id| id.parse().ok()).ok_or_else(no_upload)
    }

    /// `prefix`: what the names of the headers have before `if-`. A time that is not valid is ignored, as HTTP demands.
    pub fn conditions(&self, prefix: &str) -> Result<Conditions> {
        let header =
            |name: &str| if prefix.is_empty() { self.header(name) } else { self.header(&format!("{prefix}{name}")) };
        let time = |name| Ok::<_, Error>(header(name)?.as_deref().and_then(text::parse_time));
        Ok(Conditions {
            if_match: header("if-match")?,
            if_none_match: header("if-none-match")?,
            if_modified_since: time("if-modified-since")?,
            if_unmodified_since: time("if-unmodified-since")?,
            if_modified_at: self.parsed_header("x-amz-if-match-last-modified-time", text::time)?,
            if_size: self.parsed_header("x-amz-if-match-size", text::number)?,
        })
    }

    pub fn bucket(&self) -> String {
        self.name.bucket.clone()
    }

    /// As the client reaches it, also through a proxy that ends TLS.
    pub fn url_of_bucket(&self) -> Result<String> {
        let is_forwarded_with_tls = self.header("x-forwarded-proto")?.is_some_and(|scheme| scheme.starts_with("https"));
        let scheme = if self.peer.tls_version.is_some() || is_forwarded_with_tls { "https" } else { "http" };
        let url = format!("{scheme}://{}", self.header("host")?.unwrap_or_default());
        Ok(if self.site.bucket_of_host(&self.headers).is_some() { url } else { format!("{url}/{}", self.name.bucket) })
    }

    pub fn origin(&self) -> Origin {
        let secret_hash = self.key.as_ref().map_or(0, |key| key.secret_hash);
        Origin {
            caller: self.key.as_ref().map_or(Caller::Anonymous, |key| Caller::Key(key.id.clone())),
            circumstances: Some(Circumstances { secret_hash, facts: self.facts.clone() }),
        }
    }

    pub fn ask<C: Call>(&self, call: C) -> impl Future<Output = Result<C::Answer>> {
        self.client.ask(self.origin(), call)
    }

    pub async fn change<C: Call>(&self, call: C) -> Result<C::Answer> {
        self.refuse_strangers().await?;
        self.client.change(self.origin(), call).await
    }

    /// Unless the bucket may let everybody write. The index would refuse them too, but only after they have taken memory and space.
    pub async fn refuse_strangers(&self) -> Result<()> {
        if self.key.is_some() {
            return Ok(());
        }
        match self.client.ask(&Caller::Server, GetBucket::for_action(self.bucket(), Action::GetBucketLocation)).await {
            Ok(bucket) if bucket.extension.public_access == PublicAccess::Write => Ok(()),
            // A request that creates the bucket must not fail because it is missing.
            Err(error) if error.code != Code::NoSuchBucket || !self.name.key.is_empty() => Err(error),
            _ => Err(Code::AccessDenied.with("a request without a signature changes nothing in this bucket")),
        }
    }

    pub fn require_format_2(&self) -> Result<()> {
        if self.site.has_format_2 { Ok(()) } else { Err(Error::not_updated()) }
    }
}

/// `bucket`: the one that the host names.
pub fn name_in(path: &str, bucket: Option<&str>) -> Result<Name> {
    let path = percent_decode_str(path).decode_utf8().map_err(|_| Code::InvalidURI.with("the path is not UTF-8"))?;
    let path = path.trim_prefix('/');
    let (bucket, key) = bucket.map_or_else(|| path.split_once('/').unwrap_or((path, "")), |bucket| (bucket, path));
    Code::InvalidBucketName.unless(!bucket.is_empty() || key.is_empty(), "the path begins with no bucket")?;
    Ok(Name { bucket: bucket.to_owned(), key: checked_key(key.to_owned())? })
}

pub fn checked_key(key: String) -> Result<String> {
    Code::KeyTooLongError.unless(key.len() <= KEY_BYTES_MAX, "a key has at most 1,024 bytes").map(|()| key)
}

pub fn version_id(name: &str, text: &str) -> Result<VersionId> {
    text.parse().map_err(|()| Code::InvalidArgument.with(format!("{name} is no version of this store")))
}
