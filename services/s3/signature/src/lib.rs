//! Verifies requests and forms with the AWS Signature Versions 4 and 2, and decodes bodies in `aws-chunked`. The caller gives it the time.
//!
//! The source is "Authenticating Requests (AWS Signature Version 4)" in the API reference of Amazon S3. Beyond it, `host` and
//! every `x-amz-*` header of a request have to be signed, so that nobody can turn a presigned PUT into a copy.

#![forbid(unsafe_code)]

mod chunked;
mod claim;
mod form;
mod query;
mod version2;

pub use chunked::{ChunkDecoder, Trailer};
pub use claim::{Claim, Payload, Signer};
pub use form::{Fields, FormClaim};
pub use query::split_query;
pub use version2::{ClaimV2, SIGNED_PARAMETERS};
