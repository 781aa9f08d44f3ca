//! [`Notices`]: events of node pairs that the groups are still to be notified of.
//!
//! Each event concerns every group, and elections cause further events. A step that notified thousands of groups could
//! outlast a lease; peers would then suspect this shard, and elect again without end. So a step notifies a limited number.
//! Leases do not depend on it: a replica asks the pairs whenever it uses one.

use std::mem;

use holdfast_consensus::liveness::pairs::PairEvent;
use holdfast_types::id::GroupId;

#[derive(Default)]
pub(super) struct Notices {
    /// The events of the present pass, and the groups that it has not reached.
    events: Vec<PairEvent>,
    groups: Vec<GroupId>,
    /// The events of the next pass.
    waiting: Vec<PairEvent>,
}

impl Notices {
    pub(super) fn add(&mut self, event: PairEvent) {
        // Of equal events that have to wait, the last one is enough.
        if !self.groups.is_empty() {
            self.waiting.retain(|waiting| *waiting != event);
        }
        self.waiting.push(event);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.waiting.is_empty()
    }

    /// Whether [`Notices::begin`] is due.
    pub(super) fn needs_pass(&self) -> bool {
        self.groups.is_empty() && !self.waiting.is_empty()
    }

    /// Begins a pass over these groups, from the last one.
    pub(super) fn begin(&mut self, groups: Vec<GroupId>) {
        (self.events, self.groups) = (mem::take(&mut self.waiting), groups);
    }

    /// Up to `count` groups to notify now, and of what.
    pub(super) fn take(&mut self, count: usize) -> (Vec<GroupId>, Vec<PairEvent>) {
        let groups = self.groups.split_off(self.groups.len().saturating_sub(count));
        (groups, if self.groups.is_empty() { mem::take(&mut self.events) } else { self.events.clone() })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::{NodeId, VolumeId};

    use super::*;

    #[test]
    fn events_during_a_pass_reach_every_group_in_the_next_one_and_the_last_of_them_comes_last() {
        let node = NodeId::from_bytes([1; 16]).unwrap();
        let (gone, back) = (PairEvent::Suspected(node), PairEvent::SupportChanged(node));
        let groups: Vec<GroupId> = (1..=3).map(|id| GroupId::first(VolumeId::from_bytes([id; 16]).unwrap())).collect();
        let mut notices = Notices::default();
        notices.add(gone);
        notices.begin(groups.clone());
        assert_eq!(notices.take(2), (groups[1..].to_vec(), vec![gone]));
        [back, gone, back, back].into_iter().for_each(|event| notices.add(event));
        assert!(!notices.needs_pass());
        assert_eq!(notices.take(2), (groups[..1].to_vec(), vec![gone]));
        assert!(notices.needs_pass());
        notices.begin(groups.clone());
        assert_eq!(notices.take(3), (groups, vec![gone, back]));
        assert!(notices.is_empty());
    }
}
