//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The server of a share sends the answers of a batch before it is durable.
    SHARE_ANSWERS_BEFORE_COMMIT,
    /// It does not note that a change is begun.
    SHARE_CHANGE_NOT_NOTED,
    /// It does not cut off an append that its predecessor has not finished.
    SHARE_APPEND_NOT_CUT_BACK,
    /// It answers a change before the other hosts have forgotten what they have cached.
    SHARE_RECALL_NOT_AWAITED,
    /// It leases what another change has made outdated while the answer waited.
    SHARE_OUTDATED_LEASE_GRANTED,
    /// It answers a query about a file of the batch that it commits.
    SHARE_QUERY_PASSES_COMMIT,
}
