//! [`Reach`]: when to ask a follower to lead, because this client does not reach the leader that the followers name.
//!
//! It has no deadline: while requests wait, the rounds of the search make the followers name their leader again.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_types::id::NodeId;
use holdfast_types::log::Term;
use holdfast_types::time::Timestamp;

/// How long a leader may have no connection. Followers replace a dead leader in less time.
const UNCONNECTED_MAX: Duration = Duration::from_secs(1);
/// How long a connected leader may answer nothing, not even the flushes of the search, which need no disk.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// If the next leader is silent too, the cause may be a queue on this host, to which every move adds all requests
/// again. So the wait is doubled, up to this many times, until no follower was asked for [`DOUBLED_FOR`].
const SILENCE_DOUBLINGS: u32 = 4;
const DOUBLED_FOR: Duration = Duration::from_secs(60);
/// Time between two requests; longer than a transfer may take.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Reach {
    /// The leader that was named last, unless it was heard since.
    unheard: Option<Unheard>,
    /// When a follower was last asked.
    asked_at: Option<Timestamp>,
    /// The leaders in a row that were to be replaced.
    replaced_count: u32,
}

#[derive(Debug)]
struct Unheard {
    leader: NodeId,
    term: Term,
    since: Timestamp,
    /// The followers that were asked in this turn. One that cannot lead says nothing, so each gets its turn.
    asked: BTreeSet<NodeId>,
}

impl Reach {
    /// The node has sent a reply of any kind.
    pub fn on_heard(&mut self, node: NodeId) {
        self.unheard.take_if(|unheard| unheard.leader == node);
    }

    /// A follower has named its leader. Returns whether to ask that follower to lead.
    pub fn on_named(
        &mut self,
        now: Timestamp,
        follower: NodeId,
        term: Term,
        leader: NodeId,
        is_connected: bool,
    ) -> bool {
        if self.unheard.as_ref().is_none_or(|unheard| unheard.term < term) {
            self.unheard = Some(Unheard { leader, term, since: now, asked: BTreeSet::new() });
        }
        let Some(unheard) = self.unheard.as_mut().filter(|unheard| unheard.term == term) else { return false };
        let since_asked = self.asked_at.map_or(Duration::MAX, |at| now.since(at));
        if since_asked >= DOUBLED_FOR {
            self.replaced_count = 0;
        }
        let is_first = unheard.asked.is_empty();
        let silence_max = SILENCE_MAX * (1 << self.replaced_count.min(SILENCE_DOUBLINGS));
        let patience = if is_connected { silence_max } else { UNCONNECTED_MAX };
        let has_had_turn = unheard.asked.contains(&follower);
        let pause = if has_had_turn { ASK_AGAIN_AFTER * 3 } else { ASK_AGAIN_AFTER };
        if is_first && now.since(unheard.since) < patience || since_asked < pause {
            return false;
        }
        if has_had_turn {
            unheard.asked.clear();
        }
        unheard.asked.insert(follower);
        self.asked_at = Some(now);
        self.replaced_count = self.replaced_count.saturating_add(u32::from(is_first));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16]).unwrap()
    }

    /// Nodes 2 and 3 name node 1 once a second. Returns in which second which of them is asked.
    fn asked(reach: &mut Reach, term: u64, is_connected: bool, seconds: std::ops::Range<u64>) -> Vec<(u64, u8)> {
        let at = |second| Timestamp::ZERO + Duration::from_secs(second);
        let named = seconds.flat_map(|second| [(second, 2), (second, 3)]);
        named.filter(|(second, by)| reach.on_named(at(*second), node(*by), Term(term), node(1), is_connected)).collect()
    }

    #[test]
    fn followers_are_asked_in_turn() {
        assert_eq!(asked(&mut Reach::default(), 1, false, 0..7), [(1, 2), (2, 3), (5, 2), (6, 3)]);
    }

    #[test]
    fn a_leader_that_is_heard_stays() {
        let mut reach = Reach::default();
        for second in [0, 2, 4] {
            assert_eq!(asked(&mut reach, 1, true, second..second + 2), []);
            reach.on_heard(node(1));
        }
    }

    #[test]
    fn each_silent_leader_in_a_row_gets_twice_the_time() {
        let mut reach = Reach::default();
        assert_eq!(asked(&mut reach, 1, true, 0..3), [(2, 2)]);
        assert_eq!(asked(&mut reach, 2, true, 10..15), [(14, 2)]);
        assert_eq!(asked(&mut reach, 1, true, 15..20), [], "an earlier term is out of date");
        assert_eq!(asked(&mut reach, 3, true, 20..29), [(28, 2)]);
        assert_eq!(asked(&mut reach, 4, true, 100..103), [(102, 2)]);
    }
}
