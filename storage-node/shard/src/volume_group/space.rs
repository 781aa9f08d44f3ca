//! The space of a volume on the disks of its voters: what it is promised, and which entries may be proposed.

use std::time::Duration;

use bytes::Bytes;
use holdfast_service_names::hold::{Hold, MIRROR_WRITER, is_rollback_snapshot};
use holdfast_service_names::{Part, SHARE_POOL, server_address};
use holdfast_storage_node_consensus::Refusal;
use holdfast_storage_node_metadata::spec::Description;
use holdfast_storage_node_replica::{LogCommand, StateMachine};
use holdfast_storage_node_store::group::{Headroom, Promise, SpaceAvailable};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Epoch;

use crate::bugs;
use crate::core::Core;
use crate::peer_space::PeerSpace;
use crate::state_machines::VolumeStateMachine;
use crate::volume_group::VolumeGroup;

/// An entry that waits for space is tried again after a fifth of the time between two heartbeats.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long entries wait for a silent voter without which no quorum has space. Discards wait behind them.
const SILENT_VOTER_WAIT: Duration = Duration::from_secs(5);
/// The time that the server of a share gets to learn that the disks are full. It could use all the headroom meanwhile.
const SERVER_NOTICE_TIME: Duration = Duration::from_secs(1);
/// 16 MiB of the headroom in each epoch. A rollback writes what it has freed, but needs a little more than that to do so.
const STANDBY_OVERDRAFT_BLOCKS_MAX: u64 = 4096;

/// Services have to write in order to delete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Service {
    /// Of a keyspace, an S3 store or a part of a table store.
    Index,
    Share,
}

/// The volume of a mirror's standby has to take snapshots and to write in order to give up a point that does not fit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standby {
    Downloading,
    ParkedOrGoingBack,
}

#[derive(Default)]
pub(super) struct SpaceState {
    /// These eight are what [`VolumeGroup::follow_space`] has last seen.
    description: Bytes,
    service: Option<Service>,
    epoch: Epoch,
    standby: Option<Standby>,
    headroom: Headroom,
    full_since: Option<Timestamp>,
    is_leaderless: bool,
    promise: Promise,
    /// What this leader has proposed for a standby in this epoch, although only the headroom was left.
    overdraft_blocks: u64,
    /// Since when the voters that answer have had too little space for a quorum.
    awaits_voter_since: Option<Timestamp>,
    /// Set while the first entry of the backlog waits for space.
    pub(super) retry_at: Option<Timestamp>,
}

impl VolumeGroup {
    /// Whether the volume has to stop growing: its writes need a disk that has only its headroom left, or they would
    /// take promised space.
    pub(crate) fn are_disks_full(&self, core: &Core) -> bool {
        let is_own_full = core.store.is_full();
        let is_any_full = is_own_full || self.other_voters().any(|node| core.full.contains(&node));
        let has_space = |replica| {
            if replica == self.replica.id() {
                return !is_own_full;
            }
            self.replica.node_of(replica).is_none_or(|node| !core.full.contains(&node) && !core.pairs.is_reported(node))
        };
        let lacks_spare = || core.store.is_spare_used_up() || self.peer_spaces(core).any(|it| it.spare.is_used_up());
        is_any_full && !self.replica.configuration().agreed(has_space)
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
            self.space.service = service_of(&self.space.description);
        }
        let is_leaderless =
            self.replica.leader().is_none() || self.leader_elsewhere().is_some_and(|node| core.pairs.is_reported(node));
        if is_leaderless != self.space.is_leaderless {
            self.space.is_leaderless = is_leaderless;
            core.store.set_leaderless(self.replica.group(), is_leaderless);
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
        let are_disks_full = self.space.service.is_some() && self.are_disks_full(core);
        if are_disks_full != self.space.full_since.is_some() {
            self.space.full_since = are_disks_full.then_some(core.now);
            core.effects.changed.volumes.insert(self.volume());
        }
        if self.space.epoch != self.state().epoch() {
            self.space.epoch = self.state().epoch();
            self.space.overdraft_blocks = 0;
        }
        self.space.standby = self.standby();
        let headroom = match (self.space.standby, self.space.service) {
            (None, None) => Headroom::Unneeded,
            (Some(standby), None) => Headroom::Shared { is_open: standby == Standby::ParkedOrGoingBack },
            (Some(Standby::Downloading), Some(_)) => Headroom::Kept,
            (None, Some(Service::Share)) if !self.has_share_stopped_growing(core.now) => Headroom::Kept,
            (_, Some(_)) => Headroom::Open,
        };
        if headroom != self.space.headroom {
            self.space.headroom = headroom;
            core.store.set_headroom(self.replica.group(), headroom);
        }
    }

    fn standby(&self) -> Option<Standby> {
        let holder = self.state().attachments().first()?.holder.as_str();
        let is_going_back = || self.state().snapshots().iter().any(|it| is_rollback_snapshot(it.name.as_str()));
        let is_downloading = holder == MIRROR_WRITER && !is_going_back();
        let standby = if is_downloading { Standby::Downloading } else { Standby::ParkedOrGoingBack };
        (Hold::of(holder) == Some(Hold::Standby)).then_some(standby)
    }

    /// The followers have no headroom for this standby, so further entries would block its log again.
    pub(super) fn end_overdraft(&mut self) {
        self.space.overdraft_blocks = STANDBY_OVERDRAFT_BLOCKS_MAX;
    }

    /// Only a server stops on full disks; a restore does not. Followers leave the timing to the leader.
    fn has_share_stopped_growing(&self, now: Timestamp) -> bool {
        let Some(full_since) = self.space.full_since else { return false };
        let mut holders = self.state().attachments().iter().map(|attachment| attachment.holder.to_string());
        let has_server = holders.any(|holder| server_address(SHARE_POOL, &holder).is_some());
        has_server && (self.leader_elsewhere().is_some() || now >= full_since + SERVER_NOTICE_TIME)
    }

    /// Services are, because they stop growing by themselves.
    pub(super) fn is_exempt_from_limits(&self) -> bool {
        self.space.headroom == Headroom::Open && self.space.standby.is_none()
    }

    /// Proposes the command, unless a quorum has no space for it or it would take promised space on any voter.
    pub(super) fn propose_within_space(&mut self, core: &mut Core, command: LogCommand) -> Result<Position, Refusal> {
        let need = VolumeStateMachine::need(&command);
        if need.frees_space || self.is_exempt_from_limits() {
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
        let space = space.min(self.space_of_quorum(core, need.blocks));
        // The stores leave this limit to the leader, because an entry that is in a log must not lose its space.
        let overdraws = self.space.standby == Some(Standby::ParkedOrGoingBack)
            && (space == SpaceAvailable::Never || self.are_disks_full(core));
        match space {
            _ if overdraws && self.space.overdraft_blocks >= STANDBY_OVERDRAFT_BLOCKS_MAX => {
                return Err(Refusal::DisksFull);
            }
            SpaceAvailable::Now => {}
            SpaceAvailable::Never if overdraws => {}
            SpaceAvailable::Later => {
                self.space.retry_at = Some(core.now + RETRY_AFTER);
                return Err(Refusal::Busy);
            }
            SpaceAvailable::Never => return Err(Refusal::DisksFull),
        }
        let position = self.replica.propose(&mut core.context(), command)?;
        if overdraws {
            self.space.overdraft_blocks += need.blocks;
        }
        for node in self.other_voters() {
            let Some(peer) = core.peer_spaces.get_mut(&node) else { continue };
            peer.free.take(need.blocks);
            peer.spare.take(if takes_spare { need.blocks } else { 0 });
        }
        Ok(position)
    }

    /// The replica checks its own disk, and hands over if only that is full.
    fn space_of_quorum(&mut self, core: &Core, blocks: u64) -> SpaceAvailable {
        let awaits_voter_since = self.space.awaits_voter_since.take().unwrap_or(core.now);
        let all_have_space = self.peer_spaces(core).all(|peer| peer.free.space_for(blocks) == SpaceAvailable::Now);
        if all_have_space || bugs::FULL_FOLLOWERS_BLOCK_LOG.is_planted() {
            return SpaceAvailable::Now;
        }
        let space = self.agreed_space(core, blocks, SpaceAvailable::Never);
        if space != SpaceAvailable::Never || core.store.is_full() {
            return space;
        }
        // A silent voter may return with space.
        self.space.awaits_voter_since = Some(awaits_voter_since);
        if core.now < awaits_voter_since + SILENT_VOTER_WAIT {
            self.agreed_space(core, blocks, SpaceAvailable::Later)
        } else {
            space
        }
    }

    fn agreed_space(&self, core: &Core, blocks: u64, of_silent_voter: SpaceAvailable) -> SpaceAvailable {
        self.replica.configuration().agreed(|voter: ReplicaId| match self.replica.node_of(voter) {
            _ if voter == self.replica.id() => SpaceAvailable::Now,
            Some(node) if !core.pairs.is_suspected(node) => {
                core.peer_spaces.get(&node).map_or(SpaceAvailable::Now, |peer| peer.free.space_for(blocks))
            }
            _ => of_silent_voter,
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

/// The data volumes of an S3 store are its later parts, and free space without writing.
fn service_of(description: &[u8]) -> Option<Service> {
    let labels = Description::decode(description)?.labels;
    let part = Part::of(&labels)?;
    if part.kind.is_mounted() {
        return Some(Service::Share);
    }
    part.has_index().then_some(Service::Index)
}
