//! A volume with two replicas goes on from one, after the disk of the other is declared lost.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_metadata::command::Command;
use holdfast_storage_node_metadata::pairs::{Pair, declare_lost};
use holdfast_storage_node_metadata::{Outcome, Refusal};
use holdfast_storage_node_shard::{AdminReply, AdminRequest};
use holdfast_testkit_random::Prng;
use holdfast_types::id::GroupId;

use crate::replacing::{cluster_of, create_ready_volume, holders, wait_for_catalogue};
use crate::snapshots::Writer;
use crate::world::{Cluster, node};

fn numbers_of_holders(cluster: &Cluster, group: GroupId) -> Vec<usize> {
    cluster.running().into_iter().filter(|number| holders(cluster, group).contains(&node(*number))).collect()
}

pub fn plan_loss(cluster: &mut Cluster, number: usize) -> Result<Vec<Command>, Refusal> {
    let catalogue = wait_for_catalogue(cluster, "any catalogue", |_| true);
    let disk = cluster.shards[number].superblock().disk;
    declare_lost(&catalogue, disk, Pair::without_disk(&catalogue, cluster.volume, disk).as_slice())
}

pub fn run_turns(cluster: &mut Cluster, mut turns: u64) {
    cluster.run_until("some turns", |_| {
        turns = turns.saturating_sub(1);
        turns == 0
    });
}

fn lose_one_of_two(seed: u64) {
    let mut random = Prng::new(seed);
    let mut cluster = cluster_of(4);
    let group = create_ready_volume(&mut cluster, 1, 2);
    let mut numbers = numbers_of_holders(&cluster, group);
    random.shuffle(&mut numbers);
    let [survivor, lost] = numbers[..] else { panic!("the volume has two replicas") };
    let mut writer = Writer::attach(&mut cluster, 1);
    // The follower does not know yet that the first write is committed, and the second one is under way.
    writer.write_and_wait(&mut cluster, 0, 1);
    let write = writer.write(&cluster, 1, 2);
    cluster.step(cluster.leader().unwrap(), vec![write]);
    run_turns(&mut cluster, random.below(4));
    cluster.stop(lost);

    for command in plan_loss(&mut cluster, lost).unwrap() {
        cluster.pass(Duration::from_secs(3));
        assert_eq!(cluster.leader(), None, "nothing goes on before the disk is lost for good");
        cluster.change(command);
    }
    run_turns(&mut cluster, random.below(40));
    if random.one_in(2) {
        cluster.stop(survivor);
        cluster.start(survivor);
    }
    cluster.run_until("the survivor leads", |cluster| cluster.leader() == Some(survivor));
    let mut writer = writer.reattach(&mut cluster, 2);
    let content = writer.read(&mut cluster, 2);
    assert_eq!(content[0], 1);
    writer.write_and_wait(&mut cluster, 2, 3);

    cluster.start(lost);
    wait_for_catalogue(&mut cluster, "the volume has two replicas again", |catalogue| {
        let members = &catalogue.volumes()[&group.volume].members;
        members.len() == 2 && members.iter().all(|entry| entry.member.node != node(lost))
    });
    cluster.restart();
    cluster.pass(Duration::from_secs(3));
    assert!(!cluster.shards[lost].leads(group));
    assert_eq!(writer.reattach(&mut cluster, 3).read(&mut cluster, 3), [1, content[1], 3]);
}

#[test]
fn the_survivor_keeps_every_acknowledged_write_over_crashes_and_the_return_of_the_lost_disk() {
    for seed in 0..12 {
        println!("seed {seed}");
        lose_one_of_two(seed);
    }
}

#[test]
fn a_leader_goes_on_alone_although_it_has_begun_to_remove_a_follower_whose_disk_has_failed() {
    let mut cluster = cluster_of(3);
    let group = create_ready_volume(&mut cluster, 1, 2);
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let leader = cluster.leader().unwrap();
    cluster.failing = numbers_of_holders(&cluster, group).into_iter().find(|number| *number != leader);
    let lost = cluster.failing.unwrap();
    let mut commands = plan_loss(&mut cluster, lost).unwrap();
    cluster.change(commands.remove(0));
    cluster.run_until("the removal waits for the follower", |cluster| cluster.shards[leader].leads_joint_change());
    cluster.change(commands.remove(0));
    cluster.pass(Duration::from_secs(5));
    assert_eq!(writer.reattach(&mut cluster, 2).read(&mut cluster, 1), [1]);
}

#[test]
fn of_two_declarations_that_were_planned_together_the_second_is_refused() {
    let mut cluster = cluster_of(4);
    let group = create_ready_volume(&mut cluster, 1, 2);
    let [first, second] = numbers_of_holders(&cluster, group)[..] else { panic!("the volume has two replicas") };
    cluster.stop(first);
    let mut plans = [first, second].map(|number| plan_loss(&mut cluster, number).unwrap());
    cluster.change(plans[0].remove(0));
    let answer = cluster.ask_leader(AdminRequest::Change(plans[1].remove(0)));
    assert_matches!(answer, AdminReply::Changed(Outcome::Refused(_)));
    assert!(plan_loss(&mut cluster, second).is_err());
    assert_eq!(plan_loss(&mut cluster, first).unwrap(), plans[0], "an interrupted declaration is completed");
}

#[test]
fn a_disk_with_the_only_replica_of_another_volume_is_not_declared_lost() {
    let mut cluster = cluster_of(3);
    cluster.preferred = vec!["node-0".into()];
    create_ready_volume(&mut cluster, 1, 1);
    create_ready_volume(&mut cluster, 2, 2);
    let refusal = plan_loss(&mut cluster, 0).unwrap_err().to_string();
    assert!(refusal.contains("volume v1") && !refusal.contains("volume v2"), "{refusal}");
}
