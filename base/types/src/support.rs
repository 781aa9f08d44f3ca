//! [`SupportEpoch`]: the number under which one storage node supports the leaders on another. Heartbeats carry it, and
//! consensus bases its leases on it.

/// Raised whenever support for a node lapses or is withdrawn. Compared as a pair, the boot epoch first, so that no
/// epoch is used again after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SupportEpoch {
    /// Boot epoch of the supporter.
    pub boot: u64,
    pub count: u64,
}

impl SupportEpoch {
    /// The count of an epoch in which no node promises anything. A distrusted replica reports it, so that its reply
    /// supports no lease.
    pub const NONE_COUNT: u64 = 0;
}
