//! A leader withdraws entries for which no quorum has space, because no discard or deletion could pass them.
//!
//! Only the leader of a term commits entries in it. One that serves knows all entries that earlier leaders have committed,
//! and one with a lease has no successor. So no entry after its commit index was reported as committed, and once it has
//! stepped down, none will be because this replica had it. It may then drop those entries, as a later leader could
//! make it do. A follower that still has them may be elected and commit them.

use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::entry::Command;
use crate::liveness::Liveness;
use crate::raft::{Raft, State};

impl<C: Command> Raft<C> {
    /// Steps down, drops the entries that are not committed, and stands for election again.
    ///
    /// Does nothing if the next leader might not serve, since this one still reads. That is so if another voter has flushed
    /// one of the entries: it would neither commit them nor know that it may drop them. It is also so if no quorum that
    /// answers has all committed entries.
    pub fn withdraw_uncommitted(&mut self, now: Timestamp, liveness: &mut dyn Liveness) {
        self.now = now;
        let has_lease = self.lease_holds(liveness);
        let State::Leader(leading) = &self.state else { return };
        let knows_commit = leading.serving && has_lease || bugs::NEW_LEADER_WITHDRAWS.is_planted();
        let is_flushed_elsewhere = (leading.peers.iter())
            .any(|(peer, progress)| self.configuration().is_voter(*peer) && progress.flushed > self.committed);
        let has_current_quorum = self.configuration().agreed(|voter| {
            leading.peers.get(&voter).is_none_or(|progress| progress.reachable && progress.flushed >= self.committed)
        });
        if !knows_commit || is_flushed_elsewhere || !has_current_quorum || self.last_index() == self.committed {
            return;
        }
        self.become_follower(liveness, self.term(), None);
        self.log.truncate_from(self.committed.next());
        self.on_election_deadline(liveness);
    }
}
