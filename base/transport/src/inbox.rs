//! Splits received plaintext into frames.
//!
//! Meta and payload of a short frame are slices of the buffer in which their bytes arrived: keeping one of them keeps
//! that buffer, at most [`CHUNK_BYTES`] or the frame itself, whichever is larger. A long payload gets memory of its
//! own, which begins at a page boundary: a disk can write it from there without another copy.
//!
//! The pieces of a payload are received into that same memory. At most one data frame and one bulk frame are incomplete.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

use crate::frame::{Class, Frame, FrameError, HEADER_BYTES, Header, KIND_MIN, KIND_PIECE, Limits};

/// Capacity of a new buffer: two full TLS records. Each idle connection keeps one.
const CHUNK_BYTES: usize = 32 << 10;
/// A payload from this length on gets memory of its own: alignment then adds a quarter of its length at most.
const LONG_BYTES_MIN: usize = 32 << 10;
/// The alignment that direct I/O requires of an address.
const ALIGNMENT: usize = 4096;
/// Space after a long payload for the beginning of the next frame, so that one read receives both.
const AHEAD_BYTES: usize = 4 << 10;

const _: () = assert!(crate::burst::BURST_BYTES_MIN >= LONG_BYTES_MIN, "only long payloads are sent in pieces");

pub(crate) struct Inbox {
    /// The unfinished frame: its header, or what follows the header, but no byte of a long payload.
    buffer: BytesMut,
    /// The header of the frame whose body is incomplete; it is already removed from the buffer.
    header: Option<Header>,
    long: Option<Long>,
    /// For each class, the frame that waits for its next piece.
    interrupted: [Option<Long>; 3],
    ready: VecDeque<(Class, Frame)>,
    /// Bytes that arrived after a frame of the greeting: only the reader of that frame knows what may follow it.
    deferred: BytesMut,
    failure: Option<FrameError>,
    limits: Limits,
}

/// A frame whose long payload is being received.
struct Long {
    class: Class,
    kind: u16,
    meta: Bytes,
    /// The payload is `[start, end)`; the bytes after it arrived with the same read.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    /// Where the piece ends that is being received; `end` for a payload that arrives whole.
    piece_end: usize,
}

impl Long {
    fn new(header: Header, meta: Bytes) -> Long {
        let length = header.payload_length as usize;
        let bytes = aligned_buffer(length + AHEAD_BYTES);
        let start = bytes.len();
        let end = start + length;
        Long { class: header.class, kind: header.kind, meta, bytes, start, end, piece_end: end }
    }

    /// Returns the frame and the bytes after it.
    fn finish(mut self) -> (Class, Frame, Vec<u8>) {
        let ahead = self.bytes.split_off(self.end);
        let payload = Bytes::from(self.bytes).slice(self.start..);
        (self.class, Frame { kind: self.kind, meta: self.meta, payload }, ahead)
    }
}

impl Inbox {
    pub fn new(limits: Limits) -> Inbox {
        Inbox {
            buffer: BytesMut::new(),
            header: None,
            long: None,
            interrupted: [None, None, None],
            ready: VecDeque::new(),
            deferred: BytesMut::new(),
            failure: None,
            limits,
        }
    }

    /// Applies from the next header on.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub fn extend(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.failure.is_none() {
            if self.limits.is_greeting() && !self.ready.is_empty() {
                self.deferred.extend_from_slice(bytes);
                return;
            }
            let (now, later) = bytes.split_at(bytes.len().min(self.missing()));
            match &mut self.long {
                Some(long) => long.bytes.extend_from_slice(now),
                None => {
                    if self.buffer.capacity() - self.buffer.len() < now.len() {
                        self.buffer.reserve(self.missing().max(CHUNK_BYTES));
                    }
                    self.buffer.extend_from_slice(now);
                }
            }
            self.advance();
            bytes = later;
        }
    }

    /// While a long payload is being received: memory to read its next bytes into, up to its capacity. Then call
    /// [`Inbox::on_long_read`].
    pub fn long(&mut self) -> Option<&mut Vec<u8>> {
        self.long.as_mut().filter(|long| long.piece_end == long.end).map(|long| &mut long.bytes)
    }

    pub fn on_long_read(&mut self) {
        if self.long.as_ref().is_some_and(|long| long.bytes.len() >= long.end) {
            let (class, frame, ahead) = self.long.take().expect("checked above").finish();
            self.ready.push_back((class, frame));
            self.extend(&ahead);
        }
    }

    /// `None` while the next frame is incomplete.
    pub fn next(&mut self) -> Result<Option<(Class, Frame)>, FrameError> {
        if self.ready.is_empty() && !self.deferred.is_empty() {
            let deferred = std::mem::take(&mut self.deferred);
            self.extend(&deferred);
        }
        match (self.ready.pop_front(), &self.failure) {
            (Some(frame), _) => Ok(Some(frame)),
            (None, Some(failure)) => Err(failure.clone()),
            (None, None) => Ok(None),
        }
    }

    /// Bytes that are missing for the next step of decoding; never zero between two calls.
    fn missing(&self) -> usize {
        match (&self.long, &self.header) {
            (Some(long), _) => long.piece_end - long.bytes.len(),
            (None, None) => HEADER_BYTES - self.buffer.len(),
            (None, Some(header)) => buffered_bytes(header) - self.buffer.len(),
        }
    }

    /// Decodes as far as the received bytes allow.
    fn advance(&mut self) {
        while self.missing() == 0 {
            if let Some(long) = self.long.take_if(|long| long.piece_end < long.end) {
                let index = long.class.index();
                self.interrupted[index] = Some(long);
                return;
            }
            if self.long.is_some() {
                return self.on_long_read();
            }
            let Some(header) = self.header else {
                let bytes = self.buffer.first_chunk::<HEADER_BYTES>().expect("the header is complete");
                if let Err(failure) = Header::decode(bytes, self.limits).and_then(|header| self.on_header(header)) {
                    self.failure = Some(failure);
                    return;
                }
                self.buffer.advance(HEADER_BYTES);
                continue;
            };
            self.header = None;
            let meta = self.cut(header.meta_length as usize);
            if header.in_pieces {
                self.interrupted[header.class.index()] = Some(Long::new(header, meta));
                return;
            }
            if is_long(&header) {
                self.long = Some(Long::new(header, meta));
                return;
            }
            let payload = self.cut(header.payload_length as usize);
            self.ready.push_back((header.class, Frame { kind: header.kind, meta, payload }));
            return;
        }
    }

    /// Begins a frame, or continues the one that its class has left incomplete.
    fn on_header(&mut self, header: Header) -> Result<(), FrameError> {
        let Some(mut long) = self.interrupted[header.class.index()].take() else {
            let may_be_in_pieces = header.class != Class::Control && header.kind >= KIND_MIN && is_long(&header);
            if header.in_pieces && !may_be_in_pieces {
                return Err(FrameError::Malformed);
            }
            self.header = Some(header);
            return Ok(());
        };
        if header.kind != KIND_PIECE {
            return Err(FrameError::UnexpectedKind { kind: header.kind });
        }
        long.piece_end = long.bytes.len() + header.payload_length as usize;
        if header.in_pieces || header.meta_length > 0 || header.payload_length == 0 || long.piece_end > long.end {
            return Err(FrameError::Malformed);
        }
        self.long = Some(long);
        Ok(())
    }

    /// Removes the next bytes from the buffer. An empty slice does not keep the buffer.
    fn cut(&mut self, length: usize) -> Bytes {
        if length == 0 { Bytes::new() } else { self.buffer.split_to(length).freeze() }
    }
}

/// A buffer that is filled up to a page boundary, with space for `length` more bytes.
pub(crate) fn aligned_buffer(length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(ALIGNMENT + length);
    bytes.resize((bytes.as_ptr() as usize).next_multiple_of(ALIGNMENT) - bytes.as_ptr() as usize, 0);
    bytes
}

fn is_long(header: &Header) -> bool {
    header.payload_length as usize >= LONG_BYTES_MIN
}

/// The part of a frame's body that passes through the buffer.
fn buffered_bytes(header: &Header) -> usize {
    if is_long(header) { header.meta_length as usize } else { header.body_bytes() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wire(class: Class, frame: &Frame) -> Vec<u8> {
        [&Header::of(class, frame).encode()[..], &frame.meta, &frame.payload].concat()
    }

    fn frames() -> impl Strategy<Value = Vec<(Class, Frame)>> {
        let bytes = |max| proptest::collection::vec(any::<u8>(), 0..max).prop_map(Bytes::from);
        let frame = (0usize..3, any::<u16>(), bytes(200), bytes(70_000))
            .prop_map(|(class, kind, meta, payload)| (Class::ALL[class], Frame { kind, meta, payload }));
        proptest::collection::vec(frame, 0..6)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn frames_survive_any_split(frames in frames(), cuts in proptest::collection::vec(1usize..20_000, 1..20)) {
            let bytes: Vec<u8> = frames.iter().flat_map(|(class, frame)| wire(*class, frame)).collect();
            let mut inbox = Inbox::new(Limits::OPEN);
            let (mut received, mut rest) = (Vec::new(), &bytes[..]);
            for cut in cuts.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (now, later) = rest.split_at(rest.len().min(*cut));
                // The bytes arrive from TLS, or directly from the socket.
                match inbox.long().filter(|_| *cut % 2 == 0) {
                    Some(long) => {
                        let free_bytes = (long.capacity() - long.len()).min(now.len());
                        long.extend_from_slice(&now[..free_bytes]);
                        inbox.on_long_read();
                        inbox.extend(&now[free_bytes..]);
                    }
                    None => inbox.extend(now),
                }
                while let Some((class, frame)) = inbox.next().expect("valid frames") {
                    let address = frame.payload.as_ptr() as usize;
                    prop_assert!(frame.payload.len() < LONG_BYTES_MIN || address.is_multiple_of(ALIGNMENT));
                    let frame = (class, frame);
                    received.push(frame);
                }
                rest = later;
            }
            prop_assert_eq!(received, frames);
        }

        #[test]
        fn any_bytes_never_panic_nor_reserve_more_than_a_frame(bytes in proptest::collection::vec(any::<u8>(), 0..500),
            honest in 0usize..16)
        {
            let header = Header { class: Class::Data, kind: 0x0100, meta_length: 7, payload_length: 9, in_pieces: false };
            let mut start = header.encode();
            for (at, byte) in bytes.iter().take(HEADER_BYTES).enumerate().skip(honest) {
                start[at] = *byte;
            }
            let mut inbox = Inbox::new(Limits::OPEN);
            inbox.extend(&start);
            inbox.extend(&bytes);
            while let Ok(Some(_)) = inbox.next() {}
            prop_assert!(inbox.buffer.capacity() <= crate::frame::META_BYTES_MAX + CHUNK_BYTES);
            let longest = crate::frame::PAYLOAD_BYTES_MAX + ALIGNMENT + AHEAD_BYTES;
            prop_assert!(inbox.long().is_none_or(|long| long.capacity() <= longest));
        }
    }

    #[test]
    fn frames_after_the_greeting_obey_the_limits_that_its_reader_sets() {
        let hello = Frame { kind: 1, meta: Bytes::from_static(b"hello"), payload: Bytes::new() };
        let long = Frame { kind: 0x0100, meta: Bytes::new(), payload: Bytes::from(vec![7; 100_000]) };
        let mut inbox = Inbox::new(Limits::GREETING);
        inbox.extend(&[wire(Class::Control, &hello), wire(Class::Data, &long)].concat());
        assert_eq!(inbox.next(), Ok(Some((Class::Control, hello))));
        inbox.set_limits(Limits::OPEN);
        assert_eq!(inbox.next(), Ok(Some((Class::Data, long.clone()))));
        let mut inbox = Inbox::new(Limits::GREETING);
        inbox.extend(&wire(Class::Data, &long));
        assert!(inbox.next().is_err());
    }

    #[test]
    fn meta_and_payload_share_the_receive_buffer() {
        let frame = Frame { kind: 0x0100, meta: Bytes::from_static(b"meta"), payload: Bytes::from_static(b"payload") };
        let mut inbox = Inbox::new(Limits::OPEN);
        inbox.extend(&wire(Class::Data, &frame));
        let (_, received) = inbox.next().expect("valid").expect("complete");
        assert_eq!(received, frame);
        assert_eq!(received.meta.as_ptr().wrapping_add(4), received.payload.as_ptr());
    }

    #[test]
    fn pieces_that_do_not_fit_their_frame_are_refused() {
        let first =
            Header { class: Class::Data, kind: KIND_MIN, meta_length: 0, payload_length: 50_000, in_pieces: true };
        let piece = Header { kind: KIND_PIECE, in_pieces: false, ..first };
        let receive = |headers: &[Header]| {
            let mut inbox = Inbox::new(Limits::OPEN);
            headers.iter().for_each(|header| inbox.extend(&header.encode()));
            inbox.next()
        };
        assert_eq!(receive(&[first, piece]), Ok(None));
        assert_eq!(receive(&[first, first]), Err(FrameError::UnexpectedKind { kind: KIND_MIN }));
        for wrong in [
            Header { class: Class::Control, ..first },
            Header { kind: KIND_PIECE, ..first },
            Header { payload_length: 100, ..first },
        ] {
            assert_eq!(receive(&[wrong]), Err(FrameError::Malformed), "{wrong:?}");
        }
        for wrong in [
            Header { payload_length: 50_001, ..piece },
            Header { payload_length: 0, ..piece },
            Header { meta_length: 1, ..piece },
            Header { in_pieces: true, ..piece },
        ] {
            assert_eq!(receive(&[first, wrong]), Err(FrameError::Malformed), "{wrong:?}");
        }
    }
}
