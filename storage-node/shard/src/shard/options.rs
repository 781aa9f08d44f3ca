//! [`ShardOptions`]: what the event loop chooses for a shard, and the options of its Raft groups that follow from it.

use std::time::Duration;

use holdfast_storage_node_consensus::Options as RaftOptions;
use holdfast_types::id::ReplicaId;
use holdfast_wire_protocol::PROTOCOL_VERSION;

/// Election timeouts are spread over this time beyond the lease.
const ELECTION_JITTER: Duration = Duration::from_millis(150);
/// Several entries are copied into one message. An entry that fills a slot travels alone, and is not copied.
const APPEND_BYTES_MAX: usize = 128 << 10;
/// The entries that a leader may have under way to one follower.
pub const INFLIGHT_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, Debug)]
pub struct ShardOptions {
    /// Time between two heartbeats of a pair of nodes.
    pub heartbeat: Duration,
    /// Duration of a leader's lease, and of a follower's promise.
    pub lease: Duration,
    /// How far the clock of any node may drift from true time, in millionths.
    pub drift_ppm: u32,
    /// Spreads elections, and is the start of generated identifiers. The event loop passes a random one.
    pub seed: u128,
    /// The most groups whose deadlines one step handles, and the most that it notifies of events of other nodes. The next
    /// step is then due at once.
    pub groups_per_step: usize,
    /// How long an election waits for a voter that may have the only copy of an acknowledged write. The product allows
    /// for the boot of a server.
    pub tail_wait_max: Duration,
    pub scrub: ScrubOptions,
    /// Wall clock at the start, in seconds; 0: unknown. Boot epochs start there, so that they rise even if the disk was
    /// set back.
    pub started: u64,
    /// Trust the disk, whatever peers remember of it: if all disks were set back together, no other node has more.
    pub trusts_disk: bool,
    /// Version of the protocol, and so of log entries. Lower than the build's own only in simulations of older nodes.
    pub version: u16,
    /// Whether the balancer runs. False only in those simulations whose seeds depend on each message.
    pub balances: bool,
}

impl ShardOptions {
    /// The product's times. 500 ppm is the drift at which time synchronisation gives up on a clock.
    pub const fn new(seed: u128) -> ShardOptions {
        ShardOptions {
            heartbeat: Duration::from_millis(100),
            lease: Duration::from_millis(300),
            drift_ppm: 500,
            seed,
            groups_per_step: 16,
            tail_wait_max: Duration::from_secs(300),
            scrub: ScrubOptions::PRODUCT,
            started: 0,
            trusts_disk: false,
            version: PROTOCOL_VERSION,
            balances: true,
        }
    }

    pub(super) fn raft(&self, replica: ReplicaId) -> RaftOptions {
        RaftOptions {
            id: replica,
            lease: self.lease,
            drift_ppm: self.drift_ppm,
            election_jitter: ELECTION_JITTER,
            append_bytes_max: APPEND_BYTES_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            tail_wait_max: self.tail_wait_max,
            // Replicas of one group must not start elections at the same time: their random identifiers spread them.
            seed: fold(self.seed) ^ fold(replica.as_u128()),
        }
    }
}

/// Times and rates of scrubbing.
#[derive(Clone, Copy, Debug)]
pub struct ScrubOptions {
    /// From the start of the process to the first pass.
    pub first_after: Duration,
    /// From the end of a pass to the next one.
    pub interval: Duration,
    /// Rate while nothing else uses the disk.
    pub idle_bytes_per_second: u64,
    /// Rate while clients or replicas use the disk.
    pub busy_bytes_per_second: u64,
}

impl ScrubOptions {
    /// One pass a day; 1 TiB takes five hours on an idle disk. In field studies of disks, most latent errors occur
    /// within days of each other, so a second replica is unlikely to rot in the same place within one day.
    pub const PRODUCT: ScrubOptions = ScrubOptions {
        first_after: Duration::from_secs(60),
        interval: Duration::from_secs(24 * 3600),
        idle_bytes_per_second: 64 << 20,
        busy_bytes_per_second: 8 << 20,
    };

    /// The product's options with another time between two passes. The first pass does not wait longer than that time.
    #[must_use]
    pub fn every(interval: Duration) -> ScrubOptions {
        ScrubOptions { first_after: Self::PRODUCT.first_after.min(interval), interval, ..Self::PRODUCT }
    }
}

pub(super) fn fold(wide: u128) -> u64 {
    (wide as u64) ^ ((wide >> 64) as u64)
}
