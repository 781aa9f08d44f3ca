//! Nodes that fail, return or are removed while replicas are being created: the metadata leader's maintenance always
//! finishes, and what cannot be repaired does not block the rest.

use std::assert_matches;
use std::collections::BTreeSet;

#[cfg(debug_assertions)]
use holdfast_storage_node_metadata::bugs;
use holdfast_storage_node_metadata::catalogue::{InitialMember, Member, NodeState, Obstacle, Origin, VolumeState};
use holdfast_storage_node_metadata::command::*;
use holdfast_storage_node_metadata::intent::{Action, IntentReply, IntentResult};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec, WrappedKey};
use holdfast_storage_node_metadata::upkeep::{self, Observations};
use holdfast_storage_node_metadata::{Catalogue, Command, Outcome, executor, planner};
#[cfg(debug_assertions)]
use holdfast_testkit_planted::Bug;
use holdfast_types::id::{ClusterId, NodeId, SnapshotId, VolumeId};

use crate::ids::{disk, id, node, replica, volume};

const GIB: u64 = 1 << 30;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}
fn cluster() -> ClusterId {
    ClusterId::from_bytes(id(9, 1)).unwrap()
}

/// A driver of the catalogue: does what the metadata leader does, with nodes that answer or do not.
struct Plane {
    catalogue: Catalogue,
    index: u64,
    fresh: u64,
    observations: Observations,
}

impl Plane {
    fn new(nodes: u64) -> Plane {
        let initial_member = |number: u64| InitialMember {
            node: node(number),
            replica: replica(1_000_000 + number),
            name: name(&format!("n{number}")),
            peer_address: format!("n{number}:7000"),
            api_address: format!("n{number}:7001"),
            zone: None,
        };
        let catalogue =
            Catalogue::bootstrap(cluster(), &[initial_member(0), initial_member(1), initial_member(2)]).unwrap();
        let mut plane = Plane { catalogue, index: 0, fresh: 5_000_000, observations: Observations::default() };
        for number in 0..nodes {
            plane.must(Command::RegisterNode(RegisterNode {
                node: node(number),
                name: name(&format!("n{number}")),
                peer_address: format!("n{number}:7000"),
                api_address: format!("n{number}:7001"),
                zone: None,
            }));
            plane.register_disk(number, number);
        }
        plane
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.index += 1;
        let outcome = self.catalogue.apply(self.index, &command.encode()).unwrap();
        self.catalogue.check().unwrap();
        outcome
    }

    fn must(&mut self, command: Command) {
        let text = format!("{command:?}");
        let outcome = self.apply(command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{text}: {outcome:?}");
    }

    /// The same as `Cluster::register` does for a disk that the catalogue does not know.
    fn register_disk(&mut self, disk_number: u64, node_number: u64) {
        let command = RegisterDisk {
            disk: disk(disk_number),
            node: node(node_number),
            capacity_bytes: 1000 * GIB,
            only: true,
            number: 0,
        };
        self.must(Command::RegisterDisk(command));
    }

    fn create(&mut self, number: u64, on: &[u64]) {
        let members: Vec<Member> =
            on.iter().map(|n| Member { replica: replica(number * 10 + n), node: node(*n), disk: disk(*n) }).collect();
        let spec = VolumeSpec {
            size_bytes: GIB,
            logical_block_bytes: 4096,
            replicas: u8::try_from(on.len()).unwrap(),
            spread: Spread::Node,
        };
        self.must(Command::CreateVolume(CreateVolume {
            policy: Default::default(),
            borrows_space: false,
            key: None,
            volume: volume(number),
            name: name(&format!("v{number}")),
            spec,
            labels: Labels::new(),
            origin: None,
            members: members.clone(),
            planned_at: self.catalogue.revision(),
        }));
        for member in members {
            self.must(Command::VolumeReplicaCreated(VolumeReplicaCreated {
                volume: volume(number),
                replica: member.replica,
            }));
        }
        assert_eq!(self.catalogue.volumes()[&volume(number)].state, VolumeState::Ready);
    }

    fn set_node(&mut self, number: u64, state: NodeState) {
        self.must(Command::SetNodeState(SetNodeState { node: node(number), state }));
    }

    /// Runs maintenance and intents until nothing is left to do. Nodes in `dead` do not answer. A group changes its
    /// members only if a majority of the present ones is alive.
    fn run(&mut self, dead: &[u64]) {
        let dead: BTreeSet<NodeId> = dead.iter().map(|n| node(*n)).collect();
        self.observations.absent.clone_from(&dead);
        for _ in 0..10_000 {
            let before = self.catalogue.state_hash();
            self.fresh += 1;
            if let Some(command) = upkeep::next(&self.catalogue, &self.observations, replica(self.fresh)) {
                self.must(command);
            }
            for intent in executor::due(&self.catalogue) {
                if dead.contains(&intent.node) {
                    continue;
                }
                let result = match &intent.action {
                    Action::ChangeMembers(change) => {
                        let placement = self.catalogue.placement(change.group.volume).unwrap();
                        let lives = placement.members.iter().filter(|place| !dead.contains(&place.node)).count();
                        let new = change.voters.iter().filter(|(_, node)| !dead.contains(node)).count();
                        let is_lost = placement.replacement.is_some_and(|found| found.is_lost(&self.catalogue));
                        // A replica that is being added has to catch up first.
                        let comes = placement.incoming().is_none_or(|new| !dead.contains(&new.member.node));
                        let quorum =
                            lives > placement.members.len() / 2 && new > change.voters.len() / 2 && !is_lost && comes;
                        if quorum { IntentResult::Done } else { IntentResult::NotLeader }
                    }
                    _ => IntentResult::Done,
                };
                let reply = IntentReply { generation: intent.generation, action: intent.action.clone(), result };
                if let Some(command) = executor::on_reply(&self.catalogue, intent.node, &reply) {
                    self.must(command);
                }
            }
            if self.catalogue.state_hash() == before {
                return;
            }
        }
        panic!("the maintenance never finishes");
    }

    fn nodes_of(&self, number: u64) -> Vec<u64> {
        let members = &self.catalogue.volumes()[&volume(number)].members;
        let number_of = |node: NodeId| u64::from_be_bytes(node.to_bytes()[8..].try_into().unwrap());
        let mut nodes: Vec<u64> = members.iter().map(|entry| number_of(entry.member.node)).collect();
        nodes.sort_unstable();
        nodes
    }
}

/// A node fails permanently. It had the only replica of eight volumes, for which nothing can be done, and one replica
/// of a volume with two others and space on two other nodes.
#[test]
fn unrecoverable_volumes_do_not_block_the_others() {
    let mut plane = Plane::new(5);
    for number in 0..8 {
        plane.create(number, &[0]);
    }
    plane.create(100, &[0, 1, 2]);
    plane.set_node(0, NodeState::Away);
    plane.run(&[0]);
    assert!(!plane.nodes_of(100).contains(&0), "the third replica is created elsewhere: {:?}", plane.nodes_of(100));
}

/// The same with volumes of two replicas, which cannot change their members without the failed node either.
#[test]
fn volumes_of_two_replicas_do_not_block_those_of_three() {
    let mut plane = Plane::new(5);
    for number in 0..8 {
        plane.create(number, &[0, 1]);
    }
    plane.create(100, &[0, 1, 2]);
    plane.set_node(0, NodeState::Away);
    plane.run(&[0]);
    assert!(!plane.nodes_of(100).contains(&0), "{:?}", plane.nodes_of(100));
}

/// Two nodes fail one after the other: the replica of the first was being created again on the second.
#[test]
fn a_replica_being_added_on_a_node_that_fails_moves_elsewhere() {
    let mut plane = Plane::new(5);
    plane.create(1, &[0, 1, 2]);
    plane.set_node(0, NodeState::Away);
    // The replacement is planned, and its node fails before it has answered.
    let replacement = loop {
        let command = upkeep::next(&plane.catalogue, &plane.observations, replica(77)).expect("something is due");
        plane.must(command.clone());
        if let Command::ReplaceReplica(replace) = command
            && replace.volume == volume(1)
        {
            break replace.new.unwrap();
        }
        plane.run(&[0, 3, 4]);
    };
    let target = if replacement.node == node(3) { 3 } else { 4 };
    plane.set_node(target, NodeState::Away);
    plane.run(&[0, target]);
    assert_eq!(plane.nodes_of(1).len(), 3);
    assert!(!plane.nodes_of(1).contains(&0), "the replica is created on the remaining node: {:?}", plane.nodes_of(1));
}

/// The disk that was chosen for a replica reports that it is full; another node has space.
#[test]
fn a_replica_that_its_disk_refuses_moves_elsewhere() {
    let mut plane = Plane::new(5);
    plane.create(1, &[0, 1, 2]);
    let id = plane.catalogue.disks()[&disk(0)].clone();
    plane.must(Command::UpdateDisk(UpdateDisk {
        disk: disk(0),
        capacity_bytes: id.capacity_bytes,
        free_bytes: 0,
        failed: true,
    }));
    let new = loop {
        let command = upkeep::next(&plane.catalogue, &plane.observations, replica(77)).expect("something is due");
        plane.must(command.clone());
        match command {
            Command::ReplaceReplica(replace) if replace.volume == volume(1) => break replace.new.unwrap(),
            _ => {
                // The metadata plane's own replica comes first.
                let placement = plane.catalogue.placement(plane.catalogue.metadata_id()).unwrap();
                let own = placement.replacement.and_then(|found| found.replica()).unwrap();
                let volume = plane.catalogue.metadata_id();
                plane.must(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume, replica: own }));
                plane.must(Command::ReplicaReplaced(ReplicaReplaced { volume, replica: own }));
            }
        }
    };
    let refused = VolumeReplicaRefused { volume: volume(1), replica: new.replica, obstacle: Obstacle::NoSpace };
    plane.must(Command::VolumeReplicaRefused(refused));
    let mut tried = BTreeSet::new();
    while let Some(command) = upkeep::next(&plane.catalogue, &plane.observations, replica(78 + tried.len() as u64)) {
        if let Command::ReplaceReplica(replace) = &command {
            tried.insert(replace.volume);
        }
        plane.must(command);
    }
    assert!(tried.contains(&volume(1)), "n{} has no space, and the node that has space is not tried", new.node);
}

/// A clone is created with three replicas while one node is down. The snapshot is deleted (the command line does not
/// check whether it is in use). Then the node returns, and its replica of the origin does not have the snapshot any
/// more.
#[test]
fn a_clone_is_created_from_the_replicas_that_still_have_the_snapshot() {
    let mut plane = Plane::new(4);
    plane.create(1, &[0, 1, 2]);
    let snapshot = SnapshotId::taken_at(1, id(7, 1));
    let origin = Origin { volume: volume(1), snapshot, size_bytes: GIB, temporary: false };
    let members: Vec<Member> =
        (0..3).map(|n| Member { replica: replica(900 + n), node: node(n), disk: disk(n) }).collect();
    plane.must(Command::CreateVolume(CreateVolume {
        policy: Default::default(),
        borrows_space: false,
        key: None,
        volume: volume(2),
        name: name("clone"),
        spec: VolumeSpec { size_bytes: GIB, logical_block_bytes: 4096, replicas: 3, spread: Spread::Node },
        labels: Labels::new(),
        origin: Some(origin),
        members,
        planned_at: plane.catalogue.revision(),
    }));
    for n in 0..2 {
        plane
            .must(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume: volume(2), replica: replica(900 + n) }));
    }
    let refused = VolumeReplicaRefused { volume: volume(2), replica: replica(902), obstacle: Obstacle::OriginGone };
    plane.must(Command::VolumeReplicaRefused(refused));
    let due = upkeep::next(&plane.catalogue, &plane.observations, replica(950));
    let state = plane.catalogue.volumes()[&volume(2)].state;
    assert!(
        state == VolumeState::Ready || due.is_some(),
        "two whole replicas, but the clone can never be attached: {state:?}"
    );
}

/// The cluster is scaled down while a node is dead: the node to remove is the one that has permanently failed. All its
/// replicas are created again elsewhere.
#[test]
fn a_dead_node_can_be_removed_once_its_replicas_are_elsewhere() {
    let mut plane = Plane::new(5);
    plane.create(1, &[4, 1, 2]);
    plane.set_node(4, NodeState::Away);
    plane.run(&[4]);
    assert!(!plane.nodes_of(1).contains(&4));
    plane.set_node(4, NodeState::Removing);
    plane.run(&[4]);
    assert_eq!(plane.catalogue.nodes()[&node(4)].state, NodeState::Removed, "the operator waits for this state");
}

/// A node has permanently failed, and its replica was created again elsewhere. Then the volume is deleted.
#[test]
fn a_volume_can_be_deleted_although_a_dead_node_has_a_former_replica() {
    let mut plane = Plane::new(5);
    plane.create(1, &[4, 1, 2]);
    plane.set_node(4, NodeState::Away);
    plane.run(&[4]);
    assert!(!plane.nodes_of(1).contains(&4));
    plane.must(Command::DeleteVolume(DeleteVolume { volume: volume(1), expected_generation: None }));
    plane.run(&[4]);
    assert!(!plane.catalogue.volumes().contains_key(&volume(1)), "its PersistentVolume is never deleted");
}

/// A clone that starts with one of three replicas loses the data that this replica's disk loses before the others
/// exist. If the snapshot has only one replica, there is nothing to wait for.
#[test]
fn a_clone_starts_with_a_quorum_of_replicas() {
    let mut plane = Plane::new(5);
    plane.create(1, &[0, 1, 2]);
    plane.create(2, &[3]);
    let spec = VolumeSpec { size_bytes: GIB, logical_block_bytes: 4096, replicas: 3, spread: Spread::Node };
    let ids = [replica(91), replica(92), replica(93)];
    let planned = |origin, holders: &[u64]| {
        let holders: Vec<NodeId> = holders.iter().map(|number| node(*number)).collect();
        planner::plan_clone(&plane.catalogue, &spec, volume(origin), &holders, false, &ids).map(|members| members.len())
    };
    assert_eq!(planned(1, &[0, 1, 2]), Ok(3));
    assert_eq!(planned(1, &[0, 2]), Ok(2));
    assert_eq!(planned(2, &[3]), Ok(1));
    let error = planned(1, &[1]).unwrap_err();
    assert!(error.to_string().contains("needs 2 nodes that have it, with 1GiB free each; have 1"), "{error}");
}

/// The node of a replica that is being added has lost it before it became a member of the group. The replica is given
/// up, deleted there, and created again.
#[test]
fn a_replica_that_is_lost_while_being_added_is_created_again() {
    let mut plane = Plane::new(4);
    plane.create(1, &[0, 1, 2]);
    plane.set_node(0, NodeState::Away);
    let lost = loop {
        let command =
            upkeep::next(&plane.catalogue, &plane.observations, replica(plane.index + 500)).expect("something is due");
        plane.must(command.clone());
        match command {
            Command::ReplaceReplica(replace) if replace.volume == volume(1) => break replace.new.unwrap(),
            _ => {}
        }
    };
    assert_eq!(upkeep::give_up(&plane.catalogue, lost.node, volume(1), lost.replica), None, "it was not created yet");
    plane.must(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume: volume(1), replica: lost.replica }));
    let given_up = upkeep::give_up(&plane.catalogue, lost.node, volume(1), lost.replica).expect("it is lost");
    plane.must(given_up);
    assert!(plane.catalogue.tombstones().contains_key(&lost.replica), "its node is instructed to delete what is left");
    plane.run(&[0]);
    assert_eq!(plane.nodes_of(1), [1, 2, 3]);
    assert!(!plane.catalogue.volumes()[&volume(1)].members.iter().any(|entry| entry.member == lost));
}

/// Five nodes, with the metadata group growing from three members to five. Returns its group, and the node of the
/// fourth member.
fn growing() -> (Plane, VolumeId, u64) {
    let mut plane = Plane::new(5);
    let metadata = plane.catalogue.metadata_id();
    let grows =
        upkeep::next(&plane.catalogue, &plane.observations, replica(600)).expect("five nodes have five members");
    plane.must(grows);
    let new = plane.catalogue.placement(metadata).unwrap().incoming().unwrap().member;
    plane.must(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume: metadata, replica: new.replica }));
    (plane, metadata, if new.node == node(3) { 3 } else { 4 })
}

/// While the metadata group grows from three members to five, the disk of the fourth is lost, a node leaves so that
/// three members are enough, and one of these three is lost. The fourth, which will never be created, must not block
/// their replacement.
#[test]
fn a_replica_that_is_lost_and_not_needed_blocks_nothing() {
    let (mut plane, metadata, target) = growing();
    plane.register_disk(100, target);
    plane.set_node(7 - target, NodeState::Removing);
    plane.register_disk(101, 1);
    plane.run(&[]);
    let placement = plane.catalogue.placement(metadata).unwrap();
    assert!(placement.members.iter().all(|place| !plane.catalogue.is_leaving(place)), "{:?}", placement.members);
    assert_eq!((placement.members.len(), placement.replacement), (3, None));
}

/// The same on a node that is being removed and does not return: nothing waits for it, nor for the other node that is
/// being removed.
#[test]
fn a_replica_being_added_on_a_removed_dead_node_is_given_up() {
    let (mut plane, metadata, target) = growing();
    plane.set_node(3, NodeState::Removing);
    plane.set_node(4, NodeState::Removing);
    plane.run(&[target]);
    let placement = plane.catalogue.placement(metadata).unwrap();
    assert_eq!((placement.members.len(), placement.replacement), (3, None));
    for leaving in [3, 4] {
        assert_eq!(plane.catalogue.nodes()[&node(leaving)].state, NodeState::Removed);
    }
}

/// Each planted bug is found by the test of the events that it affects.
#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    let tests: [(Bug, fn()); 7] = [
        (bugs::HOPELESS_REPLACEMENTS_QUEUE, unrecoverable_volumes_do_not_block_the_others),
        (bugs::LOST_TARGET_WAITED_FOR, a_replica_that_its_disk_refuses_moves_elsewhere),
        (bugs::DEAD_NODE_WAITED_FOR, a_volume_can_be_deleted_although_a_dead_node_has_a_former_replica),
        (bugs::DEAD_NODE_WAITED_FOR, a_dead_node_can_be_removed_once_its_replicas_are_elsewhere),
        (bugs::UNNEEDED_TARGET_STAYS, a_replica_that_is_lost_and_not_needed_blocks_nothing),
        (bugs::UNNEEDED_TARGET_STAYS, a_replica_being_added_on_a_removed_dead_node_is_given_up),
        (bugs::SNAPSHOT_WAITED_FOR, a_clone_is_created_from_the_replicas_that_still_have_the_snapshot),
    ];
    for (bug, test) in tests {
        holdfast_testkit_planted::must_find(bug, test);
    }
}

fn encrypted(plane: &Plane, number: u64, key: &WrappedKey) -> Command {
    let on = number % 3;
    Command::CreateVolume(CreateVolume {
        policy: Default::default(),
        borrows_space: false,
        volume: volume(number),
        name: name(&format!("v{number}")),
        spec: VolumeSpec { size_bytes: 1 << 20, logical_block_bytes: 4096, replicas: 1, spread: Spread::Node },
        labels: Labels::new(),
        origin: None,
        key: Some(key.clone()),
        members: vec![Member { replica: replica(number), node: node(on), disk: disk(on) }],
        planned_at: plane.catalogue.revision(),
    })
}

fn key(text: &str) -> WrappedKey {
    text.to_owned().try_into().unwrap()
}

fn rewrap(number: u64, key: WrappedKey) -> Command {
    Command::UpdateVolume(UpdateVolume {
        volume: volume(number),
        key: Some(key),
        remove_label: None,
        expected_generation: None,
    })
}

#[test]
fn a_late_answer_does_not_count_as_the_record_of_a_new_key() {
    let mut plane = Plane::new(3);
    let create = encrypted(&plane, 1, &key("first"));
    assert_eq!([&create, &rewrap(1, key("second"))].map(Command::first_version), [5, 5]);
    plane.must(create);
    plane.run(&[]);
    plane.must(rewrap(1, key("second")));
    let (limits, noted) =
        (plane.catalogue.volumes()[&volume(1)].limits, |plane: &Plane| plane.catalogue.volumes()[&volume(1)].noted);
    plane.must(Command::VolumeDescribed(VolumeDescribed { volume: volume(1), replicas: 1, limits, updates: 0 }));
    assert_eq!(noted(&plane), None);
    plane.run(&[]);
    assert_eq!(noted(&plane), Some(1));
    assert_eq!(plane.apply(rewrap(1, key("second"))), Outcome::Unchanged);
    plane.create(2, &[0]);
    assert_matches!(plane.apply(rewrap(2, key("second"))), Outcome::Refused(_), "it is not encrypted");
}

#[test]
fn long_keys_count_against_the_limit_of_volumes() {
    let (mut plane, long) = (Plane::new(3), key(&"k".repeat(2048)));
    let mut create = |number: u64, key: &WrappedKey| {
        plane.index += 1;
        let command = encrypted(&plane, number, key).encode();
        plane.catalogue.apply(plane.index, &command).unwrap() == Outcome::Applied
    };
    assert!(create(1, &key("short")));
    let count = (2..6000).take_while(|number| create(*number, &long)).count() as u64;
    assert_eq!(count, 2976);
    assert!((count + 2..count + 5).any(|number| !create(number, &key("short"))));
    assert_matches!(plane.apply(rewrap(1, long)), Outcome::Refused(_));
    assert_eq!(plane.catalogue.volumes()[&volume(1)].key, Some(key("short")));
}
