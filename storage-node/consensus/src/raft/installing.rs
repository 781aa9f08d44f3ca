//! A replica whose state is replaced by another replica's, because it cannot catch up by the log.
//!
//! The driver transfers the state and reports here when it begins, when the log has to make room, and when the state is
//! durable. Meanwhile this replica votes but does not stand for election.

use holdfast_types::log::{LogIndex, Position};
use holdfast_types::time::Timestamp;

use crate::entry::{Command, Configuration};
use crate::liveness::Liveness;
use crate::message::AppendResult;
use crate::raft::{Raft, State};

impl<C: Command> Raft<C> {
    /// Sets whether another replica's state is replacing this one's. Meanwhile nothing can be applied, so this replica
    /// does not stand for election. It still votes, because its log is complete.
    ///
    /// Panics if it leads.
    pub fn set_installing(&mut self, now: Timestamp, installing: bool) {
        self.now = now;
        if self.installing == installing {
            return;
        }
        assert!(!self.is_leader(), "a leader has applied state that matches its log");
        self.installing = installing;
        let follows = self.guard.is_some_and(|guard| guard.until.is_none());
        if installing {
            self.state = State::Follower;
            self.election_at = None;
        } else if !follows {
            self.arm_election_again();
        }
    }

    /// The leader has a state at this position, so it is committed. Returns whether the log here has it, and with it every
    /// entry below: they are then reported as committed, and the state need not be installed.
    pub fn on_state_offered(&mut self, now: Timestamp, position: Position) -> bool {
        self.now = now;
        let has_it = self.log.position_at(position.index) == Some(position);
        if has_it {
            self.committed = self.committed.max(position.index);
            self.announce();
        }
        has_it
    }

    /// Discards the log during an install, to free the WAL space that it occupies. The position of its end is kept:
    /// this replica votes only for candidates whose log reaches that far, so a candidate that lacks an entry
    /// acknowledged here gets no vote.
    ///
    /// Panics unless a state is being installed.
    pub fn forget_log(&mut self, now: Timestamp) {
        self.now = now;
        assert!(self.installing, "only a log that is being replaced is discarded");
        let base = self.log.base().index;
        self.forgotten = self.forgotten.max(self.log.last());
        self.log.truncate_from(base.next());
        self.committed = base;
        self.announced = base;
        self.matched = LogIndex(0);
        self.save_hard_state(self.hard_state);
    }

    /// A state of another replica was installed durably; it covers the log up to `base`, which is committed.
    pub fn on_delta_installed(
        &mut self,
        now: Timestamp,
        liveness: &mut dyn Liveness,
        base: Position,
        configuration: Configuration,
    ) {
        self.now = now;
        configuration.validate().expect("the driver installs valid configurations");
        if base.index <= self.committed {
            return;
        }
        if base.term > self.hard_state.term {
            self.become_follower(liveness, base.term, None);
        }
        if self.is_leader() {
            // This replica was elected, or kept leading, while the delta was transferred. It has to step down, because
            // the install changes what is applied.
            self.become_follower(liveness, self.term(), None);
        }
        self.log.install(base, configuration);
        self.committed = base.index;
        self.announced = base.index;
        // The leader that committed these entries is not known here, so the present leader has to find where the logs
        // match.
        self.matched = LogIndex(0);
        if let Some(leader) = self.leader {
            let rejected = self.heard_of.max(base.index.next());
            self.reply_append(liveness, leader, AppendResult::Mismatch { rejected, hint: base });
        }
    }
}
