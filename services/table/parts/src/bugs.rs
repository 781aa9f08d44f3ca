//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// Messages are read from the latest view, so a crash can undo one that was delivered.
    TABLES_SENT_BEFORE_DURABLE,
    /// An index becomes active while its rows are still in outboxes.
    TABLES_INDEX_ACTIVE_EARLY,
}
