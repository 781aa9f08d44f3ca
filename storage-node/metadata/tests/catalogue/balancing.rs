//! The balancer over hours of simulated time, and in clusters that are too large for the simulator.

mod model;

use std::assert_matches;

use holdfast_storage_node_metadata::balance::requests::check_removal;
use holdfast_storage_node_metadata::catalogue::{DiskState, NodeState};
use holdfast_storage_node_metadata::command::{SetDiskState, SetNodeState, SetOvercommit, SetVolumePolicy};
use holdfast_storage_node_metadata::spec::{BalanceMode, Goal, Policy};
use holdfast_storage_node_metadata::{Command, upkeep};
use holdfast_types::id::VolumeId;

use self::model::{CAPACITY_BYTES, DELAY_SECONDS, GIB, Model};
use crate::ids::{disk, node, replica};

const HOUR: u32 = 3600;
/// Sixty of these fill a disk to 80 %.
const SIXTIETH_BYTES: u64 = 1365 << 20;

fn with_full_volumes(zones: &str, count: usize) -> Model {
    let mut model = Model::new(zones);
    for _ in 0..count {
        model.create(3, SIXTIETH_BYTES, SIXTIETH_BYTES, &[]);
    }
    model
}

/// The disks are within ten points, nothing is left to do, and the moves were little more than the new nodes have got.
fn assert_spread_cheaply(model: &Model, old_nodes: usize) {
    let plan = model.plan();
    assert!(plan.moves.is_empty(), "{} moves are left", plan.moves.len());
    let fills = plan.disks.iter().map(|fill| fill.percent);
    let range = fills.clone().max().unwrap() - fills.min().unwrap();
    let necessary: usize = model.replica_counts()[old_nodes..].iter().sum();
    println!("{} moves for {necessary} replicas; the fill is within {range} points", model.moves.len());
    assert!(range <= 10 && model.moves.len() * 100 <= necessary * 115);
    assert_eq!(model.cancellations, 0);
}

#[test]
fn three_new_nodes_get_their_share_and_then_nothing_moves_for_a_day() {
    let mut model = with_full_volumes("aaa", 60);
    model.set_mode(BalanceMode::Full, 2);
    model.add_nodes("aaa");
    model.run(HOUR);
    assert_spread_cheaply(&model, 3);
    model.moves.clear();
    model.run_without_upkeep(24 * HOUR);
    assert_eq!(model.moves, []);
}

#[test]
fn five_hundred_nodes_with_ten_thousand_volumes_take_in_fifty_more() {
    let mut model = with_full_volumes(&"abcde".repeat(100), 10_000);
    model.set_mode(BalanceMode::Full, 32);
    model.add_nodes(&"abcde".repeat(10));
    model.run_without_upkeep(HOUR);
    model.round_times.sort();
    let [median, high] = [50, 99].map(|percent| model.round_times[HOUR as usize * percent / 100]);
    println!("a round takes {median:?}, and 99 % take at most {high:?}");
    assert_spread_cheaply(&model, 500);
}

#[test]
fn a_larger_disk_gets_as_full_as_the_others() {
    let mut model = Model::new("aaa");
    for _ in 0..150 {
        model.create(1, SIXTIETH_BYTES, 0, &[]);
    }
    model.set_mode(BalanceMode::Full, 2);
    model.add_node('a', 4 * CAPACITY_BYTES);
    model.run(HOUR);
    assert_spread_cheaply(&model, 3);
}

#[test]
fn a_cluster_without_settings_starts_only_the_needed_moves() {
    let mut model = with_full_volumes("aab", 10);
    model.add_nodes("abc");
    model.run(HOUR);
    assert!(model.moves.iter().all(|goal| *goal == Goal::Zones), "{:?}", model.moves);
    assert_eq!(model.replica_counts()[3..], [0, 0, 10]);
    assert!(model.plan().moves.iter().any(|planned| planned.goal == Goal::Even));
}

#[test]
fn no_zone_keeps_the_majority_of_the_catalogue() {
    let mut model = Model::new("aaabcbc");
    model.run(5 * DELAY_SECONDS);
    let members = model.nodes_of(model.catalogue.metadata_id());
    assert!(members.len() == 5 && members[2] >= 3, "{members:?}");
}

#[test]
fn volumes_of_one_set_move_apart_and_one_follows_its_pod() {
    let mut model = Model::new("aaaa");
    model.set_mode(BalanceMode::Full, 2);
    let volumes = [None, None, Some(node(3))].map(|near| {
        let volume = model.create(1, GIB, GIB, &[0]);
        let policy = Policy { apart: Some("database".into()), near, class: None };
        model.apply(&Command::SetVolumePolicy(SetVolumePolicy { volume, policy }));
        volume
    });
    model.run(HOUR);
    let [first, second, third] = volumes.map(|volume| model.nodes_of(volume)[0]);
    assert!(first != second && first.max(second) < 3 && third == 3, "{first} {second} {third}");
}

#[test]
fn a_node_that_comes_and_goes_gets_no_replicas() {
    let mut model = with_full_volumes("aaa", 30);
    model.set_mode(BalanceMode::Full, 2);
    model.add_nodes("a");
    for stopped in [Some(node(3)), None].repeat(10) {
        model.stopped = stopped;
        model.run(DELAY_SECONDS - 5);
    }
    assert_eq!(model.moves, []);
    model.run(10);
    assert_ne!(model.moves, []);
}

/// The one volume has begun a long move to the fourth node.
fn during_a_move() -> (Model, VolumeId) {
    let mut model = Model::new("aab");
    let volume = model.create(3, 60 * GIB, 60 * GIB, &[]);
    model.set_mode(BalanceMode::Needed, 2);
    model.add_nodes("c");
    model.run(DELAY_SECONDS);
    assert_eq!(model.catalogue.placement(volume).unwrap().goal(), Some(Goal::Zones));
    (model, volume)
}

#[test]
fn a_move_to_a_node_that_dies_is_cancelled_and_repeated_when_it_is_back() {
    let (mut model, volume) = during_a_move();
    model.stopped = Some(node(3));
    model.run(2 * DELAY_SECONDS);
    assert_eq!(model.catalogue.volumes()[&volume].replacement, None);
    model.stopped = None;
    model.run(3 * DELAY_SECONDS);
    assert!(model.nodes_of(volume).contains(&3));
}

#[test]
fn a_repair_does_not_wait_for_a_move() {
    let (mut model, volume) = during_a_move();
    model.apply(&Command::SetDiskState(SetDiskState { disk: disk(2), state: DiskState::Failed }));
    model.run(5);
    let placement = model.catalogue.placement(volume).unwrap();
    assert_eq!((placement.goal(), placement.source().unwrap().node), (None, node(2)));
}

#[test]
fn a_damaged_replica_or_a_stalled_disk_ends_the_move_of_its_volume() {
    let (mut model, volume) = during_a_move();
    let member = model.catalogue.placement(volume).unwrap().members.into_iter().find(|it| it.node == node(2)).unwrap();
    let command = upkeep::give_up(&model.catalogue, member.node, volume, member.replica);
    assert_matches!(command, Some(Command::CancelMove(_)));
    while let Some(command) = upkeep::leave_stalled_disk(&model.catalogue, disk(2), replica(1 << 40)) {
        model.apply(&command);
    }
    assert_eq!(model.cancellations, 1);
}

#[test]
fn a_move_whose_target_is_lost_does_not_go_on_elsewhere() {
    let (mut model, volume) = during_a_move();
    model.add_nodes("a");
    model.apply(&Command::SetDiskState(SetDiskState { disk: disk(3), state: DiskState::Failed }));
    model.run(2 * DELAY_SECONDS);
    assert_eq!(model.nodes_of(volume), [0, 1, 2]);
}

#[test]
fn a_repair_shares_a_zone_if_the_disks_of_the_free_one_are_too_small_for_the_snapshots() {
    let mut model = Model::new("abc");
    let volume = model.create(3, GIB, 40 * GIB, &[]);
    for (zone, capacity_bytes) in [('c', 10 * GIB), ('c', 10 * GIB), ('a', CAPACITY_BYTES)] {
        model.add_node(zone, capacity_bytes);
    }
    model.run(10);
    model.apply(&Command::SetDiskState(SetDiskState { disk: disk(2), state: DiskState::Failed }));
    model.run(DELAY_SECONDS);
    assert_eq!(model.nodes_of(volume), [0, 1, 5]);
}

/// Each volume takes 40 GiB with its snapshots. The emptiest disk has space for only two of them.
#[test]
fn a_removal_is_planned_by_the_bytes_to_copy() {
    let mut model = Model::new("aaa");
    model.add_node('a', 2 * CAPACITY_BYTES);
    model.set_mode(BalanceMode::Off, 2);
    let volumes = [(); 3].map(|()| model.create(1, GIB, 40 * GIB, &[3]));
    model.create(1, 40 * GIB, 40 * GIB, &[1]);
    model.create(1, 70 * GIB, 70 * GIB, &[2]);
    model.run(2);
    assert!(check_removal(&model.catalogue, model.balancer.loads(), &[disk(3), disk(0)].into()).is_err());
    check_removal(&model.catalogue, model.balancer.loads(), &[disk(3)].into()).unwrap();
    model.apply(&Command::SetNodeState(SetNodeState { node: node(3), state: NodeState::Removing }));
    model.run(DELAY_SECONDS);
    assert!(volumes.iter().all(|volume| model.nodes_of(*volume) != [3]));
    assert_eq!(model.cancellations, 0);
}

#[test]
fn replicas_do_not_follow_small_changes_of_the_used_space() {
    let mut model = Model::new("aaa");
    model.apply(&Command::SetOvercommit(SetOvercommit { percent: 1000 }));
    model.set_mode(BalanceMode::Full, 2);
    let volumes: Vec<VolumeId> = (0..120).map(|number| model.create(1, 2 * GIB, GIB, &[number % 3])).collect();
    for busy_node in [0, 1, 2] {
        for (number, volume) in volumes.iter().enumerate() {
            model.footprints.insert(*volume, if number % 3 == busy_node { GIB + GIB / 10 } else { GIB - GIB / 10 });
        }
        model.run(2 * DELAY_SECONDS);
    }
    assert_eq!(model.moves, []);
}

#[cfg(debug_assertions)]
#[test]
fn the_planted_bugs_of_the_balancer_are_found() {
    use holdfast_storage_node_metadata::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::SIZE_FOR_FOOTPRINT, a_removal_is_planned_by_the_bytes_to_copy);
    must_find(bugs::INCOMING_NOT_COUNTED, a_removal_is_planned_by_the_bytes_to_copy);
    must_find(bugs::NO_HYSTERESIS, replicas_do_not_follow_small_changes_of_the_used_space);
}
