//! What disks and volumes really store. The metadata leader surveys the shards for it, and keeps it only in memory.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::{DiskId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};

/// Both limits together keep a reply within [`crate::intent::INTENT_BYTES_MAX`].
pub const SURVEYED_VOLUMES_MAX: usize = 80;
pub const SURVEYED_INCOMING_MAX: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Survey {
    /// Returned in the reply.
    pub round: u64,
    /// The reply continues behind this volume.
    pub after: Option<VolumeId>,
    /// The volumes that are getting a replica on this disk.
    pub incoming: Vec<VolumeId>,
    /// The new replicas of all moves. Until the next survey, they are copied at `bytes_per_second`.
    pub paced: BTreeSet<ReplicaId>,
    pub bytes_per_second: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SurveyReply {
    pub round: u64,
    pub disk: DiskId,
    pub load: DiskLoad,
    /// The next of the volumes that are led from this disk.
    pub volumes: BTreeMap<VolumeId, VolumeLoad>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskLoad {
    /// What replicas can take without holding back writes.
    pub usable_bytes: u64,
    /// What is allocated, also for logs, and for the old blocks that a copy to another disk still needs.
    pub taken_bytes: u64,
    /// The sum of the footprints of its replicas, in which shared blocks count several times.
    pub held_bytes: u64,
    /// The sum of [`excess_bytes`] of its replicas that are not incoming.
    pub excess_bytes: u64,
    /// It stalls, or its flushes are slow.
    pub is_slow: bool,
    pub led_volumes: u32,
    pub incoming: BTreeMap<VolumeId, IncomingLoad>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IncomingLoad {
    pub copied_bytes: u64,
    /// The rest of the disk is promised to other volumes.
    pub lacks_space: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeLoad {
    /// What a copy of the volume with its snapshots takes.
    pub footprint_bytes: u64,
    /// All replicas follow the leader closely.
    pub is_current: bool,
    /// A holder is on the leader's host.
    pub is_local: bool,
}

/// The latest replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loads {
    /// Only disks that answer.
    pub disks: BTreeMap<DiskId, DiskLoad>,
    pub volumes: BTreeMap<VolumeId, VolumeLoad>,
    /// The disk that has last reported each volume.
    pub leaders: BTreeMap<VolumeId, DiskId>,
    /// Disks that have lately run out of space for a copy, although their figures had promised enough.
    pub too_small: BTreeSet<(VolumeId, DiskId)>,
    /// Volumes whose move was cancelled lately. Only a person moves them now.
    pub cancelled: BTreeSet<VolumeId>,
    /// A move for the growth of a volume runs, or has just ended.
    pub is_making_room: bool,
}

impl Loads {
    /// Zero while it is not known.
    pub fn footprint_bytes(&self, volume: VolumeId) -> u64 {
        self.volumes.get(&volume).map_or(0, |load| load.footprint_bytes)
    }

    pub fn incoming(&self, volume: VolumeId, disk: DiskId) -> IncomingLoad {
        self.disks.get(&disk).and_then(|load| load.incoming.get(&volume)).copied().unwrap_or_default()
    }

    /// Whether the disk answers, and is not slow.
    pub fn is_working(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_some_and(|load| !load.is_slow)
    }
}

/// What the snapshots of a volume take beyond its size. The maps of a full volume do not count.
pub fn excess_bytes(size_bytes: u64, footprint_bytes: u64) -> u64 {
    let map_bytes = size_bytes / 128 + (256 << 10);
    if footprint_bytes > size_bytes + map_bytes { footprint_bytes - size_bytes } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intent::{Control, INTENT_BYTES_MAX};

    #[test]
    fn the_longest_reply_fits_into_a_message() {
        // More than the largest disk.
        const BYTES: u64 = 1 << 47;
        let volumes = |count: usize| (1..=count).map(|number| VolumeId::from_bytes([number as u8; 16]).unwrap());
        let incoming = IncomingLoad { copied_bytes: BYTES, lacks_space: false };
        let led = VolumeLoad { footprint_bytes: BYTES, ..VolumeLoad::default() };
        let load = DiskLoad {
            usable_bytes: BYTES,
            taken_bytes: BYTES,
            held_bytes: u64::MAX,
            excess_bytes: u64::MAX,
            is_slow: false,
            led_volumes: u32::MAX,
            incoming: volumes(SURVEYED_INCOMING_MAX).map(|volume| (volume, incoming)).collect(),
        };
        let volumes = volumes(SURVEYED_VOLUMES_MAX).map(|volume| (volume, led)).collect();
        let reply = SurveyReply { round: u64::MAX, disk: DiskId::from_bytes([1; 16]).unwrap(), load, volumes };
        assert!(Control::SurveyReply(reply).encode().len() <= INTENT_BYTES_MAX);
    }
}
