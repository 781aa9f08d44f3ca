//! Keeps the blocks that a clone shares with its origin shared when its replicas move.
//!
//! A new replica of a clone can begin with the origin's snapshot, like the first ones, if its disk has that. It then is a
//! replica that has missed everything since, and gets only the difference. Identifiers of snapshots are random, so the
//! same identifier always means the same content.

use holdfast_types::id::{DiskId, VolumeId};

use crate::catalogue::{Catalogue, Origin, Volume};

/// Unlike a copy, sharing verifies no block. Damage that the scrub has not found yet must leave a good majority.
const REPLICAS_MIN: usize = 3;
/// Callers choose the identifiers of volumes, so origins could form a circle.
const GENERATIONS_MAX: usize = 16;

/// The origin of a clone, if a new replica on this disk could share its blocks. The catalogue does not know whether the
/// snapshot still exists.
pub(crate) fn origin_on(catalogue: &Catalogue, clone: VolumeId, disk: DiskId) -> Option<Origin> {
    let clone = catalogue.volumes().get(&clone).filter(|clone| clone.members.len() >= REPLICAS_MIN)?;
    let origin = clone.origin.filter(|origin| !origin.temporary)?;
    let members = &catalogue.volumes().get(&origin.volume)?.members;
    members.iter().any(|entry| entry.member.disk == disk).then_some(origin)
}

/// Its origin, the origin of that, and so on, as far as they can share blocks on this disk.
pub(crate) fn ancestors_on(catalogue: &Catalogue, clone: VolumeId, disk: DiskId) -> impl Iterator<Item = &Volume> {
    let origin_of = move |volume: &VolumeId| Some(origin_on(catalogue, *volume, disk)?.volume);
    std::iter::successors(origin_of(&clone), origin_of).take(GENERATIONS_MAX).map(|id| &catalogue.volumes()[&id])
}
