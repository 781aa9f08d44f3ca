//! The bytes to send: small headers are copied together, data is queued by reference.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// Data of at least this length is queued by reference; to copy less is cheaper than a separate slice.
const BY_REFERENCE_MIN: usize = 1024;
/// The longest header of a successful reply, and the memory that is allocated for many of them at once.
const HEADER_BYTES_MAX: usize = 32;
const HEADERS_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(crate) struct Output {
    queue: VecDeque<Bytes>,
    /// The end of the stream, which follows the bytes in `queue`.
    tail: BytesMut,
    /// Number of bytes in `queue`.
    queued: usize,
}

impl Output {
    pub fn len(&self) -> usize {
        self.queued + self.tail.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Where headers are written.
    pub fn tail(&mut self) -> &mut BytesMut {
        if self.tail.capacity() - self.tail.len() < HEADER_BYTES_MAX {
            self.tail.reserve(HEADERS_BYTES);
        }
        &mut self.tail
    }

    pub fn put_data(&mut self, data: Bytes) {
        if data.len() < BY_REFERENCE_MIN {
            self.tail.extend_from_slice(&data);
            return;
        }
        self.seal();
        self.queued += data.len();
        self.queue.push_back(data);
    }

    /// Fills `slices` from the front of the stream; returns how many it filled.
    pub fn slices<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        self.seal();
        let mut filled = 0;
        for (slice, data) in slices.iter_mut().zip(&self.queue) {
            *slice = IoSlice::new(data);
            filled += 1;
        }
        filled
    }

    /// Removes bytes that were sent. Panics if these are more than there are.
    pub fn advance(&mut self, mut sent: usize) {
        self.queued = self.queued.checked_sub(sent).expect("no more is sent than was queued");
        while sent > 0 {
            let front = self.queue.front_mut().expect("`queued` counts the bytes of the queue");
            if front.len() > sent {
                front.advance(sent);
                return;
            }
            sent -= front.len();
            self.queue.pop_front();
        }
    }

    pub fn clear(&mut self) {
        *self = Output::default();
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            let data = self.tail.split().freeze();
            self.queued += data.len();
            self.queue.push_back(data);
        }
    }
}
