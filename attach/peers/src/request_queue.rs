//! [`RequestQueue`]: the requests that wait for one connection to a storage node.
//!
//! On a full link they wait for seconds, which a client cannot distinguish from a loss or from a dead leader. So its
//! questions overtake the data, and the repetition of a request that has not left yet is dropped.

use std::collections::{BTreeSet, VecDeque};

use holdfast_types::block::Operation;
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::session::{Epoch, Request, Session};
use holdfast_wire_transport::{Class, ConnectionId, Frame, SendError, Transport};

/// Frames of one class that wait behind the transport's own queue. Their data belongs to the clients' windows, so it is in
/// memory anyway. Further ones are dropped, and their clients send them again.
const FRAMES_WAITING_MAX: usize = 16 << 10;
/// With less data before it, a request leaves long before its client repeats it or doubts the leader.
const BACKLOG_BYTES_MIN: u64 = 512 << 10;

/// The queues of a connection in the transport.
pub(crate) trait Outlet {
    fn queued_data_bytes(&self) -> usize;

    /// Returns false if the queue of the class is full.
    fn offer(&mut self, class: Class, frame: &Frame) -> bool;
}

#[derive(Default)]
pub(crate) struct RequestQueue {
    /// The frames that the transport had no space for.
    control: VecDeque<Frame>,
    data: VecDeque<Frame>,
    /// The bytes of all data frames that were accepted here, and of those that were passed on to the transport.
    accepted_bytes: u64,
    passed_bytes: u64,
    /// The requests that were queued behind a backlog, in order, each with `accepted_bytes` after it.
    delayed: VecDeque<(u64, RequestKey)>,
    delayed_keys: BTreeSet<RequestKey>,
}

/// What a request has in common with its repetitions only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequestKey {
    volume: VolumeId,
    epoch: Epoch,
    session: Session,
    sequence: u64,
}

impl Outlet for (&mut Transport, ConnectionId) {
    fn queued_data_bytes(&self) -> usize {
        let (transport, connection) = self;
        transport.queued_bytes(*connection, Class::Data).unwrap_or(0)
    }

    fn offer(&mut self, class: Class, frame: &Frame) -> bool {
        let (transport, connection) = self;
        match transport.send(*connection, class, frame.clone()) {
            Ok(()) | Err(SendError::Closed) => true,
            Err(SendError::Full) => false,
            Err(SendError::TooLong) => unreachable!("requests are at most 1 MiB long"),
        }
    }
}

impl RequestQueue {
    /// `frame`: the encoded request.
    pub fn send(&mut self, outlet: &mut impl Outlet, request: &Request, frame: Frame) {
        let Request::Io { volume, stamp, operation, .. } = request else { return self.send_control(outlet, frame) };
        let left_bytes = self.passed_bytes.saturating_sub(outlet.queued_data_bytes() as u64);
        let has_backlog = self.accepted_bytes - left_bytes >= BACKLOG_BYTES_MIN;
        // A flush is also how a client asks who leads. It concerns only writes that were answered.
        if has_backlog && matches!(operation, Operation::Flush) {
            return self.send_control(outlet, frame);
        }
        while let Some((_, key)) = self.delayed.pop_front_if(|(end, _)| *end <= left_bytes) {
            self.delayed_keys.remove(&key);
        }
        let key = RequestKey { volume: *volume, epoch: stamp.epoch, session: stamp.session, sequence: stamp.sequence };
        if self.delayed_keys.contains(&key) || self.data.len() >= FRAMES_WAITING_MAX {
            return;
        }
        self.accepted_bytes += frame.wire_bytes() as u64;
        if has_backlog {
            self.delayed.push_back((self.accepted_bytes, key));
            self.delayed_keys.insert(key);
        }
        self.data.push_back(frame);
        if self.data.len() == 1 {
            self.pass_on(outlet);
        }
    }

    /// Moves frames to the transport while it has space. No data overtakes a control frame.
    pub fn pass_on(&mut self, outlet: &mut impl Outlet) {
        while self.control.pop_front_if(|frame| outlet.offer(Class::Control, frame)).is_some() {}
        while self.control.is_empty()
            && let Some(frame) = self.data.pop_front_if(|frame| outlet.offer(Class::Data, frame))
        {
            self.passed_bytes += frame.wire_bytes() as u64;
        }
    }

    fn send_control(&mut self, outlet: &mut impl Outlet, frame: Frame) {
        if self.control.len() < FRAMES_WAITING_MAX {
            self.control.push_back(frame);
            self.pass_on(outlet);
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::log::Position;
    use holdfast_wire_protocol::session::Stamp;

    use super::*;

    /// Has space for four frames of each class.
    #[derive(Default)]
    struct Queues([VecDeque<Frame>; 2]);

    impl Outlet for Queues {
        fn queued_data_bytes(&self) -> usize {
            self.0[Class::Data as usize].iter().map(Frame::wire_bytes).sum()
        }

        fn offer(&mut self, class: Class, frame: &Frame) -> bool {
            let queue = &mut self.0[class as usize];
            let has_space = queue.len() < 4;
            queue.extend(has_space.then(|| frame.clone()));
            has_space
        }
    }

    #[derive(Default)]
    struct Bench {
        queue: RequestQueue,
        outlet: Queues,
    }

    impl Bench {
        /// The kind of the frame is the sequence number.
        fn send(&mut self, sequence: u16, operation: Operation) {
            let stamp = Stamp { epoch: Epoch(1), session: Session(1), sequence: sequence.into(), oldest: 0 };
            let volume = VolumeId::from_bytes([1; 16]).unwrap();
            let request = Request::Io { volume, stamp, seen: Position::default(), operation };
            let encoded = request.encode();
            let frame = Frame { kind: sequence, meta: encoded.meta, payload: encoded.payload };
            self.queue.send(&mut self.outlet, &request, frame);
        }

        fn write(&mut self, sequences: std::ops::Range<u16>) {
            for sequence in sequences {
                self.send(sequence, Operation::Write { offset: 0, data: vec![0; 1 << 20].into() });
            }
        }

        fn take(&mut self, count: usize) -> Vec<u16> {
            let next = || {
                self.queue.pass_on(&mut self.outlet);
                self.outlet.0.iter_mut().find_map(VecDeque::pop_front)
            };
            std::iter::from_fn(next).take(count).map(|frame| frame.kind).collect()
        }
    }

    #[test]
    fn the_question_for_the_leader_overtakes_all_data() {
        let mut bench = Bench::default();
        bench.write(0..6);
        bench.send(9, Operation::Flush);
        assert_eq!(bench.take(20), [9, 0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_request_is_repeated_only_after_it_has_left() {
        let mut bench = Bench::default();
        bench.write(0..8);
        assert_eq!(bench.take(2), [0, 1]);
        bench.write(0..8);
        assert_eq!(bench.take(20), [2, 3, 4, 5, 6, 7, 0, 1]);
    }
}
