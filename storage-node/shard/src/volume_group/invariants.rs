//! The relations between the role of a [`VolumeGroup`] and the requests that it keeps, as assertions.

use crate::core::Core;
use crate::volume_group::VolumeGroup;

impl VolumeGroup {
    /// What holds after every handler.
    pub(super) fn assert_invariants(&self, core: &Core) {
        assert!(self.waiting_bytes <= core.waiting_bytes, "the shard counts the waiting writes of this group");
        if let Some(term) = self.serving {
            assert!(self.stopped.is_none(), "a stopped replica does not serve");
            assert!(term <= self.replica.applied().term, "a leader serves when an entry of its term is applied");
            debug_assert!(self.turned_away.is_subset(&self.clients), "a closed connection is forgotten");
            return;
        }
        assert!(self.admission.is_empty(), "only a leader admits writes");
        assert!(self.backlog.front().is_none() && self.proposals.is_empty(), "only a leader proposes");
        assert!(self.reads.is_empty(), "only a leader reads");
        assert!(self.write_pause.is_none(), "only a leader pauses writes");
        assert!(self.turned_away.is_empty(), "clients that were turned away learn of the end of a leadership");
        assert_eq!(self.waiting_bytes, 0);
    }

    /// What also holds once the outputs of the replica are handled.
    pub(super) fn assert_processed(&self, core: &Core) {
        self.assert_invariants(core);
        if let Some(term) = self.serving {
            assert_eq!((term, Some(self.replica.id())), (self.replica.term(), self.replica.leader()), "it still leads");
        }
        let applied = self.replica.applied().index;
        assert!(self.proposals.first_key_value().is_none_or(|(index, _)| *index > applied), "outcomes are reported");
    }
}
