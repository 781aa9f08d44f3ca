//! What the headers of a request give a new object.

use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::versions::Attributes;
use holdfast_s3_engine::{Code, Result};

use crate::encryption::OptionalKey;
use crate::request::Request;
use crate::{locks, tags};

pub const STORED_HEADERS: [&str; 6] =
    ["content-type", "content-language", "expires", "cache-control", "content-disposition", "content-encoding"];
const STORAGE_CLASS: &str = "x-amz-storage-class";
/// Every object is stored like those of `STANDARD`, which keeps all that these promise.
const OTHER_STORAGE_CLASSES: [&str; 7] =
    ["REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];
const METADATA_BYTES_MAX: usize = 8 << 10;

impl Request<'_> {
    /// `key`: the one with which the object will be encrypted.
    pub fn attributes(&mut self, key: &OptionalKey) -> Result<Attributes> {
        if let Some(class) = self.header(STORAGE_CLASS)?.filter(|class| class != "STANDARD") {
            let message = format!("S3 has no storage class {class:.40}: use STANDARD");
            Code::InvalidStorageClass.unless(OTHER_STORAGE_CLASSES.contains(&class.as_str()), &message)?;
            self.ignored.push(STORAGE_CLASS.into());
        }
        self.note_header(Fact::StorageClass, STORAGE_CLASS);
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
        self.note_tags(&tags);
        let mut attributes = Attributes { headers, tags, retention, legal_hold };
        attributes.set_acl(self.acl_in_headers()?.unwrap_or_default());
        attributes.set_key_digest(key.as_ref().map(|key| key.new_digest()));
        if attributes.need_format_2() {
            self.require_format_2()?;
        }
        Ok(attributes)
    }
}

/// `aws-chunked` describes the request, and not the object.
fn without_chunks(encodings: &str) -> Option<String> {
    let others: Vec<_> = encodings.split(',').filter(|name| !name.trim().eq_ignore_ascii_case("aws-chunked")).collect();
    Some(others.join(",").trim().to_owned()).filter(|others| !others.is_empty())
}
