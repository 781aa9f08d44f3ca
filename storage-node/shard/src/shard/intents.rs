//! Carries out the intents that the metadata plane sends to this node, and answers them.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_storage_node_consensus::{Configuration, Member, Refusal, Role};
use holdfast_storage_node_metadata::catalogue::{Obstacle, Origin};
use holdfast_storage_node_metadata::intent::{
    Action, CancelChange, ChangeMembers, Control, CreateMetadataReplica, CreateReplica, DeleteReplica, DescribeGroup,
    Intent, IntentReply, IntentResult, ResizeGroup,
};
use holdfast_storage_node_metadata::{Catalogue, catalogue};
use holdfast_storage_node_replica::Change;
use holdfast_storage_node_replica::replica::{cloned_state, initial_state, snapshot_state};
use holdfast_storage_node_store::group::{GroupState, RecoveredGroup, StoreError};
use holdfast_storage_node_volume::{Command, Name, Volume, VolumeSpec};
use holdfast_types::block::Geometry;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};

use crate::admin::{AdminError, AdminReply};
use crate::shard::Shard;
use crate::shard::groups::with_replica;

/// The requester that gets the answer once a change is durable on the disk.
pub(crate) enum Requester {
    /// The metadata leader, on this node or another one.
    Intent {
        from: NodeId,
        intent: Box<Intent>,
    },
    Admin {
        token: u64,
    },
}

/// A group whose creation on the disk is in progress.
pub(crate) struct Creation {
    pub(crate) replica: ReplicaId,
    /// The log index at which the group's log continues.
    pub(crate) index: u64,
    pub(crate) state: GroupState,
    pub(crate) requester: Requester,
}

/// Intents that this node is carrying out.
#[derive(Default)]
pub(crate) struct Orders {
    creating: BTreeMap<GroupId, Creation>,
    deleting: BTreeMap<(GroupId, ReplicaId), Requester>,
    /// Proposed log entries, by the token that comes back with their outcome.
    proposed: BTreeMap<u64, Requester>,
    /// The highest catalogue revision of any intent since this process started. Intents of older revisions are stale.
    revision: u64,
}

impl Orders {
    /// Whether the group is being created or deleted on the disk.
    pub(crate) fn concern(&self, group: GroupId) -> bool {
        self.creating.contains_key(&group) || self.deleting.keys().any(|(of, _)| *of == group)
    }
}

impl Shard {
    pub(crate) fn on_control(&mut self, from: NodeId, body: &Bytes) {
        // Any other message is of another build. Its sender repeats it, and logs that it is not understood.
        if let Ok(message) = Control::decode(body) {
            self.on_control_message(from, message);
        }
    }

    fn on_control_message(&mut self, from: NodeId, message: Control) {
        match message {
            Control::Intent(intent) => self.on_intent(from, intent),
            Control::Reply(reply) => {
                if let Some(metadata) = &mut self.metadata {
                    self.core.touched.insert(metadata.group());
                    metadata.on_reply(&mut self.core, from, &reply);
                }
            }
            Control::Awaited(voter) => self.on_voter_awaited(from, voter),
            Control::Lost(voter) => self.on_voter_lost(voter),
            Control::Survey(survey) => self.on_survey(from, survey),
            Control::SurveyReply(reply) => {
                if let Some(metadata) = &mut self.metadata {
                    metadata.on_survey_reply(self.core.now, from, reply);
                }
            }
            Control::HandOver(hand_over) => self.on_hand_over(hand_over),
        }
    }

    /// Carries out intents from the metadata leader on this same node, and answers intents whose log entries are
    /// applied or lost. Returns whether there were any.
    pub(crate) fn carry_out_own(&mut self) -> bool {
        let own = std::mem::take(&mut self.core.own_messages);
        let outcomes = std::mem::take(&mut self.core.outcomes);
        let any = !own.is_empty() || !outcomes.is_empty();
        for message in own {
            self.on_control_message(self.core.node, message);
        }
        for (token, result) in outcomes {
            if let Some(Requester::Intent { from, intent }) = self.orders.proposed.remove(&token) {
                let result = if result.is_ok() { IntentResult::Done } else { IntentResult::NotLeader };
                self.answer(from, &intent, result);
            }
        }
        any
    }

    fn on_intent(&mut self, from: NodeId, intent: Intent) {
        if intent.node != self.core.node {
            return;
        }
        if intent.revision < self.orders.revision {
            return self.answer(from, &intent, IntentResult::Stale);
        }
        self.orders.revision = intent.revision;
        match intent.action.clone() {
            Action::CreateReplica(create) => self.on_create(from, intent, create),
            Action::DeleteReplica(delete) => self.on_delete(from, intent, &delete),
            Action::ResizeGroup(resize) => self.on_resize(from, intent, &resize),
            Action::CreateMetadataReplica(create) => self.on_create_metadata(from, intent, &create),
            Action::ChangeMembers(change) => self.on_change_members(from, intent, &change),
            Action::CancelChange(cancel) => self.on_cancel_change(from, &intent, &cancel),
            Action::DescribeGroup(describe) => self.on_describe(from, intent, &describe),
            Action::GoOnWithout(lost) => {
                with_replica!(self, lost.group, |replica, context| replica.go_on_without(context, lost.replica));
            }
        }
    }

    fn on_create(&mut self, from: NodeId, intent: Intent, create: CreateReplica) {
        assert_eq!(intent.revision, self.orders.revision, "stale intents are not carried out");
        if create.disk != self.core.store.superblock().disk {
            return self.answer(from, &intent, IntentResult::Refused(Obstacle::DiskUnknown));
        }
        if let Some(volume) = self.volumes.get(&create.group) {
            let same = volume.replica.id() == create.replica;
            let result = if same { IntentResult::Done } else { IntentResult::Refused(Obstacle::Conflict) };
            return self.answer(from, &intent, result);
        }
        if self.orders.creating.contains_key(&create.group) {
            return; // Answered when the replica is on the disk.
        }
        match self.begin(&create) {
            Ok(None) => {} // The metadata leader sends the intent again after a second.
            Ok(Some((index, state))) => {
                let requester = Requester::Intent { from, intent: Box::new(intent) };
                let creation = Creation { replica: create.replica, index, state, requester };
                self.orders.creating.insert(create.group, creation);
            }
            Err(obstacle) => self.answer(from, &intent, IntentResult::Refused(obstacle)),
        }
    }

    fn begin(&mut self, create: &CreateReplica) -> Result<Option<(u64, GroupState)>, Obstacle> {
        let Some(origin) = &create.origin else { return self.begin_empty(create) };
        let is_initial_member = create.members.iter().any(|(replica, _)| *replica == create.replica);
        if is_initial_member {
            return self.begin_with(create, origin);
        }
        let damage = self.repairs.report(GroupId::first(origin.volume), self.core.now);
        let is_intact = damage.corrupt_slots + damage.pending_slots + damage.lost_snapshot_slots == 0;
        if is_intact && let Ok(Some(begun)) = self.begin_with(create, origin) {
            return Ok(Some(begun));
        }
        // It gets all blocks from its leader instead.
        self.begin_empty(create)
    }

    fn begin_empty(&mut self, create: &CreateReplica) -> Result<Option<(u64, GroupState)>, Obstacle> {
        let state = first_state(&create.members, new_volume(create).ok_or(Obstacle::Internal)?);
        let created = self.core.store.create_group(create.group, create.replica, state.clone());
        created.map(|()| Some((0, state))).map_err(|error| obstacle(&error))
    }

    /// `None`: the replica of the origin on this disk does not have the snapshot yet.
    fn begin_with(&mut self, create: &CreateReplica, origin: &Origin) -> Result<Option<(u64, GroupState)>, Obstacle> {
        let source = GroupId::first(origin.volume);
        let volume = &self.volumes.get(&source).ok_or(Obstacle::OriginGone)?.state();
        let snapshot = volume.snapshots().iter().find(|snapshot| snapshot.id == origin.snapshot);
        let index = snapshot.ok_or(Obstacle::OriginGone)?.index;
        let Some((position, kept)) = self.core.store.snapshot_state(source, index) else { return Ok(None) };
        let kept = snapshot_state(&kept).ok().and_then(|kept| Volume::decode_state(&kept).ok());
        let name = Name::new(create.name.as_str()).map_err(|_| Obstacle::Internal)?;
        let volume = kept.ok_or(Obstacle::Internal)?.cloned(create.group.volume, name);
        let state = cloned_state(&position, initial_members(&create.members), volume.encode_state());
        let state = state.map_err(|_| Obstacle::Internal)?;
        let created = self.core.store.create_clone(create.group, create.replica, state.clone(), (source, index));
        created.map(|()| Some((index, state))).map_err(|error| obstacle(&error))
    }

    fn on_create_metadata(&mut self, from: NodeId, intent: Intent, create: &CreateMetadataReplica) {
        let superblock = self.core.store.superblock();
        let (disk, cluster) = (superblock.disk, superblock.cluster);
        if create.disk != disk || create.group != GroupId::metadata(cluster) {
            return self.answer(from, &intent, IntentResult::Refused(Obstacle::DiskUnknown));
        }
        if let Some(metadata) = &self.metadata {
            let same = metadata.replica.id() == create.replica;
            let result = if same { IntentResult::Done } else { IntentResult::Refused(Obstacle::Conflict) };
            return self.answer(from, &intent, result);
        }
        if self.orders.creating.contains_key(&create.group) {
            return; // Answered when the replica is on the disk.
        }
        let Ok(catalogue) = Catalogue::bootstrap(cluster, &create.initial_members) else {
            return self.answer(from, &intent, IntentResult::Refused(Obstacle::Internal));
        };
        let state = first_state(&create.members, Bytes::from(catalogue.encode_state()));
        match self.core.store.create_group(create.group, create.replica, state.clone()) {
            Ok(()) => {
                let requester = Requester::Intent { from, intent: Box::new(intent) };
                let creation = Creation { replica: create.replica, index: 0, state, requester };
                self.orders.creating.insert(create.group, creation);
            }
            Err(error) => self.answer(from, &intent, IntentResult::Refused(obstacle(&error))),
        }
    }

    /// Only the group's leader can advance a membership change; it answers how far the change is.
    fn on_change_members(&mut self, from: NodeId, intent: Intent, change: &ChangeMembers) {
        let voters = change.voters.iter().copied().collect();
        let context = &mut self.core.context();
        let changed = if let Some(volume) = self.volumes.get_mut(&change.group) {
            volume.replica.change_configuration(context, &voters)
        } else if let Some(metadata) = self.metadata.as_mut().filter(|metadata| metadata.group() == change.group) {
            metadata.replica.change_configuration(context, &voters)
        } else {
            return self.answer(from, &intent, IntentResult::NotLeader);
        };
        self.core.touched.insert(change.group);
        self.answer(from, &intent, progress_of(changed));
    }

    fn on_cancel_change(&mut self, from: NodeId, intent: &Intent, CancelChange { former, new }: &CancelChange) {
        let mut result = IntentResult::NotLeader;
        if self.leads(former.group) {
            let voters = former.voters.iter().copied().collect();
            with_replica!(self, former.group, |replica, context| {
                result = replica
                    .cancel_change(context, &voters, *new)
                    .transpose()
                    .map_or(IntentResult::TooLate, progress_of);
            });
        }
        self.answer(from, intent, result);
    }

    fn on_delete(&mut self, from: NodeId, intent: Intent, delete: &DeleteReplica) {
        assert_eq!(intent.revision, self.orders.revision, "stale intents are not carried out");
        if delete.disk != self.core.store.superblock().disk {
            // The disk with the replica is not on this node; it may come back.
            return self.answer(from, &intent, IntentResult::Refused(Obstacle::DiskUnknown));
        }
        let here = match self.volumes.get(&delete.group) {
            Some(volume) => Some(volume.replica.id()),
            None => self.metadata.as_ref().filter(|m| m.group() == delete.group).map(|m| m.replica.id()),
        };
        match here {
            Some(replica) if replica == delete.replica => {}
            None if self.damaged.contains_key(&(delete.group, delete.replica)) => {}
            _ if self.orders.deleting.contains_key(&(delete.group, delete.replica)) => return,
            _ if self.orders.creating.contains_key(&delete.group) => return, // Sent again when it exists.
            _ => return self.answer(from, &intent, IntentResult::Done),
        }
        match self.core.store.delete_group(delete.group, delete.replica) {
            Ok(()) => {
                if let Some(mut volume) = self.volumes.remove(&delete.group) {
                    volume.on_deleted(&mut self.core);
                } else if let Some(mut metadata) = self.metadata.take_if(|m| m.group() == delete.group) {
                    metadata.on_deleted(&mut self.core);
                }
                self.damaged.remove(&(delete.group, delete.replica));
                self.core.permits.forget(delete.group);
                self.core.due.insert(delete.group);
                self.core.groups_changed = true;
                self.orders
                    .deleting
                    .insert((delete.group, delete.replica), Requester::Intent { from, intent: Box::new(intent) });
                self.refresh_peers();
            }
            // A checkpoint is in progress: the metadata leader sends the intent again after a second.
            Err(StoreError::Busy) => {}
            Err(StoreError::UnknownGroup) => {
                self.damaged.remove(&(delete.group, delete.replica));
                self.answer(from, &intent, IntentResult::Done);
            }
            Err(error) => self.answer(from, &intent, IntentResult::Refused(obstacle(&error))),
        }
    }

    fn on_resize(&mut self, from: NodeId, intent: Intent, resize: &ResizeGroup) {
        let Some(volume) = self.volumes.get(&resize.group).filter(|volume| volume.serving()) else {
            return self.answer(from, &intent, IntentResult::NotLeader);
        };
        if volume.state().geometry().size_bytes >= resize.size_bytes {
            return self.answer(from, &intent, IntentResult::Done);
        }
        let command = Command::Resize { size_bytes: resize.size_bytes };
        self.propose_for(from, intent, resize.group, &command);
    }

    fn on_describe(&mut self, from: NodeId, intent: Intent, describe: &DescribeGroup) {
        let Some(volume) = self.volumes.get(&describe.group).filter(|volume| volume.serving()) else {
            return self.answer(from, &intent, IntentResult::NotLeader);
        };
        let description = Bytes::from(describe.description.encode());
        if *volume.state().description() == description {
            return self.answer(from, &intent, IntentResult::Done);
        }
        self.propose_for(from, intent, describe.group, &Command::Describe { description });
    }

    /// Proposes a command to a volume that this node leads. The metadata leader gets its answer when the command is
    /// applied, or when the leadership is lost.
    fn propose_for(&mut self, from: NodeId, intent: Intent, group: GroupId, command: &Command) {
        let token = self.core.next_token();
        let volume = self.volumes.get_mut(&group).expect("the caller checked that it exists");
        volume.propose_for_metadata(&mut self.core, command, token);
        self.core.touched.insert(group);
        self.orders.proposed.insert(token, Requester::Intent { from, intent: Box::new(intent) });
    }

    /// Creates this node's replica of the metadata group, as the control API requests.
    pub(crate) fn bootstrap(&mut self, token: u64, initial_members: &[catalogue::InitialMember]) {
        let group = GroupId::metadata(self.core.store.superblock().cluster);
        let own = initial_members.iter().find(|initial_member| initial_member.node == self.core.node);
        let Some(own) = own else { return self.fail(token, AdminError::NotAnInitialMember) };
        if let Some(metadata) = &self.metadata {
            let same = metadata.replica.id() == own.replica;
            let reply =
                if same { AdminReply::Bootstrapped } else { AdminReply::Failed(AdminError::BootstrappedOtherwise) };
            self.core.effects.admin.push((token, reply));
            return;
        }
        let catalogue = match Catalogue::bootstrap(self.core.store.superblock().cluster, initial_members) {
            Ok(catalogue) => catalogue,
            Err(error) => return self.fail(token, AdminError::InitialMembers(error)),
        };
        let members: Vec<(ReplicaId, NodeId)> =
            catalogue.metadata().members.iter().map(|place| (place.replica, place.node)).collect();
        let state = first_state(&members, Bytes::from(catalogue.encode_state()));
        match self.core.store.create_group(group, own.replica, state.clone()) {
            Ok(()) => {
                let creation =
                    Creation { replica: own.replica, index: 0, state, requester: Requester::Admin { token } };
                self.orders.creating.insert(group, creation);
            }
            Err(error) => self.fail(token, AdminError::Disk { reason: error.to_string() }),
        }
    }

    fn fail(&mut self, token: u64, error: AdminError) {
        self.core.effects.admin.push((token, AdminReply::Failed(error)));
    }

    pub(crate) fn on_group_created(&mut self, group: GroupId) {
        let Some(creation) = self.orders.creating.remove(&group) else { return };
        let recovered = RecoveredGroup::created(group, creation.replica, creation.index, creation.state);
        self.damaged.retain(|(of, _), _| *of != group);
        self.noting.on_group_created(group);
        let added = self.add_group(recovered);
        self.refresh_peers();
        match creation.requester {
            Requester::Intent { from, intent } => {
                let result = if added.is_ok() { IntentResult::Done } else { IntentResult::Refused(Obstacle::Internal) };
                self.answer(from, &intent, result);
            }
            Requester::Admin { token } => match added {
                Ok(()) => self.core.effects.admin.push((token, AdminReply::Bootstrapped)),
                Err(error) => self.fail(token, AdminError::Disk { reason: error.to_string() }),
            },
        }
    }

    pub(crate) fn on_group_deleted(&mut self, group: GroupId, replica: ReplicaId) {
        if let Some(Requester::Intent { from, intent }) = self.orders.deleting.remove(&(group, replica)) {
            self.answer(from, &intent, IntentResult::Done);
        }
    }

    fn answer(&mut self, to: NodeId, intent: &Intent, result: IntentResult) {
        let reply = IntentReply { generation: intent.generation, action: intent.action.clone(), result };
        if to != self.core.node {
            return self.core.send_control(to, Bytes::from(Control::Reply(reply).encode()));
        }
        if let Some(metadata) = &mut self.metadata {
            self.core.touched.insert(metadata.group());
            metadata.on_reply(&mut self.core, to, &reply);
        }
    }
}

fn progress_of(changed: Result<Change, Refusal>) -> IntentResult {
    match changed {
        Ok(Change::Done) => IntentResult::Done,
        Ok(Change::UnderWay) => IntentResult::UnderWay { behind: 0 },
        Ok(Change::CatchingUp { behind, .. }) => IntentResult::UnderWay { behind },
        Err(Refusal::NotLeader { .. } | Refusal::Transferring | Refusal::UnfitTarget) => IntentResult::NotLeader,
        // An outdated node is shown in the volume's report.
        Err(
            Refusal::NoLease
            | Refusal::Busy
            | Refusal::DisksFull
            | Refusal::ConfigurationPending
            | Refusal::Outdated { .. },
        ) => IntentResult::UnderWay { behind: 0 },
        Err(Refusal::Configuration(_)) => IntentResult::Refused(Obstacle::Internal),
    }
}

fn new_volume(create: &CreateReplica) -> Option<Bytes> {
    let name = Name::new(create.name.as_str()).ok()?;
    let geometry = Geometry::new(create.size_bytes, create.logical_block_bytes)?;
    Some(Volume::new(VolumeSpec { id: create.group.volume, name, geometry }).encode_state())
}

/// The state that every replica of a group starts from; `members` are sorted by replica. A replica that is not among
/// them may not vote until it learns from the log, or from a rebuild, that it is a member.
fn first_state(members: &[(ReplicaId, NodeId)], state: Bytes) -> GroupState {
    initial_state(initial_members(members), state)
}

pub(crate) fn initial_members(members: &[(ReplicaId, NodeId)]) -> Configuration {
    let voter = |(replica, node): &(ReplicaId, NodeId)| Member { replica: *replica, node: *node, role: Role::Voter };
    let voters = members.iter().map(voter).collect();
    Configuration { members: voters, outgoing: Vec::new(), min_data: 1, version: 1 }
}

fn obstacle(error: &StoreError) -> Obstacle {
    match error {
        StoreError::Full => Obstacle::NoSpace,
        StoreError::Failed => Obstacle::DiskFailed,
        StoreError::TooLarge { .. }
        | StoreError::UnknownGroup
        | StoreError::Busy
        | StoreError::Damaged
        | StoreError::Installing
        | StoreError::TooManySnapshots => Obstacle::Internal,
        StoreError::UnknownSnapshot => Obstacle::OriginGone,
        StoreError::GroupExists => Obstacle::Conflict,
    }
}
