//! [`Deadlines`]: when each group has to be called even if nothing happens.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::GroupId;
use holdfast_types::time::Timestamp;

/// Invariant: both tables have the same entries.
#[derive(Default)]
pub(super) struct Deadlines {
    /// Earliest first.
    by_time: BTreeSet<(Timestamp, GroupId)>,
    /// To find the entry of a group in `by_time`.
    by_group: BTreeMap<GroupId, Timestamp>,
}

impl Deadlines {
    pub(super) fn first(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(super) fn assert_invariants(&self) {
        assert_eq!(self.by_time.len(), self.by_group.len());
    }

    /// Replaces the deadline of a group.
    pub(super) fn set(&mut self, group: GroupId, deadline: Option<Timestamp>) {
        let former = match deadline {
            Some(at) => self.by_group.insert(group, at),
            None => self.by_group.remove(&group),
        };
        if former != deadline {
            if let Some(former) = former {
                self.by_time.remove(&(former, group));
            }
            self.by_time.extend(deadline.map(|at| (at, group)));
        }
    }

    /// Removes the earliest deadline if it has come, and returns its group.
    pub(super) fn pop_due(&mut self, now: Timestamp) -> Option<GroupId> {
        let (at, group) = *self.by_time.first()?;
        if at > now {
            return None;
        }
        self.by_time.pop_first();
        self.by_group.remove(&group);
        Some(group)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::VolumeId;

    use super::*;

    #[test]
    fn groups_are_due_in_the_order_of_their_latest_deadlines() {
        let group = |number| GroupId::first(VolumeId::from_bytes([number; 16]).unwrap());
        let mut deadlines = Deadlines::default();
        deadlines.set(group(1), Some(Timestamp(5)));
        deadlines.set(group(2), Some(Timestamp(4)));
        deadlines.set(group(3), Some(Timestamp(3)));
        deadlines.set(group(4), Some(Timestamp(9)));
        deadlines.set(group(1), Some(Timestamp(2)));
        deadlines.set(group(3), None);
        assert_eq!(deadlines.first(), Some(Timestamp(2)));
        let due: Vec<GroupId> = std::iter::from_fn(|| deadlines.pop_due(Timestamp(5))).collect();
        assert_eq!(due, [group(1), group(2)]);
        assert_eq!(deadlines.first(), Some(Timestamp(9)));
    }
}
