//! The types that a store and its caller exchange: records, appends, checkpoints, mutations, events and errors.
//!
//! A *group* is one replicated log with one state machine. The store interprets no terms or votes: hard states,
//! positions and states are the caller's bytes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::change::Checksums;
pub use holdfast_types::change::Mutation;
use holdfast_types::id::{ClusterId, DiskId, GroupId, ReplicaId};

/// Longest header of a record.
pub const HEADER_BYTES_MAX: usize = 64 << 10;
/// Longest payload of a record: 1 MiB that is not aligned touches one block more.
pub const PAYLOAD_BYTES_MAX: usize = (1 << 20) + 4096;
/// Longest hard state.
pub const HARD_STATE_BYTES_MAX: usize = 256;
/// Longest position.
pub const POSITION_BYTES_MAX: usize = 64;
/// Longest checkpointed state.
pub const STATE_BYTES_MAX: usize = 27 << 20;
/// Most records in one append.
pub const RECORDS_MAX: usize = 1024;
/// Most bytes of headers and payloads in one append.
pub const APPEND_BYTES_MAX: usize = 2 << 20;
/// Payloads of at least this length are written outside the log where they cover whole slots. Below it, two writes cost
/// more than the second copy that a checkpoint makes.
pub const OUT_OF_PLACE_BYTES_MIN: usize = 64 << 10;

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub index: u64,
    /// At most [`HEADER_BYTES_MAX`].
    pub header: Bytes,
    /// Empty, or whole blocks of 4096 bytes, at most [`PAYLOAD_BYTES_MAX`].
    pub payload: Bytes,
    /// Lets a long payload be written directly to its slots. `None`: the place is not known; recovered records have
    /// none.
    pub at: Option<PayloadAt>,
    /// Recovered records have [`Footprint::Payload`]; see [`Store::reserve_recovered_footprint`](crate::store::Store::reserve_recovered_footprint).
    pub footprint: Footprint,
}

/// The space that applying a record needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Footprint {
    /// The payload, if it has one.
    #[default]
    Payload,
    /// Also the map of a run of this many blocks, which the record zeroes.
    Zeroes { blocks: u64 },
    /// The space of a snapshot, which the record takes.
    Snapshot,
}

/// Where applying a record writes its payload, if it writes anything: the whole payload, in one mutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayloadAt {
    pub first_block: u64,
    /// Checksum of every block of the payload, the same as in the mutation.
    pub checksums: Checksums,
}

/// Changes of one group's log, which become durable in this order: the hard state, the truncation, the records. After a
/// crash before `Flushed` the last records may be missing if their payloads did not reach the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    pub group: GroupId,
    /// Chosen by the caller; rises per group since open. [`StoreEvent::Flushed`] names it.
    pub sequence: u64,
    /// The caller's term, which never falls. It is stored apart from the rest, for [`DoubtfulTail`]; 0: none.
    pub term: u64,
    /// At most [`HARD_STATE_BYTES_MAX`].
    pub hard_state: Option<Bytes>,
    /// Deletes the records at this index and above. At or below the checkpoint's index it deletes all records, because
    /// the checkpoint was then installed and does not result from them.
    pub truncate_from: Option<u64>,
    /// Contiguous; the first follows the last record that remains after the truncation. At most [`RECORDS_MAX`] of them
    /// and [`APPEND_BYTES_MAX`] bytes.
    pub records: Vec<Record>,
}

/// The part of a checkpoint that is not blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// As of the call of `checkpoint`, at most [`HARD_STATE_BYTES_MAX`].
    pub hard_state: Bytes,
    /// The caller's name of the entry at the checkpoint's index, at most [`POSITION_BYTES_MAX`].
    pub position: Bytes,
    /// State machine and configuration, at most [`STATE_BYTES_MAX`].
    pub state: Bytes,
}

/// Sixteen blocks of a group as another replica has them; part of a delta.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstalledSlot {
    /// It covers blocks `[16 slot, 16 (slot + 1))`.
    pub slot: u64,
    /// Log index of the last change of the slot; zero: the sender has no record of it.
    pub index: u64,
    /// Bit i: block `16 slot + i` has data; the others are zero.
    pub present: u16,
    /// The present blocks, in order.
    pub data: Bytes,
    /// Checksum of each of them.
    pub checksums: Arc<[u32]>,
}

/// A group as recovered from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredGroup {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub checkpoint_index: u64,
    pub checkpoint: GroupState,
    /// Records up to this index were committed, and blocks are not readable until they are applied again. A value at or
    /// below `checkpoint_index` has no effect.
    pub committed_to: u64,
    /// Above zero: a delta up to at most this index was being installed. The blocks belong to no single index: nothing
    /// may be applied or read until an install is complete.
    pub installing: u64,
    /// The newest hard state in the WAL; `None` if the checkpoint's is newer.
    pub hard_state: Option<Bytes>,
    /// Contiguous and durable; the first has any index up to `checkpoint_index + 1`.
    pub records: Vec<Record>,
    /// Records that follow a lost part of the log, ascending by index. If two of them have consecutive indexes, one
    /// followed the other in the log. They are deleted from the disk when the log needs their space.
    pub stranded: Vec<Record>,
    /// What the disk has lost of this group; `None`: nothing.
    pub damage: Option<Damage>,
    /// Only with damage of the log: index and header of the last record that was appended here. It is present only if
    /// it is certain, and if no hard state is lost. Like the damage, it is reported at every open until a later hard
    /// state of the caller is durable.
    pub ended_at: Option<(u64, Bytes)>,
    pub doubtful: DoubtfulTail,
}

impl RecoveredGroup {
    /// A group that was created with this checkpoint and has logged nothing yet.
    pub fn created(
        group: GroupId,
        replica: ReplicaId,
        checkpoint_index: u64,
        checkpoint: GroupState,
    ) -> RecoveredGroup {
        RecoveredGroup {
            group,
            replica,
            checkpoint_index,
            checkpoint,
            committed_to: 0,
            installing: 0,
            hard_state: None,
            records: Vec::new(),
            stranded: Vec::new(),
            damage: None,
            ended_at: None,
            doubtful: DoubtfulTail::default(),
        }
    }
}

/// The most that bad last batches of the log had of a replica, at this start or an earlier one. A crash may have torn
/// them, or the disk may have spoiled them after they were reported as flushed. Zero stands for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DoubtfulTail {
    /// The term of a hard state.
    pub hard_state_term: u32,
    /// The last record has this term or an earlier one.
    pub last_term: u32,
    pub last_index: u64,
}

/// What the disk has lost of a group. A damaged group must not count towards any quorum until the other replicas have
/// healed it, unless `ended_at` shows where its log ended.
///
/// The caller notes the damage in the next hard state that it appends or checkpoints. Damage of the log is reported at
/// every open until such a hard state is durable, and not afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// WAL batches are unreadable that contained, or may have contained, records or a hard state of this group. Every
    /// record up to `intact_to` is present and later ones are left out. The hard state may be older than one that was
    /// reported durable. Some of the present records above the checkpoint may have been truncated later, if the
    /// truncation is among the lost records.
    Log { intact_to: u64 },
    /// The checkpoint or the map is unreadable: only the identity of this replica can still be used.
    Checkpoint { reason: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreEvent {
    /// Every append of the group up to `sequence` is durable.
    Flushed {
        group: GroupId,
        sequence: u64,
    },
    GroupCreated {
        group: GroupId,
        replica: ReplicaId,
    },
    GroupDeleted {
        group: GroupId,
        replica: ReplicaId,
    },
    CheckpointDone {
        group: GroupId,
        index: u64,
    },
    /// The WAL or memory needs space that this group occupies: the caller should make a checkpoint. Reported once until
    /// the group's next `CheckpointDone`.
    CheckpointNeeded {
        group: GroupId,
    },
    Read {
        token: u64,
        result: Result<Bytes, ReadError>,
    },
    /// The whole disk has failed permanently: every later call is refused and nothing is retried.
    Failed {
        reason: String,
    },
}

/// Why blocks could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("{count} blocks from block {first_block} do not match their checksums")]
    Corrupt { first_block: u64, count: u32 },
    #[error("the disk has failed")]
    Failed,
    #[error("the disk has no replica of this group")]
    UnknownGroup,
    /// A checkpoint was in progress when the disk was last closed. Some blocks already have the changes of records up
    /// to `needed`; those were committed and must be applied again first.
    #[error("the records up to {needed} must be applied again first")]
    Behind { needed: u64 },
    #[error("the blocks are being copied from another replica")]
    Installing,
}

/// Why an append was refused; it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("the WAL is full until checkpoints and releases free segments")]
    Full,
    #[error("the disk has no space for the data of the records")]
    NoSpace,
    #[error("the disk has failed")]
    Failed,
    #[error("the append exceeds the limit of {limit} {what}")]
    TooLarge { what: &'static str, limit: usize },
    #[error("the disk has no replica of this group")]
    UnknownGroup,
}

/// Why a call other than an append was refused; it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("the disk has no space left")]
    Full,
    #[error("the disk has failed")]
    Failed,
    #[error("the state exceeds the limit of {limit} bytes of {what}")]
    TooLarge { what: &'static str, limit: usize },
    #[error("the disk does not have this replica of the group")]
    UnknownGroup,
    #[error("the disk already has a replica of this group")]
    GroupExists,
    #[error("a checkpoint or a deletion of the group is already in progress")]
    Busy,
    #[error("the checkpoint of the group is damaged: the group can only be deleted")]
    Damaged,
    #[error("the blocks of the group are being copied from another replica")]
    Installing,
    #[error("the group has no such snapshot on this disk")]
    UnknownSnapshot,
    #[error("the group has reached its maximum number of snapshots")]
    TooManySnapshots,
}

/// Why a delta was not accepted as complete; nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstallError {
    /// The map lacks slots that the sender has, or still has slots that the sender does not have.
    #[error("the hash of the map is {found:032x}, that of the sender's is {expected:032x}")]
    Hash { found: u128, expected: u128 },
    #[error("parts of the map are lost, so its hash is not known")]
    MapLost,
    #[error("{count} of the sender's snapshots are missing, the first of them {first}")]
    Snapshots { first: u64, count: usize },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why a disk was not formatted.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("the disk is already formatted, as {disk} of cluster {cluster}")]
    AlreadyFormatted { disk: DiskId, cluster: ClusterId },
    #[error("the disk contains other data; to use the disk, erase its first MiB")]
    Foreign,
    #[error("the disk has {actual_bytes} bytes, at least {needed_bytes} are needed")]
    TooSmall { actual_bytes: u64, needed_bytes: u64 },
    #[error("option {option} must be {expected}")]
    InvalidOption { option: &'static str, expected: String },
    #[error("failed to format the disk")]
    Io(#[from] io::Error),
}

/// Why a disk was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the disk is not formatted")]
    NotFormatted,
    #[error("the disk contains other data, not a Holdfast store")]
    Foreign,
    #[error(
        "the disk was written by a newer release, with features that this one does not support (bits \
         {unknown_bits:#x}): use that release or a later one; nothing was changed"
    )]
    NewerFormat { unknown_bits: u64 },
    #[error(
        "the disk has format {found}, this release reads format {known}: use the release that wrote the disk; \
         nothing was changed"
    )]
    OtherFormat { found: u32, known: u32 },
    #[error("the disk has {actual_bytes} bytes, fewer than the {needed_bytes} that its format needs")]
    TooSmall { actual_bytes: u64, needed_bytes: u64 },
    #[error("both copies of the superblock are damaged")]
    SuperblockDamaged,
    #[error("{what} at byte {offset} is damaged: {reason}")]
    Damaged { what: &'static str, offset: u64, reason: String },
    #[error("failed to open the disk")]
    Io(#[from] io::Error),
}

/// How full the disk is, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub data_total: u64,
    pub data_used: u64,
    /// Reserved for appends that are not yet written back, and for the indexes of services.
    pub data_reserved: u64,
    pub wal_total: u64,
    pub wal_used: u64,
    /// `None` unless the disk keeps promised space free.
    pub promises: Option<PromiseUsage>,
}

/// The space of a disk that is promised to no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PromiseUsage {
    /// What groups take beyond their promises.
    pub excess_bytes: u64,
    /// What is left.
    pub spare_bytes: u64,
}

/// The space that the snapshots of other groups must leave to a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    pub bytes: u64,
    /// A delta for this group waits, and does not take what is promised to others.
    pub limits_install: bool,
}

/// The right of a group to the headroom of a disk, which services and standbys need in order to free space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Headroom {
    #[default]
    Unneeded,
    /// The disk keeps some for this group, which may not use it now.
    Kept,
    Open,
    /// For groups that need little. The disk keeps as much for all of them as for one of the others.
    Shared {
        is_open: bool,
    },
}

/// Whether a disk has space for a new entry. The best answer is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceAvailable {
    /// There is no space until data is discarded or a group is deleted.
    Never,
    /// An operation in progress may free some space.
    Later,
    /// There is enough space.
    Now,
}

/// What is left of some part of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceLeft {
    pub blocks: u64,
    /// An operation in progress may free more.
    pub may_grow: bool,
}

impl SpaceLeft {
    pub const UNLIMITED: SpaceLeft = SpaceLeft { blocks: u64::MAX, may_grow: true };

    /// What is left after a reservation, which is an upper bound.
    pub fn after(self, reserved_blocks: u64) -> SpaceLeft {
        SpaceLeft {
            blocks: self.blocks.saturating_sub(reserved_blocks),
            may_grow: self.may_grow || reserved_blocks > 0,
        }
    }

    pub fn space_for(self, blocks: u64) -> SpaceAvailable {
        if blocks <= self.blocks {
            SpaceAvailable::Now
        } else if self.may_grow {
            SpaceAvailable::Later
        } else {
            SpaceAvailable::Never
        }
    }
}
