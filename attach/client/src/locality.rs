//! [`Locality`]: when to ask the leader to hand over to a replica on the client's own host.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_types::id::NodeId;
use holdfast_types::time::Timestamp;

/// How long answers come from another host before the first request, and between two requests.
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(600);
/// A local leader that lasts this long is reliable.
const RELIABLE_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Locality {
    /// The connected nodes on this host.
    nodes: BTreeSet<NodeId>,
    /// Those of them that were out of reach while they led, and have sent nothing since. They are not asked for.
    unreached: BTreeSet<NodeId>,
    /// When to ask; `None` while the leader is local.
    ask_at: Option<Timestamp>,
    /// Since when the leader is local, if it was asked for.
    moved_at: Option<Timestamp>,
    /// How often in a row such a leader did not last.
    failures: u32,
    /// Whether a local leader learns that it is local, so that the balancer leaves it in place.
    pub announces_itself: bool,
    /// The local leader that has learned it.
    informed_leader: Option<NodeId>,
}

impl Locality {
    pub fn on_local(&mut self, node: NodeId) {
        self.nodes.insert(node);
    }

    pub fn on_closed(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.informed_leader.take_if(|leader| *leader == node);
        self.unreached.remove(&node);
    }

    pub fn on_unreached(&mut self, node: NodeId) {
        self.unreached.extend(self.nodes.get(&node));
    }

    pub fn on_heard(&mut self, node: NodeId) {
        self.unreached.remove(&node);
    }

    /// The leader has answered a request. Returns the node to which it is to hand over, which may be itself.
    pub fn on_answer(&mut self, now: Timestamp, leader: NodeId, replicas: &[NodeId]) -> Option<NodeId> {
        if self.nodes.contains(&leader) {
            if self.ask_at.take().is_some() {
                self.moved_at = Some(now);
            }
            let is_informed = self.informed_leader.replace(leader) == Some(leader);
            return (self.announces_itself && !is_informed).then_some(leader);
        }
        self.informed_leader = None;
        if let Some(moved_at) = self.moved_at.take() {
            self.failures = if now.since(moved_at) < RELIABLE_AFTER { self.failures.saturating_add(1) } else { 0 };
        }
        let wait = WAIT_MIN.saturating_mul(2u32.saturating_pow(self.failures)).min(WAIT_MAX);
        if now < *self.ask_at.get_or_insert(now + wait) {
            return None;
        }
        self.ask_at = Some(now + WAIT_MIN);
        replicas.iter().copied().find(|node| self.nodes.contains(node) && !self.unreached.contains(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers of `leader`, one per second. Returns the seconds in which the client asks.
    fn asked(locality: &mut Locality, leader: u8, seconds: std::ops::Range<u64>) -> Vec<u64> {
        let at = |second| Timestamp::ZERO + Duration::from_secs(second);
        let replicas = [node(1), node(2), node(3)];
        seconds.filter(|second| locality.on_answer(at(*second), node(leader), &replicas) == Some(node(2))).collect()
    }

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16]).unwrap()
    }

    #[test]
    fn only_a_connected_local_replica_is_asked_for() {
        let mut locality = Locality::default();
        locality.on_local(node(4));
        assert!(asked(&mut locality, 1, 0..10).is_empty());
        locality.on_local(node(2));
        assert_eq!(asked(&mut locality, 1, 10..15), [10, 12, 14]);
        locality.on_closed(node(2));
        assert!(asked(&mut locality, 1, 15..30).is_empty());
    }

    #[test]
    fn a_local_leader_is_informed_once_for_each_connection() {
        let mut locality = Locality { announces_itself: true, ..Locality::default() };
        for start in [0, 10] {
            locality.on_local(node(2));
            assert_eq!(asked(&mut locality, 2, start..start + 10), [start]);
            locality.on_closed(node(2));
        }
    }

    #[test]
    fn a_local_leader_that_does_not_last_is_asked_for_later_each_time() {
        let mut locality = Locality::default();
        locality.on_local(node(2));
        assert_eq!(asked(&mut locality, 1, 0..3), [2]);
        assert!(asked(&mut locality, 2, 3..10).is_empty());
        assert_eq!(asked(&mut locality, 1, 10..15), [14]);
        assert!(asked(&mut locality, 2, 15..20).is_empty());
        assert_eq!(asked(&mut locality, 3, 20..29), [28]);
        assert!(asked(&mut locality, 2, 29..100).is_empty());
        assert_eq!(asked(&mut locality, 1, 100..103), [102]);
    }
}
