//! Hosts with the real client, and the real server over a model of ext4, while connections break, agents are killed, and the
//! server is killed or loses power at any step. `HOLDFAST_SEEDS` selects other seeds.

#![allow(clippy::unwrap_used, reason = "tests")]

mod admissions;
mod host;
mod kernel;
mod leases;
mod model;
mod programs;
mod sessions;
mod shortage;
mod world;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::programs::ROUNDS;
use crate::world::World;

const HOSTS: usize = 3;

/// Each program checks its own results; what they have done together is checked at the end.
fn simulate(seed: u64) {
    let mut world = World::new(seed, HOSTS);
    let holds_name = Rc::new(Cell::new(false));
    for host in 0..HOSTS {
        world.spawn(host, programs::append_lines);
        world.spawn(host, programs::append_lines);
        world.spawn(host, programs::replace_files);
        world.spawn(host, programs::use_deleted_files);
        world.spawn(host, programs::count_under_lock);
        world.spawn(host, programs::count_under_lock);
        let holds_name = Rc::clone(&holds_name);
        world.spawn(host, move |process| programs::lock_by_name(process, holds_name));
    }
    world.tick = Duration::from_micros([200, 1000, 4000][seed as usize % 3]);
    world.mixes_versions = seed.is_multiple_of(4);
    if !world.mixes_versions {
        let size_bytes = Rc::new(Cell::new(0));
        for host in 1..HOSTS {
            world.spawn(host, |process| programs::watch(process, Rc::clone(&size_bytes)));
        }
        world.spawn(0, |process| programs::publish(process, size_bytes));
    }
    world.has_faults = true;
    world.finish();
    world.has_faults = false;
    world.cut_power();
    world.spawn(0, |process| programs::check_totals(process, 2 * HOSTS * ROUNDS));
    world.finish();
    world.pass_seconds(4);
    assert_eq!(world.model.0.borrow().hidden_links(), 0);
}

#[test]
fn every_change_takes_effect_once_and_no_closed_file_is_lost() {
    holdfast_testkit_seeds::for_each_seed(1..=100, simulate);
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    use holdfast_share_core::bugs;
    use holdfast_testkit_planted::must_find;
    for bug in [
        bugs::SHARE_ANSWERS_BEFORE_COMMIT,
        bugs::SHARE_CHANGE_NOT_NOTED,
        bugs::SHARE_APPEND_NOT_CUT_BACK,
        bugs::SHARE_RECALL_NOT_AWAITED,
        bugs::SHARE_QUERY_PASSES_COMMIT,
    ] {
        must_find(bug, || (1..=50).for_each(simulate));
    }
    must_find(
        bugs::SHARE_OUTDATED_LEASE_GRANTED,
        leases::a_file_that_another_host_removes_in_the_batch_of_its_creation_is_not_leased,
    );
}
