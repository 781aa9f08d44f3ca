//! What may break during a run, and what agents may do besides reading and writing.
//!
//! A seed chooses which kinds of fault it uses and how often they occur. [`FaultKind`] explains what keeps each kind
//! fair, so that a correct cluster tolerates it. [`crate::world::World`] carries them out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

use crate::network::Link;

/// The faults of a seed.
#[derive(Clone, Debug)]
pub struct Plan {
    pub kinds: Vec<FaultKind>,
    /// Time between two faults.
    pub pause_min: Duration,
    pub pause_max: Duration,
    /// How long a fault lasts.
    pub lasts_min: Duration,
    pub lasts_max: Duration,
    pub link: Link,
    /// The largest drift of any clock.
    pub drift_ppm: i32,
    pub size_bytes_max: u64,
    /// The host whose disk may rot.
    pub fragile: usize,
    /// A host whose disk has failed, or is about to fail, until the disk is replaced.
    pub doomed: Option<usize>,
    /// The fewest replicas that a volume may get. Below three, no fault destroys data.
    pub replicas_min: u8,
    /// The most replicas that a group has had or was to get.
    pub replicas_max: u8,
    /// The volumes whose replicas were to be lowered to one.
    pub lowered_to_one: BTreeSet<VolumeId>,
    /// How often each kind has occurred.
    pub occurred: BTreeMap<FaultKind, u64>,
    /// Before this time no other disk is emptied: replicas leave one disk at a time.
    pub moves_until: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A node's process is killed; any part of what it had not flushed survives.
    Kill,
    /// A host loses power.
    PowerLoss,
    /// All hosts lose power at the same time.
    PowerLossOfAll,
    /// A host loses power while the header of a group is written, also if the group shares blocks with others. Any part
    /// of that write may be on the disk; writes that were flushed are intact.
    TornHeader,
    /// A host loses power, and once more while its next start writes: the superblock, headers, the end of the log.
    TornStart,
    /// A node's process gets SIGSTOP, and SIGCONT later.
    Stop,
    /// A node and all others cannot reach each other.
    Isolation,
    /// A node receives messages of others, or of an agent, and cannot send them any, or the other way round.
    OneWay,
    SlowLink,
    /// Messages of one node to another overtake earlier ones. On a connection only heartbeats pass data, and data
    /// passes rebuilds. But consensus, rebuilds, repairs and intents are specified to tolerate any order
    /// (`docs/internals/protocols/peer.md`), so nothing may rely on how much of it a transport keeps. Agents are
    /// excluded: their protocol relies on the order of a connection.
    Reorder,
    /// Messages of one node to another arrive once more, later. No connection does that. But a sender without an answer
    /// sends again, and both messages may arrive; so the same messages are specified to tolerate it.
    Duplicate,
    SlowDisk,
    HungDisk,
    /// Reads of one volume's blocks take long on one disk, which does everything else at its usual speed.
    SlowVolume,
    /// Other data takes the free space, on one disk or on all: replicas lag, or writes are refused, until it is
    /// deleted.
    DiskFull,
    /// The storage below the disks is full, on one host or on all: writes to places that were never written are refused
    /// and wait.
    FullBelow,
    Drift,
    /// A host is suspended for longer than a lease, and its clock is far ahead afterwards.
    ClockJump,
    /// A host loses power, and a part of its log is corrupt when it returns. One host per run: what no other replica
    /// has cannot be repaired.
    RottenLog,
    /// The same while the node uses that log.
    RottenLogInUse,
    /// One host falls behind. Then all lose power, and the last batch of one log is corrupt. These two return first. On the
    /// same host, for the same reason; and only if all run this version.
    RottenLastBatch,
    /// Blocks of data become corrupt or unreadable, or writes of data are lost, corrupted or misdirected. On the same
    /// host, for the same reason.
    RottenData,
    /// A host loses power, and during its next start only, some blocks of data or of maps are corrupt or unreadable. On
    /// the same host, for the same reason.
    RottenAtOneStart,
    /// Blocks of data or of maps are corrupt or unreadable, and intact again later. On the same host, for the same
    /// reason.
    RottenForATime,
    /// A host loses power, and one copy of a structure that its disk stores twice becomes corrupt: the superblock, a
    /// mark of the log, the header of a group. Any host, because the other copy is intact and sufficient: no replica of
    /// a volume may be given up for it.
    RottenCopy,
    /// A host loses power, and both copies of a group's header become corrupt, or a state or a table that the header
    /// refers to. That replica of the volume is lost: it is deleted and recreated, and its places are reused. On the
    /// same host, for the same reason; and only a replica that others count on, because they have to notice its loss.
    LostCopy,
    /// An agent's process is killed; its next one resumes the epoch.
    AgentKill,
    /// A host with an agent loses power; another one takes the volume over.
    AgentLoss,
    /// Another host takes the volume over while the first still works.
    TakeOver,
    /// A leader is stopped until another one is elected and an agent has attached there. When it resumes, it hears from
    /// that agent before it hears from the other leader.
    LateLeader,
    /// An agent detaches the volume; another one attaches.
    Detach,
    /// Several hosts attach a volume at the same time, or one of them restarts, leaves or is fenced.
    Sharing,
    Resize,
    /// A snapshot of a volume is taken, or one is deleted.
    Snapshot,
    /// A host loses power and returns with an empty disk: a new member, whose replicas are recreated. The same host as
    /// the one whose log becomes corrupt.
    DiskWiped,
    /// A write or a flush fails: nothing is served from that disk any more, while its process lives on. The host returns
    /// with an empty disk, in half of the runs only after all other faults have ended and the volumes have worked without
    /// it. In place of a wiped disk, for the same reason.
    DiskFailed,
    /// The same with a disk that disappears without a failed write.
    DiskPulled,
    /// The same with a disk that completes nothing any more.
    DiskHangsForEver,
    /// A host loses power and returns with an earlier state of its disk: somebody has restored a snapshot of it. In
    /// place of a wiped disk, for the same reason. Until this is noticed no other host loses power, and with it what it
    /// remembers of that disk.
    SetBack,
    /// The same with the memory of the host: its process continues from the earlier state. Its clock does not go back.
    MemoryRestored,
    /// An agent sends a frame that cannot be decoded, so that the node closes the connection.
    Garbage,
    /// A volume is to have another number of replicas; sometimes a leader is killed in the middle of the change.
    ReplicaCount,
    /// The replicas of a node are moved elsewhere; sometimes a leader is killed in the middle of the change.
    MembershipChange,
}

impl FaultKind {
    pub const ALL: [FaultKind; 43] = [
        FaultKind::Kill,
        FaultKind::PowerLoss,
        FaultKind::PowerLossOfAll,
        FaultKind::TornHeader,
        FaultKind::TornStart,
        FaultKind::Stop,
        FaultKind::Isolation,
        FaultKind::OneWay,
        FaultKind::SlowLink,
        FaultKind::Reorder,
        FaultKind::Duplicate,
        FaultKind::SlowDisk,
        FaultKind::HungDisk,
        FaultKind::SlowVolume,
        FaultKind::DiskFull,
        FaultKind::FullBelow,
        FaultKind::Drift,
        FaultKind::ClockJump,
        FaultKind::RottenLog,
        FaultKind::RottenLogInUse,
        FaultKind::RottenLastBatch,
        FaultKind::RottenData,
        FaultKind::RottenAtOneStart,
        FaultKind::RottenForATime,
        FaultKind::RottenCopy,
        FaultKind::LostCopy,
        FaultKind::AgentKill,
        FaultKind::AgentLoss,
        FaultKind::TakeOver,
        FaultKind::LateLeader,
        FaultKind::Detach,
        FaultKind::Sharing,
        FaultKind::Resize,
        FaultKind::Snapshot,
        FaultKind::DiskWiped,
        FaultKind::DiskFailed,
        FaultKind::DiskPulled,
        FaultKind::DiskHangsForEver,
        FaultKind::SetBack,
        FaultKind::MemoryRestored,
        FaultKind::Garbage,
        FaultKind::ReplicaCount,
        FaultKind::MembershipChange,
    ];

    /// The kinds that a seed chooses from; the others are assigned separately.
    pub const CHOSEN: [FaultKind; 20] = [
        FaultKind::Kill,
        FaultKind::PowerLoss,
        FaultKind::PowerLossOfAll,
        FaultKind::Stop,
        FaultKind::Isolation,
        FaultKind::OneWay,
        FaultKind::SlowLink,
        FaultKind::SlowDisk,
        FaultKind::HungDisk,
        FaultKind::Drift,
        FaultKind::RottenLog,
        FaultKind::RottenData,
        FaultKind::AgentKill,
        FaultKind::AgentLoss,
        FaultKind::TakeOver,
        FaultKind::Detach,
        FaultKind::Resize,
        FaultKind::DiskWiped,
        FaultKind::DiskFailed,
        FaultKind::MembershipChange,
    ];

    /// Some seeds get one of these in addition to what they choose.
    pub const STRUCTURAL: [FaultKind; 15] = [
        FaultKind::TornHeader,
        FaultKind::TornStart,
        FaultKind::SlowVolume,
        FaultKind::FullBelow,
        FaultKind::RottenAtOneStart,
        FaultKind::RottenForATime,
        FaultKind::RottenCopy,
        FaultKind::LostCopy,
        FaultKind::LateLeader,
        FaultKind::SetBack,
        FaultKind::MemoryRestored,
        FaultKind::DiskPulled,
        FaultKind::DiskHangsForEver,
        FaultKind::Garbage,
        FaultKind::ReplicaCount,
    ];

    /// One of these occurs in a run at most.
    pub const LOSING_A_DISK: [FaultKind; 6] = [
        FaultKind::DiskWiped,
        FaultKind::DiskFailed,
        FaultKind::DiskPulled,
        FaultKind::DiskHangsForEver,
        FaultKind::SetBack,
        FaultKind::MemoryRestored,
    ];

    pub fn named(name: &str) -> Option<FaultKind> {
        FaultKind::ALL.into_iter().find(|kind| format!("{kind:?}") == name)
    }

    /// Whether the kind is a fault, and not a request.
    pub fn breaks(self) -> bool {
        !matches!(
            self,
            FaultKind::TakeOver
                | FaultKind::Detach
                | FaultKind::Sharing
                | FaultKind::Resize
                | FaultKind::Snapshot
                | FaultKind::ReplicaCount
                | FaultKind::MembershipChange
        )
    }

    /// Whether the fault destroys data or a replica, which only a volume with three replicas is sure to survive.
    pub fn destroys(self) -> bool {
        matches!(
            self,
            FaultKind::RottenLog
                | FaultKind::RottenLogInUse
                | FaultKind::RottenLastBatch
                | FaultKind::RottenData
                | FaultKind::RottenAtOneStart
                | FaultKind::RottenForATime
                | FaultKind::LostCopy
                | FaultKind::DiskWiped
                | FaultKind::DiskFailed
                | FaultKind::DiskPulled
                | FaultKind::DiskHangsForEver
        )
    }
}
