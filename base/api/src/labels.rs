//! Labels of volumes that several programs use. That of services is in [`holdfast_service_names`].

use crate::v1;

/// The line of the backup that a volume was restored from. Its own backups continue that line.
pub const LINE_LABEL: &str = "holdfast.dev/backup-line";
/// The backup that is being written to a volume. While the volume has this label, its content is not complete.
pub const RESTORE_LABEL: &str = "holdfast.dev/restore";
/// The value of [`RESTORE_LABEL`] from the creation of a volume for a mirror until the mirror holds it.
pub const RESERVED_FOR_MIRROR: &str = "mirror";
/// Marks the copy of a volume that has lost its quorum. The value begins with the identifier of that volume.
pub const SALVAGED_LABEL: &str = "holdfast.dev/salvaged";
/// The identifier of the deleted volume whose place this one takes. On Kubernetes, it gets the object of that volume.
pub const REPLACES_LABEL: &str = "holdfast.dev/replaces";

/// The line of a volume's backups: a clone is in the one named after its origin.
pub fn line_of(volume: &v1::Volume) -> &str {
    let origin = volume.origin_snapshot_id.split_once('@').map(|(origin, _)| origin);
    volume.labels.get(LINE_LABEL).map(String::as_str).or(origin).unwrap_or(&volume.volume_id)
}
