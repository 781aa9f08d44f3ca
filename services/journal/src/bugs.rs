//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A service answers although its volume has not confirmed that it still is the holder.
    JOURNAL_SKIPS_CONFIRMATION,
    /// The readers of a service see transactions that are not durable yet.
    JOURNAL_SHOWS_UNWRITTEN,
    /// A replay accepts a record that a crash has left behind a gap.
    JOURNAL_GAP_ACCEPTED,
    /// A part of the journal is written again when its checkpoint begins, and not when that is durable.
    JOURNAL_REUSES_RING_EARLY,
    /// A checkpoint that lacks space includes deletions that a crash can undo.
    JOURNAL_DELETES_BEFORE_DURABLE,
}
