//! [`DataPositions`]: which streams may still have a message in the data queue of a connection.
//!
//! A short message may overtake that queue only if this keeps the order of its own stream.

use std::collections::BTreeMap;

use holdfast_wire_protocol::wire::Encoded;

use crate::peer_queue::Stream;

/// Streams whose messages have left are forgotten when there are this many, and twice as many as remained the last time.
const STREAMS_KEPT_MIN: usize = 1024;

#[derive(Default)]
pub(crate) struct DataPositions {
    /// The bytes that were put into the queue. The connection also counts its headers, so a message may seem to wait longer
    /// than it does, but never shorter.
    position: u64,
    /// The position after the last message of each stream.
    ends: BTreeMap<Stream, u64>,
    streams_max: usize,
}

impl DataPositions {
    /// `queued_bytes`: what the queue has now.
    pub(crate) fn may_wait(&self, stream: Stream, queued_bytes: usize) -> bool {
        self.ends.get(&stream).is_some_and(|end| self.position - end < queued_bytes as u64)
    }

    /// The message is put into the queue, behind `queued_bytes`.
    pub(crate) fn on_queued(&mut self, stream: Stream, message: &Encoded, queued_bytes: usize) {
        if self.ends.len() >= self.streams_max {
            self.ends.retain(|_, end| self.position - *end < queued_bytes as u64);
            self.streams_max = STREAMS_KEPT_MIN.max(2 * self.ends.len());
        }
        self.position += (message.meta.len() + message.payload.len()) as u64;
        self.ends.insert(stream, self.position);
    }
}
