//! Logs that were damaged when the disk was opened: which groups still have to follow a leader before they may vote
//! again.
//!
//! Not here: the rule itself, which is in consensus, and the detection of damage, which is in the store.

use std::collections::BTreeSet;

use holdfast_types::id::GroupId;
use holdfast_types::time::Timestamp;

use crate::admin::LogDamageReport;
use crate::shard::Shard;

#[derive(Default)]
pub(crate) struct LogRecovery {
    /// Groups whose log was found damaged at this start.
    pub(crate) found: BTreeSet<GroupId>,
    /// Groups that were not whole at this start: their damage was found now, or earlier and not repaired since.
    groups: BTreeSet<GroupId>,
    /// Those of `groups` that are not whole yet.
    following: BTreeSet<GroupId>,
    /// When the last group became whole.
    whole_at: Option<Timestamp>,
}

impl LogRecovery {
    pub(crate) fn follow(&mut self, group: GroupId) {
        self.groups.insert(group);
        self.following.insert(group);
    }

    /// Whether every replica here has everything that its log once had.
    pub(crate) fn is_over(&self) -> bool {
        self.following.is_empty()
    }

    pub(crate) fn report(&self, now: Timestamp) -> LogDamageReport {
        LogDamageReport {
            found: self.found.iter().copied().collect(),
            groups: self.groups.len() as u64,
            following: self.following.iter().copied().collect(),
            whole_ago: self.whole_at.map(|at| now.since(at)),
        }
    }
}

impl Shard {
    /// Removes the groups that have become whole.
    pub(crate) fn watch_recovery(&mut self) {
        if self.recovery.following.is_empty() {
            return;
        }
        let mut following = std::mem::take(&mut self.recovery.following);
        following.retain(|group| !self.is_whole(*group));
        if following.is_empty() {
            self.recovery.whole_at = Some(self.core.now);
        }
        self.recovery.following = following;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::VolumeId;

    use super::*;

    #[test]
    fn a_replica_that_is_distrusted_again_is_counted_once() {
        let (mut recovery, group) = (LogRecovery::default(), GroupId::first(VolumeId::from_bytes([1; 16]).unwrap()));
        recovery.follow(group);
        recovery.following.clear();
        recovery.follow(group);
        assert_eq!(recovery.report(Timestamp::ZERO).groups, 1);
    }
}
