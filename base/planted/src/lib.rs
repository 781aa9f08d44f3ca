//! Known bugs, compiled in only with debug assertions, to prove that the tests would find them.
//!
//! In a release build [`is`] is a constant `false` and the optimiser removes every planted branch. In other builds a
//! test plants one bug in its own thread, so that tests in other threads are not affected; a program with several
//! threads plants the bug in all of them.

#![forbid(unsafe_code)]

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            pub const ALL: &'static [Bug] = &[$(Bug::$bug,)*];
        }
    };
}

bugs! {
    /// `Flushed` is reported when the write is submitted, not when it is durable.
    AcknowledgeBeforeFlush,
    /// WAL batches are written without a flush.
    SkipWalFlush,
    /// A batch is reported durable without a flush of the payloads that its records name.
    SkipPayloadFlush,
    /// The slots of truncated records are reused before the truncation is durable.
    ReuseSlotUnderLog,
    /// A checkpoint's header is written without a flush of the slots and pages that it names.
    SkipSlotFlush,
    /// A checkpoint counts as done when one copy of its header is durable. The other copy still names slots that the
    /// checkpoint frees, and lacks votes that the log then discards.
    OneHeaderWritten,
    /// Opening a disk does not update a header copy that is older than the one in force.
    HeaderLeftBehind,
    /// Opening a disk does not finish a deletion that a crash interrupted.
    DeletionLeftHalf,
    /// A group whose other header copy is torn is assumed to share no slots with related groups, so slots that both
    /// name are reported as a conflict.
    TornHeaderSharesNothing,
    /// Deleting a damaged replica frees the slots that its header names, even if other groups own them by now.
    DamagedReplicaFrees,
    /// A map page that was unreadable at one start is used again at the next, when the slots it names may have a second
    /// owner.
    LostPageComesBack,
    /// A checkpoint waits for the reads of every group, not only for those of its own.
    EveryReadWaitedFor,
    /// No space is reserved for the map pages that a discard creates, and a checkpoint that finds no space fails the
    /// disk.
    FullDiskFails,
    /// The state and the snapshot table of a checkpoint wait for space that is reserved for the checkpoint's own layer.
    CheckpointWaitsForItself,
    /// A write that the file system below the disk refuses for lack of space fails the disk. The disk is then a sparse
    /// file.
    NoRoomBelowFails,
    /// Slots that a group's map no longer names are freed although a snapshot names them.
    FreeSnapshotSlot,
    /// Slots that a clone shares with its origin are overwritten in place, by either of the two.
    CloneSeesLaterWrites,
    /// The scrub finds the group of a corrupt map page by the name on the page, which is the name of the group's
    /// family.
    CloneMapNotRewritten,
    /// A replica takes a snapshot after it has applied all committed entries, instead of at the snapshot's own entry.
    SnapshotAfterBatch,
    /// The map forgets that a slot was discarded before every replica has applied the discard.
    TombstoneDroppedEarly,
    /// Records that a deleted replica left in the log are replayed into the next replica of the same group.
    DeletedReplicaComesBack,
    /// A delta is accepted as complete whatever the hash of the map is.
    InstallAnyMap,
    /// Recovery ends the log at the first bad checksum, whatever follows.
    TruncateAtBadChecksum,
    /// A block device is opened although another process has it open through another device node.
    DeviceOpenedTwice,
    /// A regular file is created where a block device is missing.
    FileInPlaceOfDevice,
    /// An operation that the kernel refused for lack of memory or requests counts as a fault of the disk.
    BusyKernelFailsDisk,
    /// Batches that one start found lost are not reported by the next start.
    LostBatchForgotten,
    /// The log discards the evidence of a group's damage before the group has noted the damage.
    DamageForgottenAtMark,
    /// A last batch that the device cannot read is treated as one that was never flushed.
    UnreadableTailIsTorn,
    /// A batch gets the sequence number of an earlier one that could not be decoded at the last start.
    SequenceUsedTwice,
    /// Lost payloads of the last whole batch are treated as torn although a later batch proves that they were flushed.
    FlushedPayloadIsTorn,
    /// A disk does not open if the device cannot read one of the two superblock copies.
    UnreadableSuperblockCopy,
    /// Messages are sent before the hard state that they depend on is durable.
    VoteNotFlushed,
    /// A delta installs the blocks but leaves the state machine, with its sessions, unchanged.
    StateLeftOutOfDelta,
    /// A replica votes immediately after its start, whatever support it promised before.
    BootedVoterVotes,
    /// A replica that may have forgotten a vote or an entry counts towards a quorum immediately, and counts as healed
    /// by any replica that claims to be its leader.
    ForgetfulReplicaCounts,
    /// A replica whose log has a later term than its hard state assumes that it has lost no vote.
    OldHardStateTrusted,
    /// Candidates are compared with the lost end of a log even after the log has reached further than that.
    ForgottenEndStays,
    /// A checkpoint records entries as committed that are committed elsewhere and not yet in this replica's log.
    CheckpointCommitsUnflushed,
    /// Records are released from the log for an installed state before the rest of them is truncated.
    ReleasedBeforeTruncation,
    /// A candidate is elected by votes that arrive after its candidacy should have ended.
    LateVoteCounts,
    /// Reads are served without a lease and without a round of messages to a quorum.
    LeaseNotChecked,
    /// Entries that only the leader has flushed count as committed.
    CommittedAlone,
    /// Entries that were sent to a follower count as flushed there.
    SubmittedCountsAsFlushed,
    /// A restored state machine has forgotten which sequences were applied.
    SessionLostInSnapshot,
    /// The session is checked at admission and not when an entry is applied, as if a leader could trust its early
    /// check.
    FenceOnlyAtAdmission,
    /// The leader refuses the writes of every epoch but the latest, also while holders share the volume.
    EarlierHolderFenced,
    /// The server of a share sends the answers of a batch before it is durable.
    ShareAnswersBeforeCommit,
    /// It does not note that a change is begun.
    ShareChangeNotNoted,
    /// It does not cut off an append that its predecessor has not finished.
    ShareAppendNotCutBack,
    /// A service answers although its volume has not confirmed that it still is the holder.
    JournalSkipsConfirmation,
    /// The readers of a service see transactions that are not durable yet.
    JournalShowsUnwritten,
    /// A replay accepts a record that a crash has left behind a gap.
    JournalGapAccepted,
    /// A part of the journal is written again when its checkpoint begins, and not when that is durable.
    JournalReusesRingEarly,
    /// The index of an S3 store carries out a change again that its gateway has repeated.
    S3ChangeRepeated,
    /// An object is committed although its segments no longer belong to the session of its gateway.
    S3GrantUnchecked,
    /// A data volume accepts a write for a former generation of a segment.
    S3GenerationUnchecked,
    /// A gateway takes a piece for stored although its write has failed.
    S3WriteFailureIgnored,
    /// A keyspace reports progress to a watcher that still lacks events.
    ProgressBeforeEvents,
    /// A compaction removes a deletion at the compacted revision itself.
    CompactionDropsLastDeletion,
    /// Applying an entry does not check whether its sequence was applied before.
    DuplicateApplied,
    /// A follower ignores discards, as if they were hints, and keeps the blocks.
    DiscardOnLeaderAlone,
    /// A read-modify-write reads without waiting for earlier overlapping requests.
    ReadBeforeApplied,
    /// A whole-block write overtakes an earlier overlapping read-modify-write.
    OvertakesReadModifyWrite,
    /// A leader that may have been deposed refuses and fences requests by its own knowledge, although a later leader
    /// may have granted their epochs.
    DeposedLeaderRefuses,
    /// Writes that are paused for a snapshot, or that wait for consensus, are accepted without a limit.
    WaitingUnbounded,
    /// Each repeated request to pause writes extends the pause, without a limit.
    PauseWithoutLimit,
    /// A disk that was set back to an older state of itself is trusted, although other nodes remember a later one.
    SetBackDiskTrusted,
    /// A replica on a disk that was set back stays trusted if its outdated configuration has no quorum without it.
    OutdatedQuorumTrusted,
    /// What a peer remembers of the present life of a disk is not compared with what this process has reported.
    RestoredMemoryTrusted,
    /// A distrusted leader keeps its own entries that are not committed, although other replicas may have different ones
    /// at the same positions.
    ForgetfulLeaderKeepsEntries,
    /// A leader serves a client that has seen more of the leader's own term than the leader has applied.
    LeaderBehindClientServes,
    /// A write that the followers have committed before the leader is answered as done, whether or not it is fenced.
    AnsweredBeforeFence,
    /// Disks that share no group with this one take all the space for remembered disks.
    StrangersFillMemory,
    /// An operation that never completes goes unnoticed while other operations of the disk complete.
    CompletionsHideHang,
    /// The time until the log's last batch is marked as flushed counts from the submission of any disk operation.
    ReadsPostponeMark,
    /// One of two voters refuses the other for entries that it has lost and that nobody else ever had.
    LostEndBlocksPair,
    /// A leader that stops asks one successor once.
    SuccessorAskedOnce,
    /// A node starts every read that a client asks for, and closes the connection if the replies do not fit into its queue.
    RepliesUnlimited,
    /// A slot of shared memory counts as free while the receiver still uses the payload in it.
    SharedSlotFreedEarly,
    /// A node does not forget a connection that it has closed itself.
    ClosedConnectionKept,
    /// The boot epoch of a new disk may be below that of the disk that it replaces.
    BootEpochFalls,
    /// The note of a device keeps the nodes of the attach command, wherever the replicas move.
    NoteKeepsFirstNodes,
    /// A keeper that ends while its answer is overdue gets no successor.
    HungKeeperNotReplaced,
    /// Volumes that cannot be repaired now use up the limit of concurrent replacements, which delays those that can.
    HopelessReplacementsQueue,
    /// The metadata plane keeps waiting for a new replica whose node is permanently away or whose disk refuses it.
    LostTargetWaitedFor,
    /// A new replica that is no longer needed and whose disk is lost blocks every other membership change of its group.
    UnneededTargetStays,
    /// A replica that is to be deleted on a dead node blocks the deletion of its volume and of the node.
    DeadNodeWaitedFor,
    /// A clone waits for a replica whose disk no longer has the snapshot.
    SnapshotWaitedFor,
    /// Kubernetes nodes may be drained although volumes lack replicas.
    DrainsWhileDegraded,
    /// Kubernetes nodes may be drained although the catalogue itself lacks replicas.
    DrainsWithoutCatalogue,
    /// The disk of a storage node is deleted with its PersistentVolumeClaim, as its StorageClass specifies.
    ClaimTakesDisk,
    /// A new installation claims none of the disks that a former installation left.
    FormerDisksIgnored,
    /// A storage node joins with an empty disk although volumes need the disk that it had before.
    EmptyDiskJoins,
    /// Storage nodes whose Secret was lost get new identities instead of their former ones.
    IdentityMintedAnew,
    /// The data of a volume is deleted with its Kubernetes object although a claim needs it.
    NeededVolumeDeleted,
    /// An empty volume is created in place of one that was lost.
    LostVolumeMadeAgain,
    /// The event loop reads the clock before it receives the events that arrived while its process was stopped.
    NowTakenBeforeStop,
    /// An attachment that Kubernetes has forgotten blocks the next attachment forever.
    ForgottenAttachmentStays,
    /// A VolumeBackup or a BackupStore that was restored without its status begins anew.
    FactOnlyInStatus,
    /// The backups of a claim that is not bound at the moment count as those of a former claim.
    UnboundClaimIsFormer,
    /// Of the former disks of a storage node, the one that was created last is claimed, not the one that was used last.
    NewestDiskClaimed,
    /// A sweep of a backup store lists the manifests before the deletion marks.
    ManifestsListedFirst,
    /// A backup builds on its parent without checking that the parent has no deletion mark.
    DeletedParentUsed,
    /// The commit of a backup overwrites a cancel mark.
    CommitOverwrites,
    /// The manifest of a backup is deleted although a run names it.
    ParentDeletedUnderRun,
    /// A sweep deletes packs although a manifest is missing from the listing without a deletion mark.
    EmptyListingTrusted,
    /// The list of changed ranges of a snapshot omits the last one.
    ChangedRangeOmitted,
    /// A record of a mirror counts although its number was deleted before, and created again.
    RecreatedRecordBelieved,
    /// A request to force a mirror takes effect in any term.
    OldForceRepeated,
    /// A former primary follows the new one without keeping its own writes.
    DivergenceOverwritten,
    /// A standby overwrites a point that the primary does not descend from.
    AbandonedPointOverwritten,
    /// A point counts as held once one member has it.
    HalfPointPromoted,
    /// A download shares the epoch of the one before it.
    FormerDownloadNotFenced,
    /// A primary releases its mirror without a last point.
    ReleasedWithoutLastPoint,
    /// A site that has served an older point than that of its takeover leaves the journal as it is.
    UnreachedPointClaimed,
    /// A volume is made equal to a backup without regard to what was written to it since its last snapshot.
    LocalChangesIgnored,
}

impl Bug {
    /// The name of the bug on command lines: `skip-wal-flush` for [`Bug::SkipWalFlush`].
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    pub fn named(name: &str) -> Option<Bug> {
        Bug::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::OnceLock;

    use super::Bug;

    thread_local! {
        static OF_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
    }
    static OF_PROCESS: OnceLock<Bug> = OnceLock::new();

    /// From now on this thread runs with `bug`, or with none.
    pub fn plant(bug: Option<Bug>) {
        OF_THREAD.set(bug);
    }

    /// Runs `call` with `bug`, and removes the bug however `call` ends: the thread may run another test next.
    pub fn with<T>(bug: Bug, call: impl FnOnce() -> T) -> T {
        struct Planted;

        impl Drop for Planted {
            fn drop(&mut self) {
                plant(None);
            }
        }

        plant(Some(bug));
        let _planted = Planted;
        call()
    }

    /// Requires that a test which passes otherwise fails with `bug`.
    ///
    /// # Panics
    /// If the test passes.
    #[track_caller]
    pub fn must_find<T>(bug: Bug, test: impl FnOnce() -> T) {
        let found = with(bug, || catch_unwind(AssertUnwindSafe(test)).is_err());
        assert!(found, "{} is not found", bug.name());
    }

    /// From now on every thread runs with `bug`, until the process exits.
    ///
    /// # Panics
    /// If another bug is planted in the process already.
    pub fn plant_everywhere(bug: Bug) {
        assert_eq!(*OF_PROCESS.get_or_init(|| bug), bug, "only one bug can be planted at a time");
    }

    pub fn is(bug: Bug) -> bool {
        OF_THREAD.get() == Some(bug) || OF_PROCESS.get() == Some(&bug)
    }
}

#[cfg(debug_assertions)]
pub use switch::{is, must_find, plant, plant_everywhere, with};

#[cfg(not(debug_assertions))]
pub const fn is(_: Bug) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_named_after_its_constant() {
        assert_eq!(Bug::PauseWithoutLimit.name(), "pause-without-limit");
        assert!(Bug::ALL.iter().all(|bug| Bug::named(&bug.name()) == Some(*bug)));
    }
}
