//! [`Claim`]: who a request says that it is from, and the proof of that in Signature Version 4.

use std::sync::LazyLock;

use chrono::format::{Item, Parsed, StrftimeItems};
use chrono::{DateTime, NaiveDateTime};
use hmac::{Hmac, Mac as _};
use holdfast_s3_engine::{Code, Error, Millis, Result};
use holdfast_service_names::s3::REGION;
use sha2::{Digest as _, Sha256};

use crate::canonical::Head;
use crate::secret::{Secret, is_signature, signing_key};

pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
static TIME_FORMAT: LazyLock<Vec<Item<'_>>> = LazyLock::new(|| StrftimeItems::new("%Y%m%dT%H%M%SZ").collect());
const SKEW_MAX: Millis = 15 * 60 * 1000;
const URL_SECONDS_MAX: i64 = 7 * 24 * 60 * 60;
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

pub struct Claim {
    pub key_id: String,
    /// `DATE/REGION/s3/aws4_request`.
    scope: String,
    time: String,
    signed_headers: String,
    signature: String,
    payload: String,
}

/// How the body is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    Unsigned,
    Sha256([u8; 32]),
    Chunked { is_signed: bool },
}

/// Verifies the chunks of a request, each of which also signs the one before it.
pub struct Signer {
    key: Hmac<Sha256>,
    /// The lines with the time and the scope.
    context: String,
    previous: String,
}

impl Claim {
    /// `None`: the request has no signature.
    ///
    /// # Errors
    /// It is malformed, of another version, too old, or does not cover all that it has to.
    pub fn of(head: &Head<'_>, now: Millis) -> Result<Option<Claim>> {
        let is_presigned = head.query.iter().any(|(key, _)| key == "X-Amz-Algorithm" || key == "X-Amz-Signature");
        let claim = match head.header("authorization")? {
            Some(_) if is_presigned => {
                return Err(malformed("a request has one signature, in its header or in its query"));
            }
            Some(header) => Claim::of_header(head, header, now)?,
            None if is_presigned => Claim::of_query(head, now)?,
            None => return Ok(None),
        };
        head.header("host")?.ok_or_else(|| Code::InvalidRequest.with("the request has no host"))?;
        let needs_signature =
            |name: &&str| *name == "host" || name.starts_with("x-amz-") && *name != "x-amz-content-sha256";
        let mut names = head.headers.iter().map(|(name, _)| *name).filter(needs_signature);
        match names.find(|name| claim.signed_headers.split(';').all(|signed| signed != *name)) {
            Some(name) => Err(Code::AccessDenied.with(format!("the header {name} is not signed"))),
            None => Ok(Some(claim)),
        }
    }

    /// # Errors
    /// The signature is not that of this request and this secret.
    pub fn verify(&self, head: &Head<'_>, secret: &Secret) -> Result<Signer> {
        let key = secret.key(&self.scope);
        let signer =
            Signer { key, context: format!("{}\n{}", self.time, self.scope), previous: self.signature.clone() };
        let is_valid = head.canonical_paths().any(|path| {
            let request = hex::encode(Sha256::digest(head.canonical(&path, &self.signed_headers, &self.payload)));
            is_signature(&signer.key, &format!("{ALGORITHM}\n{}\n{request}", signer.context), &self.signature)
        });
        check_signature(is_valid).map(|()| signer)
    }

    fn of_header(head: &Head<'_>, header: &str, now: Millis) -> Result<Claim> {
        let fields = header.strip_prefix(ALGORITHM).ok_or_else(|| {
            if header.starts_with("AWS") {
                other_version()
            } else {
                malformed("the authorization is no signature of S3")
            }
        })?;
        let field = |name: &str| {
            let value = fields.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| malformed(&format!("the authorization has no {name}")))
        };
        let time = match head.header("x-amz-date")? {
            Some(time) => parse_time(time),
            None => head.header("date")?.and_then(|date| Some(DateTime::parse_from_rfc2822(date).ok()?.naive_utc())),
        };
        let time = time.ok_or_else(|| Code::AccessDenied.with("the request has no valid x-amz-date"))?;
        check_skew(millis(time), now)?;
        let payload = head.header("x-amz-content-sha256")?;
        let payload = payload.ok_or_else(|| Code::InvalidRequest.with("the request has no x-amz-content-sha256"))?;
        Claim::new(field("Credential")?, time, field("SignedHeaders")?, field("Signature")?, payload)
    }

    fn of_query(head: &Head<'_>, now: Millis) -> Result<Claim> {
        let field = |name: &str| head.parameter(name).ok_or_else(|| malformed(&format!("the query has no {name}")));
        if field("X-Amz-Algorithm")? != ALGORITHM {
            return Err(other_version());
        }
        let time = parse_time(field("X-Amz-Date")?).ok_or_else(|| malformed("X-Amz-Date is no time"))?;
        let seconds = field("X-Amz-Expires")?.parse().ok().filter(|seconds: &i64| *seconds <= URL_SECONDS_MAX);
        let seconds = seconds.ok_or_else(|| Code::AccessDenied.with("a URL is valid for at most 604,800 seconds"))?;
        let end = millis(time).saturating_add_signed(seconds.saturating_mul(1000));
        Code::AccessDenied.unless(now < end, "the URL has expired")?;
        Code::AccessDenied.unless(millis(time) <= now + SKEW_MAX, "the URL is not valid yet")?;
        let signed_headers = field("X-Amz-SignedHeaders")?;
        let signed_payload =
            head.header("x-amz-content-sha256")?.filter(|_| signed_headers.contains("x-amz-content-sha256"));
        let payload = head.parameter("X-Amz-Content-Sha256").or(signed_payload).unwrap_or(UNSIGNED);
        Claim::new(field("X-Amz-Credential")?, time, signed_headers, field("X-Amz-Signature")?, payload)
    }

    fn new(
        credential: &str,
        time: NaiveDateTime,
        signed_headers: &str,
        signature: &str,
        payload: &str,
    ) -> Result<Claim> {
        let time = time.format_with_items(TIME_FORMAT.iter()).to_string();
        let (key_id, scope) = credential.split_once('/').unwrap_or_default();
        let is_scope = matches!(scope.split('/').collect::<Vec<_>>()[..], [date, _, "s3", "aws4_request"] if time.get(..8) == Some(date));
        if !is_scope {
            return Err(malformed(
                "the credential is not KEY/DATE/REGION/s3/aws4_request, with the date of the request",
            ));
        }
        // A name that is repeated would multiply the work.
        if !signed_headers.split(';').is_sorted_by(|former, later| former < later) || signed_headers.len() > 16 << 10 {
            return Err(malformed("the signed headers are not in the order of their names"));
        }
        let [key_id, scope, signed_headers, signature, payload] =
            [key_id, scope, signed_headers, signature, payload].map(str::to_owned);
        Ok(Claim { key_id, scope, time, signed_headers, signature, payload })
    }

    /// # Errors
    /// It is none of those that are supported.
    pub fn payload(&self) -> Result<Payload> {
        Payload::named(&self.payload)
    }

    /// The query that makes a request valid from `now` on, for this many seconds. `head` has only the header `host`.
    pub fn presign(head: &Head<'_>, (key_id, secret): (&str, &str), now: Millis, seconds: u32) -> String {
        let time = DateTime::from_timestamp_millis(now as i64)
            .unwrap_or_default()
            .format_with_items(TIME_FORMAT.iter())
            .to_string();
        let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
        let fields = [
            ("X-Amz-Algorithm", ALGORITHM.to_owned()),
            ("X-Amz-Credential", format!("{key_id}/{scope}")),
            ("X-Amz-Date", time.clone()),
            ("X-Amz-Expires", seconds.to_string()),
            ("X-Amz-SignedHeaders", "host".to_owned()),
        ];
        let query: Vec<_> =
            head.query.iter().cloned().chain(fields.map(|(name, value)| (name.to_owned(), value))).collect();
        let canonical =
            Head { query: &query, headers: head.headers.clone(), ..*head }.canonical(head.path, "host", UNSIGNED);
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hex::encode(Sha256::digest(&canonical)));
        let signature = hex::encode(signing_key(secret, &scope).chain_update(text).finalize().into_bytes());
        let query = canonical.split(|byte| *byte == b'\n').nth(2).unwrap_or_default();
        format!("{}&X-Amz-Signature={signature}", String::from_utf8_lossy(query))
    }
}

impl Payload {
    pub(crate) fn named(name: &str) -> Result<Payload> {
        Ok(match name {
            UNSIGNED => Payload::Unsigned,
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => Payload::Chunked { is_signed: false },
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
                Payload::Chunked { is_signed: true }
            }
            hash => {
                let mut bytes = [0; 32];
                let is_hash = hex::decode_to_slice(hash, &mut bytes).is_ok();
                Code::InvalidArgument
                    .unless(is_hash, "x-amz-content-sha256 is neither a SHA-256 nor a known form of payload")?;
                Payload::Sha256(bytes)
            }
        })
    }
}

impl Signer {
    /// `hash`: of the data of the chunk.
    pub(crate) fn verify_chunk(&mut self, hash: &[u8], signature: &str) -> Result<()> {
        self.verify_next("PAYLOAD", &format!("{}\n{}", hex::encode(Sha256::digest([])), hex::encode(hash)), signature)
    }

    /// `lines`: each as `name:value` and a line feed.
    pub(crate) fn verify_trailer(&mut self, lines: &str, signature: &str) -> Result<()> {
        self.verify_next("TRAILER", &hex::encode(Sha256::digest(lines)), signature)
    }

    fn verify_next(&mut self, kind: &str, hashes: &str, signature: &str) -> Result<()> {
        let is_valid = is_signature(
            &self.key,
            &format!("{ALGORITHM}-{kind}\n{}\n{}\n{hashes}", self.context, self.previous),
            signature,
        );
        signature.clone_into(&mut self.previous);
        Code::SignatureDoesNotMatch.unless(is_valid, "the signature of a chunk of the body is wrong")
    }
}

pub(crate) fn check_skew(time: Millis, now: Millis) -> Result<()> {
    let message = "the clocks of the client and the server differ by over 15 minutes";
    Code::RequestTimeTooSkewed.unless(now.abs_diff(time) <= SKEW_MAX, message)
}

pub(crate) fn check_signature(is_valid: bool) -> Result<()> {
    let message = "the signature is wrong: check the secret key, and that no proxy changes the host or the path";
    Code::SignatureDoesNotMatch.unless(is_valid, message)
}

fn parse_time(text: &str) -> Option<NaiveDateTime> {
    let mut fields = Parsed::new();
    chrono::format::parse(&mut fields, text, TIME_FORMAT.iter()).ok()?;
    fields.to_naive_datetime_with_offset(0).ok()
}

fn millis(time: NaiveDateTime) -> Millis {
    time.and_utc().timestamp_millis().max(0) as Millis
}

pub(crate) fn malformed(message: &str) -> Error {
    Code::AuthorizationHeaderMalformed.with(message)
}

fn other_version() -> Error {
    Code::NotImplemented.with("only the Signature Versions 2 and 4 are supported: set the signature version s3v4")
}
