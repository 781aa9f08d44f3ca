//! The relations that hold between the parts of a [`Replica`], as assertions.
//!
//! They concern only what this replica has decided, never what a peer or the disk has supplied.

use crate::replica::{Replica, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// What holds after every handler.
    pub(super) fn assert_invariants(&self) {
        let (raft, applied) = (&self.raft, self.applied.position);
        let (announced, committed) = (raft.announced(), raft.committed());
        let (flushed, last) = (raft.flushed_at(self.id), raft.last_index());
        assert!(announced <= committed, "only committed entries are announced");
        assert!(announced <= flushed, "only durable entries are announced");
        assert!(committed <= last, "committed entries are in the log");
        assert!(flushed <= last, "only submitted entries are flushed");
        assert!(self.checkpoints.durable <= applied.index, "a checkpoint is of applied entries");
        assert!(applied.index <= self.applied.apply_to, "only announced entries are applied");
        self.queue.assert_invariants();
        self.rebuilds.assert_invariants();
        // An install may have discarded the log, and the core of a stopped replica does not learn of its end.
        if self.stopped.is_some() || self.rebuilds.installing() {
            return;
        }
        // An installed state is durable although the entries that it covers may not be flushed here.
        assert!(applied.index <= announced.max(self.checkpoints.durable), "applied entries are committed and durable");
        assert!(applied.term <= raft.term(), "no entry of a later term is applied");
        debug_assert_eq!(raft.position_at(applied.index), Some(applied), "the log continues the applied state");
    }

    /// What also holds once the effects of the core are carried out.
    pub(super) fn assert_processed(&self) {
        self.assert_invariants();
        if self.stopped.is_some() {
            return;
        }
        assert!(self.disk_failure.is_none(), "a replica on a failed disk has stopped");
        if self.raft.is_leader() {
            assert!(!self.rebuilds.installing(), "a leader has a complete state");
            assert_eq!(self.raft.leader(), Some(self.id));
        } else {
            assert!(self.leadership.is_empty(), "nothing of a leadership outlasts it");
            assert!(!self.rebuilds.serves_any(), "only a leader serves rebuilds");
        }
        debug_assert!(
            self.configuration().replicas().all(|member| self.directory().contains_key(&member)),
            "the node of every member is known"
        );
    }
}
