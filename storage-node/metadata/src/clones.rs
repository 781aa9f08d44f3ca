//! Keeps the blocks that a clone shares with its origin shared when its replicas move.
//!
//! A new replica of a clone can begin with the origin's snapshot, like the first ones, if its disk has that. It then is a
//! replica that has missed everything since, and gets only the difference. Identifiers of snapshots are random, so the
//! same identifier always means the same content.

use holdfast_types::id::{DiskId, VolumeId};

use crate::catalogue::{Catalogue, Origin};

/// Unlike a copy, sharing verifies no block. Damage that the scrub has not found yet must leave a good majority.
const REPLICAS_MIN: usize = 3;

/// The origin of a clone, if a new replica on this disk could share its blocks. The catalogue does not know whether the
/// snapshot still exists.
pub(crate) fn origin_on(catalogue: &Catalogue, clone: VolumeId, disk: DiskId) -> Option<Origin> {
    let clone = catalogue.volumes().get(&clone).filter(|clone| clone.members.len() >= REPLICAS_MIN)?;
    let origin = clone.origin.filter(|origin| !origin.temporary)?;
    let members = &catalogue.volumes().get(&origin.volume)?.members;
    members.iter().any(|entry| entry.member.disk == disk).then_some(origin)
}
