//! What the conditions of a StorageCluster advise is carried out in the simulated world.

use std::assert_matches;

use holdfast_reasons::Reason;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::run;
use super::world::{World, WrongDisk};
use crate::cluster::bootstrap::Reported;
use crate::cluster::plan::{Action, plan};
use crate::cluster::projection;
use crate::cluster::status::status;
use crate::conditions::Conditions;

const PODS: [&str; 3] = ["main-main-0", "main-main-1", "main-main-2"];

fn world_with_volume() -> World {
    let mut world = World::new();
    run_all(&mut world, "run-until-idle; volume data; reconcile");
    world
}

#[track_caller]
fn run_all(world: &mut World, events: &str) {
    for event in events.split("; ") {
        let output = run(world, event);
        assert!(!["LOST", "still changing", "refused"].iter().any(|word| output.contains(word)), "{event}\n{output}");
    }
}

/// Those of the StorageCluster, and `Ready` of each StorageNode.
fn conditions(world: &mut World) -> Vec<Condition> {
    let plan = world.reconcile();
    let mut conditions = Conditions::default();
    status(&world.cluster, &world.seen, &plan.bootstrap, &plan.notes, &mut conditions);
    let nodes = world.seen.known().map(|known| projection::nodes(&world.cluster.layout, "uid", &world.seen, known));
    let of_nodes = nodes.into_iter().flatten().flat_map(|node| node.conditions.merge(&[], None, world.now));
    of_nodes.filter(|condition| condition.type_ == "Ready").chain(conditions.merge(&[], None, world.now)).collect()
}

/// A condition must have the reason, and its message or the reference must contain `step`. The test then takes that step.
#[track_caller]
fn advice_for(reason: Reason, world: &mut World, step: &str) {
    let conditions = conditions(world);
    let condition = conditions.iter().find(|condition| condition.reason == reason.code());
    let message = &condition.unwrap_or_else(|| panic!("{reason} must be among {conditions:#?}")).message;
    assert!(message.contains(step) || reason.meanings()[0].action.contains(step), "{message}");
}

#[track_caller]
fn assert_remedied(world: &mut World) {
    run_all(world, "run-until-idle");
    for condition in conditions(world) {
        assert_matches!(
            condition.reason.parse(),
            Ok(Reason::Ready | Reason::Available | Reason::Connected),
            "{condition:?}"
        );
    }
    assert_eq!(world.seen.known().unwrap().volumes.len(), 1);
}

#[test]
fn storage_nodes_that_do_not_run_are_started() {
    let world = &mut world_with_volume();
    run_all(world, "down main-main-0");
    advice_for(Reason::MembersMissing, world, "main-main-0 is not connected: it has no pod");
    advice_for(Reason::Disconnected, world, "check its pod");
    advice_for(Reason::NotWhole, world, "main-main-0 is not connected");
    world.seen.pods.remove("main-main-1");
    advice_for(Reason::NoLeader, world, "start the storage nodes");
    world.up();
    assert_remedied(world);
}

#[test]
fn half_of_the_storage_nodes_are_started_again() {
    let world = &mut world_with_volume();
    run_all(world, "ask 4; run-until-idle");
    for pod in ["main-main-2", "main-main-3"] {
        world.seen.pods.remove(pod);
    }
    run_all(world, "reconcile; hour; reconcile");
    advice_for(Reason::TooManyGone, world, "start them");
    world.run_kubernetes();
    assert_remedied(world);
}

#[test]
fn a_removed_storage_node_that_is_not_the_last_joins_again_with_an_empty_disk() {
    let world = &mut world_with_volume();
    run_all(world, "ask 4; run-until-idle");
    world.remove_by_hand("main-main-0");
    advice_for(Reason::MembersMissing, world, "once its disk is replaced or emptied");
    world.wipe("main-main-0");
    assert_remedied(world);
}

#[test]
fn a_process_with_a_removed_identifier_formats_no_disk() {
    let world = &mut world_with_volume();
    run_all(world, "ask 4; run-until-idle");
    let node_id = world.seen.node_ids["main-main-0"].to_string();
    world.remove_by_hand("main-main-0");
    world.reconcile();
    world.seen.reported.insert("main-main-0".to_owned(), Reported::Empty { node_id });
    let actions = plan(&world.cluster, &world.settings, &world.seen, world.now).actions;
    assert!(!actions.iter().any(|action| matches!(action, Action::Bootstrap(_))), "{actions:?}");
}

#[test]
fn pods_with_deleted_claims_are_deleted_one_by_one() {
    let world = &mut world_with_volume();
    PODS.iter().for_each(|pod| world.delete_claim(&format!("disk-{pod}")));
    for pod in PODS {
        advice_for(Reason::ClaimDeleted, world, "Delete these pods one by one");
        run_all(world, &format!("drain {pod}; run-until-idle"));
    }
    assert_remedied(world);
}

#[test]
fn needed_disks_are_given_back() {
    let world = &mut world_with_volume();
    run_all(
        world,
        "delete-claim disk-main-main-0; delete-claim disk-main-main-1; delete-cluster; reconcile; kubernetes",
    );
    advice_for(Reason::EmptyDisk, world, "restore its disk pv-1");
    run_all(world, "give-back main-main-0; reconcile; give-back main-main-1");
    assert_remedied(world);
}

#[test]
fn the_disks_of_a_former_installation_are_given_back() {
    let world = &mut world_with_volume();
    run_all(world, "delete-namespace; reconcile; reconcile");
    PODS.iter().for_each(|pod| world.delete_claim(&format!("disk-{pod}")));
    world.run_kubernetes();
    advice_for(Reason::FormerDisk, world, "restore the disk to its storage node");
    PODS.iter().for_each(|pod| world.give_back(pod));
    assert_remedied(world);
}

#[test]
fn a_storage_node_with_a_disk_that_was_given_up_starts_with_an_empty_one() {
    let world = &mut world_with_volume();
    run_all(world, "save-kubernetes; delete-claim disk-main-main-0; drain main-main-0; kubernetes; reconcile");
    run_all(world, "rebuild; restore-kubernetes");
    advice_for(Reason::DiskGivenUp, world, "start the storage node with an empty disk");
    world.seen.pods.remove("main-main-0");
    world.wipe("main-main-0");
    assert_remedied(world);
}

#[test]
fn a_storage_node_with_the_disk_of_another_gets_its_own_or_an_empty_one() {
    const STEP: &str = "its own disk back, or an empty one if that is lost";
    for is_lost in [false, true] {
        let world = &mut world_with_volume();
        let exchange_disk = |world: &mut World| {
            world.wrong_disks.clear();
            if is_lost {
                world.wipe(PODS[0]);
            }
            assert_remedied(world);
        };
        world.wrong_disks.insert(PODS[0].into(), WrongDisk::OfOtherCluster);
        advice_for(Reason::ForeignCluster, world, STEP);
        exchange_disk(world);

        world.wrong_disks.insert(PODS[0].into(), WrongDisk::Copy(PODS[1]));
        advice_for(Reason::SameIdentity, world, STEP);
        exchange_disk(world);

        world.wrong_disks.insert(PODS[0].into(), WrongDisk::OfOtherCluster);
        world.seen.record = None;
        advice_for(Reason::DifferentClusters, world, STEP);
        exchange_disk(world);
    }
}

#[test]
fn the_bootstrap_record_of_another_cluster_is_replaced_or_deleted() {
    let world = &mut world_with_volume();
    for (step, record) in [("restore the ConfigMap", world.seen.record.clone()), ("delete the present one", None)] {
        world.seen.record.as_mut().unwrap().cluster_id = "c2".into();
        advice_for(Reason::ForeignCluster, world, "Erase none of them. If these are the right disks");
        advice_for(Reason::ForeignCluster, world, step);
        world.seen.record = record;
        assert_remedied(world);
    }
}

#[test]
fn a_new_cluster_begins_when_a_disk_with_other_data_is_exchanged() {
    let world = &mut World::new();
    world.wrong_disks.insert(PODS[1].into(), WrongDisk::WithOtherData);
    run_all(world, "reconcile; kubernetes; reconcile; kubernetes");
    advice_for(Reason::DiskUnusable, world, "the storage node that the message names an empty disk");
    advice_for(Reason::DiskUnusable, world, PODS[1]);
    world.wrong_disks.clear();
    run_all(world, "run-until-idle; volume data");
    assert_remedied(world);
}
