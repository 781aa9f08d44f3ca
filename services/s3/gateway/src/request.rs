//! [`Request`]: one request whose signature is verified.

pub mod body;

use holdfast_s3_data::Client;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::Name;
use holdfast_s3_engine::uploads::no_upload;
use holdfast_s3_engine::versions::{Id, VersionId};
use holdfast_s3_engine::{Call, Code, Result};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

use crate::limits::Limits;
use crate::request::body::Incoming;
use crate::text;

const KEY_BYTES_MAX: usize = 1024;
/// The parameters of a presigned URL.
const OF_SIGNATURE: [&str; 7] =
    ["algorithm", "credential", "date", "expires", "signedheaders", "signature", "content-sha256"];

/// What a gateway has to know of the settings of its store.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// Empty: none.
    pub domain: String,
    /// Those of the store itself. They name no bucket, also if they are in the domain.
    pub host_names: Vec<String>,
    pub is_encrypted: bool,
}

pub struct Request<'a> {
    pub client: &'a Client,
    pub site: &'a Site,
    pub limits: &'a Limits,
    pub caller: Caller,
    pub method: Method,
    /// The key, or both, may be empty.
    pub name: Name,
    pub query: Vec<(String, String)>,
    pub headers: HeaderMap,
    pub body: &'a mut Incoming,
}

impl Request<'_> {
    /// A presigned URL has `x-amz-*` headers in its query. From here on they are headers.
    pub fn move_headers_out_of_query(&mut self) -> Result<()> {
        let is_header =
            |(name, _): &mut (String, String)| name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"));
        for (name, value) in self.query.extract_if(.., is_header) {
            if !OF_SIGNATURE.iter().any(|known| name[6..].eq_ignore_ascii_case(known)) {
                let header = HeaderName::try_from(&name).ok().zip(HeaderValue::try_from(value.into_bytes()).ok());
                let (name, value) =
                    header.ok_or_else(|| Code::InvalidArgument.with(format!("{name:.80} is no header")))?;
                let too_many = |_| Code::InvalidArgument.with("the query has too many headers");
                self.headers.try_insert(name, value).map_err(too_many)?;
            }
        }
        Ok(())
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn parsed_parameter<T>(&self, name: &str, parse: impl FnOnce(&str, &str) -> Result<T>) -> Result<Option<T>> {
        self.parameter(name).map(|text| parse(name, text)).transpose()
    }

    /// The values of a repeated header are joined by commas.
    pub fn header(&self, name: &str) -> Result<Option<String>> {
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

    /// Refuses other values of a header that would change nothing with these.
    pub fn accept_only(&self, name: &str, harmless: &[&str]) -> Result<()> {
        match self.header(name)?.filter(|value| !harmless.contains(&value.as_str())) {
            Some(value) => Err(Code::NotImplemented
                .with(format!("{name}: {value:.40} is not supported, only {}", harmless.join(" and ")))),
            None => Ok(()),
        }
    }

    pub fn version(&self) -> Result<Option<VersionId>> {
        self.parsed_parameter("versionId", version_id)
    }

    pub fn upload(&self) -> Result<Id> {
        self.parameter("uploadId").and_then(|id| id.parse().ok()).ok_or_else(no_upload)
    }

    /// `prefix`: what the names of the headers have before `if-`. A time that is not valid is ignored, as HTTP demands.
    pub fn conditions(&self, prefix: &str) -> Result<Conditions> {
        let header = |name: &str| self.header(&format!("{prefix}{name}"));
        let time = |name| Ok::<_, holdfast_s3_engine::Error>(header(name)?.as_deref().and_then(text::parse_time));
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

    pub fn ask<C: Call>(&self, call: C) -> impl Future<Output = Result<C::Answer>> {
        self.client.ask(&self.caller, call)
    }

    pub async fn change<C: Call>(&self, call: C) -> Result<C::Answer> {
        self.require_signature()?;
        self.client.change(&self.caller, call).await
    }

    /// The index would refuse the change too, but only after it has taken memory and space.
    pub fn require_signature(&self) -> Result<()> {
        Code::AccessDenied.unless(self.caller != Caller::Anonymous, "a request without a signature changes nothing")
    }
}

/// `bucket`: the one that the host names.
pub fn name_in(path: &str, bucket: Option<&str>) -> Result<Name> {
    let path = percent_decode_str(path).decode_utf8().map_err(|_| Code::InvalidURI.with("the path is not UTF-8"))?;
    let path = path.strip_prefix('/').unwrap_or(&path);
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
