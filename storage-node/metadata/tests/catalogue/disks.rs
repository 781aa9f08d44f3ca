//! Storage nodes with several disks: replicas of a volume never share a storage node, and a disk's loss costs only what
//! was on it.

use std::assert_matches;
use std::collections::BTreeSet;

use holdfast_storage_node_metadata::availability::groups_that_need;
use holdfast_storage_node_metadata::catalogue::{DiskState, InitialMember, Member};
use holdfast_storage_node_metadata::command::{
    CreateVolume, RegisterDisk, SEVERAL_DISKS_VERSION, SetDiskState, UpdateDisk, VolumeReplicaCreated,
};
use holdfast_storage_node_metadata::intent::{IntentReply, IntentResult};
use holdfast_storage_node_metadata::planner::{self, PlanError};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::upkeep::{self, Observations};
use holdfast_storage_node_metadata::{Catalogue, Command, Outcome, executor};
use holdfast_types::id::{ClusterId, DiskId, NODE_DISKS_MAX, NodeId, ReplicaId};

use crate::ids::{disk, id, node, replica, volume};

const GIB: u64 = 1 << 30;
/// The two disks of the first node.
const SMALL: u64 = 0;
const LARGE: u64 = 10;

fn name(prefix: &str, number: u64) -> Name {
    Name::new(&format!("{prefix}{number}")).expect("a name")
}

fn spec(replicas: u8) -> VolumeSpec {
    VolumeSpec { size_bytes: 10 * GIB, logical_block_bytes: 4096, replicas, spread: Spread::Node }
}

/// Three nodes. The first one has a disk of 100 GiB and one of 300 GiB, the others have one of 400 GiB each.
struct Plane {
    catalogue: Catalogue,
    index: u64,
    fresh: u64,
}

impl Plane {
    fn new() -> Plane {
        let initial_members = [0, 1, 2].map(|number| InitialMember {
            node: node(number),
            replica: replica(1_000_000 + number),
            name: name("n", number),
            peer_address: format!("n{number}:7000"),
            api_address: format!("n{number}:7001"),
            zone: None,
        });
        let cluster = ClusterId::from_bytes(id(9, 1)).expect("not zero");
        let catalogue = Catalogue::bootstrap(cluster, &initial_members).expect("three distinct initial members");
        let mut plane = Plane { catalogue, index: 0, fresh: 2_000_000 };
        plane.register(SMALL, 0, 100, 0);
        plane.register(LARGE, 0, 300, 1);
        plane.register(1, 1, 400, 0);
        plane.register(2, 2, 400, 0);
        plane
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        let outcome = self.catalogue.apply(self.index, &command.encode()).expect("a known command");
        assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
        self.catalogue.check().expect("the invariants hold");
    }

    fn register(&mut self, disk_number: u64, node_number: u64, gib: u64, number: u8) {
        let (disk, node, capacity_bytes) = (disk(disk_number), node(node_number), gib * GIB);
        self.apply(&Command::RegisterDisk(RegisterDisk { disk, node, capacity_bytes, only: true, number }));
    }

    /// Creates a volume where the planner places it. Returns its members.
    fn create(&mut self, number: u64) -> Vec<Member> {
        let ids: Vec<ReplicaId> = (0..3).map(|n| replica(number * 10 + n)).collect();
        let members = planner::plan_volume(&self.catalogue, &spec(3), &[], &ids).expect("there is space");
        self.apply(&Command::CreateVolume(CreateVolume {
            policy: Default::default(),
            borrows_space: false,
            key: None,
            volume: volume(number),
            name: name("v", number),
            spec: spec(3),
            labels: Labels::new(),
            origin: None,
            members: members.clone(),
            planned_at: self.catalogue.revision(),
        }));
        for Member { replica, .. } in &members {
            let created = VolumeReplicaCreated { volume: volume(number), replica: *replica };
            self.apply(&Command::VolumeReplicaCreated(created));
        }
        members
    }

    /// Runs the maintenance of the metadata leader until nothing is left to do. Every shard carries out its intents.
    fn run(&mut self) {
        for _ in 0..10_000 {
            let before = self.catalogue.revision();
            self.fresh += 1;
            if let Some(command) = upkeep::next(&self.catalogue, &Observations::default(), replica(self.fresh)) {
                self.apply(&command);
            }
            for intent in executor::due(&self.catalogue) {
                let (generation, action) = (intent.generation, intent.action.clone());
                let reply = IntentReply { generation, action, result: IntentResult::Done };
                if let Some(command) = executor::on_reply(&self.catalogue, intent.node, &reply) {
                    self.apply(&command);
                }
            }
            if self.catalogue.revision() == before {
                return;
            }
        }
        panic!("the maintenance never finishes");
    }

    /// The disk reports no free space.
    fn stall(&mut self, number: u64) {
        let capacity_bytes = self.catalogue.disks()[&disk(number)].capacity_bytes;
        self.apply(&Command::UpdateDisk(UpdateDisk {
            disk: disk(number),
            capacity_bytes,
            free_bytes: 0,
            failed: false,
        }));
    }

    /// Starts the moves off a stalled disk that are possible now, and returns their number.
    fn leave(&mut self, number: u64) -> usize {
        let mut count = 0;
        self.fresh += 1;
        while let Some(command) = upkeep::leave_stalled_disk(&self.catalogue, disk(number), replica(self.fresh)) {
            self.apply(&command);
            self.fresh += 1;
            count += 1;
        }
        count
    }

    fn state(&self, number: u64) -> DiskState {
        self.catalogue.disks()[&disk(number)].state
    }

    /// The member of a volume on the first node.
    fn member(&self, number: u64) -> Member {
        let mut members = self.catalogue.volumes()[&volume(number)].members.iter().map(|entry| entry.member);
        members.find(|member| member.node == node(0)).expect("the volume has a replica on each node")
    }

    /// Checks that exactly the replicas of one disk have moved to the other one of the node.
    fn check_moved(&self, before: &[Member], from: u64, to: u64) {
        for (number, former) in (0..).zip(before) {
            let member = self.member(number);
            if former.disk == disk(from) {
                assert_eq!(member.disk, disk(to), "volume {number}");
                assert_ne!(member.replica, former.replica, "volume {number}");
            } else {
                assert_eq!(member, *former, "volume {number}");
            }
        }
    }
}

/// Some volumes on each of the two disks, and their members there.
fn with_volumes() -> (Plane, Vec<Member>) {
    let mut plane = Plane::new();
    for number in 0..24 {
        plane.create(number);
    }
    plane.run();
    let members: Vec<Member> = (0..24).map(|number| plane.member(number)).collect();
    let used: BTreeSet<DiskId> = members.iter().map(|member| member.disk).collect();
    assert_eq!(used, BTreeSet::from([disk(SMALL), disk(LARGE)]));
    (plane, members)
}

#[test]
fn replicas_never_share_a_node_and_use_its_disks_in_proportion() {
    let mut plane = Plane::new();
    let ids: Vec<ReplicaId> = (0..4).map(replica).collect();
    let refused = planner::plan_volume(&plane.catalogue, &spec(4), &[], &ids);
    assert_matches!(refused, Err(PlanError::NoPlacement { have: 3, .. }), "four disks are on three nodes: {refused:?}");
    for number in 0..28 {
        let nodes: BTreeSet<NodeId> = plane.create(number).iter().map(|member| member.node).collect();
        assert_eq!(nodes.len(), 3, "volume {number}");
    }
    let placed = plane.catalogue.placed();
    assert_eq!([SMALL, LARGE].map(|number| placed[&disk(number)].replicas), [7, 21]);
}

#[test]
fn a_disk_replaces_only_the_one_with_its_number() {
    let mut plane = Plane::new();
    assert_eq!((plane.state(SMALL), plane.state(LARGE)), (DiskState::Active, DiskState::Active));
    plane.register(11, 0, 300, 1);
    assert_eq!(
        (plane.state(SMALL), plane.state(LARGE), plane.state(11)),
        (DiskState::Active, DiskState::Failed, DiskState::Active)
    );
    let beyond =
        RegisterDisk { disk: disk(12), node: node(0), capacity_bytes: GIB, only: true, number: NODE_DISKS_MAX };
    let outcome = plane.catalogue.preview(&Command::RegisterDisk(beyond));
    assert_matches!(outcome, Outcome::Refused(_));
}

#[test]
fn a_failed_disk_costs_only_what_was_on_it() {
    let (mut plane, members) = with_volumes();
    let (capacity_bytes, free_bytes) = (100 * GIB, 0);
    let failed = UpdateDisk { disk: disk(SMALL), capacity_bytes, free_bytes, failed: true };
    plane.apply(&Command::UpdateDisk(failed));
    plane.run();
    plane.check_moved(&members, SMALL, LARGE);
}

#[test]
fn a_disk_is_emptied_onto_the_other_one_of_its_node() {
    let (mut plane, members) = with_volumes();
    plane.apply(&Command::SetDiskState(SetDiskState { disk: disk(SMALL), state: DiskState::Removing }));
    plane.run();
    plane.check_moved(&members, SMALL, LARGE);
    assert_eq!(plane.state(SMALL), DiskState::Removed);
}

#[test]
fn each_disk_gets_its_own_intents() {
    let mut plane = Plane::new();
    let members = plane.create(0);
    let first = members.iter().find(|member| member.node == node(0)).expect("a replica on each node");
    assert_eq!(first.disk, disk(LARGE), "it has the most space");
    // The group is described to all its members.
    let shards: BTreeSet<NodeId> = executor::due(&plane.catalogue).iter().map(|intent| intent.node).collect();
    assert_eq!(shards, BTreeSet::from([node(0).of_disk(1), node(1), node(2)]));
}

#[test]
fn only_a_further_disk_needs_the_newer_version() {
    let register = |number| RegisterDisk { disk: disk(1), node: node(1), capacity_bytes: GIB, only: true, number };
    let [first, second] = [0, 1].map(|number| Command::RegisterDisk(register(number)).encode());
    let text = String::from_utf8(first.clone()).expect("text");
    assert!(!text.contains("number"), "older versions can read it: {text}");
    assert_eq!((Command::version(&first), Command::version(&second)), (1, SEVERAL_DISKS_VERSION));
}

#[test]
fn a_repair_does_not_wait_for_moves() {
    let mut plane = Plane::new();
    plane.stall(LARGE);
    (0..8).for_each(|number| drop(plane.create(number)));
    plane.stall(SMALL);
    plane.register(20, 0, 400, 2);
    plane.create(8);
    plane.register(30, 0, 900, 3);
    assert_eq!(plane.leave(SMALL), 1 + upkeep::REPLACEMENTS_MAX);
    plane.apply(&Command::SetDiskState(SetDiskState { disk: disk(20), state: DiskState::Failed }));
    let next = upkeep::next(&plane.catalogue, &Observations::default(), replica(3_000_000));
    assert_matches!(&next, Some(Command::ReplaceReplica(repair)) if repair.volume == volume(8));
}

#[test]
fn replicas_leave_a_stalled_disk_a_few_at_a_time_and_the_disk_stays() {
    let mut plane = Plane::new();
    plane.stall(LARGE);
    (0..9).for_each(|number| drop(plane.create(number)));
    let before: Vec<Member> = (0..9).map(|number| plane.member(number)).collect();
    plane.stall(SMALL);
    assert_eq!(plane.leave(SMALL), 0, "no other disk has space");
    plane.register(20, 0, 400, 2);
    assert_eq!(plane.leave(SMALL), 1 + upkeep::REPLACEMENTS_MAX, "the catalogue does not wait for volumes");
    plane.check_moved(&before, 20, 20);
    plane.run();
    assert_eq!(plane.leave(SMALL), 9 - upkeep::REPLACEMENTS_MAX);
    plane.run();
    plane.check_moved(&before, SMALL, 20);
    assert_eq!(plane.state(SMALL), DiskState::Active);
}

#[test]
fn a_move_to_a_stalled_disk_goes_elsewhere() {
    let mut plane = Plane::new();
    plane.create(0);
    let before = [plane.member(0)];
    plane.stall(LARGE);
    assert_eq!(plane.leave(LARGE), 1);
    plane.stall(SMALL);
    plane.register(20, 0, 400, 2);
    plane.leave(SMALL);
    plane.run();
    plane.check_moved(&before, LARGE, 20);
}

#[test]
fn a_replica_that_the_quorum_needs_stays_on_a_stalled_disk() {
    let mut plane = Plane::new();
    plane.create(0);
    plane.apply(&Command::SetDiskState(SetDiskState { disk: disk(1), state: DiskState::Failed }));
    plane.stall(LARGE);
    assert_eq!(plane.leave(LARGE), 0);
}

#[test]
fn a_disk_out_of_service_keeps_the_replicas_that_a_quorum_needs_and_gets_no_new_one() {
    let out_of_service = |number| {
        Command::UpdateDisk(UpdateDisk { disk: disk(number), capacity_bytes: 0, free_bytes: 0, failed: false })
    };
    let mut plane = Plane::new();
    plane.create(0);
    plane.apply(&out_of_service(LARGE));
    let needing = |plane: &Plane| groups_that_need(&plane.catalogue, disk(LARGE), &BTreeSet::new());
    assert!(needing(&plane).is_empty());
    assert!(upkeep::leave_stalled_disk(&plane.catalogue, disk(LARGE), replica(99)).is_some());

    // The second node has lost its disk, and its new one has failed too.
    plane.register(21, 1, 400, 0);
    plane.apply(&out_of_service(21));
    assert_eq!(needing(&plane), [volume(0)]);
    assert_eq!(plane.leave(LARGE), 0);
    assert!(upkeep::next(&plane.catalogue, &Observations::default(), replica(99)).is_none());
}
