//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A keyspace reports progress to a watcher that still lacks events.
    PROGRESS_BEFORE_EVENTS,
    /// A compaction removes a deletion at the compacted revision itself.
    COMPACTION_DROPS_LAST_DELETION,
}
