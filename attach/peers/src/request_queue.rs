//! [`RequestQueue`]: the requests that wait for one connection to a storage node.
//!
//! On a full link they wait for seconds, which a client cannot distinguish from a loss or from a dead leader. So its
//! questions overtake the data, and the repetition of a request that has not left yet is dropped. The volumes get equal
//! shares of the connection, so that one that writes little does not wait for the windows of all others.

use std::collections::{BTreeSet, VecDeque};

use holdfast_types::block::{Operation, REQUEST_BYTES_MAX};
use holdfast_types::fair_queue::FairQueue;
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::session::{Epoch, Request, Session};
use holdfast_wire_transport::{Class, ConnectionId, Frame, SendError, Transport};

/// The limit of the transport's queue for data, in which no volume overtakes another. It takes two of the longest requests, and
/// asks for more while one is left.
pub(crate) const TRANSPORT_DATA_BYTES: usize = 3 * REQUEST_BYTES_MAX as usize;
/// Frames of one class that wait behind the transport's own queue. Their data belongs to the clients' windows, so it is in
/// memory anyway. Further ones are dropped, and their clients send them again.
const FRAMES_WAITING_MAX: usize = 16 << 10;
/// With less data before it, a request leaves long before its client repeats it or doubts the leader.
const BACKLOG_BYTES_MIN: usize = 512 << 10;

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
    data: FairQueue<VolumeId, DataFrame>,
    /// The bytes of all data frames that were passed on to the transport.
    passed_bytes: u64,
    /// The delayed requests that were passed on, in order, each with `passed_bytes` after it.
    passed_keys: VecDeque<(u64, RequestKey)>,
    /// The requests that were queued behind a backlog, until they are known to have left.
    delayed_keys: BTreeSet<RequestKey>,
}

struct DataFrame {
    frame: Frame,
    /// Set if it was queued behind a backlog.
    delayed_key: Option<RequestKey>,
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
        let queued_bytes = outlet.queued_data_bytes();
        let has_backlog = self.data.bytes() + queued_bytes >= BACKLOG_BYTES_MIN;
        // A flush is also how a client asks who leads. It concerns only writes that were answered.
        if has_backlog && matches!(operation, Operation::Flush) {
            return self.send_control(outlet, frame);
        }
        let left_bytes = self.passed_bytes.saturating_sub(queued_bytes as u64);
        while let Some((_, key)) = self.passed_keys.pop_front_if(|(end, _)| *end <= left_bytes) {
            self.delayed_keys.remove(&key);
        }
        let key = RequestKey { volume: *volume, epoch: stamp.epoch, session: stamp.session, sequence: stamp.sequence };
        if self.delayed_keys.contains(&key) || self.data.len() >= FRAMES_WAITING_MAX {
            return;
        }
        let data = DataFrame { frame, delayed_key: has_backlog.then_some(key) };
        self.delayed_keys.extend(data.delayed_key);
        if self.control.is_empty() && self.data.is_empty() && outlet.offer(Class::Data, &data.frame) {
            return self.on_passed(&data);
        }
        let bytes = data.frame.wire_bytes();
        self.data.push(*volume, data, bytes);
    }

    /// Moves frames to the transport while it has space. No data overtakes a control frame.
    pub fn pass_on(&mut self, outlet: &mut impl Outlet) {
        while self.control.pop_front_if(|frame| outlet.offer(Class::Control, frame)).is_some() {}
        while self.control.is_empty()
            && self.data.front().is_some_and(|data| outlet.offer(Class::Data, &data.frame))
            && let Some((_, data)) = self.data.take()
        {
            self.on_passed(&data);
        }
    }

    fn on_passed(&mut self, data: &DataFrame) {
        self.passed_bytes += data.frame.wire_bytes() as u64;
        self.passed_keys.extend(data.delayed_key.map(|key| (self.passed_bytes, key)));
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
        /// The number of the volume that sends next.
        volume: u8,
    }

    impl Bench {
        /// The kind of the frame is the sequence number.
        fn send(&mut self, sequence: u16, operation: Operation) {
            let stamp = Stamp { epoch: Epoch(1), session: Session(1), sequence: sequence.into(), oldest: 0 };
            let volume = VolumeId::from_bytes([self.volume + 1; 16]).unwrap();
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
    fn volumes_take_turns_and_a_short_write_comes_first() {
        let mut bench = Bench::default();
        bench.write(0..8);
        bench.volume = 1;
        bench.write(10..14);
        bench.volume = 2;
        bench.send(20, Operation::Write { offset: 0, data: vec![0; 4096].into() });
        assert_eq!(bench.take(20), [0, 1, 2, 3, 20, 4, 10, 5, 11, 6, 12, 7, 13]);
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
