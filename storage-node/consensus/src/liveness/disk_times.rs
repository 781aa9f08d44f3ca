//! [`DiskTimes`]: how long a disk has lately needed, and what follows from comparing two of them.
//!
//! No time is too long by itself: an election needs several flushes, so it helps only if it leads to a faster disk.
//! These figures decide when to wait and who should lead. Safety never depends on them.

use std::time::Duration;

/// If no disk operation completes for this long with some in flight, the disk stalls: no healthy disk takes half a
/// second for one request, and failover must finish within one and a half seconds.
pub const STALLED_AFTER: Duration = Duration::from_millis(500);
/// A time is much longer than another one from this factor on. Equal disks differ by a factor of two, because an
/// operation may wait for the one before it.
pub const SLOWER_FACTOR: u32 = 3;

/// The flushes for which an election waits: the one in flight, that of the vote, and one to spare.
const VOTE_FLUSHES: u32 = 3;
/// The longest wait for them. The time of a disk that hangs grows without end.
const VOTE_WAIT_MAX: Duration = Duration::from_secs(60);

/// The default stands for a fast disk, and for that of a node whose version reports no times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTimes {
    /// The longest of the latest writes and flushes.
    pub write: Duration,
    /// The longest of the latest reads.
    pub read: Duration,
    /// The disk has needed long for its reads, for seconds in a row.
    pub reads_slowly: bool,
}

/// The oldest operation in flight on a disk that stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskWait {
    pub duration: Duration,
    pub is_read: bool,
}

impl DiskTimes {
    /// Whether this disk would have completed the operation much sooner.
    pub fn is_faster_than(self, wait: DiskWait) -> bool {
        let usual = if wait.is_read { self.read.max(self.write) } else { self.write };
        usual * SLOWER_FACTOR <= wait.duration
    }

    pub fn writes_stall(self) -> bool {
        self.write >= STALLED_AFTER
    }

    /// Whether the reads of this disk are lastingly slow, and those of the other one are much faster.
    pub fn reads_slower_than(self, other: DiskTimes) -> bool {
        self.reads_slowly && !other.reads_slowly && other.read * SLOWER_FACTOR <= self.read
    }
}

impl DiskWait {
    /// A write that waits for a person: any disk is faster.
    pub const ENDLESS: DiskWait = DiskWait { duration: Duration::MAX, is_read: false };
}

/// How long to wait for a vote that a disk with this time for a write has to make durable.
pub(crate) fn vote_wait(write_time: Duration) -> Duration {
    (write_time * VOTE_FLUSHES).min(VOTE_WAIT_MAX)
}
