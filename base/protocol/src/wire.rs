//! The common parts of all encodings: the three parts of a message, and the decode errors.
//!
//! [`holdfast_types::fields`] says how fields are encoded. Every byte of meta belongs to a field: a shorter or longer
//! meta is refused, as is every invalid value, so that each message has exactly one encoding.

use bytes::Bytes;
use holdfast_types::fields::FieldError;

/// A message ready to be framed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    pub kind: u16,
    /// The fields, usually tens of bytes.
    pub meta: Bytes,
    /// User data, shared with its former owner and not copied.
    pub payload: Bytes,
}

/// Why received parts are not a valid message. The receiver closes the connection, because its peer is broken or
/// hostile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("unknown message kind {kind:#06x}")]
    UnknownKind { kind: u16 },
    #[error("{message}: unexpected payload of {length} bytes")]
    UnexpectedPayload { message: &'static str, length: usize },
    #[error(transparent)]
    Field(#[from] FieldError),
}

/// Checks a message that has no payload.
pub(crate) fn no_payload(message: &'static str, payload: &Bytes) -> Result<(), DecodeError> {
    match payload.len() {
        0 => Ok(()),
        length => Err(DecodeError::UnexpectedPayload { message, length }),
    }
}
