//! [`Backlog`]: the events that wait for the next steps of a shard.
//!
//! When a node with thousands of groups is suspected, all of them elect at once. If one step took all their messages, it
//! would outlast a lease: the shard would be suspected in turn, its groups would elect, and that would not end. So a step
//! takes a limited number, and heartbeats do not wait behind the rest.

use std::collections::VecDeque;

use holdfast_storage_node_shard::Event;
use holdfast_wire_protocol::peer::PeerMessage;

/// What one step takes, in a few milliseconds.
const STEP_EVENTS: usize = 256;
/// With more events waiting, messages of consensus are dropped like those that a network loses.
const EVENTS_MAX: usize = 16_384;
/// The data of the events that wait. A step also takes whatever exceeds either limit.
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Backlog {
    heartbeats: Vec<Event>,
    /// Each with the size of the data in it.
    others: VecDeque<(Event, usize)>,
    bytes: usize,
    /// How many of `others` begin or end a connection. No heartbeat overtakes them: it may be of the next connection.
    connections: usize,
}

impl Backlog {
    /// `bytes`: the data in the event.
    pub fn push(&mut self, event: Event, bytes: usize) {
        match event {
            Event::Peer { message: PeerMessage::Heartbeat { .. } | PeerMessage::HeartbeatReply { .. }, .. }
                if self.connections == 0 =>
            {
                self.heartbeats.push(event);
            }
            Event::Peer { message: PeerMessage::Raft { .. }, .. } if self.others.len() >= EVENTS_MAX => {}
            _ => {
                self.connections += usize::from(is_of_connection(&event));
                self.bytes += bytes;
                self.others.push_back((event, bytes));
            }
        }
    }

    /// The events of the next step.
    pub fn take(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        self.take_into(&mut events);
        events
    }

    /// As [`Backlog::take`], into a list that the caller uses again.
    pub fn take_into(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.heartbeats);
        let end = events.len() + STEP_EVENTS;
        while (events.len() < end || self.others.len() > EVENTS_MAX || self.bytes > BYTES_MAX)
            && let Some((event, bytes)) = self.others.pop_front()
        {
            self.connections -= usize::from(is_of_connection(&event));
            self.bytes -= bytes;
            events.push(event);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.heartbeats.is_empty() && self.others.is_empty()
    }
}

fn is_of_connection(event: &Event) -> bool {
    matches!(event, Event::PeerConnected { .. } | Event::PeerClosed(_))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};

    use super::*;

    const FROM: NodeId = NodeId::from_bytes([1; 16]).unwrap();

    fn heartbeat() -> Event {
        let message =
            PeerMessage::Heartbeat { sequence: 1, boot: 1, disk_stalled: false, disk_full: false, disk: None };
        Event::Peer { from: FROM, message }
    }

    fn raft(number: usize) -> Event {
        let (group, replica) =
            (GroupId::first(VolumeId::from_bytes([2; 16]).unwrap()), ReplicaId::from_bytes([3; 16]).unwrap());
        let meta = Bytes::from(number.to_string());
        Event::Peer {
            from: FROM,
            message: PeerMessage::Raft { group, from: replica, to: replica, meta, payload: Bytes::new() },
        }
    }

    fn with(events: impl IntoIterator<Item = Event>) -> Backlog {
        let mut backlog = Backlog::default();
        events.into_iter().for_each(|event| backlog.push(event, 0));
        backlog
    }

    fn assert_steps(mut backlog: Backlog, steps: Vec<Vec<Event>>) {
        for expected in steps {
            assert_eq!(format!("{:?}", backlog.take()), format!("{expected:?}"));
        }
        assert!(backlog.is_empty());
    }

    #[test]
    fn a_heartbeat_overtakes_the_messages_of_groups_which_keep_their_order() {
        let backlog = with((0..STEP_EVENTS + 2).map(raft).chain([heartbeat()]));
        let first = [heartbeat()].into_iter().chain((0..STEP_EVENTS).map(raft)).collect();
        assert_steps(backlog, vec![first, vec![raft(STEP_EVENTS), raft(STEP_EVENTS + 1)]]);
    }

    #[test]
    fn no_heartbeat_overtakes_the_end_of_a_connection() {
        let events = || [raft(0), Event::PeerClosed(FROM), heartbeat()];
        let mut backlog = with(events());
        assert_eq!(format!("{:?}", backlog.take()), format!("{:?}", events()));
        [raft(1), heartbeat()].into_iter().for_each(|event| backlog.push(event, 0));
        assert_steps(backlog, vec![vec![heartbeat(), raft(1)]]);
    }

    #[test]
    fn a_full_backlog_drops_only_messages_of_consensus_and_does_not_grow() {
        let mut backlog = with((0..=EVENTS_MAX).map(raft).chain((0..2 * STEP_EVENTS).map(|_| Event::Stop)));
        assert_eq!((backlog.take().len(), backlog.others.len()), (2 * STEP_EVENTS, EVENTS_MAX));
        assert_eq!(backlog.others.iter().filter(|(event, _)| matches!(event, Event::Stop)).count(), 2 * STEP_EVENTS);

        let mut backlog = Backlog::default();
        (0..2 * STEP_EVENTS).for_each(|number| backlog.push(raft(number), BYTES_MAX / 4));
        assert_eq!(backlog.take().len(), 2 * STEP_EVENTS - 4);
    }
}
