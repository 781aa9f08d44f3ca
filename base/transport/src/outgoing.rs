//! Bytes on their way to a socket, in a buffer that connections share.
//!
//! A connection keeps a buffer only while its socket does not accept more; so idle connections cost none.

/// Nothing more is added once this many bytes wait: enough for one system call to carry many frames, and so few that an
/// urgent frame does not wait long.
pub(crate) const OUTGOING_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct Outgoing {
    /// Initialised over its whole length, so that ciphertext can be written in place; `[start, end)` waits to be
    /// written.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    /// Small pieces are collected here to share a TLS record. Empty between calls.
    pub staging: Vec<u8>,
}

impl Outgoing {
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub fn has_space(&self) -> bool {
        self.end - self.start < OUTGOING_BYTES
    }

    pub fn waiting(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub fn consume(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.end, "more bytes were written than waited");
        if self.is_empty() {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Free space of at least `count` bytes; [`Outgoing::filled`] takes the number that was written to it.
    pub fn spare(&mut self, count: usize) -> &mut [u8] {
        if self.bytes.len() - self.end < count {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            let needed = self.end + count;
            if self.bytes.len() < needed {
                self.bytes.resize(needed.max((2 * needed).min(OUTGOING_BYTES + OUTGOING_BYTES / 4)), 0);
            }
        }
        &mut self.bytes[self.end..]
    }

    /// These bytes, and then those that wait in `later`.
    pub fn followed_by(mut self, later: Option<Outgoing>) -> Outgoing {
        if let Some(later) = later {
            let bytes = later.waiting();
            self.spare(bytes.len())[..bytes.len()].copy_from_slice(bytes);
            self.filled(bytes.len());
        }
        self
    }

    pub fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len(), "more bytes were filled than there was space for");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_the_order_they_came_in() {
        let mut outgoing = Outgoing::default();
        let (mut expected, mut got) = (Vec::new(), Vec::new());
        for round in 0..200u32 {
            let piece = vec![round as u8; (round as usize * 977) % 5000];
            expected.extend_from_slice(&piece);
            outgoing.spare(piece.len())[..piece.len()].copy_from_slice(&piece);
            outgoing.filled(piece.len());
            let count = outgoing.waiting().len().min(3000);
            got.extend_from_slice(&outgoing.waiting()[..count]);
            outgoing.consume(count);
        }
        got.extend_from_slice(outgoing.waiting());
        assert_eq!(got, expected);
    }
}
