//! [`PeerQueue`]: the messages of groups that wait for the connection to another node.
//!
//! Every group may have a window of entries in flight to a peer, and all groups share one connection. So their messages
//! wait here, and the groups get equal shares of its bytes. Rebuilds and repairs have a second queue of this kind.
//!
//! A leader whose entries wait long sends them again. Such a repetition is dropped while the first copy still waits, or
//! each delay would add more delay.

use holdfast_storage_node_replica::wire::AppendedEntries;
use holdfast_storage_node_shard::{INFLIGHT_BYTES_MAX, WAITING_BYTES_MAX};
use holdfast_types::fair_queue::FairQueue;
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
    messages: FairQueue<Stream, (Encoded, Option<AppendedEntries>)>,
}

impl PeerQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn has_stream(&self, stream: Stream) -> bool {
        self.messages.bytes_of(stream) > 0
    }

    /// `entries`: those in the message. Returns false if a limit refuses it.
    pub(crate) fn push(&mut self, stream: Stream, message: Encoded, entries: Option<AppendedEntries>) -> bool {
        if entries.is_some_and(|entries| self.has_stream(stream) && self.contains(stream, entries)) {
            return true;
        }
        let bytes = size_of(&message);
        if self.messages.bytes_of(stream) + bytes > GROUP_BYTES_MAX
            || self.messages.bytes() + bytes > CONNECTION_BYTES_MAX
        {
            return false;
        }
        self.messages.push(stream, (message, entries), bytes);
        true
    }

    pub(crate) fn take(&mut self) -> Option<(Stream, Encoded)> {
        self.messages.take().map(|(stream, (message, _))| (stream, message))
    }

    /// Whether the waiting messages of the stream have all of these entries, in their order.
    fn contains(&self, stream: Stream, entries: AppendedEntries) -> bool {
        let waiting = self.messages.messages_of(stream).filter_map(|(_, waiting)| *waiting);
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
    fn short_messages_precede_the_long_ones_of_deep_queues() {
        let mut queue = PeerQueue::default();
        (1..=2).for_each(|group| push_window(&mut queue, group));
        assert_eq!(take(&mut queue, 3), [101, 201, 102]);
        (0..3).for_each(|previous| assert!(push(&mut queue, 9, 1, (previous, previous + 1), 4096)));
        assert_eq!(take(&mut queue, 5), [901, 902, 903, 202, 103]);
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
    fn a_long_message_waits_for_as_many_bytes_of_short_ones() {
        let mut queue = PeerQueue::default();
        push_window(&mut queue, 2);
        let is_long_one_next = |_: &usize| {
            assert!(push(&mut queue, 1, 1, (0, 1), MIB / 8));
            take(&mut queue, 1) == [201]
        };
        assert_eq!((0..20).find(is_long_one_next), Some(7));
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
