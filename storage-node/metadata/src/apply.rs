//! Applies one command of the log: checks it, then refuses or executes it, with the same result on every replica.

use holdfast_reasons::Reason;
use holdfast_types::id::{DiskId, NODE_DISKS_MAX, NodeId, ReplicaId, VolumeId};

use crate::catalogue::{
    APART_VOLUMES_MAX, Catalogue, DISKS_MAX, Disk, DiskState, LEFT_BEHIND_MAX, NODES_MAX, Node, NodeState,
    ReplicaLocation, Volume, VolumeMember, VolumeState,
};
use crate::command::{
    Command, CreateVolume, DeleteVolume, ForgetVolume, RegisterDisk, RegisterNode, ResizeVolume, SetNodeState,
    SetOvercommit, SetVolumeLimits, UpdateDisk, UpdateVolume, VolumeDescribed, VolumeReplicaCreated,
    VolumeReplicaDeleted, VolumeReplicaRefused, VolumeResized,
};
use crate::error::ApplyError;
use crate::lint::{self, Finding};
use crate::spec::{
    Limits, Name, Policy, SpecError, check_address, check_labels, check_overcommit, check_size, check_zone,
};

/// The outcome of a command. A refusal is an outcome like the others: the log continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Applied,
    /// The catalogue was in the desired state already.
    Unchanged,
    Refused(Refusal),
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error("volume {volume} does not exist")]
    UnknownVolume { volume: VolumeId },
    #[error("node {node} is not part of the cluster")]
    UnknownNode { node: NodeId },
    #[error("disk {disk} is not part of the cluster")]
    UnknownDisk { disk: DiskId },
    #[error("replica {replica} does not belong to volume {volume}")]
    UnknownReplica { volume: VolumeId, replica: ReplicaId },
    #[error("the name {name} is taken; choose another, or delete what uses it")]
    NameTaken { name: Name },
    #[error(
        "the name {name} belongs to a volume that is being deleted; wait for {} to delete the replicas that are \
         left, or choose another name",
        .nodes.join(", ")
    )]
    NameBeingDeleted { name: Name, nodes: Vec<String> },
    #[error("volume {volume} already exists with other parameters")]
    VolumeDiffers { volume: VolumeId },
    #[error("volume {name} is at generation {actual}, not {expected}: it was changed in the meantime; read it again")]
    GenerationMismatch { name: Name, expected: u64, actual: u64 },
    #[error("volume {name} is being deleted")]
    Deleting { name: Name },
    #[error("volume {name} has {from} bytes and cannot shrink to {to}; create a smaller volume and copy the data")]
    Shrink { name: Name, from: u64, to: u64 },
    #[error("the placement was planned at revision {planned_at}, before revision {forgotten_at}; plan again")]
    StalePlan { planned_at: u64, forgotten_at: u64 },
    #[error("node {node} was permanently removed; join it with a new identity")]
    NodeRemoved { node: NodeId },
    #[error(
        "disk {disk} permanently failed, was removed or was declared lost; format it again to use it as a new disk"
    )]
    DiskRetired { disk: DiskId },
    #[error("disk {disk} belongs to node {node}; disks cannot move between nodes")]
    DiskMoved { disk: DiskId, node: NodeId },
    #[error("the cluster has {max} {what}, which is the maximum")]
    Limit { what: &'static str, max: usize },
    #[error("the change is not safe: {}", join(.findings))]
    Unsafe { findings: Vec<Finding> },
}

impl Refusal {
    pub fn code(&self) -> Reason {
        match self {
            Refusal::Spec(_) => Reason::InvalidSpec,
            Refusal::UnknownVolume { .. } => Reason::UnknownVolume,
            Refusal::UnknownNode { .. } => Reason::UnknownNode,
            Refusal::UnknownDisk { .. } => Reason::UnknownDisk,
            Refusal::UnknownReplica { .. } => Reason::UnknownReplica,
            Refusal::NameTaken { .. } | Refusal::NameBeingDeleted { .. } => Reason::NameTaken,
            Refusal::VolumeDiffers { .. } => Reason::VolumeDiffers,
            Refusal::GenerationMismatch { .. } => Reason::GenerationMismatch,
            Refusal::Deleting { .. } => Reason::Deleting,
            Refusal::Shrink { .. } => Reason::CannotShrink,
            Refusal::StalePlan { .. } => Reason::StalePlan,
            Refusal::NodeRemoved { .. } => Reason::NodeRemoved,
            Refusal::DiskRetired { .. } => Reason::DiskRetired,
            Refusal::DiskMoved { .. } => Reason::DiskMoved,
            Refusal::Limit { .. } => Reason::LimitReached,
            Refusal::Unsafe { findings } => findings.first().map_or(Reason::UnsafeChange, Finding::code),
        }
    }
}

fn join(findings: &[Finding]) -> String {
    findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("; ")
}

pub(crate) type Applied = Result<Outcome, Refusal>;

impl Catalogue {
    /// Applies the command at `index`. Indexes rise, and may skip those without a command. An error changes nothing;
    /// after a `Decode` error every later call returns the same error, so that no command is skipped.
    pub fn apply(&mut self, index: u64, bytes: &[u8]) -> Result<Outcome, ApplyError> {
        if let Some(stopped) = &self.stopped {
            return Err(stopped.clone());
        }
        if index <= self.applied {
            return Err(ApplyError::OutOfOrder { index, applied: self.applied });
        }
        let command = Command::decode(bytes).map_err(|source| {
            let error = ApplyError::Decode { index, source };
            self.stopped = Some(error.clone());
            error
        })?;
        self.applied = index;
        Ok(self.execute(index, command).unwrap_or_else(Outcome::Refused))
    }

    /// Why the name is not available yet, if the volume that has it is being deleted.
    pub fn name_being_deleted(&self, name: &Name) -> Option<Refusal> {
        let (id, _) = self.volume_named(name.as_str()).filter(|(_, volume)| volume.state == VolumeState::Deleting)?;
        let left = self.tombstones.values().filter(|tombstone| tombstone.volume == id);
        let nodes = left.map(|tombstone| self.node_label(tombstone.node)).collect();
        Some(Refusal::NameBeingDeleted { name: name.clone(), nodes })
    }

    /// The outcome that `command` would have now. For a leader, to refuse a command before proposing it.
    pub fn preview(&self, command: &Command) -> Outcome {
        let mut copy = self.clone();
        copy.execute(self.applied.saturating_add(1), command.clone()).unwrap_or_else(Outcome::Refused)
    }

    /// The first refusal that these commands would get now, one after the other.
    pub fn preview_all(&self, commands: impl IntoIterator<Item = Command>) -> Result<(), Refusal> {
        let mut copy = self.clone();
        let index = self.applied.saturating_add(1);
        commands.into_iter().try_for_each(|command| copy.execute(index, command).map(drop))
    }

    fn execute(&mut self, index: u64, command: Command) -> Applied {
        let safe =
            |catalogue: &Catalogue| lint::check(catalogue, &command).map_err(|findings| Refusal::Unsafe { findings });
        match &command {
            Command::RegisterNode(command) => self.register_node(command),
            Command::SetNodeState(command) => self.set_node_state(command, safe),
            Command::RegisterDisk(command) => self.register_disk(index, command),
            Command::UpdateDisk(command) => self.update_disk(index, command),
            Command::CreateVolume(command) => self.create_volume(command, safe),
            Command::VolumeReplicaCreated(command) => self.volume_replica_created(command),
            Command::VolumeReplicaRefused(command) => self.volume_replica_refused(command),
            Command::ResizeVolume(command) => self.resize_volume(command, safe),
            Command::VolumeResized(command) => self.volume_resized(command),
            Command::VolumeDescribed(command) => self.volume_described(command),
            Command::SetVolumeReplicas(command) => self.set_volume_replicas(command, safe),
            Command::SetVolumeLimits(command) => self.set_volume_limits(command),
            Command::DeleteVolume(command) => self.delete_volume(index, command),
            Command::VolumeReplicaDeleted(command) => self.volume_replica_deleted(index, command),
            Command::SetDiskState(command) => self.set_disk_state(index, command, safe),
            Command::ReplaceReplica(command) => self.replace_replica(command, safe),
            Command::ReplicaReplaced(command) => self.replica_replaced(command),
            Command::SetOvercommit(command) => self.set_overcommit(command),
            Command::ForgetVolume(command) => self.forget_volume(index, command),
            Command::UpdateVolume(command) => self.update_volume(command),
            Command::AllowMoreVolumes(_) => Ok(changed(!std::mem::replace(&mut self.more_volumes, true))),
            Command::MoveReplica(command) => self.move_replica(command, safe),
            Command::CancelMove(command) => self.cancel_move(command),
            Command::MoveCancelled(command) => self.move_cancelled(command),
            Command::SetBalance(settings) => self.set_balance(*settings),
            Command::SetDiskClass(command) => self.set_disk_class(command),
            Command::SetVolumePolicy(command) => self.set_volume_policy(command),
        }
    }

    fn set_overcommit(&mut self, command: &SetOvercommit) -> Applied {
        check_overcommit(command.percent)?;
        Ok(changed(std::mem::replace(&mut self.overcommit_percent, command.percent) != command.percent))
    }

    fn register_node(&mut self, command: &RegisterNode) -> Applied {
        check_address(&command.peer_address)?;
        check_address(&command.api_address)?;
        command.zone.as_deref().map_or(Ok(()), check_zone)?;
        let known = self.nodes.get(&command.node);
        let state = known.map_or(NodeState::Active, |node| node.state);
        if state == NodeState::Removed {
            return Err(Refusal::NodeRemoved { node: command.node });
        }
        if self.node_named(command.name.as_str()).is_some_and(|(id, _)| id != command.node) {
            return Err(Refusal::NameTaken { name: command.name.clone() });
        }
        if known.is_none() && self.nodes.len() >= NODES_MAX {
            return Err(Refusal::Limit { what: "nodes", max: NODES_MAX });
        }
        let node = Node {
            name: command.name.clone(),
            peer_address: command.peer_address.clone(),
            api_address: command.api_address.clone(),
            zone: command.zone.clone(),
            state,
        };
        Ok(changed(self.nodes.insert(command.node, node.clone()).as_ref() != Some(&node)))
    }

    fn set_node_state(&mut self, command: &SetNodeState, safe: impl Fn(&Catalogue) -> Result<(), Refusal>) -> Applied {
        let unknown = Refusal::UnknownNode { node: command.node };
        let state = self.nodes.get(&command.node).ok_or(unknown)?.state;
        if state == command.state {
            return Ok(Outcome::Unchanged);
        }
        if state == NodeState::Removed {
            return Err(Refusal::NodeRemoved { node: command.node });
        }
        safe(self)?;
        self.nodes.get_mut(&command.node).expect("found above").state = command.state;
        Ok(Outcome::Applied)
    }

    fn register_disk(&mut self, index: u64, command: &RegisterDisk) -> Applied {
        match self.nodes.get(&command.node) {
            None => return Err(Refusal::UnknownNode { node: command.node }),
            Some(node) if node.state == NodeState::Removed => {
                return Err(Refusal::NodeRemoved { node: command.node });
            }
            Some(_) => {}
        }
        if command.number >= NODE_DISKS_MAX {
            return Err(Refusal::Limit { what: "disks on one node", max: usize::from(NODE_DISKS_MAX) });
        }
        match self.disks.get(&command.disk) {
            Some(disk) if disk.node != command.node => Err(Refusal::DiskMoved { disk: command.disk, node: disk.node }),
            Some(disk) if disk.state.is_gone() => Err(Refusal::DiskRetired { disk: command.disk }),
            // Only `UpdateDisk` changes the figures of a known disk: a join that is repeated late must not undo newer
            // figures, nor retire a disk that was added after it.
            Some(_) => Ok(Outcome::Unchanged),
            None if self.disks.len() >= DISKS_MAX => Err(Refusal::Limit { what: "disks", max: DISKS_MAX }),
            None => {
                let disk = Disk {
                    node: command.node,
                    capacity_bytes: command.capacity_bytes,
                    free_bytes: command.capacity_bytes,
                    state: DiskState::Active,
                    number: command.number,
                };
                self.disks.insert(command.disk, disk);
                // An initial member is on the node's first disk.
                let members = self.metadata.members.iter_mut().filter(|location| location.node == command.node);
                for location in members.filter(|_| command.number == 0) {
                    location.disk.get_or_insert(command.disk);
                }
                if command.only {
                    self.retire_former_disks(index, command.disk);
                }
                Ok(Outcome::Applied)
            }
        }
    }

    fn update_disk(&mut self, index: u64, command: &UpdateDisk) -> Applied {
        let disk = self.disks.get_mut(&command.disk).ok_or(Refusal::UnknownDisk { disk: command.disk })?;
        if disk.state.is_gone() && !command.failed {
            return Err(Refusal::DiskRetired { disk: command.disk });
        }
        let updated = Disk {
            node: disk.node,
            capacity_bytes: command.capacity_bytes,
            free_bytes: command.free_bytes.min(command.capacity_bytes),
            state: if command.failed { DiskState::Failed } else { disk.state },
            number: disk.number,
        };
        let outcome = changed(*disk != updated);
        *disk = updated;
        if command.failed {
            self.bury_disk(index, command.disk);
        }
        Ok(outcome)
    }

    fn create_volume(&mut self, command: &CreateVolume, safe: impl Fn(&Catalogue) -> Result<(), Refusal>) -> Applied {
        command.spec.check()?;
        check_labels(&command.labels)?;
        command.policy.check()?;
        let (size, began) = (command.spec.size_bytes, command.origin.map_or(command.spec.size_bytes, |o| o.size_bytes));
        if began > size {
            return Err(SpecError::SmallerThanOrigin { size, needed: began }.into());
        }
        let mut planned = command.members.clone();
        planned.sort();
        if let Some(volume) = self.volumes.get(&command.volume) {
            // The volume may have been resized since, so only what a resize does not change is compared.
            let same = volume.name == command.name
                && volume.spec.replicas == command.spec.replicas
                && volume.spec.logical_block_bytes == command.spec.logical_block_bytes
                && volume.spec.spread == command.spec.spread
                && volume.origin == command.origin
                && volume.state != VolumeState::Deleting
                && volume.members.iter().map(|member| member.member).eq(planned.iter().copied());
            return if same { Ok(Outcome::Unchanged) } else { Err(Refusal::VolumeDiffers { volume: command.volume }) };
        }
        if command.volume == self.metadata_id() {
            return Err(Refusal::VolumeDiffers { volume: command.volume });
        }
        if self.volume_named(command.name.as_str()).is_some() {
            let leaving = self.name_being_deleted(&command.name);
            return Err(leaving.unwrap_or_else(|| Refusal::NameTaken { name: command.name.clone() }));
        }
        if command.planned_at < self.forgotten_at {
            return Err(Refusal::StalePlan { planned_at: command.planned_at, forgotten_at: self.forgotten_at });
        }
        if self.taken_volumes() >= self.volumes_max() {
            return Err(Refusal::Limit { what: "volumes", max: self.volumes_max() });
        }
        self.check_apart_set(command.volume, &command.policy)?;
        safe(self)?;
        // The key may have been wrapped anew since the command was planned.
        let of_origin = command.origin.and_then(|origin| self.volumes.get(&origin.volume)?.key.clone());
        let key = of_origin.or_else(|| command.key.clone());
        let members = planned.into_iter().map(|member| VolumeMember { member, created: false, obstacle: None });
        let volume = Volume {
            name: command.name.clone(),
            spec: command.spec,
            labels: command.labels.clone(),
            origin: command.origin,
            provisioned_bytes: began,
            founding_bytes: began,
            replacement: None,
            members: members.collect(),
            state: VolumeState::Creating,
            generation: 1,
            limits: Limits::default(),
            noted: None,
            key,
            updates: 0,
            policy: command.policy.clone(),
        };
        self.put_volume(command.volume, volume)
    }

    pub(crate) fn check_apart_set(&self, volume: VolumeId, policy: &Policy) -> Result<(), Refusal> {
        let of_set = policy.apart.iter().flat_map(|set| self.volumes.apart_set(set));
        if of_set.filter(|other| *other != volume).count() >= APART_VOLUMES_MAX {
            return Err(Refusal::Limit { what: "volumes in this set that stays apart", max: APART_VOLUMES_MAX });
        }
        Ok(())
    }

    /// Keys and policies count against the limit of volumes, so that the encoded catalogue stays within its own.
    pub(crate) fn put_volume(&mut self, id: VolumeId, volume: Volume) -> Applied {
        let former = self.volumes.insert(id, volume);
        if self.taken_volumes() <= self.volumes_max() {
            return Ok(Outcome::Applied);
        }
        match former {
            Some(former) => self.volumes.insert(id, former),
            None => self.volumes.remove(&id),
        };
        Err(Refusal::Limit { what: "volumes", max: self.volumes_max() })
    }

    fn update_volume(&mut self, command: &UpdateVolume) -> Applied {
        let former = self.volumes.get(&command.volume).ok_or(Refusal::UnknownVolume { volume: command.volume })?;
        if former.state == VolumeState::Deleting {
            return Err(Refusal::Deleting { name: former.name.clone() });
        }
        let mut volume = former.clone();
        if let Some(key) = &command.key {
            volume.key.replace(key.clone()).ok_or(SpecError::NotEncrypted)?;
        }
        volume.labels.retain(|label, _| Some(label) != command.remove_label.as_ref());
        if volume == *former {
            return Ok(Outcome::Unchanged);
        }
        check_generation(former, command.expected_generation)?;
        (volume.noted, volume.updates) = (None, volume.updates.saturating_add(1));
        volume.generation += 1;
        self.put_volume(command.volume, volume)
    }

    fn volume_replica_created(&mut self, command: &VolumeReplicaCreated) -> Applied {
        if let Some(new) = self.incoming_mut(command.volume, command.replica) {
            new.obstacle = None;
            return Ok(changed(!std::mem::replace(&mut new.created, true)));
        }
        let Some(volume) = self.known_member(command.volume, command.replica)? else { return Ok(Outcome::Unchanged) };
        let member = member_mut(volume, command.replica);
        if member.created {
            return Ok(Outcome::Unchanged);
        }
        member.created = true;
        member.obstacle = None;
        if volume.state == VolumeState::Creating && volume.members.iter().all(|member| member.created) {
            volume.state = VolumeState::Ready;
            volume.generation += 1;
        }
        Ok(Outcome::Applied)
    }

    fn volume_replica_refused(&mut self, command: &VolumeReplicaRefused) -> Applied {
        if let Some(new) = self.incoming_mut(command.volume, command.replica).filter(|new| !new.created) {
            return Ok(changed(new.obstacle.replace(command.obstacle) != Some(command.obstacle)));
        }
        let Some(volume) = self.known_member(command.volume, command.replica)? else { return Ok(Outcome::Unchanged) };
        let member = member_mut(volume, command.replica);
        // A refusal that arrives after a retry succeeded is outdated.
        if member.created || member.obstacle == Some(command.obstacle) {
            return Ok(Outcome::Unchanged);
        }
        member.obstacle = Some(command.obstacle);
        Ok(Outcome::Applied)
    }

    fn resize_volume(&mut self, command: &ResizeVolume, safe: impl Fn(&Catalogue) -> Result<(), Refusal>) -> Applied {
        check_size(command.size_bytes)?;
        let unknown = Refusal::UnknownVolume { volume: command.volume };
        let volume = self.volumes.get(&command.volume).ok_or(unknown)?;
        if volume.state == VolumeState::Deleting {
            return Err(Refusal::Deleting { name: volume.name.clone() });
        }
        if volume.spec.size_bytes == command.size_bytes {
            return Ok(Outcome::Unchanged);
        }
        check_generation(volume, command.expected_generation)?;
        if command.size_bytes < volume.spec.size_bytes {
            let (from, to) = (volume.spec.size_bytes, command.size_bytes);
            return Err(Refusal::Shrink { name: volume.name.clone(), from, to });
        }
        safe(self)?;
        let volume = self.volumes.get_mut(&command.volume).expect("found above");
        volume.spec.size_bytes = command.size_bytes;
        volume.generation += 1;
        Ok(Outcome::Applied)
    }

    fn volume_resized(&mut self, command: &VolumeResized) -> Applied {
        let unknown = Refusal::UnknownVolume { volume: command.volume };
        let volume = self.volumes.get_mut(&command.volume).ok_or(unknown)?;
        // Only the size that is awaited counts; an answer to an older resize is late.
        if !volume.is_resizing() || command.size_bytes != volume.spec.size_bytes {
            return Ok(Outcome::Unchanged);
        }
        volume.provisioned_bytes = command.size_bytes;
        volume.generation += 1;
        Ok(Outcome::Applied)
    }

    fn volume_described(&mut self, command: &VolumeDescribed) -> Applied {
        let unknown = Refusal::UnknownVolume { volume: command.volume };
        let volume = self.volumes.get_mut(&command.volume).ok_or(unknown)?;
        // An answer about former limits, labels or keys is late.
        let is_current = (volume.limits, volume.updates) == (command.limits, command.updates);
        let waits = volume.state == VolumeState::Ready && is_current;
        Ok(changed(waits && volume.noted.replace(command.replicas) != Some(command.replicas)))
    }

    fn set_volume_limits(&mut self, command: &SetVolumeLimits) -> Applied {
        command.limits.check()?;
        let unknown = Refusal::UnknownVolume { volume: command.volume };
        let volume = self.volumes.get_mut(&command.volume).ok_or(unknown)?;
        if volume.state == VolumeState::Deleting {
            return Err(Refusal::Deleting { name: volume.name.clone() });
        }
        if volume.limits == command.limits {
            return Ok(Outcome::Unchanged);
        }
        check_generation(volume, command.expected_generation)?;
        volume.limits = command.limits;
        volume.noted = None;
        volume.generation += 1;
        Ok(Outcome::Applied)
    }

    fn delete_volume(&mut self, index: u64, command: &DeleteVolume) -> Applied {
        // A volume that does not exist is deleted already: a retry after the last replica's confirmation must not fail.
        let Some(volume) = self.volumes.get_mut(&command.volume) else { return Ok(Outcome::Unchanged) };
        if volume.state == VolumeState::Deleting {
            return Ok(Outcome::Unchanged);
        }
        check_generation(volume, command.expected_generation)?;
        volume.state = VolumeState::Deleting;
        volume.labels.clear();
        (volume.key, volume.updates) = (None, 0);
        volume.limits = Limits::default();
        volume.origin = None;
        volume.noted = None;
        volume.generation += 1;
        let (size_bytes, generation) = (volume.spec.size_bytes, volume.generation);
        let incoming = volume.replacement.take().and_then(|replacement| replacement.new);
        for entry in std::mem::take(&mut volume.members).into_iter().chain(incoming) {
            self.bury(command.volume, ReplicaLocation::from(entry.member), size_bytes, generation);
        }
        self.forget_if_deleted(index, command.volume);
        Ok(Outcome::Applied)
    }

    fn volume_replica_deleted(&mut self, index: u64, command: &VolumeReplicaDeleted) -> Applied {
        match self.tombstones.get(&command.replica) {
            // Confirmed before, or never requested: in either case nothing remains to be done.
            None => return Ok(Outcome::Unchanged),
            Some(tombstone) if tombstone.volume != command.volume => {
                return Err(Refusal::UnknownReplica { volume: command.volume, replica: command.replica });
            }
            Some(_) => {}
        }
        self.tombstones.remove(&command.replica);
        self.forget_if_deleted(index, command.volume);
        Ok(Outcome::Applied)
    }

    /// Removes the volume and frees its name. Its tombstones stay, so that every node deletes its replica.
    fn forget_volume(&mut self, index: u64, command: &ForgetVolume) -> Applied {
        let deleting = self.volumes.get(&command.volume).is_some_and(|volume| volume.state == VolumeState::Deleting);
        if !deleting {
            return Ok(Outcome::Unchanged);
        }
        if self.left_behind() + self.tombstones_of(command.volume) > LEFT_BEHIND_MAX {
            return Err(Refusal::Limit { what: "deleted replicas on nodes that are away", max: LEFT_BEHIND_MAX });
        }
        self.volumes.remove(&command.volume);
        self.forgotten_at = index;
        Ok(Outcome::Applied)
    }

    pub(crate) fn tombstones_of(&self, volume: VolumeId) -> usize {
        self.tombstones.values().filter(|tombstone| tombstone.volume == volume).count()
    }

    /// Removes a deleted volume, and frees its name, when its last tombstone is removed.
    pub(crate) fn forget_if_deleted(&mut self, index: u64, volume: VolumeId) {
        let deleting = self.volumes.get(&volume).is_some_and(|volume| volume.state == VolumeState::Deleting);
        if deleting && self.tombstones.values().all(|tombstone| tombstone.volume != volume) {
            self.volumes.remove(&volume);
            self.forgotten_at = index;
        }
    }

    /// The volume of a member. `None` if the replica is being deleted, so that a report of its creation comes too late.
    fn known_member(&mut self, volume: VolumeId, replica: ReplicaId) -> Result<Option<&mut Volume>, Refusal> {
        let buried = self.tombstones.get(&replica).is_some_and(|tombstone| tombstone.volume == volume);
        let metadata = volume == self.metadata_id() && self.metadata.members.iter().any(|m| m.replica == replica);
        if buried || metadata {
            return Ok(None);
        }
        let found = self.volumes.get_mut(&volume).ok_or(Refusal::UnknownVolume { volume })?;
        if found.member(replica).is_none() {
            return Err(Refusal::UnknownReplica { volume, replica });
        }
        Ok(Some(found))
    }
}

pub(crate) fn changed(changed: bool) -> Outcome {
    if changed { Outcome::Applied } else { Outcome::Unchanged }
}

fn member_mut(volume: &mut Volume, replica: ReplicaId) -> &mut VolumeMember {
    volume
        .members
        .iter_mut()
        .find(|member| member.member.replica == replica)
        .expect("the caller checked that it exists")
}

pub(crate) fn check_generation(volume: &Volume, expected: Option<u64>) -> Result<(), Refusal> {
    match expected {
        Some(expected) if expected != volume.generation => {
            let name = volume.name.clone();
            Err(Refusal::GenerationMismatch { name, expected, actual: volume.generation })
        }
        _ => Ok(()),
    }
}
