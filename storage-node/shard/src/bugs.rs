//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A leader that may have been deposed refuses and fences requests by its own knowledge, although a later leader
    /// may have granted their epochs.
    DEPOSED_LEADER_REFUSES,
    /// A surviving replica is read only up to the last entry that it knows to be committed.
    SURVIVOR_ONLY_COMMITTED,
    /// A surviving replica is read although a rebuild has replaced a part of its blocks.
    SURVIVOR_READ_WHILE_INSTALLING,
    /// Writes that are paused for a snapshot, or that wait for consensus, are accepted without a limit.
    WAITING_UNBOUNDED,
    /// Each repeated request to pause writes extends the pause, without a limit.
    PAUSE_WITHOUT_LIMIT,
    /// A disk that was set back to an older state of itself is trusted, although other nodes remember a later one.
    SET_BACK_DISK_TRUSTED,
    /// A replica on a disk that was set back stays trusted if its outdated configuration has no quorum without it.
    OUTDATED_QUORUM_TRUSTED,
    /// What a peer remembers of the present life of a disk is not compared with what this process has reported.
    RESTORED_MEMORY_TRUSTED,
    /// A leader serves a client that has seen more of the leader's own term than the leader has applied.
    LEADER_BEHIND_CLIENT_SERVES,
    /// A write that the followers have committed before the leader is answered as done, whether or not it is fenced.
    ANSWERED_BEFORE_FENCE,
    /// Disks that share no group with this one take all the space for remembered disks.
    STRANGERS_FILL_MEMORY,
    /// An operation that never completes goes unnoticed while other operations of the disk complete.
    COMPLETIONS_HIDE_HANG,
    /// The time until the log's last batch is marked as flushed counts from the submission of any disk operation.
    READS_POSTPONE_MARK,
    /// The boot epoch of a new disk may be below that of the disk that it replaces.
    BOOT_EPOCH_FALLS,
    /// A disk that stalls is suspected and gives up its leaderships, although the other disks are no faster.
    STALL_IS_ABSOLUTE,
    /// The time that a disk needs for reads is not reported.
    READS_NOT_TIMED,
    /// A leader sends its client nothing while a flush of that client waits for the disk.
    SLOW_LEADER_SILENT,
    /// A leader proposes writes for which its followers have no space, so that no deletion passes them.
    FULL_FOLLOWERS_BLOCK_LOG,
    /// A leader keeps writes in its log that were on their way when the disks of its followers filled up.
    BLOCKED_LOG_STAYS,
}
