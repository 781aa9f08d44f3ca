//! Lets the index of a service use the headroom of its disk, and reports when the service has to stop growing.

use bytes::Bytes;
use holdfast_service_names::{KEYSPACE_POOL, S3_POOL, SERVICE_LABEL, part_in};
use holdfast_storage_node_metadata::spec::Description;

use crate::core::Core;
use crate::volume_group::VolumeGroup;

/// What [`VolumeGroup::follow_space`] has last seen.
#[derive(Default)]
pub(super) struct SpaceState {
    description: Bytes,
    is_index: bool,
    are_disks_full: bool,
}

impl VolumeGroup {
    /// Whether no majority of the voters has space beyond the headroom.
    pub(crate) fn are_disks_full(&self, core: &Core) -> bool {
        let has_space = |replica| {
            if replica == self.replica.id() {
                return !core.store.is_full();
            }
            self.replica.node_of(replica).is_none_or(|node| !core.full.contains(&node))
        };
        !self.replica.configuration().agreed(has_space)
    }

    /// It compares the description, because a start and a rebuild change that as well as an entry does.
    pub(super) fn follow_space(&mut self, core: &mut Core) {
        if self.space.description != *self.state().description() {
            self.space.description = self.state().description().clone();
            self.space.is_index = is_index(&self.space.description);
            core.store.allow_headroom(self.replica.group(), self.space.is_index);
        }
        let are_disks_full = self.space.is_index && self.serving() && self.are_disks_full(core);
        if are_disks_full != self.space.are_disks_full {
            self.space.are_disks_full = are_disks_full;
            core.effects.changed.volumes.insert(self.volume());
        }
    }
}

/// The index is the first part of a service.
fn is_index(description: &[u8]) -> bool {
    let labels = Description::decode(description).map(|description| description.labels).unwrap_or_default();
    let Some(label) = labels.get(SERVICE_LABEL) else { return false };
    [KEYSPACE_POOL, S3_POOL].into_iter().any(|pool| matches!(part_in(pool, label), Some((_, 0))))
}
