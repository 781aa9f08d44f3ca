//! Reasons for disks on which snapshots take the space that is promised to no volume. Pure.

use holdfast_reasons::Reason;
use holdfast_storage_node_shard::{ShardReport, VolumeReport};
use holdfast_types::units::format_size_down;
use holdfast_wire_api::v1;

use super::convert;
use super::health::FILLING_PERCENT;

const ADD_SPARE: &str = "delete volumes that are not needed, add storage nodes, grow the disk and restart its storage \
                         node, or give up the promises with: holdfast cluster set --overcommit 101";

pub(super) fn reasons(disk: &str, report: &ShardReport) -> Vec<v1::Reason> {
    let held_back = report.volumes.iter().filter(|volume| volume.lacks_spare);
    held_back.map(|volume| lacks_spare(disk, volume)).chain(filling(disk, report)).collect()
}

fn lacks_spare(disk: &str, volume: &VolumeReport) -> v1::Reason {
    let name = &volume.name;
    let cause = format!(
        "volume {name} with its snapshots takes more than its size, and the rest of {disk} is promised to \
         other volumes"
    );
    let subject = format!("volume/{name}");
    if !volume.replica.votes {
        // It keeps the snapshots that it has copied until the copy is complete, so deleting them would not help.
        return convert::reason(Reason::NoSpace, format!("a move waits: {cause}"), ADD_SPARE, subject);
    }
    let action = format!("delete snapshots of {name}; or {ADD_SPARE}");
    convert::reason(Reason::NoSpace, format!("writes wait or fail: {cause}"), &action, subject)
}

fn filling(disk: &str, report: &ShardReport) -> Option<v1::Reason> {
    let usage = report.usage.promises.filter(|usage| usage.excess_bytes > 0)?;
    if usage.excess_bytes * 100 / (usage.excess_bytes + usage.spare_bytes) < FILLING_PERCENT {
        return None;
    }
    let message = format!(
        "on {disk}, snapshots take {} beyond the sizes of their volumes, and {} are left for that",
        format_size_down(usage.excess_bytes),
        format_size_down(usage.spare_bytes)
    );
    let action = format!("delete snapshots; or {ADD_SPARE}");
    Some(convert::reason(Reason::DiskFilling, message, &action, format!("disk/{}", report.disk)))
}
