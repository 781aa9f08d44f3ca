//! The space of a volume on the disks of its voters: what it is promised, and which entries may be proposed.

use std::time::Duration;

use bytes::Bytes;
use holdfast_service_names::{KEYSPACE_POOL, S3_POOL, SERVICE_LABEL, part_in};
use holdfast_storage_node_consensus::Refusal;
use holdfast_storage_node_metadata::spec::Description;
use holdfast_storage_node_replica::{LogCommand, StateMachine};
use holdfast_storage_node_store::group::{Promise, SpaceAvailable};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::core::Core;
use crate::peer_space::PeerSpace;
use crate::state_machines::VolumeStateMachine;
use crate::volume_group::VolumeGroup;

/// An entry that waits for space is tried again after a fifth of the time between two heartbeats.
const RETRY_AFTER: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct SpaceState {
    /// These four are what [`VolumeGroup::follow_space`] has last seen.
    description: Bytes,
    is_index: bool,
    are_disks_full: bool,
    promise: Promise,
    /// Set while the first entry of the backlog waits for space.
    pub(super) retry_at: Option<Timestamp>,
}

impl VolumeGroup {
    /// Whether the volume has to stop growing: no majority of the voters has space beyond the headroom, or it would take
    /// promised space.
    pub(crate) fn are_disks_full(&self, core: &Core) -> bool {
        let has_space = |replica| {
            if replica == self.replica.id() {
                return !core.store.is_full();
            }
            self.replica.node_of(replica).is_none_or(|node| !core.full.contains(&node))
        };
        let lacks_spare = || core.store.is_spare_used_up() || self.peer_spaces(core).any(|it| it.spare.is_used_up());
        !self.replica.configuration().agreed(has_space)
            || core.store.is_promise_used_up(self.replica.group()) && lacks_spare()
    }

    /// Whether this disk holds back the volume's writes, or its move, for the sake of the other volumes.
    pub(crate) fn lacks_spare(&self, core: &Core) -> bool {
        let is_limited = self.replica.configuration().is_voter(self.replica.id()) || self.space.promise.limits_install;
        is_limited && core.store.is_promise_used_up(self.replica.group()) && core.store.is_spare_used_up()
    }

    /// It compares the description, because a start and a rebuild change that as well as an entry does.
    pub(crate) fn follow_space(&mut self, core: &mut Core) {
        if self.space.description != *self.state().description() {
            self.space.description = self.state().description().clone();
            self.space.is_index = is_index(&self.space.description);
            core.store.allow_headroom(self.replica.group(), self.space.is_index);
        }
        let is_new = !self.replica.configuration().is_voter(self.replica.id());
        let promise = Promise {
            bytes: self.state().geometry().size_bytes,
            limits_install: is_new && !core.repaired_volumes.contains(&self.volume()),
        };
        if promise != self.space.promise {
            self.space.promise = promise;
            core.store.promise(self.replica.group(), promise);
        }
        let are_disks_full = self.space.is_index && self.serving() && self.are_disks_full(core);
        if are_disks_full != self.space.are_disks_full {
            self.space.are_disks_full = are_disks_full;
            core.effects.changed.volumes.insert(self.volume());
        }
    }

    /// Proposes the command, unless a quorum has no space for it or it would take promised space on any voter.
    pub(super) fn propose_within_space(&mut self, core: &mut Core, command: LogCommand) -> Result<Position, Refusal> {
        let need = VolumeStateMachine::need(&command);
        // An index writes in order to delete. Its service stops growing by itself.
        if need.frees_space || self.space.is_index {
            return self.replica.propose(&mut core.context(), command);
        }
        let group = self.replica.group();
        let proposed_blocks = self.replica.proposed_blocks();
        let promised = core.store.promise_left(group, proposed_blocks + need.blocks).after(proposed_blocks);
        let mut space = promised.space_for(need.blocks);
        let takes_spare = space != SpaceAvailable::Now;
        if takes_spare {
            let own_spare = core.store.spare_left().after(proposed_blocks).space_for(need.blocks);
            let spare = self.peer_spaces(core).map(|peer| peer.spare.space_for(need.blocks)).fold(own_spare, Ord::min);
            if spare == SpaceAvailable::Never {
                core.store.request_write_back(group);
            }
            space = space.max(spare);
        }
        match space.min(self.space_of_quorum(core, need.blocks)) {
            SpaceAvailable::Now => {}
            SpaceAvailable::Later => {
                self.space.retry_at = Some(core.now + RETRY_AFTER);
                return Err(Refusal::Busy);
            }
            SpaceAvailable::Never => return Err(Refusal::DisksFull),
        }
        let position = self.replica.propose(&mut core.context(), command)?;
        for node in self.other_voters() {
            let Some(peer) = core.peer_spaces.get_mut(&node) else { continue };
            peer.free.take(need.blocks);
            peer.spare.take(if takes_spare { need.blocks } else { 0 });
        }
        Ok(position)
    }

    /// The replica checks its own disk, and hands over if only that is full.
    fn space_of_quorum(&self, core: &Core, blocks: u64) -> SpaceAvailable {
        let all_have_space = self.peer_spaces(core).all(|peer| peer.free.space_for(blocks) == SpaceAvailable::Now);
        if all_have_space || bugs::FULL_FOLLOWERS_BLOCK_LOG.is_planted() {
            return SpaceAvailable::Now;
        }
        self.replica.configuration().agreed(|voter: ReplicaId| match self.replica.node_of(voter) {
            _ if voter == self.replica.id() => SpaceAvailable::Now,
            Some(node) if !core.pairs.is_suspected(node) => {
                core.peer_spaces.get(&node).map_or(SpaceAvailable::Now, |peer| peer.free.space_for(blocks))
            }
            // It may return with space.
            _ => SpaceAvailable::Later,
        })
    }

    /// What the other voters have reported, unless they are silent now.
    fn peer_spaces<'a>(&'a self, core: &'a Core) -> impl Iterator<Item = &'a PeerSpace> {
        self.other_voters()
            .filter(|node| !core.pairs.is_suspected(*node))
            .filter_map(|node| core.peer_spaces.get(&node))
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        let is_other_voter = |replica| replica != self.replica.id() && self.replica.configuration().is_voter(replica);
        self.replica.directory().iter().filter(move |(replica, _)| is_other_voter(**replica)).map(|(_, node)| *node)
    }
}

/// The index is the first part of a service.
fn is_index(description: &[u8]) -> bool {
    let labels = Description::decode(description).map(|description| description.labels).unwrap_or_default();
    let Some(label) = labels.get(SERVICE_LABEL) else { return false };
    [KEYSPACE_POOL, S3_POOL].into_iter().any(|pool| matches!(part_in(pool, label), Some((_, 0))))
}
