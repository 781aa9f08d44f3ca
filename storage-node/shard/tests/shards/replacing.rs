//! Replicas that move between nodes or are created again, driven by the shards alone.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_metadata::catalogue::{DiskState, NodeState, VolumeState};
use holdfast_storage_node_metadata::command::{Command, SetDiskState, SetNodeState, SetVolumeReplicas};
use holdfast_storage_node_metadata::intent::{Control, IntentReply, IntentResult};
use holdfast_storage_node_metadata::{Catalogue, Outcome, Refusal, executor, planner, upkeep};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, AttachVolume, ClientId, ClientRole, Event, Shard};
use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_volume::Access;
use holdfast_types::block::Operation;
use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::Position;
use holdfast_wire_protocol::PROTOCOL_VERSION;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::{Epoch, Instance, Reply, Request, Session, Stamp};

use crate::snapshots::Writer;
use crate::world::{CLUSTER, Cluster, node};

const METADATA: GroupId = GroupId::metadata(CLUSTER);

pub fn cluster_of(nodes: usize) -> Cluster {
    let mut cluster = Cluster::without_volumes(&vec![PROTOCOL_VERSION; nodes]);
    // A change of members takes no time on this network: it would be over within one turn.
    cluster.one_message_per_turn = true;
    cluster
}

fn running_shards(cluster: &Cluster) -> impl Iterator<Item = &Shard> {
    cluster.running().into_iter().map(|number| &cluster.shards[number])
}

fn read_catalogue(cluster: &mut Cluster) -> Catalogue {
    match cluster.ask_leader(AdminRequest::Catalogue) {
        AdminReply::Catalogue(catalogue) => (*catalogue).clone(),
        reply => panic!("{reply:?}"),
    }
}

/// Reads the catalogue repeatedly, while time passes, until the condition is true.
pub fn wait_for_catalogue(cluster: &mut Cluster, what: &str, holds: impl Fn(&Catalogue) -> bool) -> Catalogue {
    for _ in 0..300 {
        let catalogue = read_catalogue(cluster);
        if holds(&catalogue) {
            return catalogue;
        }
        cluster.pass(Duration::from_millis(100));
    }
    panic!("not reached: {what}\n{:#?}", read_catalogue(cluster));
}

pub fn create_ready_volume(cluster: &mut Cluster, number: u8, replicas: u8) -> GroupId {
    let volume = VolumeId::from_bytes([number; 16]).unwrap();
    cluster.volume = volume;
    cluster.create_volume_with(replicas, &format!("v{number}"), 1 << 20, None);
    wait_for_catalogue(cluster, "a ready volume", |catalogue| catalogue.volumes()[&volume].state == VolumeState::Ready);
    GroupId::first(volume)
}

pub fn holders(cluster: &Cluster, group: GroupId) -> BTreeSet<NodeId> {
    let has_replica = |number: &usize| cluster.shards[*number].encoded_state(group).is_some();
    cluster.running().into_iter().filter(has_replica).map(node).collect()
}

/// Runs until all replicas have the same state.
fn run_until_equal(cluster: &mut Cluster, group: GroupId) {
    cluster.run_until("the replicas are equal", |cluster| {
        let states: Vec<_> = running_shards(cluster).filter_map(|shard| shard.encoded_state(group)).collect();
        states.windows(2).all(|pair| (pair[0].1, &pair[0].2) == (pair[1].1, &pair[1].2))
    });
}

fn members(catalogue: &Catalogue, group: GroupId) -> BTreeSet<NodeId> {
    catalogue.placement(group.volume).expect("the group exists").members.iter().map(|place| place.node).collect()
}

pub fn wait_until_nothing_is_replaced(cluster: &mut Cluster) -> Catalogue {
    wait_for_catalogue(cluster, "everything is on disks that count", |catalogue| {
        let ids = catalogue.volumes().keys().copied().chain([catalogue.metadata_id()]);
        ids.filter_map(|id| catalogue.placement(id)).all(|placement| {
            placement.replacement.is_none() && placement.members.iter().all(|place| catalogue.counts(place))
        })
    })
}

/// Replaces a disk while the clock is ahead, and again after the clock was corrected. Then one more node stops.
fn replace_a_disk_of_the_future() {
    let mut cluster = cluster_of(3);
    create_ready_volume(&mut cluster, 1, 3);
    for clock_seconds in [1_000_000, 1000] {
        cluster.stop(2);
        cluster.start_with_empty_disk_at(2, clock_seconds);
        wait_until_nothing_is_replaced(&mut cluster);
    }
    cluster.stop(0);
    let mut writer = Writer::attach(&mut cluster, 1);
    cluster.pass(Duration::from_secs(2));
    writer.write_and_wait(&mut cluster, 0, 7);
}

#[test]
fn a_new_disk_replaces_one_that_was_formatted_while_the_clock_was_ahead() {
    replace_a_disk_of_the_future();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_boot_epoch_that_falls_is_found() {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::BOOT_EPOCH_FALLS, replace_a_disk_of_the_future);
}

#[test]
fn a_removed_node_moves_its_replicas_and_then_has_none() {
    let mut cluster = cluster_of(4);
    let volumes = [
        create_ready_volume(&mut cluster, 1, 3),
        create_ready_volume(&mut cluster, 2, 3),
        create_ready_volume(&mut cluster, 3, 3),
    ];
    // The node may lead groups that have to move.
    cluster.change(Command::SetNodeState(SetNodeState { node: node(0), state: NodeState::Removing }));
    let done = |catalogue: &Catalogue| catalogue.nodes()[&node(0)].state == NodeState::Removed;
    let catalogue = wait_for_catalogue(&mut cluster, "the node is removed", done);
    let others: BTreeSet<NodeId> = (1..4).map(node).collect();
    for group in volumes.into_iter().chain([METADATA]) {
        assert_eq!(members(&catalogue, group), others, "{group}");
        run_until_equal(&mut cluster, group);
        assert_eq!(holders(&cluster, group), others, "{group}: deleted on the removed node only");
    }
    assert!(catalogue.tombstones().is_empty());
    // No group needs the removed node any more.
    cluster.stop(0);
    create_ready_volume(&mut cluster, 4, 3);
}

#[test]
fn an_empty_disk_is_filled_again_while_leaders_change() {
    for killed in 0..3 {
        let mut cluster = cluster_of(3);
        let volumes = [create_ready_volume(&mut cluster, 1, 3), create_ready_volume(&mut cluster, 2, 3)];
        cluster.stop(2);
        cluster.start_with_empty_disk(2);
        let catalogue = read_catalogue(&mut cluster);
        assert!(catalogue.disks().values().any(|disk| disk.state == DiskState::Failed), "the former disk is lost");
        // A leader stops during a membership change, or immediately.
        let mut kills = 0;
        if killed < 2 {
            cluster.run_until("a change of members", |cluster| {
                cluster.shards[killed].leads_joint_change()
                    || running_shards(cluster)
                        .all(|shard| volumes.iter().all(|group| shard.encoded_state(*group).is_some()))
            });
            cluster.stop(killed);
            kills += 1;
            cluster.pass(Duration::from_secs(3));
            cluster.start(killed);
        }
        let catalogue = wait_until_nothing_is_replaced(&mut cluster);
        let all: BTreeSet<NodeId> = (0..3).map(node).collect();
        for group in volumes.into_iter().chain([METADATA]) {
            assert_eq!(members(&catalogue, group), all, "{group} after {kills} kills");
            run_until_equal(&mut cluster, group);
            assert_eq!(holders(&cluster, group), all, "{group}");
        }
    }
}

/// Whether the group has the desired number of members, and no former replica is left.
fn has_desired_members(catalogue: &Catalogue, group: GroupId) -> bool {
    let placement = catalogue.placement(group.volume).expect("the group exists");
    let enough = placement.members.len() == placement.desired;
    enough && placement.replacement.is_none() && catalogue.tombstones().is_empty()
}

#[test]
fn replicas_are_added_and_removed_one_by_one() {
    let mut cluster = cluster_of(4);
    let group = create_ready_volume(&mut cluster, 1, 1);
    for replicas in [3, 2, 4, 1, 2] {
        let set = SetVolumeReplicas { volume: group.volume, replicas, expected_generation: None };
        cluster.change(Command::SetVolumeReplicas(set));
        let catalogue =
            wait_for_catalogue(&mut cluster, "the replicas exist", |catalogue| has_desired_members(catalogue, group));
        let members = members(&catalogue, group);
        assert_eq!(members.len(), usize::from(replicas));
        run_until_equal(&mut cluster, group);
        assert_eq!(holders(&cluster, group), members, "{replicas} replicas");
    }
}

/// The numbers of voters that the replicas on these nodes know of.
fn voter_counts(cluster: &Cluster, group: GroupId, nodes: &BTreeSet<NodeId>) -> BTreeSet<usize> {
    let numbers = cluster.running().into_iter().filter(|number| nodes.contains(&node(*number)));
    let volumes = numbers.flat_map(|number| cluster.shards[number].report().volumes);
    volumes.filter(|volume| volume.replica.group == group).map(|volume| volume.replica.voters).collect()
}

/// The answer that the replacement is done arrives while its cancellation is in the log.
#[test]
fn a_late_answer_does_not_end_the_cancellation_of_a_replacement() {
    let mut cluster = cluster_of(4);
    let group = create_ready_volume(&mut cluster, 1, 3);
    let former_members = holders(&cluster, group);
    let target = (0..4).find(|number| !former_members.contains(&node(*number))).expect("four nodes");
    let set = SetVolumeReplicas { volume: group.volume, replicas: 4, expected_generation: None };
    cluster.change(Command::SetVolumeReplicas(set));
    cluster.run_until("the new replica gets its vote", |cluster| {
        voter_counts(cluster, group, &former_members).contains(&4)
    });
    let leader = (0..4).find(|number| cluster.shards[*number].leads(METADATA)).expect("the catalogue has a leader");
    let (_, _, state) = cluster.shards[leader].encoded_state(METADATA).expect("it has a replica");
    let due = executor::due(&Catalogue::decode_state(&state).unwrap());
    let intent = due.into_iter().find(|intent| intent.action.group() == group).expect("the change is in progress");

    // Otherwise the group's own answer would come first.
    cluster.on_the_way = Box::new(move |message| match message {
        PeerMessage::Raft { group: of, .. } if of == group => None,
        PeerMessage::Control { .. } => None,
        message => Some(message),
    });
    let disk = cluster.shards[target].superblock().disk;
    cluster.change(Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed }));
    let reply = IntentReply { generation: intent.generation, action: intent.action, result: IntentResult::Done };
    let message = PeerMessage::Control { body: Control::Reply(reply).encode().into() };
    // The log refuses the first attempt to cancel; the second follows a second later.
    cluster.pass(Duration::from_millis(500));
    cluster.run_until("the cancellation is proposed", |cluster| {
        cluster.shards[leader].report().metadata.is_some_and(|replica| replica.last > replica.applied)
    });
    cluster.step(leader, vec![Event::Peer { from: intent.node, message }]);
    cluster.on_the_way = Box::new(Some);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(members(&read_catalogue(&mut cluster), group), former_members);
    assert_eq!(voter_counts(&cluster, group, &former_members), BTreeSet::from([3]));
}

#[test]
fn a_replacement_that_never_began_leaves_no_voter_of_the_one_before() {
    let mut cluster = cluster_of(5);
    let group = create_ready_volume(&mut cluster, 1, 3);
    let former_members = holders(&cluster, group);
    let incoming = |catalogue: &Catalogue| catalogue.placement(group.volume).unwrap().incoming().cloned();
    let lose = |disk| Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed });

    let set = SetVolumeReplicas { volume: group.volume, replicas: 4, expected_generation: None };
    cluster.change(Command::SetVolumeReplicas(set));
    cluster.run_until("a new replica exists", |cluster| holders(cluster, group).len() == 4);
    let all = holders(&cluster, group);
    let first = (0..5).find(|number| all.contains(&node(*number)) && !former_members.contains(&node(*number)));
    let first_disk = cluster.shards[first.unwrap()].superblock().disk;
    let spare = (0..5).find(|number| !all.contains(&node(*number))).expect("five nodes for four replicas");
    cluster.stop(spare);
    cluster.run_until("the new replica gets its vote", |cluster| {
        voter_counts(cluster, group, &former_members).contains(&4)
    });
    cluster.change(lose(first_disk));
    let is_sent_to_spare =
        |catalogue: &Catalogue| incoming(catalogue).is_some_and(|new| new.member.node == node(spare));
    let catalogue = wait_for_catalogue(&mut cluster, "the spare node is to get the replica", is_sent_to_spare);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(voter_counts(&cluster, group, &former_members), BTreeSet::from([4]));

    cluster.change(lose(incoming(&catalogue).unwrap().member.disk));
    let catalogue = wait_for_catalogue(&mut cluster, "no replacement", |catalogue| incoming(catalogue).is_none());
    cluster.pass(Duration::from_secs(2));
    assert_eq!(members(&catalogue, group), former_members);
    assert_eq!(voter_counts(&cluster, group, &former_members), BTreeSet::from([3]));
}

/// Between the loss of its disk and the cancellation, the added replica is known only by the replacement.
#[test]
fn another_number_of_replicas_does_not_leave_the_vote_of_a_lost_addition() {
    let mut cluster = cluster_of(4);
    let group = create_ready_volume(&mut cluster, 1, 3);
    let former_members = holders(&cluster, group);
    let target = (0..4).find(|number| !former_members.contains(&node(*number))).expect("four nodes");
    let set = |replicas| {
        Command::SetVolumeReplicas(SetVolumeReplicas { volume: group.volume, replicas, expected_generation: None })
    };
    cluster.change(set(4));
    cluster.run_until("the new replica gets its vote", |cluster| {
        voter_counts(cluster, group, &former_members).contains(&4)
    });
    let leader = (0..4).find(|number| cluster.shards[*number].leads(METADATA)).expect("the catalogue has a leader");
    let disk = cluster.shards[target].superblock().disk;
    let lose = Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed });
    let tokens = cluster.send_requests(leader, vec![AdminRequest::Change(lose), AdminRequest::Change(set(3))]);
    cluster.answer(tokens[1]);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(members(&read_catalogue(&mut cluster), group), former_members);
    assert_eq!(voter_counts(&cluster, group, &former_members), BTreeSet::from([3]));
}

#[test]
fn a_new_volume_avoids_a_node_that_is_down() {
    let mut cluster = cluster_of(4);
    cluster.stop(3);
    cluster.pass(Duration::from_secs(6));
    for number in 1..4 {
        let group = create_ready_volume(&mut cluster, number, 3);
        let catalogue = read_catalogue(&mut cluster);
        assert_eq!(members(&catalogue, group), (0..3).map(node).collect());
        assert!(catalogue.tombstones().is_empty(), "no replica was planned on the node that is down");
    }
}

#[test]
fn a_volume_is_created_while_one_of_three_nodes_is_down_and_gets_its_third_replica_later() {
    let mut cluster = cluster_of(3);
    cluster.stop(2);
    let group = create_ready_volume(&mut cluster, 1, 3);
    Writer::attach(&mut cluster, 1).write_and_wait(&mut cluster, 0, 7);
    cluster.start(2);
    wait_for_catalogue(&mut cluster, "three replicas", |catalogue| has_desired_members(catalogue, group));
    run_until_equal(&mut cluster, group);
    assert_eq!(holders(&cluster, group).len(), 3);
}

/// The leader still knows the former replica of that node, which has led before.
#[test]
fn the_leadership_moves_to_a_node_whose_former_replica_was_removed() {
    let mut cluster = cluster_of(3);
    let group = create_ready_volume(&mut cluster, 1, 3);
    let mut instance = 0;
    let mut lead_at = |cluster: &mut Cluster, number: usize| {
        instance += 1;
        let (volume, holder, lead) = (group.volume, format!("host-{instance}"), Some(node(number)));
        let attach = AttachVolume {
            volume,
            holder,
            instance: Instance(instance),
            access: Access::Exclusive,
            take_over: true,
            lead,
        };
        cluster.pass(Duration::from_secs(1));
        cluster.ask_leader(AdminRequest::Attach(attach));
        cluster.run_until("the requested node leads", |cluster| cluster.leader() == Some(number));
    };
    for number in 0..3 {
        lead_at(&mut cluster, number);
        let placement = read_catalogue(&mut cluster).placement(group.volume).expect("it exists").members;
        let replica = placement.iter().find(|place| place.node == node(number)).expect("one on each node").replica;
        give_up(&mut cluster, number, group, replica);
        wait_for_catalogue(&mut cluster, "another replica", |catalogue| has_desired_members(catalogue, group));
        lead_at(&mut cluster, number);
    }
}

/// Stops a node whose replica is to stay, and lowers the replicas from three to two. Returns that node.
fn lower_replicas_without_a_needed_node() -> (Cluster, GroupId, usize) {
    let mut cluster = cluster_of(3);
    let group = create_ready_volume(&mut cluster, 1, 3);
    let catalogue = read_catalogue(&mut cluster);
    let placement = catalogue.placement(group.volume).expect("the volume exists");
    let surplus_replica = planner::plan_removal(&catalogue, &Default::default(), &placement, |_| true);
    let needed_node =
        placement.members.iter().find(|place| Some(place.replica) != surplus_replica).expect("three replicas").node;
    let needed_node = (0..3).find(|number| node(*number) == needed_node).expect("a node of the cluster");
    cluster.stop(needed_node);
    let set = SetVolumeReplicas { volume: group.volume, replicas: 2, expected_generation: None };
    cluster.change(Command::SetVolumeReplicas(set));
    (cluster, group, needed_node)
}

#[test]
fn a_removal_that_waits_for_a_dead_node_takes_the_replica_of_that_node_instead() {
    let (mut cluster, group, dead_node) = lower_replicas_without_a_needed_node();
    cluster.pass(Duration::from_secs(30));
    let living: BTreeSet<NodeId> = (0..3).filter(|number| *number != dead_node).map(node).collect();
    wait_for_catalogue(&mut cluster, "the living replicas stay", |catalogue| members(catalogue, group) == living);
    Writer::attach(&mut cluster, 1).write_and_wait(&mut cluster, 0, 7);
    cluster.start(dead_node);
    wait_for_catalogue(&mut cluster, "the replica is deleted", |catalogue| has_desired_members(catalogue, group));
}

#[test]
fn no_replica_is_removed_that_the_quorum_needs() {
    let (mut cluster, group, needed_node) = lower_replicas_without_a_needed_node();
    let until = cluster.now + Duration::from_secs(10);
    cluster.run_until("time passes", |cluster| {
        let joint = running_shards(cluster).any(|shard| shard.leads_joint_change());
        assert!(!joint, "a joint change that cannot be committed stops the volume");
        cluster.now >= until
    });
    assert!(!has_desired_members(&read_catalogue(&mut cluster), group));
    cluster.start(needed_node);
    wait_for_catalogue(&mut cluster, "the replica is removed", |catalogue| has_desired_members(catalogue, group));
    run_until_equal(&mut cluster, group);
}

/// Corrupts both copies of every group header, so that the disk does not even know which replicas it had.
fn lose_all_replicas(cluster: &mut Cluster, number: usize) {
    cluster.stop(number);
    let device = &cluster.devices[number];
    let table = Store::probe(device).expect("the disk can be read").expect("the disk is formatted").chunks.start + 4096;
    for offset in (table..).step_by(4096).take(2 * 16) {
        let mut block = [0; 4096];
        device.read_at(offset, &mut block).expect("the block can be read");
        if block != [0; 4096] {
            device.corrupt(offset, 4096);
        }
    }
    cluster.start(number);
}

fn give_up(cluster: &mut Cluster, number: usize, group: GroupId, replica: ReplicaId) {
    let catalogue = read_catalogue(cluster);
    let Some(command) = upkeep::give_up(&catalogue, node(number), group.volume, replica) else { return };
    let replacement = catalogue.placement(group.volume).and_then(|placement| placement.replacement);
    let is_repetition = replacement.is_some_and(|replacement| replacement.old == Some(replica));
    match cluster.ask_leader(AdminRequest::Change(command)) {
        AdminReply::Changed(Outcome::Applied | Outcome::Unchanged) => {}
        // The removal that an earlier report started has finished since the catalogue was read.
        AdminReply::Changed(Outcome::Refused(Refusal::UnknownReplica { .. })) if is_repetition => {}
        reply => panic!("giving up {replica} of {group} is answered {reply:?}"),
    }
}

/// The node reports lost replicas repeatedly, as it does when it registers, until all of them are created again.
fn make_again(cluster: &mut Cluster, number: usize, groups: &[GroupId]) {
    for _ in 0..100 {
        let AdminReply::Usage { lost, .. } = cluster.ask(number, AdminRequest::Usage) else {
            panic!("a reply with the usage")
        };
        for (group, replica) in lost {
            give_up(cluster, number, group, replica);
        }
        cluster.pass(Duration::from_millis(100));
    }
    let catalogue = read_catalogue(cluster);
    for group in groups {
        assert!(has_desired_members(&catalogue, *group), "{catalogue:#?}");
        run_until_equal(cluster, *group);
        assert_eq!(holders(cluster, *group).len(), 3, "{group}");
    }
}

#[test]
fn replicas_that_a_disk_has_lost_are_created_again_on_it() {
    let mut cluster = cluster_of(3);
    let groups = [create_ready_volume(&mut cluster, 1, 3), create_ready_volume(&mut cluster, 2, 3), METADATA];
    lose_all_replicas(&mut cluster, 2);
    make_again(&mut cluster, 2, &groups);
}

/// Peers send messages to the replicas that voted, on the former disk, and to the new ones that were being added.
#[test]
fn replicas_that_a_new_disk_loses_before_they_vote_are_created_again() {
    let mut cluster = cluster_of(3);
    let groups = [create_ready_volume(&mut cluster, 1, 3), create_ready_volume(&mut cluster, 2, 3), METADATA];
    cluster.stop(2);
    cluster.start_with_empty_disk(2);
    cluster.run_until("a replica that does not vote yet", |cluster| {
        cluster.shards[2].report().volumes.iter().any(|volume| !volume.replica.votes)
    });
    lose_all_replicas(&mut cluster, 2);
    make_again(&mut cluster, 2, &groups);
}

#[test]
fn a_node_with_the_catalogue_sends_a_resuming_agent_on_to_the_replicas() {
    let mut cluster = cluster_of(3);
    let group = create_ready_volume(&mut cluster, 1, 1);
    run_until_equal(&mut cluster, METADATA);
    let holder = holders(&cluster, group).pop_first().unwrap();
    let other = (0..3).find(|number| node(*number) != holder).unwrap();
    let request = Request::OpenSession { volume: group.volume, epoch: Epoch(1), instance: Instance(1) };
    let resume = Event::Client { client: ClientId(1), role: ClientRole::Agent, request };
    let effects = cluster.shards[other].step(vec![resume], cluster.now);
    assert_matches!(effects.clients[..], [(_, Reply::NotLeader { .. })], "{:?}", effects.clients);
    assert_eq!(effects.replicas[0].1.nodes, [holder]);

    // An agent with an open session may have been cut off while the replicas moved.
    let stamp = Stamp { epoch: Epoch(1), session: Session(1), sequence: 0, oldest: 0 };
    let request = Request::Io { volume: group.volume, stamp, seen: Position::default(), operation: Operation::Flush };
    let flush = Event::Client { client: ClientId(1), role: ClientRole::Agent, request };
    let effects = cluster.shards[other].step(vec![flush], cluster.now);
    assert_matches!(effects.clients[..], [(_, Reply::Refused { .. })], "{:?}", effects.clients);
    assert_eq!(effects.replicas[0].1.nodes, [holder]);
}
