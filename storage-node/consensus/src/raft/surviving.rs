//! One of two voters goes on alone, after the other was declared lost.
//!
//! Every quorum of two voters has both. So the survivor has every committed entry, no leader has a later term than it
//! knows, and no later configuration was committed. It enters the next term with a vote for itself, so that this term has
//! no leader and is free for one entry: a configuration with itself alone. The usual election follows, which waits for
//! the promises that the lost voter's lease may rest on.
//!
//! That is not so for a replica that has forgotten something, nor during a joint change that adds or removes its vote or
//! that of a third one. And only the driver can ensure that the two voters do not both go on.

use holdfast_types::id::ReplicaId;
use holdfast_types::log::Term;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::entry::{Body, Command, Configuration, HardState};
use crate::liveness::Liveness;
use crate::raft::Raft;
use crate::status::DroppedTail;

impl<C: Command> Raft<C> {
    /// The only other voter, if this replica could go on without it.
    pub fn dispensable_voter(&self) -> Option<ReplicaId> {
        let is_fit = self.can_stand() && self.configuration().votes_on_each_side(self.options.id);
        match self.others(Configuration::is_voter)[..] {
            [other] if is_fit || bugs::UNFIT_SURVIVOR_GOES_ON.is_planted() => Some(other),
            _ => None,
        }
    }

    /// Makes this replica the only member, if `lost` is the [`Raft::dispensable_voter`]. A crash may undo that, so the
    /// driver repeats the call until this replica leads.
    pub fn go_on_without(&mut self, now: Timestamp, liveness: &mut dyn Liveness, lost: ReplicaId) {
        self.now = now;
        if self.dispensable_voter() != Some(lost) {
            return;
        }
        let term = Term(self.term().0 + 1);
        if self.has_doubtful_tail() {
            self.doubts.dropped = Some(DroppedTail { term, after: self.last_index(), unheard: vec![lost] });
        }
        self.become_follower(liveness, term, None);
        self.save_hard_state(HardState { term, vote: Some(self.options.id) });
        let mut alone = self.configuration().clone();
        alone.members.retain(|member| member.replica == self.options.id);
        alone.outgoing.clear();
        alone.min_data = 1;
        self.append(Body::Configuration(alone));
        self.election_tries = 0;
        self.arm_election(now);
    }
}
