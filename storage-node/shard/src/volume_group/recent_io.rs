//! [`RecentIo`]: whether a holder is the only one at work on a shared volume.
//!
//! Each agent asks for the leader on its own host. If the leader obeyed all, two busy holders would pull it back and
//! forth. It obeys the one that works alone, and so follows a virtual machine that has migrated.

use std::time::Duration;

use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Epoch;

/// As long as an agent waits between two requests for the leader.
const ALONE_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct RecentIo {
    /// The last request.
    last: Option<(Epoch, Timestamp)>,
    /// The last request of another epoch than that.
    other_at: Option<Timestamp>,
}

impl RecentIo {
    pub fn is_alone(&self, now: Timestamp, epoch: Epoch) -> bool {
        let other_at = self.last.filter(|(last, _)| *last != epoch).map(|(_, at)| at).or(self.other_at);
        other_at.is_none_or(|at| now.since(at) >= ALONE_FOR)
    }

    pub fn on_request(&mut self, now: Timestamp, epoch: Epoch) {
        if let Some((_, at)) = self.last.replace((epoch, now)).filter(|(last, _)| *last != epoch) {
            self.other_at = Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_alone_once_the_others_have_been_idle_for_a_while() {
        let (mut recent, at) = (RecentIo::default(), |ms| Timestamp::ZERO + Duration::from_millis(ms));
        recent.on_request(at(0), Epoch(1));
        assert!(recent.is_alone(at(1), Epoch(1)) && !recent.is_alone(at(1), Epoch(2)));
        recent.on_request(at(500), Epoch(2));
        recent.on_request(at(1900), Epoch(2));
        assert!(!recent.is_alone(at(1999), Epoch(2)));
        assert!(recent.is_alone(at(2000), Epoch(2)) && !recent.is_alone(at(2000), Epoch(1)));
    }
}
