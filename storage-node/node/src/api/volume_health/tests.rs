use holdfast_storage_node_metadata::catalogue::{InitialMember, Member, VolumeState};
use holdfast_storage_node_metadata::command::{Command, CreateVolume, RegisterDisk, UpdateDisk, VolumeReplicaCreated};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::{Catalogue, Outcome};
use holdfast_types::id::{ClusterId, DiskId, NodeId, ReplicaId, VolumeId};

use super::*;

const GIB: u64 = 1 << 30;
const COMMITTED: u64 = 100_000;

/// Three nodes with one disk each, and the volume `v` with a replica on each of them.
pub(in crate::api) struct World {
    pub catalogue: Catalogue,
}

impl World {
    /// The replicas of the volume exist.
    pub fn new() -> World {
        let mut world = World::creating();
        for member in world.members() {
            let volume = VolumeId::from_bytes([9; 16]).unwrap();
            world.apply(&Command::VolumeReplicaCreated(VolumeReplicaCreated { volume, replica: member.replica }));
        }
        assert_eq!(world.volume().state, VolumeState::Ready);
        world
    }

    /// No replica of the volume exists yet.
    pub fn creating() -> World {
        let initial = |n: u8| InitialMember {
            node: NodeId::from_bytes([n + 1; 16]).unwrap(),
            replica: ReplicaId::from_bytes([n + 1; 16]).unwrap(),
            name: Name::new(&format!("n{n}")).unwrap(),
            peer_address: format!("n{n}:7700"),
            api_address: format!("n{n}:7701"),
            zone: None,
        };
        let members: Vec<InitialMember> = (0..3).map(initial).collect();
        let mut world =
            World { catalogue: Catalogue::bootstrap(ClusterId::from_bytes([1; 16]).unwrap(), &members).unwrap() };
        let mut places = Vec::new();
        for (n, InitialMember { node, .. }) in (0..).zip(members) {
            let disk = disk(n);
            world.apply(&Command::RegisterDisk(RegisterDisk {
                disk,
                node,
                capacity_bytes: 100 * GIB,
                only: true,
                number: 0,
            }));
            places.push(Member { replica: ReplicaId::from_bytes([n + 11; 16]).unwrap(), node, disk });
        }
        world.apply(&Command::CreateVolume(CreateVolume {
            policy: Default::default(),
            borrows_space: false,
            key: None,
            volume: VolumeId::from_bytes([9; 16]).unwrap(),
            name: Name::new("v").unwrap(),
            spec: VolumeSpec { size_bytes: GIB, logical_block_bytes: 4096, replicas: 3, spread: Spread::Node },
            labels: Labels::new(),
            origin: None,
            members: places,
            planned_at: world.catalogue.revision(),
        }));
        world
    }

    fn apply(&mut self, command: &Command) {
        let index = self.catalogue.revision() + 1;
        assert_eq!(self.catalogue.apply(index, &command.encode()), Ok(Outcome::Applied), "{command:?}");
    }

    pub fn volume(&self) -> &Volume {
        self.catalogue.volume_named("v").unwrap().1
    }

    fn members(&self) -> Vec<Member> {
        self.volume().members.iter().map(|entry| entry.member).collect()
    }

    /// The disk of this node fails.
    pub fn lose(&mut self, node: u8) {
        let (disk, capacity_bytes) = (disk(node), 100 * GIB);
        self.apply(&Command::UpdateDisk(UpdateDisk { disk, capacity_bytes, free_bytes: 0, failed: true }));
    }

    /// The answer of the replica on node 0, which leads.
    pub fn leader(&self) -> v1::LocalReplica {
        let leader_node_id = self.members()[0].node.to_string();
        let role = v1::ReplicaRole::Leader.into();
        v1::LocalReplica { serving: true, role, leader_node_id, ..self.follower(0) }
    }

    /// The answer of an up-to-date follower.
    pub fn follower(&self, node: usize) -> v1::LocalReplica {
        v1::LocalReplica {
            replica_id: self.members()[node].replica.to_string(),
            role: v1::ReplicaRole::Follower.into(),
            term: 3,
            flushed_index: COMMITTED,
            committed_index: COMMITTED,
            applied_index: COMMITTED,
            may_vote: true,
            ..v1::LocalReplica::default()
        }
    }

    fn judged(&self, answers: impl IntoIterator<Item = v1::LocalReplica>) -> v1::Volume {
        let answers = answers.into_iter().map(|answer| (answer.replica_id.clone(), answer)).collect();
        let (id, volume) = self.catalogue.volume_named("v").unwrap();
        let mut view = convert::volume(&self.catalogue, id, volume);
        judge_volume(&self.catalogue, volume, &mut view, &answers);
        view
    }

    /// Judges the replica on node 2 by its answer, while the others are healthy.
    fn third(&self, leader: v1::LocalReplica, answer: Option<v1::LocalReplica>) -> (Condition, Option<String>) {
        let view = self.judged([leader, self.follower(1)].into_iter().chain(answer));
        let replica = &view.replicas[2];
        assert_eq!(replica.healthy, replica.reason.is_none());
        assert_eq!(view.health() == v1::VolumeHealth::Healthy, replica.healthy);
        (replica.condition(), replica.reason.as_ref().map(|reason| reason.code.clone()))
    }
}

fn disk(node: u8) -> DiskId {
    DiskId::from_bytes([node + 1; 16]).unwrap()
}

#[test]
fn a_volume_without_a_leader_does_not_show_the_attachment_of_another_volume() {
    let world = World::new();
    let (replica_id, attached_to) = (ReplicaId::from_bytes([77; 16]).unwrap().to_string(), "host-2".to_owned());
    let other = v1::LocalReplica { replica_id, attached_to, epoch: 9, applied_index: 2 * COMMITTED, ..world.leader() };
    let own = v1::LocalReplica { attached_to: "host-1".into(), epoch: 7, ..world.follower(1) };
    let view = world.judged([other.clone(), own]);
    assert_eq!((view.health(), view.epoch, &*view.attached_to), (v1::VolumeHealth::Unavailable, 7, "host-1"));
    assert_eq!(world.judged([other]).attached_to, "");
}

#[test]
fn a_volume_is_healthy_if_all_replicas_are_current() {
    let world = World::new();
    let leader = v1::LocalReplica { attached_to: "host-1".into(), epoch: 7, ..world.leader() };
    let view = world.judged([leader.clone(), world.follower(1), world.follower(2)]);
    assert_eq!((view.health(), view.epoch, &*view.attached_to), (v1::VolumeHealth::Healthy, 7, "host-1"));
    assert_eq!(view.leader_node_id, leader.leader_node_id);
    assert!(view.replicas.iter().all(|replica| replica.healthy && replica.condition() == Condition::Healthy));
}

#[test]
fn of_two_leaders_the_one_of_the_later_term_counts() {
    let world = World::new();
    let deposed = v1::LocalReplica { serving: true, term: 2, epoch: 1, ..world.follower(1) };
    assert_eq!(world.judged([deposed, v1::LocalReplica { epoch: 2, ..world.leader() }]).epoch, 2);
}

#[test]
fn without_a_leader_a_volume_is_unavailable_and_the_latest_replica_counts() {
    let world = World::new();
    let late = v1::LocalReplica { applied_index: 1, attached_to: "host-1".into(), ..world.follower(0) };
    let view = world.judged([late, v1::LocalReplica { attached_to: "host-2".into(), ..world.follower(1) }]);
    assert_eq!((view.health(), &*view.attached_to), (v1::VolumeHealth::Unavailable, "host-2"));
    assert_eq!(world.judged([]).health(), v1::VolumeHealth::Unavailable);
}

#[test]
fn a_silent_replica_is_lost_not_created_or_unreachable() {
    let mut world = World::new();
    let silent = |world: &World| world.third(world.leader(), None);
    assert_eq!(silent(&world), (Condition::Unreachable, Some("ReplicaUnreachable".into())));
    assert_eq!(silent(&World::creating()), (Condition::Creating, Some("WaitingForReplica".into())));
    world.lose(2);
    assert_eq!(silent(&world), (Condition::Lost, Some("CopyLost".into())));
}

#[test]
fn a_replica_that_answers_is_judged_with_what_the_leader_knows() {
    let world = World::new();
    let (leader, healthy) = (world.leader(), world.follower(2));
    let judged = |answer: v1::LocalReplica| world.third(leader.clone(), Some(answer));
    let reason = |condition, code: &str| (condition, Some(code.to_owned()));
    assert_eq!(judged(healthy.clone()), (Condition::Healthy, None));

    let behind = |entries| v1::LocalReplica { flushed_index: COMMITTED - entries, ..healthy.clone() };
    assert_eq!(judged(behind(BEHIND_MAX)), (Condition::Healthy, None), "entries in flight are no delay");
    assert_eq!(judged(behind(BEHIND_MAX + 1)), reason(Condition::CatchingUp, "ReplicaBehind"));

    let stopped = v1::Reason { code: "ReplicaStopped".into(), ..v1::Reason::default() };
    let stopped = v1::LocalReplica { stopped: Some(stopped), may_vote: false, ..healthy.clone() };
    assert_eq!(judged(stopped), reason(Condition::Stopped, "ReplicaStopped"));
    let damaged = v1::LocalReplica { may_vote: false, rebuilding: true, ..healthy.clone() };
    assert_eq!(judged(damaged), reason(Condition::CatchingUp, "LogDamaged"));
    let rebuilding = v1::LocalReplica { rebuilding: true, ..healthy.clone() };
    assert_eq!(judged(rebuilding), reason(Condition::Rebuilding, "ReplicaRebuilding"));

    let lagging = v1::LocalReplica { lagging_replica_ids: vec![healthy.replica_id.clone()], ..leader.clone() };
    assert_eq!(world.third(lagging, Some(healthy.clone())), reason(Condition::Rebuilding, "ReplicaRebuilding"));

    let learner = v1::LocalReplica { role: v1::ReplicaRole::Learner.into(), ..healthy };
    assert_eq!(judged(learner.clone()), reason(Condition::Learner, "ReplicaLearning"));
    let outdated_node_id = world.members()[2].node.to_string();
    let outdated = v1::LocalReplica { outdated_node_id, ..leader.clone() };
    assert_eq!(world.third(outdated, Some(learner)), reason(Condition::Learner, "NodeOutdated"));
}

#[test]
fn without_a_quorum_the_survivors_and_the_way_out_are_named_and_nothing_advises_to_wait() {
    let mut world = World::new();
    assert_eq!(world.judged([world.follower(0), world.follower(1)]).reason, None, "they are electing a leader");
    world.lose(2);
    let damaged = v1::LocalReplica { may_vote: false, last_index: 7, ..world.follower(0) };
    let view = world.judged([damaged]);
    let lost = view.reason.unwrap();
    assert!(lost.code == "QuorumLost" && lost.message.contains("n0 has a survivor, with the log up to entry 7"));
    assert!(lost.action.contains("start n1") && lost.action.contains("volume salvage v"), "{lost:?}");
    for reason in view.replicas.iter().filter_map(|replica| replica.reason.as_ref()) {
        assert!(!reason.action.is_empty() && !reason.action.contains("wait"), "{reason:?}");
    }
    let rebuilding = v1::LocalReplica { rebuilding: true, ..world.follower(0) };
    let lost = world.judged([rebuilding]).reason.unwrap();
    assert!(lost.action.contains("disk export") && !lost.action.contains("salvage"), "{lost:?}");
}
