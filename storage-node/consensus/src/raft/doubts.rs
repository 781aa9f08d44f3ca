//! Doubtful entries: the last write to a log is bad, and its disk cannot say whether it was ever acknowledged.
//!
//! The replica votes and stands by the log that it has. But its vote for a candidate whose log ends before the doubtful
//! position is a *doubtful vote*. Besides its majority, a candidate needs one of these:
//!
//! 1. Every majority has a voter whose vote is not doubtful. Then the candidate has all committed entries, by the usual
//!    argument.
//! 2. All voters have voted for it, or abstain. Then no trusted log has more, and waiting would bring nothing back.
//! 3. The remaining voters are declared lost, or it has waited for `Options::tail_wait_max`.
//!
//! The last two are reported as a [`DroppedTail`]. The candidate decides, because the voter may have lost changes of the
//! configuration too. A doubt needs no end: once the log has passed it, so has every candidate that gets the vote.

use std::collections::BTreeSet;

use holdfast_types::id::ReplicaId;
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::entry::Command;
use crate::liveness::Liveness;
use crate::message::MessageBody;
use crate::raft::Raft;
use crate::status::{DroppedTail, TailWait};

/// Nodes of earlier versions ignore doubtful votes, and would never be elected.
const DOUBTFUL_VOTE_VERSION: u16 = 9;
/// The wait begins again if there was no majority for this part of its limit, which is far longer than a candidacy.
const OUTAGE_PART: u32 = 2;

#[derive(Debug)]
pub(crate) struct Doubts {
    /// See `Restored::doubtful`; never changes.
    position: Position,
    /// Lasts over all candidacies, until a leader is known.
    pub(crate) wait: Option<TailWait>,
    /// When a candidacy last had a majority during this wait.
    majority_at: Timestamp,
    /// Voters that were awaited and are declared lost.
    lost: BTreeSet<ReplicaId>,
    /// Of the last such election that this replica has won since its start.
    pub(crate) dropped: Option<DroppedTail>,
}

impl Doubts {
    pub(crate) fn new(position: Position) -> Doubts {
        Doubts { position, wait: None, majority_at: Timestamp::ZERO, lost: BTreeSet::new(), dropped: None }
    }
}

impl<C: Command> Raft<C> {
    /// Whether this replica may have acknowledged more than its log has, without knowing.
    pub fn has_doubtful_tail(&self) -> bool {
        self.log.last() < self.doubts.position
    }

    pub fn tail_wait(&self) -> Option<&TailWait> {
        self.doubts.wait.as_ref()
    }

    pub fn dropped_tail(&self) -> Option<&DroppedTail> {
        self.doubts.dropped.as_ref()
    }

    /// The disk of this voter will never return, so the next candidacy does not wait for it.
    pub fn on_voter_lost(&mut self, voter: ReplicaId) {
        if self.tail_wait().is_some_and(|wait| wait.voters.contains(&voter)) {
            self.doubts.lost.insert(voter);
        }
    }

    /// The answer to a candidate whose log ends at `last`.
    pub(crate) fn vote_reply(
        &self,
        liveness: &dyn Liveness,
        candidate: ReplicaId,
        last: Position,
        pre: bool,
        granted: bool,
    ) -> MessageBody<C> {
        let mut members = self.configuration().members.iter().chain(&self.configuration().outgoing);
        let is_outdated =
            members.any(|member| member.replica == candidate && liveness.reads(member.node) < DOUBTFUL_VOTE_VERSION);
        if granted && last < self.doubts.position && !is_outdated {
            return MessageBody::DoubtfulVote { pre };
        }
        MessageBody::VoteReply { pre, granted }
    }

    /// This candidate has its majority only with doubtful votes. Returns whether it has to wait for the other voters.
    pub(crate) fn maybe_await_voters(&mut self, unheard: &[ReplicaId]) -> bool {
        let voters: Vec<ReplicaId> =
            unheard.iter().copied().filter(|voter| !self.doubts.lost.contains(voter)).collect();
        if voters.is_empty() && !bugs::TORN_TAILS_WAIT.is_planted() {
            return false;
        }
        let limit = self.options.tail_wait_max;
        let gap = self.now.since(std::mem::replace(&mut self.doubts.majority_at, self.now));
        let until = match self.tail_wait() {
            Some(wait) if gap <= limit / OUTAGE_PART => wait.until,
            // After an outage, the awaited voter may be starting together with those of this majority.
            _ => self.now + limit,
        };
        self.doubts.wait = Some(TailWait { voters, until });
        self.now < until
    }
}
