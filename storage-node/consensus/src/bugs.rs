//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A replica votes immediately after its start, whatever support it promised before.
    BOOTED_VOTER_VOTES,
    /// A replica that may have forgotten a vote or an entry counts towards a quorum immediately, and counts as healed
    /// by any replica that claims to be its leader.
    FORGETFUL_REPLICA_COUNTS,
    /// A replica whose log has a later term than its hard state assumes that it has lost no vote.
    OLD_HARD_STATE_TRUSTED,
    /// Candidates are compared with the lost end of a log even after the log has reached further than that.
    FORGOTTEN_END_STAYS,
    /// A candidate is elected by votes that arrive after its candidacy should have ended.
    LATE_VOTE_COUNTS,
    /// Reads are served without a lease and without a round of messages to a quorum.
    LEASE_NOT_CHECKED,
    /// Entries that only the leader has flushed count as committed.
    COMMITTED_ALONE,
    /// Entries that were sent to a follower count as flushed there.
    SUBMITTED_COUNTS_AS_FLUSHED,
    /// A distrusted leader keeps its own entries that are not committed, although other replicas may have different ones
    /// at the same positions.
    FORGETFUL_LEADER_KEEPS_ENTRIES,
    /// One of two voters refuses the other for entries that it has lost and that nobody else ever had.
    LOST_END_BLOCKS_PAIR,
    /// An election is given up after a fixed time, however long the disks need for its votes.
    ELECTION_IGNORES_DISKS,
    /// A new leader takes a peer for reachable whose node was suspected before the election.
    SUSPECTED_PEER_REACHABLE,
    /// A leader sends its entries again when their answer is late.
    SILENCE_REPEATS_ENTRIES,
    /// A leader steps down while the answers that would renew its lease wait behind its entries.
    BUSY_LINK_ENDS_LEADERSHIP,
    /// Heartbeats that always wait behind data end leaderships again and again.
    CONGESTION_TAKEN_FOR_FAILURE,
    /// A doubtful vote counts like any other.
    DOUBTFUL_VOTE_COUNTS,
    /// A candidate waits for doubtful entries although all voters have answered that they lack them.
    TORN_TAILS_WAIT,
    /// One of two voters goes on alone although it may lack committed entries.
    UNFIT_SURVIVOR_GOES_ON,
    /// A leader withdraws entries before it knows which of them earlier leaders have committed.
    NEW_LEADER_WITHDRAWS,
}
