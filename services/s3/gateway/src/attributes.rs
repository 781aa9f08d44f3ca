//! What the headers of a request give a new object.

use holdfast_s3_engine::versions::Attributes;
use holdfast_s3_engine::{Code, Result};

use crate::request::Request;
use crate::{locks, tags};

pub const STORED_HEADERS: [&str; 6] =
    ["content-type", "content-language", "expires", "cache-control", "content-disposition", "content-encoding"];
pub const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// They change nothing, since the key that may write has the same rights as the owner.
pub const PRIVATE_ACLS: [&str; 2] = ["private", "bucket-owner-full-control"];
const METADATA_BYTES_MAX: usize = 8 << 10;

impl Request<'_> {
    pub fn attributes(&self) -> Result<Attributes> {
        self.accept_only("x-amz-acl", &PRIVATE_ACLS)?;
        self.accept_only("x-amz-storage-class", &["STANDARD", "REDUCED_REDUNDANCY"])?;
        self.accept_only(ENCRYPTION, &["AES256"])?;
        let can_encrypt = self.site.is_encrypted || !self.headers.contains_key(ENCRYPTION);
        Code::NotImplemented.unless(can_encrypt, "the store is not encrypted, so it cannot encrypt an object")?;
        let mut headers = Vec::new();
        for name in self.headers.keys().map(|name| name.as_str()) {
            if STORED_HEADERS.contains(&name) || name.starts_with("x-amz-meta-") {
                let value = self.header(name)?.unwrap_or_default();
                let value = if name == "content-encoding" { without_chunks(&value) } else { Some(value) };
                headers.extend(value.map(|value| (name.to_owned(), value)));
            }
        }
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        Code::MetadataTooLarge.unless(bytes <= METADATA_BYTES_MAX, "the headers of an object have at most 8 KiB")?;
        let tags = self.parsed_header("x-amz-tagging", |_, query| tags::in_header(query))?.unwrap_or_default();
        let (retention, legal_hold) = locks::in_headers(self)?;
        Ok(Attributes { headers, tags, retention, legal_hold })
    }

    /// For the response to a write or a read.
    pub fn encryption(&self) -> Option<&'static str> {
        self.site.is_encrypted.then_some("AES256")
    }
}

/// `aws-chunked` describes the request, and not the object.
fn without_chunks(encodings: &str) -> Option<String> {
    let others: Vec<_> = encodings.split(',').filter(|name| !name.trim().eq_ignore_ascii_case("aws-chunked")).collect();
    Some(others.join(",").trim().to_owned()).filter(|others| !others.is_empty())
}
