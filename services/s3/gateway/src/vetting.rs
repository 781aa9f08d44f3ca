//! Judges the headers and parameters that an operation does not know. Those that would break a promise if they were ignored are
//! refused: encryption, grants, locks, conditions, checksums, and what selects another operation. The rest is ignored and counted,
//! since each release of an SDK may send more.
//!
//! In the lists, headers lack their `x-amz-`, and a name that ends with a hyphen stands for all that begin like it.

use holdfast_s3_engine::{Code, Error, Result};
use holdfast_s3_signature::SIGNED_PARAMETERS;
use hyper::Method;

use crate::request::Request;
use crate::response::OWNER;

pub const OF_ACLS: &str = "acl grant-read grant-write grant-read-acp grant-write-acp grant-full-control";
pub const OF_ENCRYPTION: &str = "server-side-encryption server-side-encryption-customer-algorithm \
                                 server-side-encryption-customer-key server-side-encryption-customer-key-md5 \
                                 server-side-encryption-aws-kms-key-id";
pub const OF_NEW_OBJECTS: &str = "meta- tagging storage-class object-lock-mode object-lock-retain-until-date \
                                  object-lock-legal-hold if-match if-none-match";
const OF_ALL: &str =
    "date content-sha256 user-agent api-version request-payer expected-bucket-owner source-expected-bucket-owner";
/// Of every request that may have a body.
const OF_BODIES: &str = "decoded-content-length trailer sdk-checksum-algorithm checksum-crc32 checksum-crc32c \
                         checksum-crc64nvme checksum-md5 checksum-sha1 checksum-sha256 checksum-sha512";
/// Those without `x-amz-` that a change must not ignore.
const STANDARD_HEADERS: &str = "if-match if-none-match if-modified-since if-unmodified-since content-range";
const PROMISING_HEADERS: &str = "server-side-encryption- grant- object-lock- bucket-object-lock-enabled mfa if- checksum- \
                                 copy-source copy-source- rename-source rename-source- write-offset-bytes";
/// Exceptions to those.
const HARMLESS_HEADERS: &str =
    "checksum-mode checksum-algorithm checksum-type server-side-encryption-bucket-key-enabled";
/// With this, MinIO stores the files of an archive as objects. Here it would pass for metadata, and those would be missing.
const UNPACKS_ARCHIVE: &str = "x-amz-meta-snowball-auto-extract";
/// Some clients send them empty when they mean none.
const OPTIONAL_HEADERS: &str =
    "acl grant- storage-class server-side-encryption server-side-encryption- expected-bucket-owner";
/// With [`SIGNED_PARAMETERS`], these are known to select an operation of Amazon S3, MinIO or Ceph, or its object.
const SELECTING_PARAMETERS: &str = "abac annotation append events intelligent-tiering lambdaArn metadataConfiguration \
                                    metadataTable position renameObject session";
/// Clients send these also without a value, which otherwise marks the selector of an operation.
const HARMLESS_PARAMETERS: &str =
    "prefix delimiter marker encoding-type max-keys continuation-token start-after fetch-owner metadata";

impl Request<'_> {
    pub fn vet_headers(&mut self, operation: &str, known: &[&str]) -> Result<()> {
        let is_read = matches!(self.method, Method::GET | Method::HEAD);
        let mut dropped = Vec::new();
        for (header, value) in &self.headers {
            let name = header.as_str();
            let Some(short) = name.strip_prefix("x-amz-") else {
                if !is_read && is_listed(&[STANDARD_HEADERS], name) && !is_listed(known, name) {
                    return Err(unsupported(operation, "header", name));
                }
                continue;
            };
            if value.is_empty()
                && is_listed(&[OPTIONAL_HEADERS], short)
                && self.headers.get_all(name).iter().count() == 1
            {
                dropped.push(header.clone());
                continue;
            }
            vet_value(name, value.as_bytes(), is_read)?;
            // `x-amz-if-match` is another header than `if-match`.
            if is_listed(&[OF_ALL, if is_read { "" } else { OF_BODIES }], short)
                || is_listed(known, short) && !is_listed(&[STANDARD_HEADERS], short)
            {
                continue;
            }
            // Each operation that stores data knows the headers of encryption.
            if !is_read
                && is_listed(&[PROMISING_HEADERS], short)
                && !is_listed(&[HARMLESS_HEADERS, OF_ENCRYPTION], short)
            {
                return Err(unsupported(operation, "header", name));
            }
            dropped.push(header.clone());
        }
        for name in dropped {
            self.headers.remove(&name);
            self.ignored.push(name.to_string());
        }
        Ok(())
    }

    /// `selector`: the parameter that has selected the operation, if any.
    pub fn vet_parameters(&mut self, operation: &str, selector: &str, known: &[&str]) -> Result<()> {
        let is_read = matches!(self.method, Method::GET | Method::HEAD);
        let is_link = is_read && selector.is_empty() && !self.name.key.is_empty();
        for (name, value) in
            self.query.iter().filter(|(name, _)| name != selector && name != "x-id" && !is_listed(known, name))
        {
            let mut selecting = SIGNED_PARAMETERS.split_whitespace().chain(SELECTING_PARAMETERS.split_whitespace());
            let is_selecting = selecting.any(|other| other.eq_ignore_ascii_case(name));
            let may_select = value.is_empty() && selector.is_empty() && !is_listed(&[HARMLESS_PARAMETERS], name);
            if may_select && (is_selecting || !is_link) {
                return Err(Code::NotImplemented.with(format!("{} ?{name:.80} is not supported", self.method)));
            }
            if is_selecting && !is_link {
                return Err(unsupported(operation, "parameter", name));
            }
            // Links get all sorts of parameters against caches.
            self.ignored.push(if is_link { "parameter-of-link".into() } else { name.clone() });
        }
        Ok(())
    }
}

/// Refuses the headers that are harmless only with certain values.
fn vet_value(name: &str, value: &[u8], is_read: bool) -> Result<()> {
    if name.ends_with("expected-bucket-owner") && value != OWNER.as_bytes() {
        return Err(Code::AccessDenied.with(format!("{name} must be `{OWNER}`, the owner of all buckets")));
    }
    if name == UNPACKS_ARCHIVE && !is_read && value.eq_ignore_ascii_case(b"true") {
        return Err(Code::NotImplemented.with("archives are not unpacked: upload each object by itself"));
    }
    Ok(())
}

fn is_listed(lists: &[&str], name: &str) -> bool {
    let mut known = lists.iter().flat_map(|list| list.split_ascii_whitespace());
    known.any(|known| known == name || known.ends_with('-') && name.starts_with(known))
}

fn unsupported(operation: &str, kind: &str, name: &str) -> Error {
    Code::NotImplemented.with(format!("the {kind} {name:.80} is not supported with {operation}"))
}
