//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// `Flushed` is reported when the write is submitted, not when it is durable.
    ACKNOWLEDGE_BEFORE_FLUSH,
    /// WAL batches are written without a flush.
    SKIP_WAL_FLUSH,
    /// A batch is reported durable without a flush of the payloads that its records name.
    SKIP_PAYLOAD_FLUSH,
    /// The slots of truncated records are reused before the truncation is durable.
    REUSE_SLOT_UNDER_LOG,
    /// A checkpoint's header is written without a flush of the slots and pages that it names.
    SKIP_SLOT_FLUSH,
    /// A checkpoint counts as done when one copy of its header is durable. The other copy still names slots that the
    /// checkpoint frees, and lacks votes that the log then discards.
    ONE_HEADER_WRITTEN,
    /// Opening a disk does not update a header copy that is older than the one in force.
    HEADER_LEFT_BEHIND,
    /// Opening a disk does not finish a deletion that a crash interrupted.
    DELETION_LEFT_HALF,
    /// A group whose other header copy is torn is assumed to share no slots with related groups, so slots that both
    /// name are reported as a conflict.
    TORN_HEADER_SHARES_NOTHING,
    /// Deleting a damaged replica frees the slots that its header names, even if other groups own them by now.
    DAMAGED_REPLICA_FREES,
    /// A map page that was unreadable at one start is used again at the next, when the slots it names may have a second
    /// owner.
    LOST_PAGE_COMES_BACK,
    /// A checkpoint waits for the reads of every group, not only for those of its own.
    EVERY_READ_WAITED_FOR,
    /// No space is reserved for the map pages that a discard creates, and a checkpoint that finds no space fails the
    /// disk.
    FULL_DISK_FAILS,
    /// The state and the snapshot table of a checkpoint wait for space that is reserved for the checkpoint's own layer.
    CHECKPOINT_WAITS_FOR_ITSELF,
    /// A write that the file system below the disk refuses for lack of space fails the disk. The disk is then a sparse
    /// file.
    NO_ROOM_BELOW_FAILS,
    /// Slots that a group's map no longer names are freed although a snapshot names them.
    FREE_SNAPSHOT_SLOT,
    /// Slots that a clone shares with its origin are overwritten in place, by either of the two.
    CLONE_SEES_LATER_WRITES,
    /// The scrub finds the group of a corrupt map page by the name on the page, which is the name of the group's
    /// family.
    CLONE_MAP_NOT_REWRITTEN,
    /// The map forgets that a slot was discarded before every replica has applied the discard.
    TOMBSTONE_DROPPED_EARLY,
    /// Records that a deleted replica left in the log are replayed into the next replica of the same group.
    DELETED_REPLICA_COMES_BACK,
    /// A delta is accepted as complete whatever the hash of the map is.
    INSTALL_ANY_MAP,
    /// Recovery ends the log at the first bad checksum, whatever follows.
    TRUNCATE_AT_BAD_CHECKSUM,
    /// Batches that one start found lost are not reported by the next start.
    LOST_BATCH_FORGOTTEN,
    /// The log discards the evidence of a group's damage before the group has noted the damage.
    DAMAGE_FORGOTTEN_AT_MARK,
    /// A last batch that the device cannot read is treated as one that was never flushed.
    UNREADABLE_TAIL_IS_TORN,
    /// A batch gets the sequence number of an earlier one that could not be decoded at the last start.
    SEQUENCE_USED_TWICE,
    /// Lost payloads of the last whole batch are treated as torn although a later batch proves that they were flushed.
    FLUSHED_PAYLOAD_IS_TORN,
    /// A disk does not open if the device cannot read one of the two superblock copies.
    UNREADABLE_SUPERBLOCK_COPY,
    /// A bad last batch counts as one that was never reported as flushed.
    BAD_TAIL_IS_TORN,
    /// What a bad last batch claims is forgotten when the batch is overwritten.
    DOUBT_NOT_STORED,
    /// The snapshots of one group take the space that is promised to the others.
    SNAPSHOTS_TAKE_PROMISED_SPACE,
    /// No service gets the headroom, as if it were used up.
    HEADROOM_STAYS_CLOSED,
}
