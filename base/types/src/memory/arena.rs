//! [`Arena`]: many buffers from one allocation.

use bytes::BytesMut;

/// The longest chunk, unless the owner chooses another length.
const CHUNK_BYTES: usize = 4 << 10;

/// Cuts buffers from chunks. A chunk is freed or used again only when all its buffers are dropped, so buffers that live for
/// very different times belong in different arenas.
///
/// Each chunk is twice as long as the one before, up to a limit, so an arena that is hardly used takes little memory.
#[derive(Debug)]
pub struct Arena {
    /// What is left of the present chunk; always empty.
    rest: BytesMut,
    /// Length of the present chunk; 0 before the first.
    chunk_bytes: usize,
    chunk_bytes_max: usize,
}

impl Default for Arena {
    fn default() -> Arena {
        Arena::with_chunks_of(CHUNK_BYTES)
    }
}

impl Arena {
    pub fn with_chunks_of(chunk_bytes_max: usize) -> Arena {
        Arena { rest: BytesMut::new(), chunk_bytes: 0, chunk_bytes_max }
    }

    /// An empty buffer with this capacity. If more is written to it, it moves to memory of its own.
    pub fn take(&mut self, capacity: usize) -> BytesMut {
        if capacity > self.chunk_bytes_max {
            return BytesMut::with_capacity(capacity);
        }
        if self.rest.capacity() < capacity && !self.rest.try_reclaim(capacity) {
            self.chunk_bytes = (2 * self.chunk_bytes).clamp(capacity, self.chunk_bytes_max);
            self.rest = BytesMut::with_capacity(self.chunk_bytes);
        }
        self.cut(capacity)
    }

    /// As [`Arena::take`], at an address that is a multiple of `alignment`.
    pub fn take_aligned(&mut self, capacity: usize, alignment: usize) -> BytesMut {
        let padding = |rest: &BytesMut| rest.as_ptr().addr().next_multiple_of(alignment) - rest.as_ptr().addr();
        if self.rest.capacity() < padding(&self.rest) + capacity && !self.rest.try_reclaim(alignment + capacity) {
            self.chunk_bytes = (2 * self.chunk_bytes).min(self.chunk_bytes_max).max(alignment + capacity);
            self.rest = BytesMut::with_capacity(self.chunk_bytes);
        }
        if padding(&self.rest) > 0 {
            self.cut(padding(&self.rest));
        }
        self.cut(capacity)
    }

    fn cut(&mut self, capacity: usize) -> BytesMut {
        let rest = self.rest.split_off(capacity);
        std::mem::replace(&mut self.rest, rest)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, Bytes};

    use super::*;

    fn filled(mut buffer: BytesMut, byte: u8, length: usize) -> Bytes {
        buffer.put_bytes(byte, length);
        buffer.freeze()
    }

    #[test]
    fn a_buffer_keeps_its_bytes_while_others_come_and_go() {
        let (mut arena, mut kept) = (Arena::default(), Vec::new());
        for number in 0..2000usize {
            // Some are longer than a chunk, and some get more than their capacity.
            let (capacity, length) = (number * 37 % 300 + number % 97 / 96 * 5000, number * 53 % 310);
            let buffer = filled(arena.take(capacity), number as u8, length);
            kept.extend(number.is_multiple_of(61).then_some((buffer, number as u8, length)));
        }
        assert!(kept.iter().all(|(buffer, byte, length)| buffer[..] == vec![*byte; *length]));
    }

    #[test]
    fn a_chunk_without_buffers_is_used_again() {
        let mut arena = Arena::default();
        let first = arena.take(64).as_ptr();
        assert!((0..1000).all(|_| arena.take(64).as_ptr() == first));
    }

    #[test]
    fn aligned_buffers_have_their_alignment_and_capacity() {
        let mut arena = Arena::with_chunks_of(64 << 10);
        let capacities = [4096, 100, 8192, 4096, 128 << 10, 4096].repeat(20);
        let buffers: Vec<BytesMut> = capacities.iter().map(|capacity| arena.take_aligned(*capacity, 4096)).collect();
        assert!(buffers.iter().all(|buffer| buffer.as_ptr().addr().is_multiple_of(4096)));
        assert_eq!(buffers.iter().map(BytesMut::capacity).collect::<Vec<_>>(), capacities);
    }
}
