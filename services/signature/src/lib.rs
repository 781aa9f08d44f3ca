//! AWS Signature Version 4, as far as it is the same for all services. The caller gives the time, the name of its
//! service and the hash of the payload, and words the errors as its protocol demands.
//!
//! The source is "Authenticating Requests (AWS Signature Version 4)" in the API reference of Amazon S3.

#![forbid(unsafe_code)]

mod claim;
mod head;
mod secret;

pub use claim::{ALGORITHM, Authorization, Claim, SKEW_MS_MAX, Time, check_skew};
pub use head::{Head, percent_encode};
pub use secret::{Secret, SigningKey};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0} is given twice, or is no text")]
    AmbiguousHeader(String),
    #[error("the authorization must begin with {ALGORITHM}")]
    OtherAlgorithm { is_of_aws: bool },
    #[error("{0}")]
    Malformed(String),
    #[error("the request has no valid x-amz-date")]
    NoTime,
    #[error("the clocks of the client and the server differ by over 15 minutes")]
    Skewed { time_ms: u64, now_ms: u64 },
    #[error("the request has no host")]
    NoHost,
    #[error("the header {0} is not signed")]
    UnsignedHeader(String),
    #[error("the signature is wrong: check the secret key, and that no proxy changes the host or the path")]
    WrongSignature,
}
