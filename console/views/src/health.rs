//! The damage that disks and replicas have found, and its repair.

use holdfast_wire_api::v1;
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Repair {
    pub corrupt_slots: u64,
    pub repaired_blocks: u64,
    pub pending_slots: u64,
    pub lost_slots: u64,
    pub lost_snapshot_slots: u64,
    pub mismatches: u64,
    pub last_from: String,
}

impl From<&v1::RepairStatus> for Repair {
    fn from(repair: &v1::RepairStatus) -> Repair {
        Repair {
            corrupt_slots: repair.corrupt_slots,
            repaired_blocks: repair.repaired_blocks,
            pending_slots: repair.pending_slots,
            lost_slots: repair.lost_slots,
            lost_snapshot_slots: repair.lost_snapshot_slots,
            mismatches: repair.mismatches,
            last_from: repair.last_from_node_id.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskHealth {
    pub corrupt_blocks: u64,
    pub corrupt_pages: u64,
    pub corrupt_headers: u64,
    pub read_errors: u64,
    pub repaired_blocks: u64,
    pub log_damaged_groups: u64,
    pub log_following_groups: u64,
    pub corrupt_log_segments: u64,
    pub replaced_log_segments: u64,
    pub scrub_passes: u64,
    pub scrub_bytes: u64,
    pub scrub_running: bool,
}

impl From<&v1::DiskHealth> for DiskHealth {
    fn from(health: &v1::DiskHealth) -> DiskHealth {
        DiskHealth {
            corrupt_blocks: health.corrupt_blocks,
            corrupt_pages: health.corrupt_pages,
            corrupt_headers: health.corrupt_headers,
            read_errors: health.read_errors,
            repaired_blocks: health.repaired_blocks,
            log_damaged_groups: health.log_damaged_groups,
            log_following_groups: health.log_following_groups,
            corrupt_log_segments: health.corrupt_log_segments,
            replaced_log_segments: health.replaced_log_segments,
            scrub_passes: health.scrub_passes,
            scrub_bytes: health.scrub_bytes,
            scrub_running: health.scrub_running,
        }
    }
}
