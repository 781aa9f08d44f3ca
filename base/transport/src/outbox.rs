//! Frames that wait to be written: one queue per class, bounded in bytes.
//!
//! Control frames leave first. While both data and bulk frames wait, bulk gets two thirds of the bytes. A long payload leaves
//! in pieces if the link asks for that. So a control frame waits for at most one frame or piece, or, on a socket that is
//! written without copies, for a few short ones that are written together.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;

use crate::bugs;
use crate::frame::{Class, Frame, HEADER_BYTES, Header, KIND_PIECE};
use crate::outgoing::OUTGOING_BYTES;

/// A leader's link carries the connections to two followers, so a rebuild on one of them gets a third of it. Writes reach
/// their quorum over the other connection meanwhile.
const BULK_BYTES_PER_DATA_BYTE: usize = 2;

/// Bytes that may wait per connection and class. An empty queue accepts a frame of any length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueBytes {
    pub control: usize,
    pub data: usize,
    pub bulk: usize,
}

impl QueueBytes {
    pub fn of(self, class: Class) -> usize {
        [self.control, self.data, self.bulk][class.index()]
    }
}

impl Default for QueueBytes {
    /// Enough for a second of heartbeats and votes, sixteen of the longest requests, and two of the longest frames.
    fn default() -> QueueBytes {
        QueueBytes { control: 4 << 20, data: 16 << 20, bulk: 8 << 20 }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full;

#[derive(Default)]
struct Queue {
    /// What is left of the payload that leaves in pieces; it precedes `frames`.
    rest: Bytes,
    frames: VecDeque<Frame>,
    /// Bytes of the frames in this queue, and of the begun frames that came from it.
    bytes: usize,
    bytes_max: usize,
    /// A frame was refused since the queue was last at most half full.
    refused: bool,
}

/// A frame or a piece that is being written.
struct Begun {
    class: Class,
    header: [u8; HEADER_BYTES],
    frame: Frame,
    /// Bytes that were written, of header, meta and payload together.
    taken: usize,
    /// How many of the bytes of its queue it stands for.
    queued_bytes: usize,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.rest.is_empty() && self.frames.is_empty()
    }

    /// About how long the next frame or piece is; `None` if nothing waits.
    fn next_bytes(&self, piece_bytes: usize) -> Option<usize> {
        let bytes = if self.rest.is_empty() { self.frames.front()?.wire_bytes() } else { self.rest.len() };
        Some(bytes.min(piece_bytes))
    }

    fn take(&mut self, class: Class, piece_bytes: usize) -> Option<Begun> {
        if !self.rest.is_empty() {
            let length = self.rest.len().min(piece_bytes);
            let piece = Frame { kind: KIND_PIECE, meta: Bytes::new(), payload: self.rest.split_to(length) };
            return Some(Begun { queued_bytes: length, ..Begun::new(Header::of(class, &piece), piece) });
        }
        let mut frame = self.frames.pop_front()?;
        let mut header = Header::of(class, &frame);
        if class != Class::Control && frame.payload.len() > piece_bytes {
            header.in_pieces = true;
            self.rest = std::mem::take(&mut frame.payload);
        }
        Some(Begun::new(header, frame))
    }
}

impl Begun {
    fn new(header: Header, frame: Frame) -> Begun {
        Begun { class: header.class, header: header.encode(), queued_bytes: frame.wire_bytes(), frame, taken: 0 }
    }

    /// The parts without the bytes that were written, in order; some may be empty.
    fn rest(&self) -> [&[u8]; 3] {
        let mut taken = self.taken;
        [&self.header[..], &self.frame.meta, &self.frame.payload].map(|part| {
            let (_, rest) = part.split_at(taken.min(part.len()));
            taken = taken.saturating_sub(part.len());
            rest
        })
    }
}

pub(crate) struct Outbox {
    queues: [Queue; 3],
    /// The frames that are being written, in order; only the first may be partly written.
    begun: VecDeque<Begun>,
    /// Sent after everything else; no frame follows it.
    last: Option<Frame>,
    /// A longer payload leaves in pieces of this length.
    piece_bytes: usize,
    /// The bytes that bulk may send for the data that has left since bulk frames began to wait.
    bulk_credit: usize,
}

impl Outbox {
    pub fn new(limits: QueueBytes) -> Outbox {
        let queue = |bytes_max| Queue { bytes_max, ..Queue::default() };
        Outbox {
            queues: [queue(limits.control), queue(limits.data), queue(limits.bulk)],
            begun: VecDeque::new(),
            last: None,
            piece_bytes: usize::MAX,
            bulk_credit: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.last.is_none() && self.queues.iter().all(Queue::is_empty)
    }

    /// Whether no frame is partly written.
    pub fn is_between_frames(&self) -> bool {
        self.begun.front().is_none_or(|begun| begun.taken == 0)
    }

    /// From now on, longer payloads of data and bulk frames leave in pieces of this length.
    pub fn set_piece_bytes(&mut self, bytes: usize) {
        self.piece_bytes = bytes;
    }

    pub fn push(&mut self, class: Class, frame: Frame) -> Result<(), Full> {
        let queue = &mut self.queues[class.index()];
        let bytes = frame.wire_bytes();
        if queue.bytes > 0 && queue.bytes + bytes > queue.bytes_max {
            queue.refused = true;
            return Err(Full);
        }
        queue.bytes += bytes;
        queue.frames.push_back(frame);
        Ok(())
    }

    pub fn queued_bytes(&self, class: Class) -> usize {
        self.queues[class.index()].bytes
    }

    /// Queues the farewell; only the first one counts.
    pub fn push_last(&mut self, frame: Frame) {
        self.last.get_or_insert(frame);
    }

    /// Drops the waiting frames, except one that is partly written: the peer could not find the next frame otherwise.
    pub fn forget(&mut self) {
        self.begun.retain(|begun| begun.taken > 0);
        for queue in &mut self.queues {
            queue.frames.clear();
            queue.rest = Bytes::new();
        }
    }

    /// The next bytes to write; `None` where nothing waits.
    pub fn front(&mut self) -> Option<&[u8]> {
        if self.begun.is_empty() {
            self.begin_next()?;
        }
        self.begun.front()?.rest().into_iter().find(|part| !part.is_empty())
    }

    /// Fills `slices` with the next pieces to write, also of several short frames; returns the number of pieces.
    pub fn slices<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut bytes: usize = self.begun.iter().map(|begun| begun.frame.wire_bytes()).sum();
        while bytes < OUTGOING_BYTES && self.begun.len() < slices.len() {
            match self.begin_next() {
                Some(begun) => bytes += begun,
                None => break,
            }
        }
        let pieces = self.begun.iter().flat_map(Begun::rest).filter(|piece| !piece.is_empty());
        let mut filled = 0;
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
            filled += 1;
        }
        filled
    }

    /// Begins the next frame or piece and returns its length in bytes.
    fn begin_next(&mut self) -> Option<usize> {
        let begun = match self.next_class() {
            Some(class) => self.queues[class.index()].take(class, self.piece_bytes)?,
            None => self.last.take().map(|frame| Begun::new(Header::of(Class::Control, &frame), frame))?,
        };
        let bytes = begun.frame.wire_bytes();
        self.bulk_credit = match begun.class {
            _ if self.queues[Class::Bulk.index()].is_empty() => 0,
            Class::Control => self.bulk_credit,
            Class::Data => self.bulk_credit + BULK_BYTES_PER_DATA_BYTE * bytes,
            Class::Bulk => self.bulk_credit.saturating_sub(bytes),
        };
        self.begun.push_back(begun);
        Some(bytes)
    }

    fn next_class(&self) -> Option<Class> {
        let urgent = Class::ALL.into_iter().find(|class| !self.queues[class.index()].is_empty())?;
        let bulk_bytes = self.queues[Class::Bulk.index()].next_bytes(self.piece_bytes);
        let is_bulk_due = bulk_bytes.is_some_and(|bytes| bytes < self.bulk_credit);
        if urgent == Class::Data && is_bulk_due && !bugs::BULK_WITHOUT_SHARE.is_planted() {
            return Some(Class::Bulk);
        }
        Some(urgent)
    }

    /// `count` bytes of [`Outbox::front`] or [`Outbox::slices`] were written.
    pub fn advance(&mut self, mut count: usize) {
        while count > 0 {
            let begun = self.begun.front_mut().expect("only bytes of a begun frame are written");
            let bytes = begun.frame.wire_bytes();
            let taken = count.min(bytes - begun.taken);
            begun.taken += taken;
            count -= taken;
            if begun.taken == bytes {
                let queue = &mut self.queues[begun.class.index()];
                // The farewell is not counted in any queue.
                queue.bytes = queue.bytes.saturating_sub(begun.queued_bytes);
                self.begun.pop_front();
            }
        }
    }

    /// Whether a queue that refused a frame is at most half full again; reported once.
    pub fn take_writable(&mut self) -> bool {
        let mut writable = false;
        for queue in &mut self.queues {
            if queue.refused && queue.bytes <= queue.bytes_max / 2 {
                queue.refused = false;
                writable = true;
            }
        }
        writable
    }
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_random::Prng;

    use super::*;
    use crate::frame::Limits;
    use crate::inbox::Inbox;

    fn frame(kind: u16, payload_bytes: usize) -> Frame {
        Frame { kind, meta: Bytes::from_static(b"m"), payload: Bytes::from(vec![kind as u8; payload_bytes]) }
    }

    fn drain(outbox: &mut Outbox, step: usize) -> Vec<u16> {
        let mut inbox = Inbox::new(Limits::OPEN);
        while let Some(bytes) = outbox.front() {
            let count = bytes.len().min(step);
            inbox.extend(&bytes[..count]);
            outbox.advance(count);
        }
        let mut kinds = Vec::new();
        while let Some((_, received)) = inbox.next().expect("whole frames") {
            assert!(received.payload.iter().all(|byte| *byte == received.kind as u8));
            kinds.push(received.kind);
        }
        kinds
    }

    #[test]
    fn urgent_frames_overtake_but_do_not_interrupt() {
        let mut outbox = Outbox::new(QueueBytes::default());
        outbox.push(Class::Bulk, frame(1, 100)).expect("space");
        outbox.front().expect("a frame waits");
        outbox.advance(3);
        outbox.push_last(frame(9, 0));
        outbox.push(Class::Bulk, frame(2, 100)).expect("space");
        outbox.push(Class::Data, frame(3, 0)).expect("space");
        outbox.push(Class::Control, frame(4, 100)).expect("space");
        outbox.push(Class::Data, frame(5, 100)).expect("space");
        let mut inbox = Inbox::new(Limits::OPEN);
        inbox.extend(&Header::of(Class::Bulk, &frame(1, 100)).encode()[..3]);
        while let Some(bytes) = outbox.front() {
            let count = bytes.len().min(7);
            inbox.extend(&bytes[..count]);
            outbox.advance(count);
        }
        let mut kinds = Vec::new();
        while let Some((_, frame)) = inbox.next().expect("whole frames") {
            kinds.push(frame.kind);
        }
        assert_eq!(kinds, [1, 4, 3, 5, 2, 9]);
        assert!(outbox.is_empty());
    }

    #[test]
    fn a_full_queue_refuses_until_it_is_half_empty() {
        let mut outbox = Outbox::new(QueueBytes { control: 1000, data: 1000, bulk: 10 });
        let size = frame(1, 183).wire_bytes();
        assert_eq!(size, 200);
        for _ in 0..5 {
            outbox.push(Class::Data, frame(1, 183)).expect("space");
        }
        assert!(!outbox.take_writable());
        assert_eq!(outbox.push(Class::Data, frame(1, 0)), Err(Full));
        // The bound is per class, and an empty queue accepts any frame.
        outbox.push(Class::Control, frame(2, 0)).expect("space");
        outbox.push(Class::Bulk, frame(3, 5000)).expect("an empty queue accepts any frame");
        assert_eq!(outbox.push(Class::Bulk, frame(3, 0)), Err(Full));
        let take_frame = |outbox: &mut Outbox| loop {
            let count = outbox.front().expect("frames wait").len();
            outbox.advance(count);
            if outbox.begun.is_empty() {
                break;
            }
        };
        take_frame(&mut outbox);
        for _ in 0..2 {
            take_frame(&mut outbox);
            assert!(!outbox.take_writable());
        }
        take_frame(&mut outbox);
        assert!(outbox.take_writable(), "two of five frames are left");
        assert!(!outbox.take_writable(), "reported once");
        assert_eq!(drain(&mut outbox, 64), [1, 1, 3]);
        assert!(outbox.take_writable(), "the bulk queue had refused a frame too");
    }

    #[test]
    fn several_short_frames_are_written_together_without_copies() {
        let mut outbox = Outbox::new(QueueBytes::default());
        let frames: Vec<Frame> = (1..=40).map(|kind| frame(kind, usize::from(kind) * 997 % 9000)).collect();
        for frame in &frames {
            outbox.push(Class::Data, frame.clone()).expect("space");
        }
        outbox.push(Class::Data, frame(41, 1 << 20)).expect("space");
        let mut bytes = Vec::new();
        let mut calls = 0;
        loop {
            let mut slices = [IoSlice::new(&[]); 32];
            let filled = outbox.slices(&mut slices);
            if filled == 0 {
                break;
            }
            let given: Vec<u8> = slices[..filled].iter().flat_map(|slice| slice.iter().copied()).collect();
            // Like a socket that accepts only a part of the bytes.
            let taken = given.len().min(50_001);
            bytes.extend_from_slice(&given[..taken]);
            outbox.advance(taken);
            calls += 1;
        }
        let frames = frames.into_iter().chain([frame(41, 1 << 20)]);
        let expected: Vec<u8> = frames
            .flat_map(|frame| [&Header::of(Class::Data, &frame).encode()[..], &frame.meta, &frame.payload].concat())
            .collect();
        assert!(bytes == expected && outbox.is_empty());
        assert!(calls < 40, "{calls} calls");
    }

    #[test]
    fn forgetting_keeps_the_frame_that_has_begun() {
        let mut outbox = Outbox::new(QueueBytes::default());
        outbox.push(Class::Data, frame(1, 50)).expect("space");
        outbox.push(Class::Data, frame(2, 50)).expect("space");
        let head = outbox.front().expect("a frame waits").to_vec();
        outbox.advance(head.len());
        outbox.forget();
        outbox.push_last(frame(9, 0));
        let mut inbox = Inbox::new(Limits::OPEN);
        inbox.extend(&head);
        while let Some(bytes) = outbox.front() {
            let count = bytes.len();
            inbox.extend(bytes);
            outbox.advance(count);
        }
        let kinds: Vec<u16> =
            std::iter::from_fn(|| inbox.next().expect("whole frames")).map(|(_, frame)| frame.kind).collect();
        assert_eq!(kinds, [1, 9]);
    }

    fn check_share_of_bulk() {
        for piece_bytes in [32 << 10, usize::MAX] {
            let mut outbox = Outbox::new(QueueBytes::default());
            outbox.set_piece_bytes(piece_bytes);
            (0..4).for_each(|_| outbox.push(Class::Data, frame(0x101, 1 << 20)).expect("space"));
            (0..120).for_each(|_| outbox.push(Class::Bulk, frame(0x102, 64 << 10)).expect("space"));
            let kinds = drain(&mut outbox, usize::MAX);
            let between: Vec<usize> = kinds.split(|kind| *kind == 0x101).map(<[u16]>::len).collect();
            assert!(between[1..3].iter().all(|count| (31..=33).contains(count)), "{between:?}");
        }
    }

    #[test]
    fn bulk_gets_two_thirds_of_the_bytes_and_data_the_rest() {
        check_share_of_bulk();
    }

    #[cfg(debug_assertions)]
    #[test]
    fn a_planted_strict_priority_is_found() {
        holdfast_testkit_planted::must_find(bugs::BULK_WITHOUT_SHARE, check_share_of_bulk);
    }

    #[test]
    fn frames_in_pieces_arrive_intact_in_the_order_of_their_class_and_overtake_no_control_frame() {
        for seed in 0..30 {
            let mut random = Prng::new(seed);
            let source = Bytes::from(random.bytes(200_000));
            let mut outbox = Outbox::new(QueueBytes::default());
            let mut inbox = Inbox::new(Limits::OPEN);
            let mut under_way = Vec::new();
            let mut kinds = 0x100..0x120;
            while !(kinds.is_empty() && outbox.is_empty()) {
                outbox.set_piece_bytes(32 << (10 + random.index(3)));
                if random.index(4) == 0
                    && let Some(kind) = kinds.next()
                {
                    let class = Class::ALL[random.index(3)];
                    let sent = Frame {
                        kind,
                        meta: source.slice(..random.index(3)),
                        payload: source.slice(random.index(source.len())..),
                    };
                    outbox.push(class, sent.clone()).expect("space");
                    under_way.push((class, sent));
                }
                let Some(bytes) = outbox.front() else { continue };
                let count = bytes.len().min(1 << random.index(24));
                inbox.extend(&bytes[..count]);
                outbox.advance(count);
                while let Some(received) = inbox.next().expect("valid frames") {
                    let first = under_way.iter().position(|(class, _)| [received.0, Class::Control].contains(class));
                    assert!(under_way.remove(first.expect("it was sent")) == received, "seed {seed}");
                }
            }
            assert!(under_way.is_empty(), "seed {seed}");
            assert_eq!(Class::ALL.map(|class| outbox.queued_bytes(class)), [0; 3]);
        }
    }
}
