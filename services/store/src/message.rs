//! What servers send each other.

use bytes::Bytes;

/// A call between servers, or its answer.
#[derive(Default)]
pub struct Message {
    pub content: Bytes,
    /// Long data travels beside the content, which saves a copy.
    pub data: Bytes,
}

/// The call may have taken effect, and still may.
#[derive(Debug)]
pub struct Unanswered(pub String);
