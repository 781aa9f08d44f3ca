//! The headers that a presigned URL has in its query, and a form in its fields.

use holdfast_s3_engine::checksum::{Algorithm, Hasher};
use holdfast_s3_engine::{Code, Result};
use hyper::header::{HeaderName, HeaderValue};

use crate::request::Request;
use crate::request::body::algorithm_of_header;

const OF_SIGNATURES: [&str; 10] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-content-sha256",
    "awsaccesskeyid",
    "expires",
    "signature",
];
/// The SDK for JavaScript 2 moves these into the query too.
const STANDARD_HEADERS: [&str; 8] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "if-match",
    "if-none-match",
];

impl Request<'_> {
    /// From here on they are headers. They replace those of the request, which need not be signed.
    pub fn move_headers_out_of_query(&mut self) -> Result<()> {
        // The SDK for JavaScript 3 signs a URL before it has the body, and so with the checksum of an empty one. One that an
        // application has pinned lacks this parameter.
        let is_computed = self.parameter("x-amz-sdk-checksum-algorithm").is_some();
        for (name, value) in std::mem::take(&mut self.query) {
            let lower_name = name.to_ascii_lowercase();
            let algorithm =
                algorithm_of_header(&name).filter(|algorithm| is_computed || *algorithm == Algorithm::Crc32);
            if algorithm.is_some_and(|algorithm| Hasher::new(algorithm).finish().matches(&value)) {
                self.ignored.push(lower_name);
            } else if !self.add_header(&lower_name, &value)? {
                self.query.push((name, value));
            }
        }
        Ok(())
    }

    /// Returns false if the name, which is in lower case, is that of no header and no part of a signature.
    pub fn add_header(&mut self, name: &str, value: &str) -> Result<bool> {
        if OF_SIGNATURES.contains(&name) {
            return Ok(true);
        }
        if !STANDARD_HEADERS.contains(&name) && !name.starts_with("x-amz-") {
            return Ok(false);
        }
        self.set_header(name, value).map(|()| true)
    }

    pub fn set_header(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid =
            || Code::InvalidArgument.with(format!("{name:.80} must have a name and a value that a header can have"));
        let header = HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let (name, value) = header.ok_or_else(invalid)?;
        self.headers
            .try_insert(name, value)
            .map(drop)
            .map_err(|_| Code::InvalidArgument.with("the request has too many headers"))
    }
}
