//! The holders and clients of a store, while calls are lost, late and doubled, holders are replaced and cut off, parts are full
//! or added, clocks jump, and ranges move all the time. Group snapshots from the middle of that are restored and checked too.

#![allow(clippy::unwrap_used, reason = "tests")]

mod answers;
mod catalogue;
mod churn;
mod formats;
mod history;
mod limits;
mod lists;
mod moves;
mod restores;
mod tables;
mod world;

use std::time::Duration;

use futures::future::join_all;
use holdfast_table_parts::Holders as _;
use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;
use tokio::time::{Instant, sleep};

use crate::churn::ChurnTable;
use crate::history::{Fate, Lists, Operation};
use crate::lists::ListTable;
use crate::tables::assert_at_rest;
use crate::world::{MILLISECOND, Map, QUOTA_BYTES, SECOND, World};

const FAULTS_FOR: Duration = Duration::from_secs(30);
/// Longer than any delay, and the cancellation of a transaction after it.
const REST: Duration = Duration::from_secs(20);
const LIST_CLIENTS: u64 = 5;
const PARTS_MAX: usize = 5;

fn run<T>(simulation: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(simulation)
}

async fn cause_faults(world: &World, mut random: Prng, end: Instant) {
    world.state().has_faults = true;
    while Instant::now() < end {
        sleep(random.duration(MILLISECOND, 600 * MILLISECOND)).await;
        let parts = world.parts().len();
        let part = random.index(parts);
        match random.below(100) {
            0 => world.state().volumes[part].unreachable_until = Instant::now() + 12 * SECOND,
            1..8 => world.state().volumes[part].unreachable_until = Instant::now() + SECOND,
            8..12 if parts < PARTS_MAX => world.add_volume(Map::new()).await,
            12..15 => world.state().volumes[part].room.quota_bytes = random.between(1, 10_000),
            15..20 => world.state().volumes[part].clock_offset_ms = -(random.below(20_000) as i64),
            20..25 => world.state().volumes[part].write_delay = 300 * MILLISECOND,
            25..50 => repair_volumes(world),
            _ => world.take_over(part).await,
        }
    }
    world.state().has_faults = false;
    repair_volumes(world);
    world.set_constant_moves(false).await;
}

fn repair_volumes(world: &World) {
    for volume in &mut world.state().volumes {
        volume.room.quota_bytes = QUOTA_BYTES;
        volume.clock_offset_ms = 0;
        volume.write_delay = Duration::ZERO;
    }
}

/// For a snapshot, what was acknowledged after it may be there or not.
fn history_until(history: Vec<Operation>, instant: Instant) -> Vec<Operation> {
    let forget = |operation: Operation| match operation.fate {
        Fate::Acknowledged(ended) if ended >= instant => {
            Operation { fate: Fate::Unknown, read_lists: Lists::new(), ..operation }
        }
        _ => operation,
    };
    history.into_iter().map(forget).collect()
}

/// Returns the number of acknowledged changes, and the moved bytes.
async fn simulate(seed: u64) -> (usize, u64) {
    let mut random = Prng::new(seed);
    let world = World::start(random.next_u64(), random.between(1, 3) as usize).await;
    let client = world.client();
    let lists = ListTable::create(&client, random.percent(50)).await;
    let churn = ChurnTable::create(&client).await;
    world.set_constant_moves(true).await;

    let end = Instant::now() + FAULTS_FOR;
    let snapshot_at = Instant::now() + random.duration(SECOND, FAULTS_FOR);
    let (snapshot, ..) = futures::join!(
        async {
            tokio::time::sleep_until(snapshot_at).await;
            world.snapshot()
        },
        join_all((0..LIST_CLIENTS).map(|number| lists.use_until(&world, random.split("lists", number), end))),
        churn.write_until(&world, random.split("writer", 0), end),
        churn.read_until(&world, random.split("reader", 0), end),
        cause_faults(&world, random.split("faults", 0), end),
    );
    sleep(REST).await;
    let history = lists.history.take();
    history::check(&history, &lists.final_lists(&client).await);
    churn.assert_expiry(&client).await;
    assert_at_rest(&world).await;
    let moved_bytes = world.reports().await.iter().map(|report| report.moved_bytes).sum();
    let changes =
        history.iter().filter(|it| matches!(it.fate, Fate::Acknowledged(_)) && !it.changed_items.is_empty()).count();
    world.stop();

    let restored = World::restore(random.next_u64(), snapshot).await;
    sleep(FAULTS_FOR + REST).await;
    history::check(&history_until(history, snapshot_at), &lists.final_lists(&restored.client()).await);
    churn.assert_expiry(&restored.client()).await;
    assert_at_rest(&restored).await;
    restored.stop();
    (changes, moved_bytes)
}

#[test]
fn requests_are_strictly_serializable_and_indexes_match_under_all_faults() {
    let mut total_changes = 0;
    let mut total_moved_bytes = 0;
    let seeds = for_each_seed(1..=6, |seed| {
        let (changes, moved_bytes) = run(simulate(seed));
        total_changes += changes as u64;
        total_moved_bytes += moved_bytes;
    });
    println!("{seeds} seeds, {total_changes} changes, {total_moved_bytes} bytes moved");
    assert!(seeds < 6 || total_changes > 50 * seeds && total_moved_bytes > 5000 * seeds);
}

#[test]
fn a_seed_gives_the_same_run_again() {
    assert_eq!(run(simulate(3)), run(simulate(3)));
}

#[cfg(debug_assertions)]
#[test]
fn the_planted_bugs_are_found() {
    use holdfast_table_engine::bugs as engine;
    use holdfast_table_parts::bugs as parts;
    for &bug in engine::ALL.iter().chain(parts::ALL) {
        // Random faults need many seeds for the first ones, or do not set volumes back.
        let test: fn() = match bug {
            engine::TABLES_OPENING_UNCHECKED => restores::messages_from_before_the_volumes_were_set_back_are_refused,
            engine::TABLES_CHANNELS_NOT_COMPARED => restores::parts_that_are_not_one_store_are_not_served,
            engine::TABLES_INHERITED_TRANSACTION_COMMITS => restores::a_cancelled_transaction_is_in_no_snapshot,
            engine::TABLES_REFUSAL_NOT_STORED => moves::a_late_copy_of_a_refused_write_fails_when_the_item_has_come,
            engine::TABLES_STEP_FORGETS_VERSION => moves::items_that_move_before_they_are_in_a_new_index_get_into_it,
            engine::TABLES_OUTDATED_OWNERS_LEARNT => moves::owners_from_before_a_step_do_not_hide_its_range,
            parts::TABLES_SENT_BEFORE_DURABLE => moves::a_step_that_a_crash_can_undo_does_not_reach_its_receiver,
            parts::TABLES_INDEX_ACTIVE_EARLY => catalogue::an_index_is_active_only_with_all_its_rows,
            _ => || (1..=20).for_each(|seed| _ = run(simulate(seed))),
        };
        holdfast_testkit_planted::must_find(bug, test);
    }
}
