//! [`ClaimV2`]: a signature of version 2, in a URL or a header, as in "Signing and authenticating REST requests" of the user
//! guide of Amazon S3.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chrono::DateTime;
use hmac::{Hmac, KeyInit as _, Mac as _};
use holdfast_s3_engine::{Code, Millis, Result};
use holdfast_service_signature::{Error, Head, Secret, check_skew};
use sha1::Sha1;

use crate::claim::{Payload, header_of, malformed, refusal};

/// This version signs only these parameters, and those that begin with `response-`. Beyond Amazon's list it has all that select
/// an operation of a store, so that nobody can turn a presigned PUT into a legal hold.
pub const SIGNED_PARAMETERS: &str = "accelerate acl analytics attributes cors delete encryption inventory legal-hold lifecycle \
    location logging metrics notification object-lock ownershipControls partNumber policy policyStatus publicAccessBlock \
    replication requestPayment restore retention select select-type tagging torrent uploadId uploads versionId versioning \
    versions website";

pub struct ClaimV2 {
    pub key_id: String,
    signature: String,
    /// The end of a URL, or the header `Date`.
    time: String,
}

impl ClaimV2 {
    /// `None`: the request has no signature of this version.
    ///
    /// # Errors
    /// It is malformed, or too old.
    pub fn of(head: &Head<'_>, now: Millis) -> Result<Option<ClaimV2>> {
        match (header_of(head, "authorization")?, head.parameter("AWSAccessKeyId")) {
            (Some(_), Some(_)) => Err(malformed("a request has one signature, in its header or in its query")),
            (Some(header), None) => {
                header.strip_prefix("AWS ").map(|fields| ClaimV2::of_header(head, fields, now)).transpose()
            }
            (None, Some(key_id)) => ClaimV2::of_query(head, key_id, now).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// `bucket`: the one that the host names. Returns how the body is protected.
    ///
    /// # Errors
    /// The signature is not that of this request and this secret.
    pub fn verify(&self, head: &Head<'_>, bucket: Option<&str>, secret: &Secret) -> Result<Payload> {
        check_separators(head)?;
        let beginning = [self.first_lines(head)?.into_bytes(), amazon_headers(head)].concat();
        let bucket = bucket.map(|bucket| format!("/{bucket}")).unwrap_or_default();
        let mut paths: Vec<_> = head.canonical_paths().map(|path| format!("{bucket}{path}")).collect();
        // botocore signs the path of a bucket with a slash at its end, and sends it without.
        if paths[0].rfind('/') == Some(0) {
            paths.push(format!("{}/", paths[0]));
        }
        let query = signed_query(head);
        let text = |path: &String| [&beginning, path.as_bytes(), query.as_bytes()].concat();
        if !paths.iter().any(|path| has_signed(secret, &text(path), &self.signature)) {
            return Err(refusal(Error::WrongSignature));
        }
        let payload = effective_header(head, "x-amz-content-sha256")?.map_or(Ok(Payload::Unsigned), Payload::named)?;
        Code::InvalidRequest
            .unless(payload != Payload::Chunked { is_signed: true }, "signed chunks need Signature Version 4")?;
        Ok(payload)
    }

    fn of_header(head: &Head<'_>, fields: &str, now: Millis) -> Result<ClaimV2> {
        let invalid = || Code::InvalidArgument.with("the authorization must be `AWS KEY:SIGNATURE`");
        let (key_id, signature) = fields.split_once(':').ok_or_else(invalid)?;
        // The query could otherwise keep the signed date, while a header gives a recent one.
        let has_one_date = head.query.iter().all(|(name, _)| !name.eq_ignore_ascii_case("x-amz-date"));
        let amazon_date = header_of(head, "x-amz-date")?;
        let date = header_of(head, "date")?.filter(|_| amazon_date.is_none());
        let time =
            amazon_date.or(date).filter(|_| has_one_date).and_then(|date| DateTime::parse_from_rfc2822(date).ok());
        let time = time.and_then(|time| Millis::try_from(time.timestamp_millis()).ok());
        let time = time.ok_or_else(|| Code::AccessDenied.with("the request has no valid Date or x-amz-date"))?;
        check_skew(time, now).map_err(refusal)?;
        Ok(ClaimV2 { key_id: key_id.into(), signature: signature.into(), time: date.unwrap_or_default().into() })
    }

    fn of_query(head: &Head<'_>, key_id: &str, now: Millis) -> Result<ClaimV2> {
        let field = |name: &str| {
            head.parameter(name).ok_or_else(|| Code::AccessDenied.with(format!("the query has no {name}")))
        };
        let time = field("Expires")?;
        Code::AccessDenied
            .unless(time.parse().is_ok_and(|seconds: u64| now / 1000 < seconds), "the URL has expired")?;
        // Some clients do not encode a plus.
        Ok(ClaimV2 { key_id: key_id.into(), signature: field("Signature")?.replace(' ', "+"), time: time.into() })
    }

    fn first_lines(&self, head: &Head<'_>) -> Result<String> {
        let md5 = effective_header(head, "content-md5")?.unwrap_or_default();
        let kind = effective_header(head, "content-type")?.unwrap_or_default();
        Ok(format!("{}\n{md5}\n{kind}\n{}\n", head.method, self.time))
    }
}

/// As at the gateway, the last one in the query counts. A header that contradicts it is not what was signed.
fn effective_header<'a>(head: &'a Head<'_>, name: &str) -> Result<Option<&'a str>> {
    match head.query.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name)) {
        Some((_, value)) if head.values(name).any(|header| header != value.as_bytes()) => {
            Err(Code::SignatureDoesNotMatch.with(format!("the header {name} must have the value that the URL has")))
        }
        Some((_, value)) => Ok(Some(value)),
        None => header_of(head, name),
    }
}

/// The signed text has names and values without encoding. With a separator in one, it could swallow what follows it there.
fn check_separators(head: &Head<'_>) -> Result<()> {
    let hides_parameter =
        |value: &str| value.split('&').skip(1).any(|rest| is_signed(rest.split('=').next().unwrap_or(rest)));
    let is_plain = |(name, value): &(String, String)| {
        !name.contains(['\n', ':', '&', '=']) && !value.contains('\n') && !hides_parameter(value)
    };
    let is_in_text = |(name, _): &&(String, String)| {
        is_signed(name) || ["x-amz-", "content-"].iter().any(|start| name.to_ascii_lowercase().starts_with(start))
    };
    let message = "Signature Version 2 cannot protect a parameter of this request: use version 4";
    Code::InvalidArgument.unless(head.query.iter().filter(is_in_text).all(is_plain), message)
}

fn is_signed(parameter: &str) -> bool {
    parameter.starts_with("response-") || SIGNED_PARAMETERS.split_whitespace().any(|known| known == parameter)
}

/// With those in the query, which replace the headers of their names.
fn amazon_headers(head: &Head<'_>) -> Vec<u8> {
    let mut headers = BTreeMap::<String, Vec<&[u8]>>::new();
    for (name, value) in &head.headers {
        headers.entry((*name).to_owned()).or_default().push(value.trim_ascii());
    }
    headers.extend(head.query.iter().map(|(name, value)| (name.to_ascii_lowercase(), vec![value.as_bytes()])));
    headers.retain(|name, _| name.starts_with("x-amz-"));
    headers.iter().flat_map(|(name, values)| [name.as_bytes(), b":", &values.join(&b','), b"\n"].concat()).collect()
}

fn signed_query(head: &Head<'_>) -> String {
    let mut parameters: Vec<_> = head.query.iter().filter(|(name, _)| is_signed(name)).collect();
    parameters.sort_by_key(|(name, _)| name);
    let mut query = String::new();
    for (name, value) in parameters {
        query.extend([if query.is_empty() { "?" } else { "&" }, name, if value.is_empty() { "" } else { "=" }, value]);
    }
    query
}

/// The comparison takes constant time.
pub(crate) fn has_signed(secret: &Secret, text: &[u8], signature: &str) -> bool {
    let key = Hmac::<Sha1>::new_from_slice(secret.text().as_bytes()).expect("a key may have any length");
    BASE64_STANDARD.decode(signature).is_ok_and(|signature| key.chain_update(text).verify_slice(&signature).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::split_query;

    /// botocore has presigned these with the secret `password`.
    const PUT: &str = "/data/a%20b?AWSAccessKeyId=key\
                       &Signature=KPGZcMHg%2BEsMaI1LFA2t4asY3N4%3D&content-type=image%2Fpng&x-amz-acl=private&Expires=1000000060";
    const GET: &str = "/data/a?versionId=null&response-content-type=a&AWSAccessKeyId=key\
                       &Signature=q1%2B57rSJYcnvArLTtFQziFRDJbQ%3D&Expires=1000000060";
    const NOW: Millis = 1_000_000_000_000;

    fn is_valid(method: &str, target: &str, headers: &[(&str, &str)], now: Millis) -> bool {
        let (path, query) = target.split_once('?').unwrap();
        let query = split_query(query).unwrap();
        let head = Head {
            method,
            path,
            query: &query,
            headers: headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect(),
        };
        ClaimV2::of(&head, now).and_then(|claim| claim.unwrap().verify(&head, None, &Secret::new("password"))).is_ok()
    }

    #[test]
    fn a_url_is_valid_only_for_its_request_and_its_time() {
        assert!(is_valid("PUT", PUT, &[], NOW) && is_valid("GET", GET, &[], NOW));
        assert!(is_valid("PUT", PUT, &[("content-type", "image/png"), ("x-amz-acl", "private")], NOW));
        assert!(!is_valid("PUT", PUT, &[], NOW + 60_000) && !is_valid("DELETE", PUT, &[], NOW));
        for header in [("content-md5", "a"), ("content-type", "text/html"), ("x-amz-copy-source", "data/secret")] {
            assert!(!is_valid("PUT", PUT, &[header], NOW), "{header:?}");
        }
        for parameter in
            ["legal-hold", "acl", "Content-Type=text/html", "X-Amz-Acl=public-read", "x-amz-copy-source=data/secret"]
        {
            assert!(!is_valid("PUT", &format!("{PUT}&{parameter}"), &[], NOW), "{parameter}");
        }
        let swallowed = GET.replace("versionId=null&", "").replace("type=a", "type=a%26versionId%3Dnull");
        assert!(swallowed != GET && !is_valid("GET", &swallowed, &[], NOW));
    }
}
