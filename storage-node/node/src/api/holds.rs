//! Volumes that a mirror has fenced or that are being reverted: what they report, and what is refused meanwhile. Pure.

use holdfast_reasons::{Place, Reason};
use holdfast_service_names::hold::{Hold, RevertHolder};
use holdfast_storage_node_shard::VolumeReport;
use holdfast_types::id::SnapshotId;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::convert;

/// Why nobody can use the volume. A standby is as it should be.
pub(super) fn reason(volume: &v1::Volume) -> Option<v1::Reason> {
    let name = &volume.name;
    let (code, message) = match volume.hold()? {
        Hold::Standby => return None,
        Hold::Fenced => (Reason::Fenced, format!("a mirror has fenced volume {name}, so its reads and writes fail")),
        Hold::Revert(revert) => {
            let target = volume.snapshots.iter().find(|snapshot| snapshot.snapshot_id == revert.snapshot_id);
            let target = target.map_or(revert.snapshot_id, |snapshot| &snapshot.name);
            (Reason::Reverting, format!("volume {name} is being reverted to the snapshot {target}"))
        }
    };
    Some(convert::reason_from_table(code, message, format!("volume/{name}")))
}

/// A snapshot in the middle of a revert would have a content that never existed.
pub(super) fn check_new_snapshot(volume: &VolumeReport, name: &str) -> Result<(), Status> {
    let exists = volume.snapshots.iter().any(|snapshot| snapshot.name == name);
    match revert_of(volume) {
        Some(revert) if !exists && revert.undo_snapshot() != name => Err(refusal(volume)),
        _ => Ok(()),
    }
}

/// A revert needs both of its snapshots to end, in either direction.
pub(super) fn check_deletion(volume: &VolumeReport, id: SnapshotId) -> Result<(), Status> {
    let Some(revert) = revert_of(volume) else { return Ok(()) };
    let is_undo = volume.snapshots.iter().any(|it| it.snapshot == id && it.name == revert.undo_snapshot());
    let is_target = revert.snapshot_id == convert::snapshot_id(volume.volume, id);
    if is_undo || is_target { Err(refusal(volume)) } else { Ok(()) }
}

/// Only the leader knows the present holder.
fn revert_of(volume: &VolumeReport) -> Option<RevertHolder<'_>> {
    RevertHolder::parse(volume.attachments.last()?.holder.as_str()).filter(|_| volume.replica.serving)
}

fn refusal(volume: &VolumeReport) -> Status {
    let action = Reason::Reverting.meaning_at(Place::Refusal).action;
    refuse(Code::FailedPrecondition, Reason::Reverting, &format!("volume {} is being reverted: {action}", volume.name))
}
