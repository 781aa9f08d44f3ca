//! Runs the production code of the operator and the CSI controller in a simulated Kubernetes with nodes, a storage
//! cluster and a backup store. Claims, pods and backups are created and deleted, nodes are lost and replaced, Kubernetes is
//! restored from a backup, the operator dies at any point, and requests fail before or after they took effect.

mod backups;
mod controllers;
mod remedies;
mod services;

use std::fmt::Write as _;

use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::kubernetes::{Kubernetes, WORKERS};

use self::backups::Backups;
use self::controllers::{Controllers, World};
use crate::bugs;

const SEEDS: u64 = 20;
const EVENTS: usize = 40;
/// More rounds than the longest sequence of steps needs to reach the desired state.
const ROUNDS_MAX: usize = 60;

async fn happen(world: &mut World, backups: &mut Backups, dice: &mut Dice) -> String {
    let claim = ["a", "b"][dice.below(2) as usize];
    let kube_node = WORKERS[dice.below(3) as usize];
    match dice.below(32) {
        0..=3 => {
            world.create_claim(claim, kube_node);
            format!("claim {claim}, its pod on {kube_node}")
        }
        4..=6 => {
            world.run_pod(claim, Some(kube_node));
            format!("pod of {claim} on {kube_node}")
        }
        7 => {
            world.run_pod(claim, None);
            format!("pod of {claim} deleted")
        }
        8 => {
            world.delete_claim(claim);
            format!("claim {claim} deleted")
        }
        9 => {
            world.lose_node(kube_node);
            format!("{kube_node} lost")
        }
        10 | 11 => {
            world.replace_node(kube_node);
            format!("{kube_node} replaced")
        }
        12 => {
            world.save();
            backups.save();
            "Kubernetes saved".to_owned()
        }
        13 => {
            world.restore();
            backups.restore();
            "Kubernetes restored".to_owned()
        }
        14 => {
            world.delete_object(claim);
            format!("the Volume of {claim} deleted")
        }
        15 => {
            world.storage.set_silent(true);
            "storage unreachable".to_owned()
        }
        16 => {
            world.storage.set_silent(false);
            "storage reachable".to_owned()
        }
        17 => {
            world.set_faults(Some(dice.below(1 << 32)));
            "calls fail".to_owned()
        }
        18 => {
            world.is_operator_down = !world.is_operator_down;
            format!("operator away: {}", world.is_operator_down)
        }
        19 => {
            world.grow(claim);
            format!("claim {claim} grows")
        }
        20 => {
            world.restore_without_statuses();
            backups.restore();
            "Kubernetes restored without statuses".to_owned()
        }
        21 => {
            world.set_faults(None);
            "calls succeed".to_owned()
        }
        22 | 23 => {
            let waits = dice.below(40);
            world.change_leader(waits).await;
            format!("the operator dies after {waits} answers")
        }
        _ => backups.happen(world, claim, dice),
    }
}

/// Timers fire when nothing else can run, so the speed of the host does not change what a seed does.
fn with_simulated_clock<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(work)
}

/// Returns what happened, and the state at the end.
async fn simulate(seed: u64) -> String {
    let mut world = Kubernetes::start();
    let mut dice = Dice(seed);
    let mut log = String::new();
    let mut backups = Backups::start(&mut world, dice.below(3) == 0).await;
    for _ in 0..EVENTS {
        writeln!(log, "{}", happen(&mut world, &mut backups, &mut dice).await).unwrap();
        for _ in 0..dice.below(4) {
            writeln!(log, "  controllers run, refused: {:?}", world.run().await).unwrap();
            if let Some(violation) = world.violation().or_else(|| backups.violation(&world)) {
                panic!("seed {seed}: {violation}\n{log}{}", world.describe());
            }
        }
    }
    world.set_faults(None);
    world.storage.set_silent(false);
    world.is_operator_down = false;
    world.mover.restart(true);
    let calm_since_ms = world.storage.unix_ms();
    for round in 0..ROUNDS_MAX {
        world.storage.pass_hours(u64::from(round % 15 == 0));
        writeln!(log, "  controllers run, refused: {:?}", world.run().await).unwrap();
        let wrong = world.violation().or_else(|| backups.violation(&world));
        if wrong.is_some() || world.incomplete().or_else(|| backups.incomplete(&world, calm_since_ms)).is_none() {
            assert_eq!(wrong, None, "seed {seed}:\n{log}{}", world.describe());
            return log + &world.describe();
        }
    }
    let incomplete = world.incomplete().or_else(|| backups.incomplete(&world, calm_since_ms));
    panic!("seed {seed}: {}\n{log}{}", incomplete.unwrap(), world.describe());
}

/// No data that a claim needs is lost, no two nodes write to a volume, no pod loses its volume, no backup is deleted early
/// or exchanged for another, and in the end all objects are in their desired state and all claims are backed up.
#[test]
fn events_in_any_order_keep_every_claims_data_and_attach_it_once() {
    events();
}

fn events() {
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, |seed| drop(with_simulated_clock(simulate(seed))));
}

#[test]
fn a_backup_does_not_wait_for_ever_for_a_claim_whose_volume_is_gone() {
    with_simulated_clock(simulate(1069));
}

#[test]
fn a_seed_has_the_same_history_each_time() {
    holdfast_testkit_seeds::for_each_seed(1..=3, |seed| {
        let [first, second] = [(); 2].map(|()| with_simulated_clock(simulate(seed)));
        assert_eq!(first.lines().zip(second.lines()).find(|(first, second)| first != second), None);
    });
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    for bug in
        [bugs::NEEDED_VOLUME_DELETED, holdfast_csi_driver::bugs::FORGOTTEN_ATTACHMENT_STAYS, bugs::FACT_ONLY_IN_STATUS]
    {
        holdfast_testkit_planted::must_find(bug, events);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_without_its_status_gets_no_empty_volume_and_a_copy_does_not_get_the_original() {
    let mut world: Kubernetes<Controllers> = Kubernetes::start();
    world.create_claim("a", WORKERS[0]);
    for _ in 0..10 {
        world.run().await;
    }
    let mut copy = world.api.list("volumes").remove(0);
    copy.as_object_mut().unwrap().remove("status");
    (copy["metadata"]["name"], copy["metadata"]["uid"]) = ("restored".into(), "other".into());
    world.api.put("volumes", copy);
    world.run().await;
    let status = world.api.get("volumes", "restored").unwrap()["status"].clone();
    assert!(status.to_string().contains("VolumeLost"), "{status}");
}

#[test]
fn a_claim_that_is_not_bound_yet_after_a_restore_keeps_its_old_backups() {
    let test = || with_simulated_clock(backups::with_unbound_claim());
    test();
    #[cfg(debug_assertions)]
    holdfast_testkit_planted::must_find(bugs::UNBOUND_CLAIM_IS_FORMER, test);
}
