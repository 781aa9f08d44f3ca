//! The groups with a replica on this disk: volumes and the catalogue.

use std::collections::BTreeMap;

use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_replica::Replica;
use holdfast_storage_node_replica::replica::checkpointed_state;
use holdfast_storage_node_store::group::{Damage, RecoveredGroup};
use holdfast_storage_node_volume::Volume;
use holdfast_types::id::GroupId;

use crate::bugs;
use crate::metadata_group::MetadataGroup;
use crate::shard::{Shard, ShardError};
use crate::state_machines::VolumeStateMachine;
use crate::volume_group::VolumeGroup;

/// Calls the replica of a group, if it is on this disk; the group's pending work is then processed in the same step.
///
/// A macro, because volumes and the catalogue have different state machines, and so their replicas different types.
macro_rules! with_replica {
    ($shard:expr, $group:expr, |$replica:ident, $context:ident| $call:expr) => {{
        let (shard, group) = (&mut *$shard, $group);
        if let Some(volume) = shard.volumes.get_mut(&group) {
            shard.core.touched.insert(group);
            let ($replica, $context) = (&mut volume.replica, &mut shard.core.context());
            $call;
        } else if let Some(metadata) = shard.metadata.as_mut().filter(|metadata| metadata.group() == group) {
            shard.core.touched.insert(group);
            let ($replica, $context) = (&mut metadata.replica, &mut shard.core.context());
            $call;
        }
    }};
}
pub(super) use with_replica;

/// The metadata group is the last one.
pub(super) fn all_groups(
    volumes: &BTreeMap<GroupId, Box<VolumeGroup>>,
    metadata: Option<&MetadataGroup>,
) -> Vec<GroupId> {
    volumes.keys().copied().chain(metadata.map(MetadataGroup::group)).collect()
}

impl Shard {
    pub(super) fn groups(&self) -> Vec<GroupId> {
        all_groups(&self.volumes, self.metadata.as_ref())
    }

    pub(super) fn has_replica(&self, group: GroupId) -> bool {
        self.volumes.contains_key(&group) || self.metadata.as_ref().is_some_and(|metadata| metadata.group() == group)
    }

    /// Starts a group that is on the disk.
    pub(crate) fn add_group(&mut self, recovered: RecoveredGroup) -> Result<(), ShardError> {
        let group = recovered.group;
        assert!(!self.has_replica(group), "a disk has one replica of a group");
        if let Some(Damage::Checkpoint { reason }) = &recovered.damage {
            self.damaged.insert((group, recovered.replica), reason.clone());
            return Ok(());
        }
        let damaged = recovered.damage.is_some();
        if damaged {
            self.recovery.found.insert(group);
        }
        let state = checkpointed_state(&recovered)?;
        let unreadable = |reason: String| ShardError::State { group, reason };
        let options = self.options.raft(recovered.replica);
        let (reads, now) = (self.options.version, self.core.now);
        if group.is_metadata() {
            let catalogue = Catalogue::decode_state(&state).map_err(|error| unreadable(error.to_string()))?;
            self.metadata =
                Some(MetadataGroup::restore(recovered, catalogue, options, reads, self.options.balances, now)?);
        } else {
            let volume = Volume::decode_state(&state).map_err(|error| unreadable(error.to_string()))?;
            let replica = Replica::restore(recovered, VolumeStateMachine { volume }, options, reads, now)?;
            replica.reserve_recovered_footprint(&mut self.core.store);
            self.volumes.insert(group, Box::new(VolumeGroup::new(replica)));
        }
        // A replica that discarded its log for a rebuild is not whole either.
        if damaged || self.status(group).is_some_and(|status| !status.may_vote) {
            self.recovery.follow(group);
        }
        self.core.touched.insert(group);
        self.core.due.insert(group);
        self.core.groups_changed = true;
        Ok(())
    }

    /// Distrusts the replicas here, which may have forgotten votes and entries. Exempt is a sole voter, because no other
    /// one could heal it.
    pub(crate) fn distrust_replicas(&mut self) {
        for group in self.groups() {
            let mut distrusted = false;
            with_replica!(self, group, |replica, context| {
                let (configuration, own) = (replica.configuration(), replica.id());
                distrusted = if bugs::OUTDATED_QUORUM_TRUSTED.is_planted() {
                    configuration.is_quorum(|voter| voter != own)
                } else {
                    !configuration.is_sole_voter(own)
                };
                if distrusted {
                    replica.distrust(context);
                }
            });
            if distrusted {
                self.recovery.follow(group);
            }
        }
    }

    /// Calls the groups of which the deadline has come.
    pub(super) fn on_group_deadlines(&mut self) {
        for _ in 0..self.options.groups_per_step {
            let Some(group) = self.deadlines.pop_due(self.core.now) else { break };
            if let Some(volume) = self.volumes.get_mut(&group) {
                volume.on_deadline(&mut self.core);
            }
            with_replica!(self, group, |replica, context| replica.on_deadline(context));
            self.ask_about_awaited(group);
        }
    }

    /// Reads the deadlines of the groups that were called in this step.
    pub(super) fn refresh_deadlines(&mut self) {
        while let Some(group) = self.core.due.pop_first() {
            let deadline = if let Some(volume) = self.volumes.get(&group) {
                volume.deadline()
            } else {
                self.metadata.as_ref().filter(|metadata| metadata.group() == group).and_then(|m| m.replica.deadline())
            };
            self.deadlines.set(group, deadline);
        }
    }
}
