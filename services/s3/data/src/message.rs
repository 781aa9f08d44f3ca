//! What servers send each other.

use bytes::Bytes;

#[derive(Clone, Debug, Default)]
pub struct Message {
    pub content: Bytes,
    pub data: Bytes,
}

/// The call may have taken effect, and still may.
#[derive(Debug)]
pub struct Unanswered(pub String);
