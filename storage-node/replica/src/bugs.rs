//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A replica takes a snapshot after it has applied all committed entries, instead of at the snapshot's own entry.
    SNAPSHOT_AFTER_BATCH,
    /// Messages are sent before the hard state that they depend on is durable.
    VOTE_NOT_FLUSHED,
    /// A delta installs the blocks but leaves the state machine, with its sessions, unchanged.
    STATE_LEFT_OUT_OF_DELTA,
    /// A checkpoint records entries as committed that are committed elsewhere and not yet in this replica's log.
    CHECKPOINT_COMMITS_UNFLUSHED,
    /// Records are released from the log for an installed state before the rest of them is truncated.
    RELEASED_BEFORE_TRUNCATION,
    /// A follower ignores discards, as if they were hints, and keeps the blocks.
    DISCARD_ON_LEADER_ALONE,
    /// An entry that changes nothing keeps its reservation, for whose end writes on a full disk then wait.
    UNUSED_RESERVATION_KEPT,
    /// A leader that stops asks one successor once.
    SUCCESSOR_ASKED_ONCE,
    /// The receiver of a rebuild requests its slots again when their answers are late.
    SILENCE_REPEATS_REQUESTS,
    /// The sender of a rebuild gives up after a fixed time, however long the disk of the receiver needs.
    REBUILD_IGNORES_DISK,
    /// A leader hands over as a trial although its followers are late only because the link is full.
    TRIAL_ON_FULL_LINK,
}
