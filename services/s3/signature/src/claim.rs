//! [`Claim`]: a signature of version 4 with what S3 adds to it: presigned URLs, forms of payload, and signed chunks.

use holdfast_s3_engine::{Code, Error, Millis, Result};
use holdfast_service_names::s3::REGION;
use holdfast_service_signature::{
    self as version4, ALGORITHM, Authorization, Head, SKEW_MS_MAX, Secret, SigningKey, Time,
};
use sha2::{Digest as _, Sha256};

const SERVICE: &str = "s3";
const URL_SECONDS_MAX: i64 = 7 * 24 * 60 * 60;
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

pub struct Claim {
    proof: version4::Claim,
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
    key: SigningKey,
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
        let claim = match header_of(head, "authorization")? {
            Some(_) if is_presigned => {
                return Err(malformed("a request has one signature, in its header or in its query"));
            }
            Some(header) => Claim::of_header(head, header, now)?,
            None if is_presigned => Claim::of_query(head, now)?,
            None => return Ok(None),
        };
        let needs_signature = |name: &str| name.starts_with("x-amz-") && name != "x-amz-content-sha256";
        claim.proof.check_coverage(head, needs_signature).map_err(refusal)?;
        Ok(Some(claim))
    }

    pub fn key_id(&self) -> &str {
        &self.proof.key_id
    }

    /// # Errors
    /// The signature is not that of this request and this secret.
    pub fn verify(&self, head: &Head<'_>, secret: &Secret) -> Result<Signer> {
        let key = self.proof.verify(head, &self.payload, secret).map_err(refusal)?;
        let version4::Claim { time, scope, signature, .. } = &self.proof;
        Ok(Signer { key, context: format!("{time}\n{scope}"), previous: signature.clone() })
    }

    fn of_header(head: &Head<'_>, header: &str, now: Millis) -> Result<Claim> {
        let authorization = Authorization::new(head, header, now).map_err(refusal)?;
        let payload = header_of(head, "x-amz-content-sha256")?;
        let payload = payload.ok_or_else(|| Code::InvalidRequest.with("the request has no x-amz-content-sha256"))?;
        Ok(Claim { proof: authorization.claim(SERVICE).map_err(refusal)?, payload: payload.into() })
    }

    fn of_query(head: &Head<'_>, now: Millis) -> Result<Claim> {
        let field = |name: &str| head.parameter(name).ok_or_else(|| malformed(&format!("the query has no {name}")));
        if field("X-Amz-Algorithm")? != ALGORITHM {
            return Err(other_version());
        }
        let time = Time::parse(field("X-Amz-Date")?).ok_or_else(|| malformed("X-Amz-Date is no time"))?;
        let seconds = field("X-Amz-Expires")?.parse().ok().filter(|seconds: &i64| *seconds <= URL_SECONDS_MAX);
        let seconds = seconds.ok_or_else(|| Code::AccessDenied.with("a URL is valid for at most 604,800 seconds"))?;
        let end = time.ms().saturating_add_signed(seconds.saturating_mul(1000));
        Code::AccessDenied.unless(now < end, "the URL has expired")?;
        Code::AccessDenied.unless(time.ms() <= now + SKEW_MS_MAX, "the URL is not valid yet")?;
        let signed_headers = field("X-Amz-SignedHeaders")?;
        let signed_payload =
            header_of(head, "x-amz-content-sha256")?.filter(|_| signed_headers.contains("x-amz-content-sha256"));
        let payload = head.parameter("X-Amz-Content-Sha256").or(signed_payload).unwrap_or(UNSIGNED);
        let proof =
            version4::Claim::new(SERVICE, field("X-Amz-Credential")?, time, signed_headers, field("X-Amz-Signature")?);
        Ok(Claim { proof: proof.map_err(refusal)?, payload: payload.into() })
    }

    /// # Errors
    /// It is none of those that are supported.
    pub fn payload(&self) -> Result<Payload> {
        Payload::named(&self.payload)
    }

    /// The query that makes a request valid from `now` on, for this many seconds. `head` has only the header `host`.
    pub fn presign(head: &Head<'_>, (key_id, secret): (&str, &str), now: Millis, seconds: u32) -> String {
        let claim = version4::Claim::unsigned(SERVICE, REGION, key_id, now, "host");
        let fields = [
            ("X-Amz-Algorithm", ALGORITHM.to_owned()),
            ("X-Amz-Credential", format!("{key_id}/{}", claim.scope)),
            ("X-Amz-Date", claim.time.clone()),
            ("X-Amz-Expires", seconds.to_string()),
            ("X-Amz-SignedHeaders", "host".to_owned()),
        ];
        let query: Vec<_> =
            head.query.iter().cloned().chain(fields.map(|(name, value)| (name.to_owned(), value))).collect();
        let head = Head { query: &query, headers: head.headers.clone(), ..*head };
        format!("{}&X-Amz-Signature={}", head.canonical_query(), claim.sign(&head, UNSIGNED, &Secret::new(secret)))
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
        let is_valid = self
            .key
            .has_signed(&format!("{ALGORITHM}-{kind}\n{}\n{}\n{hashes}", self.context, self.previous), signature);
        signature.clone_into(&mut self.previous);
        Code::SignatureDoesNotMatch.unless(is_valid, "the signature of a chunk of the body is wrong")
    }
}

pub(crate) fn header_of<'a>(head: &'a Head<'_>, name: &str) -> Result<Option<&'a str>> {
    head.header(name).map_err(refusal)
}

pub(crate) fn refusal(error: version4::Error) -> Error {
    let code = match error {
        version4::Error::OtherAlgorithm { is_of_aws: true } => return other_version(),
        version4::Error::OtherAlgorithm { .. } => return malformed("the authorization is no signature of S3"),
        version4::Error::AmbiguousHeader(_) | version4::Error::NoHost => Code::InvalidRequest,
        version4::Error::Malformed(_) => Code::AuthorizationHeaderMalformed,
        version4::Error::NoTime | version4::Error::UnsignedHeader(_) => Code::AccessDenied,
        version4::Error::Skewed { .. } => Code::RequestTimeTooSkewed,
        version4::Error::WrongSignature => Code::SignatureDoesNotMatch,
    };
    code.with(error.to_string())
}

pub(crate) fn malformed(message: &str) -> Error {
    Code::AuthorizationHeaderMalformed.with(message)
}

fn other_version() -> Error {
    Code::NotImplemented.with("only the Signature Versions 2 and 4 are supported: set the signature version s3v4")
}
