//! [`PeerQueue`]: the messages of groups that wait for the connection to another node.
//!
//! Every group may have a window of entries in flight to a peer, and all groups share one connection. So their messages
//! wait here, and the groups get equal shares of its bytes (start-time fair queuing): a group that sends little waits for
//! at most one message of each other group. The messages of one group keep their order. Rebuilds and
//! repairs have a second queue of this kind.
//!
//! A leader whose entries wait long sends them again. Such a repetition is dropped while the first copy still waits, or
//! each delay would add more delay.

use std::collections::{BTreeMap, VecDeque};

use holdfast_storage_node_replica::wire::AppendedEntries;
use holdfast_storage_node_shard::{INFLIGHT_BYTES_MAX, WAITING_BYTES_MAX};
use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_wire_protocol::wire::Encoded;

/// The window of a leader, and as much again for the window of its successor on this node or for a repetition that is
/// divided differently. Beyond this, and beyond the next limit, messages are dropped like those that a network loses.
const GROUP_BYTES_MAX: usize = 2 * INFLIGHT_BYTES_MAX;
/// As much as a node lets wait before its logs. Large entries share their memory with the log.
const CONNECTION_BYTES_MAX: usize = WAITING_BYTES_MAX;
/// What a waiting message takes besides its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// Messages of a group to one of its replicas; `None`: those of the metadata plane to the node.
pub(crate) type Stream = Option<(GroupId, ReplicaId)>;

#[derive(Default)]
pub(crate) struct PeerQueue {
    /// Only streams with messages.
    streams: BTreeMap<Stream, StreamQueue>,
    /// Each stream by the turn of its first message, which counts the bytes that the stream has sent. Of equal turns, the
    /// one with the lower ticket is first.
    turns: BTreeMap<(u64, u64), Stream>,
    /// Counts the turns that were given out.
    tickets: u64,
    /// The turn of the message that left last. A stream that begins to wait starts here.
    present_turn: u64,
    bytes: usize,
}

#[derive(Default)]
struct StreamQueue {
    messages: VecDeque<(Encoded, Option<AppendedEntries>)>,
    bytes: usize,
}

impl PeerQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub(crate) fn has_stream(&self, stream: Stream) -> bool {
        self.streams.contains_key(&stream)
    }

    /// `entries`: those in the message. Returns false if a limit refuses it.
    pub(crate) fn push(&mut self, stream: Stream, message: Encoded, entries: Option<AppendedEntries>) -> bool {
        let (bytes, waiting) = (size_of(&message), self.streams.get(&stream));
        if waiting.zip(entries).is_some_and(|(waiting, entries)| waiting.contains(entries)) {
            return true;
        }
        let stream_bytes = waiting.map_or(0, |waiting| waiting.bytes);
        if stream_bytes + bytes > GROUP_BYTES_MAX || self.bytes + bytes > CONNECTION_BYTES_MAX {
            return false;
        }
        let queue = self.streams.entry(stream).or_default();
        queue.messages.push_back((message, entries));
        queue.bytes += bytes;
        if queue.messages.len() == 1 {
            self.give_turn(stream, self.present_turn);
        }
        self.bytes += bytes;
        self.assert_invariants();
        true
    }

    pub(crate) fn take(&mut self) -> Option<(Stream, Encoded)> {
        let ((turn, _), stream) = self.turns.pop_first()?;
        assert!(turn >= self.present_turn, "turns only advance");
        let queue = self.streams.get_mut(&stream).expect("a stream with a turn has messages");
        let (message, _) = queue.messages.pop_front().expect("a stream with a turn has messages");
        let bytes = size_of(&message);
        queue.bytes -= bytes;
        self.bytes -= bytes;
        self.present_turn = turn;
        if queue.messages.is_empty() {
            self.streams.remove(&stream);
            // Otherwise a stream with one message at a time would always come first.
            let next_turn = self.turns.keys().next().map_or(turn, |(next_turn, _)| *next_turn);
            self.present_turn = next_turn.min(turn + bytes as u64);
        } else {
            self.give_turn(stream, turn + bytes as u64);
        }
        self.assert_invariants();
        Some((stream, message))
    }

    fn give_turn(&mut self, stream: Stream, turn: u64) {
        self.tickets += 1;
        self.turns.insert((turn, self.tickets), stream);
    }

    fn assert_invariants(&self) {
        assert_eq!(self.streams.len(), self.turns.len(), "each stream has one turn");
        assert_eq!(self.streams.is_empty(), self.bytes == 0, "only messages are counted");
        debug_assert_eq!(self.streams.values().map(|queue| queue.bytes).sum::<usize>(), self.bytes);
    }
}

impl StreamQueue {
    /// Whether the waiting messages have all of these entries, in their order.
    fn contains(&self, entries: AppendedEntries) -> bool {
        let waiting = self.messages.iter().filter_map(|(_, waiting)| *waiting);
        let mut covered = entries.previous;
        for waiting in waiting.filter(|waiting| waiting.term == entries.term) {
            if waiting.previous <= covered {
                covered = covered.max(waiting.last);
            }
        }
        covered >= entries.last
    }
}

fn size_of(message: &Encoded) -> usize {
    MESSAGE_OVERHEAD_BYTES + message.meta.len() + message.payload.len()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_types::id::VolumeId;
    use holdfast_types::log::{LogIndex, Term};

    use super::*;

    const MIB: usize = 1 << 20;

    /// Queues an append of a group with the entries `(previous, last]`. The kind of the message names both.
    fn push(queue: &mut PeerQueue, group: u8, term: u64, (previous, last): (u64, u64), bytes: usize) -> bool {
        static DATA: [u8; MIB] = [0; MIB];
        let volume = VolumeId::from_bytes([group; 16]).unwrap();
        let stream = Some((GroupId::first(volume), ReplicaId::from_bytes([group; 16]).unwrap()));
        let kind = u16::from(group) * 100 + last as u16;
        let message = Encoded { kind, meta: Bytes::new(), payload: Bytes::from_static(&DATA[..bytes]) };
        let entries = AppendedEntries { term: Term(term), previous: LogIndex(previous), last: LogIndex(last) };
        queue.push(stream, message, Some(entries))
    }

    fn push_window(queue: &mut PeerQueue, group: u8) {
        (0..8).for_each(|previous| assert!(push(queue, group, 1, (previous, previous + 1), MIB)));
    }

    fn take(queue: &mut PeerQueue, count: usize) -> Vec<u16> {
        std::iter::from_fn(|| queue.take()).take(count).map(|(_, message)| message.kind).collect()
    }

    #[test]
    fn the_windows_of_many_groups_wait_and_leave_in_turns() {
        let mut queue = PeerQueue::default();
        (1..=6).for_each(|group| push_window(&mut queue, group));
        let in_turns: Vec<u16> = (1..=8).flat_map(|last| (1..=6).map(move |group| group * 100 + last)).collect();
        assert_eq!(take(&mut queue, usize::MAX), in_turns);
        assert!(queue.is_empty());
    }

    #[test]
    fn short_messages_wait_for_at_most_one_of_each_deep_queue() {
        let mut queue = PeerQueue::default();
        (1..=2).for_each(|group| push_window(&mut queue, group));
        assert_eq!(take(&mut queue, 3), [101, 201, 102]);
        (0..3).for_each(|previous| assert!(push(&mut queue, 9, 1, (previous, previous + 1), 4096)));
        assert_eq!(take(&mut queue, 5), [202, 901, 902, 903, 103]);
    }

    #[test]
    fn a_group_with_one_message_at_a_time_does_not_starve_the_others() {
        let mut queue = PeerQueue::default();
        push_window(&mut queue, 2);
        let mut sent = Vec::new();
        for previous in 0..4 {
            assert!(push(&mut queue, 1, 1, (previous, previous + 1), MIB));
            while sent.last() != Some(&(101 + previous as u16)) {
                sent.extend(take(&mut queue, 1));
            }
        }
        assert!(sent.contains(&201) && sent.contains(&202), "{sent:?}");
    }

    #[test]
    fn entries_that_still_wait_are_not_queued_again() {
        let mut queue = PeerQueue::default();
        for entries in [(0, 2), (2, 4), (4, 6)] {
            assert!(push(&mut queue, 1, 1, entries, 4096));
        }
        assert_eq!(take(&mut queue, 1), [102]);
        for entries in [(0, 1), (3, 5), (2, 6), (5, 7)] {
            assert!(push(&mut queue, 1, 1, entries, 4096));
        }
        assert!(push(&mut queue, 1, 2, (2, 3), 4096));
        assert_eq!(take(&mut queue, usize::MAX), [104, 106, 101, 107, 103]);
    }

    #[test]
    fn a_group_beyond_its_limit_takes_no_space_of_another_one() {
        let mut queue = PeerQueue::default();
        let accepted = (0..40).filter(|previous| push(&mut queue, 1, 1, (*previous, previous + 1), MIB)).count();
        assert_eq!(accepted, GROUP_BYTES_MAX / MIB - 1);
        push_window(&mut queue, 2);
    }
}
