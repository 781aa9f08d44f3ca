//! Encryption: by the volumes of the store (SSE-S3), and with the key of a client (SSE-C). A response names only what was done.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use holdfast_s3_data::CustomerKey;
use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::{Action, Code, Result};
use md5::{Digest as _, Md5};

use crate::request::Request;
use crate::response::{Answer, Response};

const AES: &str = "AES256";
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
/// The headers with the algorithm, the key, and the MD5 of the key.
const OF_OBJECT: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];
const OF_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];
const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";

pub type OptionalKey = Option<Arc<CustomerKey>>;

impl Request<'_> {
    /// Also refuses any other encryption that the store does not do.
    pub fn key_for_writing(&mut self) -> Result<OptionalKey> {
        let key = self.key_in(OF_OBJECT)?;
        if let Some(algorithm) = self.header(ENCRYPTION)? {
            Code::InvalidArgument.unless(key.is_none(), "a request must not ask for two kinds of encryption")?;
            self.check_algorithm(&algorithm)?;
        }
        Code::InvalidArgument
            .unless(!self.has_header(KMS_KEY), "a key of KMS needs aws:kms, which is not supported")?;
        self.note_header(Fact::Encryption, ENCRYPTION);
        self.note_fact(Fact::CustomerAlgorithm, key.as_ref().map(|_| AES));
        Ok(key)
    }

    pub fn key_for_reading(&self) -> Result<OptionalKey> {
        Code::InvalidArgument
            .unless(!self.has_header(ENCRYPTION), "a read must not have x-amz-server-side-encryption")?;
        self.key_in(OF_OBJECT)
    }

    pub fn key_of_source(&self) -> Result<OptionalKey> {
        self.key_in(OF_SOURCE)
    }

    pub fn asks_for_encryption(&self) -> bool {
        [ENCRYPTION, OF_OBJECT[0], OF_SOURCE[0]].into_iter().any(|name| self.has_header(name))
    }

    /// For the response to a write or a read that has used the key of the request, if that has one.
    pub fn with_encryption(&self, response: Response) -> Response {
        let [algorithm, _, md5] = OF_OBJECT;
        match self.header(md5).ok().flatten() {
            Some(value) => response.header(algorithm, AES).header(md5, value),
            None => response.maybe(ENCRYPTION, self.site.is_encrypted.then_some(AES)),
        }
    }

    fn key_in(&self, names: [&str; 3]) -> Result<OptionalKey> {
        if !names.into_iter().any(|name| self.has_header(name)) {
            return Ok(None);
        }
        let [algorithm, key, md5] = names;
        Code::InvalidArgument
            .unless(self.header(algorithm)?.as_deref() == Some(AES), &format!("{algorithm} must be {AES}"))?;
        let decoded = |name| self.header(name).ok().flatten().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let invalid = || Code::InvalidArgument.with(format!("{key} must be 32 bytes in base64"));
        let bytes: [u8; 32] = decoded(key).and_then(|bytes| bytes.try_into().ok()).ok_or_else(invalid)?;
        Code::InvalidArgument.unless(
            decoded(md5) == Some(Md5::digest(bytes).to_vec()),
            &format!("{md5} must be the MD5 of the key, in base64"),
        )?;
        Ok(Some(Arc::new(CustomerKey::new(&bytes))))
    }

    fn check_algorithm(&self, algorithm: &str) -> Result<()> {
        let code = if algorithm.starts_with("aws:") { Code::NotImplemented } else { Code::InvalidArgument };
        code.unless(
            algorithm == AES,
            &format!("the encryption {algorithm:.40} is not supported, only {AES} and SSE-C"),
        )?;
        let message =
            "the store is not encrypted, so it cannot encrypt an object: use SSE-C, or a store on encrypted volumes";
        Code::NotImplemented.unless(self.site.is_encrypted, message)
    }
}

/// `digest`: that of the object or the upload.
pub fn check_key(key: &OptionalKey, digest: Option<&str>) -> Result<()> {
    match (key, digest) {
        (None, None) => Ok(()),
        (Some(key), Some(digest)) => {
            Code::InvalidArgument.unless(key.has_digest(digest), "the object is encrypted with another key")
        }
        (None, Some(_)) => Err(Code::InvalidRequest.with("the object is encrypted with SSE-C: send its key")),
        (Some(_), None) => Err(Code::InvalidRequest.with("the object is not encrypted with SSE-C: send no key")),
    }
}

pub async fn get(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetEncryptionConfiguration).await?;
    Code::ServerSideEncryptionConfigurationNotFoundError
        .unless(request.site.is_encrypted, "the store is not encrypted")?;
    Ok(Response::xml("ServerSideEncryptionConfiguration", |xml| {
        xml.nested("Rule", |xml| _ = xml.nested(DEFAULT, |xml| _ = xml.text("SSEAlgorithm", AES)));
    }))
}

/// It stores nothing, since a store encrypts all objects or none.
pub async fn put(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::PutEncryptionConfiguration).await?;
    let configuration = request.xml().await?;
    let rule = configuration.only(&["Rule"])?.required_child("Rule")?.only(&[
        DEFAULT,
        "BucketKeyEnabled",
        "BlockedEncryptionTypes",
    ])?;
    let mut blocked = rule.all("BlockedEncryptionTypes").flat_map(|types| types.all("EncryptionType"));
    Code::NotImplemented
        .unless(blocked.all(|kind| kind.text == "NONE"), "BlockedEncryptionTypes is not supported: use a policy")?;
    if let Some(default) = rule.child(DEFAULT)? {
        request.check_algorithm(
            default.only(&["SSEAlgorithm", "KMSMasterKeyID"])?.required_text("SSEAlgorithm")?.trim(),
        )?;
        let has_no_key = default.text_of("KMSMasterKeyID")?.is_none_or(|id| id.is_empty());
        Code::InvalidArgument.unless(has_no_key, "KMSMasterKeyID needs aws:kms, which is not supported")?;
    }
    Ok(Response::ok())
}

/// As at Amazon S3, the bucket goes back to the default, which is the encryption of its store.
pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::PutEncryptionConfiguration).await?;
    Ok(Response::no_content())
}
