//! The errors of S3, by the names of its API reference.

use holdfast_service_journal::ReadError;
use serde::{Deserialize, Serialize};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

/// Answers are stored with the position of their code, so a new one goes to the end.
macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident $status:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Code {
            $($(#[$doc])* $code,)*
        }

        impl Code {
            pub const fn name(self) -> &'static str {
                match self {
                    $(Code::$code => stringify!($code),)*
                }
            }

            /// The status of HTTP.
            pub const fn status(self) -> u16 {
                match self {
                    $(Code::$code => $status,)*
                }
            }
        }
    };
}

codes! {
    AccessDenied 403,
    AuthorizationHeaderMalformed 400,
    BadDigest 400,
    BucketAlreadyExists 409,
    BucketNotEmpty 409,
    EntityTooLarge 400,
    EntityTooSmall 400,
    IncompleteBody 400,
    InsufficientStorage 507,
    InternalError 500,
    InvalidAccessKeyId 403,
    InvalidArgument 400,
    InvalidBucketName 400,
    InvalidBucketState 409,
    InvalidDigest 400,
    InvalidPart 400,
    InvalidPartOrder 400,
    InvalidRange 416,
    InvalidRequest 400,
    InvalidRetentionPeriod 400,
    InvalidTag 400,
    InvalidURI 400,
    KeyTooLongError 400,
    MalformedXML 400,
    MetadataTooLarge 400,
    MethodNotAllowed 405,
    MissingContentLength 411,
    NoSuchBucket 404,
    NoSuchBucketPolicy 404,
    NoSuchCORSConfiguration 404,
    NoSuchKey 404,
    NoSuchLifecycleConfiguration 404,
    NoSuchObjectLockConfiguration 404,
    NoSuchTagSet 404,
    NoSuchUpload 404,
    NoSuchVersion 404,
    NotImplemented 501,
    NotModified 304,
    ObjectLockConfigurationNotFoundError 404,
    PreconditionFailed 412,
    QuotaExceeded 403,
    RequestTimeTooSkewed 403,
    RequestTimeout 400,
    ServerSideEncryptionConfigurationNotFoundError 404,
    ServiceUnavailable 503,
    SignatureDoesNotMatch 403,
    SlowDown 503,
    TooManyBuckets 400,
    XAmzContentSHA256Mismatch 400,
    /// Not of S3: the gateway has to open another session.
    SessionEnded 503,
    /// Not of S3: the index has to be opened again.
    IndexUnreadable 503,
    AccessControlListNotSupported 400,
    InvalidBucketAclWithObjectOwnership 400,
    InvalidPolicyDocument 400,
    InvalidStorageClass 400,
    MalformedPOSTRequest 400,
    MalformedPolicy 400,
    MaxPostPreDataLengthExceededError 400,
    NoSuchPublicAccessBlockConfiguration 404,
    NoSuchWebsiteConfiguration 404,
    OwnershipControlsNotFoundError 404,
    ReplicationConfigurationNotFoundError 404,
}

impl Error {
    pub fn not_updated() -> Error {
        Code::ServiceUnavailable.with(
            "a server of S3 still has an earlier version, which lacks this: finish their update. With fewer than \
                   three servers, wait five minutes more",
        )
    }

    pub fn disks_full() -> Error {
        Code::InsufficientStorage
            .with("the disks of the storage cluster are full: delete objects, snapshots or volumes")
    }
}

impl Code {
    pub fn with(self, message: impl Into<String>) -> Error {
        Error { code: self, message: message.into() }
    }

    /// # Errors
    /// The condition does not hold.
    pub fn unless(self, condition: bool, message: &str) -> Result<()> {
        if condition { Ok(()) } else { Err(self.with(message)) }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        Code::IndexUnreadable.with(error.0)
    }
}

/// The rows contradict each other.
pub(crate) fn damaged(what: impl std::fmt::Display) -> Error {
    Code::InternalError.with(format!("the index of the store is damaged: {what}; run `holdfast s3 check`"))
}
