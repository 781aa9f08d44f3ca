//! [`ClientQueue`]: the reads of one client connection, from their arrival until their replies are in the socket's queue.
//!
//! A disk can be much faster than the connection. So reads start only as fast as their replies leave, and the volumes
//! of a connection take turns: one deep queue delays neither the reads of other volumes nor any reply without data.
//! Pure: the caller passes started reads to the shards, and takes replies while the connection has space.
//!
//! A read that a shard never answers occupies only the share of its own volume, and only for a limited time. No timer is
//! needed for that, because the client repeats the reads that wait behind it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use holdfast_types::block::{Operation, REQUEST_BYTES_MAX};
use holdfast_types::id::VolumeId;
use holdfast_types::memory::QueueMap;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Refusal, Reply, Request, SESSION_WINDOW, Session};

/// Data of started reads and waiting replies that the volumes of one connection share equally.
const CONNECTION_BYTES: usize = 64 << 20;
/// The largest share of one volume: enough to keep a disk busy.
const VOLUME_BYTES_MAX: usize = 16 << 20;
/// A started read counts as lost after this time: longer than a working disk takes for a whole share.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Identifies a read among those of its volume. The sessions of a volume rise.
type ReadId = (Session, u64);

#[derive(Default)]
pub(crate) struct ClientQueue {
    /// Only volumes with reads or replies.
    volumes: BTreeMap<VolumeId, VolumeQueue>,
    /// The volume whose reply was taken last.
    last_served: Option<VolumeId>,
}

#[derive(Default)]
struct VolumeQueue {
    /// Reads that have not started, with their lengths; at most one window of a session.
    waiting: BTreeMap<ReadId, (Request, usize)>,
    /// The reads that a shard works on, with their lengths and their starts.
    started: QueueMap<ReadId, (usize, Timestamp)>,
    replies: VecDeque<(ReadId, Reply, usize)>,
    /// The highest read that was ever in `replies`; a new one is above it, and needs no search there.
    answered_max: ReadId,
    /// The data of `started` and `replies`.
    bytes: usize,
}

impl ClientQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Returns the request if it is to be passed to its shard now. Otherwise it waits, or it repeats one that does.
    pub(crate) fn on_request(&mut self, now: Timestamp, request: Request) -> Option<Request> {
        let Request::Io { volume, stamp, operation: Operation::Read { length, .. }, .. } = request else {
            return Some(request);
        };
        let share = self.share();
        let queue = self.volumes.entry(volume).or_default();
        queue.forget_lost(now, stamp.session);
        let (id, bytes) = ((stamp.session, stamp.sequence), length.min(REQUEST_BYTES_MAX) as usize);
        if queue.started.contains_key(&id) {
            // The shard may have dropped the first one.
            return Some(request);
        }
        if queue.has_reply(id) || queue.waiting.len() as u64 >= SESSION_WINDOW {
            return None;
        }
        if queue.waiting.is_empty() && queue.has_space(bytes, share) {
            queue.start(now, id, bytes);
            return Some(request);
        }
        queue.waiting.insert(id, (request, bytes));
        None
    }

    /// Returns the reply if it is to be sent now, because it has no data.
    pub(crate) fn on_reply(&mut self, reply: Reply) -> Option<Reply> {
        let has_data = matches!(&reply, Reply::Io { result: Ok(data), .. } if !data.is_empty());
        if has_data {
            self.volumes.entry(reply.volume()).or_default();
        }
        let Some(queue) = self.volumes.get_mut(&reply.volume()) else { return Some(reply) };
        match &reply {
            Reply::Io { session, sequence, result, .. } => {
                let (id, bytes) = ((*session, *sequence), result.as_ref().map_or(0, |data| data.len()));
                let reserved = queue.started.remove(&id);
                queue.bytes -= reserved.map_or(0, |(bytes, _)| bytes);
                if has_data {
                    // Without a reservation it answers a repetition, or a read that the client no longer waits for here.
                    if reserved.is_some() || !queue.has_reply(id) {
                        queue.bytes += bytes;
                        queue.answered_max = queue.answered_max.max(id);
                        queue.replies.push_back((id, reply, bytes));
                    }
                    return None;
                }
            }
            // The shard drops its reads, and the client sends all of them to the next leader. A reply that followed would
            // make it take this node for the leader again.
            Reply::NotLeader { .. } | Reply::Refused { reason: Refusal::UnknownVolume, .. } => {
                queue.started.clear();
                queue.replies.clear();
                queue.bytes = 0;
            }
            _ => {}
        }
        Some(reply)
    }

    /// The next reply with data; one of each volume in turn.
    pub(crate) fn take_reply(&mut self) -> Option<Reply> {
        let after = self.last_served.map_or(Bound::Unbounded, Bound::Excluded);
        let mut in_turn = self.volumes.range((after, Bound::Unbounded)).chain(&self.volumes);
        let volume = *in_turn.find(|(_, queue)| !queue.replies.is_empty())?.0;
        self.last_served = Some(volume);
        let queue = self.volumes.get_mut(&volume)?;
        let (_, reply, bytes) = queue.replies.pop_front()?;
        queue.bytes -= bytes;
        Some(reply)
    }

    /// The waiting reads that may start now.
    pub(crate) fn take_reads(&mut self, now: Timestamp) -> Vec<Request> {
        let share = self.share();
        let mut reads = Vec::new();
        self.volumes.retain(|_, queue| {
            while queue.waiting.first_key_value().is_some_and(|(_, (_, bytes))| queue.has_space(*bytes, share)) {
                let (id, (request, bytes)) = queue.waiting.pop_first().expect("a read waits");
                queue.start(now, id, bytes);
                reads.push(request);
            }
            !(queue.waiting.is_empty() && queue.started.is_empty() && queue.replies.is_empty())
        });
        reads
    }

    fn share(&self) -> usize {
        (CONNECTION_BYTES / self.volumes.len().max(1)).min(VOLUME_BYTES_MAX)
    }
}

impl VolumeQueue {
    /// One read may always be under way.
    fn has_space(&self, bytes: usize, share: usize) -> bool {
        self.bytes == 0 || self.bytes + bytes <= share
    }

    fn has_reply(&self, id: ReadId) -> bool {
        id <= self.answered_max && self.replies.iter().any(|(answered, ..)| *answered == id)
    }

    fn start(&mut self, now: Timestamp, id: ReadId, bytes: usize) {
        self.started.insert(id, (bytes, now));
        self.bytes += bytes;
    }

    /// Forgets the waiting reads of former sessions, and the started ones that have got no answer for too long.
    fn forget_lost(&mut self, now: Timestamp, session: Session) {
        while let Some(read) = self.waiting.first_entry().filter(|read| read.key().0 < session) {
            read.remove();
        }
        while let Some((_, (bytes, _))) = self.started.pop_first_if(|_, (_, at)| now.since(*at) >= LOST_AFTER) {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_types::log::{Position, Term};
    use holdfast_wire_protocol::session::{Epoch, Stamp};

    use super::*;

    const MIB: usize = 1 << 20;
    const NOW: Timestamp = Timestamp::ZERO;

    fn volume(number: u8) -> VolumeId {
        VolumeId::from_bytes([number; 16]).unwrap()
    }

    fn read(number: u8, sequence: u64) -> Request {
        let stamp = Stamp { epoch: Epoch(1), session: Session(1), sequence, oldest: 1 };
        let operation = Operation::Read { offset: 0, length: MIB as u32 };
        Request::Io { volume: volume(number), stamp, seen: Position::default(), operation }
    }

    fn answer(request: &Request, bytes: usize) -> Reply {
        static DATA: [u8; MIB] = [0; MIB];
        let Request::Io { volume, stamp, seen, .. } = *request else { panic!("a read") };
        let result = Ok(Bytes::from_static(&DATA[..bytes]));
        Reply::Io { volume, session: stamp.session, sequence: stamp.sequence, seen, result }
    }

    /// Sends the reads 1 to 64 of a volume, and returns those that start.
    fn send_deep_queue(queue: &mut ClientQueue, number: u8) -> Vec<Request> {
        (1..=64).filter_map(|sequence| queue.on_request(NOW, read(number, sequence))).collect()
    }

    #[test]
    fn deep_queues_take_turns_in_limited_memory_and_every_read_is_answered_once() {
        let mut queue = ClientQueue::default();
        let mut started: Vec<Request> = (1..=4).flat_map(|number| send_deep_queue(&mut queue, number)).collect();
        let mut sent = Vec::new();
        while !queue.is_empty() {
            // The disk is infinitely fast, and the connection takes one reply.
            started.iter().for_each(|read| assert_eq!(queue.on_reply(answer(read, MIB)), None));
            assert!(queue.volumes.values().map(|volume| volume.bytes).sum::<usize>() <= CONNECTION_BYTES);
            sent.extend(queue.take_reply());
            started = queue.take_reads(NOW);
        }
        let in_turn = (1..=64).flat_map(|sequence| (1..=4).map(move |number| answer(&read(number, sequence), MIB)));
        assert!(sent.into_iter().eq(in_turn));
    }

    #[test]
    fn a_reply_without_data_waits_for_no_read() {
        let mut queue = ClientQueue::default();
        send_deep_queue(&mut queue, 1).iter().for_each(|read| assert_eq!(queue.on_reply(answer(read, MIB)), None));
        let written = answer(&read(1, 65), 0);
        assert_eq!(queue.on_reply(written.clone()), Some(written));
    }

    #[test]
    fn a_repeated_read_reaches_the_shard_only_while_that_has_not_answered() {
        let mut queue = ClientQueue::default();
        let started = send_deep_queue(&mut queue, 1);
        assert_eq!(queue.on_reply(answer(&started[0], MIB)), None);
        assert_eq!(send_deep_queue(&mut queue, 1), started[1..]);
        (0..2).for_each(|_| assert_eq!(queue.on_reply(answer(&started[1], MIB)), None));
        assert_eq!(std::iter::from_fn(|| queue.take_reply()).count(), 2);
    }

    #[test]
    fn reads_without_an_answer_block_neither_other_volumes_nor_later_reads() {
        let mut queue = ClientQueue::default();
        let started = send_deep_queue(&mut queue, 1).len();
        assert_eq!(send_deep_queue(&mut queue, 2).len(), started);
        assert_eq!(queue.take_reads(NOW), []);
        queue.on_reply(Reply::NotLeader { volume: volume(2), term: Term(2), leader: None });
        assert_eq!(queue.take_reads(NOW).first(), Some(&read(2, started as u64 + 1)));
        assert_eq!(queue.on_request(NOW + LOST_AFTER, read(1, 64)), None);
        assert_eq!(queue.take_reads(NOW + LOST_AFTER).first(), Some(&read(1, started as u64 + 1)));
    }
}
