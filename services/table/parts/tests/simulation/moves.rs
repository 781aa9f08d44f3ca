//! Moves at chosen moments, and those of the planner.

use futures::future::join_all;
use holdfast_table_engine::moves::MoveStep;
use holdfast_table_engine::owners::{LearnOwners, ListRanges};
use holdfast_table_engine::ranges::Ranges;
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{AnyCall, Table};
use holdfast_table_language::Value;
use holdfast_table_parts::Holders as _;
use tokio::time::{Instant, sleep, timeout};

use crate::run;
use crate::tables::{
    SERVER, all_ids, assert_at_rest, create, delete, global_index, key, local_index, number, put, put_long,
    set_indexes, update,
};
use crate::world::{MILLISECOND, Map, SECOND, World};

/// Of an item that begins on this part.
pub fn id_on(table: &Table, part: u8) -> u64 {
    let ranges = Ranges::initial(table.owned_space(None));
    (0..1000).find(|id| ranges.at(&table.position(None, &key(*id)).unwrap()).owner == part).unwrap()
}

pub async fn give_all(world: &World, table: &Table, index: Option<usize>, source: u8, receiver: u8) {
    let step = MoveStep { target: table.target(index), receiver, from: None, weight_max: u64::MAX };
    while world.ask(source, step.clone()).await.unwrap().is_some() {}
}

#[test]
fn a_crash_of_either_side_at_any_moment_of_a_step_neither_hides_nor_revives_items() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", vec![local_index()]).await;
        for id in 0..100 {
            client.write(SERVER, &table, put_long(id, 1)).await.unwrap();
        }
        for round in 0..80 {
            let source = (round % 2) as u8;
            give_all(&world, &table, None, source, 1 - source).await;
            sleep(MILLISECOND * (round as u32 / 4)).await;
            world.take_over(round as usize / 2 % 2).await;
            client.write(SERVER, &table, delete(round)).await.unwrap();
            assert_eq!(all_ids(&client, &table, None).await, Vec::from_iter(round + 1..100));
        }
        sleep(SECOND).await;
        assert_at_rest(&world).await;
    });
}

#[test]
fn an_addition_whose_answer_is_lost_before_a_move_counts_once() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let id = id_on(&table, 0);
        world.state().loses = |_, call| matches!(call, AnyCall::WriteItem(_));
        let faults = async {
            sleep(SECOND).await;
            let (part, request) = world.state().lost_calls.remove(0);
            world.serve_now(part, request).await.unwrap();
            give_all(&world, &table, None, 0, 1).await;
            world.state().loses = |_, _| false;
        };
        let (written, ()) =
            futures::join!(client.write(SERVER, &table, update(id, "ADD n :n", &[(":n", number(1))])), faults);
        written.unwrap();
        assert_eq!(client.get(SERVER, &table, &key(id)).await.unwrap().unwrap()["n"], number(1));
    });
}

#[test]
pub fn a_late_copy_of_a_refused_write_fails_when_the_item_has_come() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let id = id_on(&table, 0);
        give_all(&world, &table, None, 0, 1).await;
        world.state().loses = |_, call| matches!(call, AnyCall::WriteItem(_));
        let faults = async {
            sleep(SECOND).await;
            world.state().loses = |_, _| false;
        };
        let addition = update(id, "ADD n :n", &[(":n", number(1))]);
        futures::join!(client.write(SERVER, &table, addition), faults).0.unwrap();
        give_all(&world, &table, None, 1, 0).await;
        sleep(SECOND).await;
        let (part, request) = world.state().lost_calls.remove(0);
        world.call(part, request).await.unwrap();
        assert_eq!(client.get(SERVER, &table, &key(id)).await.unwrap().unwrap()["n"], number(1));
    });
}

#[test]
pub fn a_step_that_a_crash_can_undo_does_not_reach_its_receiver() {
    run(async {
        let world = World::start(1, 2).await;
        let table = create(&world.client(), "a", Vec::new()).await;
        sleep(SECOND).await;
        world.state().volumes[0].write_delay = 10 * SECOND;
        timeout(SECOND, give_all(&world, &table, None, 0, 1)).await.unwrap_err();
        let after_crash = World::restore(2, world.snapshot()).await;
        sleep(SECOND).await;
        assert_at_rest(&after_crash).await;
    });
}

#[test]
pub fn items_that_move_before_they_are_in_a_new_index_get_into_it() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        for id in 0..30 {
            client.write(SERVER, &table, put_long(id, 1)).await.unwrap();
        }
        // A new holder has just taken its steps, and takes the next ones in a second.
        world.take_over(1).await;
        let table = set_indexes(&client, "a", vec![global_index("g")]).await.unwrap();
        give_all(&world, &table, None, 1, 0).await;
        sleep(5 * SECOND).await;
        assert_eq!(client.sizes(&table).await[1].items, 30);
        assert_at_rest(&world).await;
    });
}

#[test]
pub fn owners_from_before_a_step_do_not_hide_its_range() {
    run(async {
        let world = World::start(1, 3).await;
        let table = create(&world.client(), "a", Vec::new()).await;
        sleep(SECOND).await;
        let target = table.target(None);
        let report = world.ask(1, GetReport).await.unwrap();
        let ranges = world.ask(0, ListRanges(target)).await.unwrap();
        for source in [0, 1] {
            give_all(&world, &table, None, source, source + 1).await;
            sleep(SECOND).await;
        }
        let _ = world.ask(1, LearnOwners { target, opening: report.opening, steps: report.steps, ranges }).await;
        assert_eq!(world.client().get(SERVER, &table, &key(id_on(&table, 0))).await, Ok(None));
    });
}

#[test]
fn a_transaction_follows_its_locked_item_and_its_late_messages_change_nothing() {
    run(async {
        let world = World::start(1, 3).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        sleep(SECOND).await;
        let ids = [0, 1, 2].map(|part| id_on(&table, part));
        let writes = ids.map(|id| (table.clone(), update(id, "ADD n :n", &[(":n", number(1))])));
        world.state().loses = |part, call| part == 2 && matches!(call, AnyCall::Deliver(_));
        let faults = async {
            sleep(SECOND).await;
            assert_eq!(world.reports().await[1].locks, 1);
            give_all(&world, &table, None, 1, 0).await;
            world.state().loses = |_, _| false;
        };
        futures::join!(client.transact(SERVER, writes.into(), None), faults).0.unwrap();
        sleep(SECOND).await;
        let (part, prepare) = world.state().lost_calls.remove(0);
        world.call(part, prepare).await.unwrap();
        for id in ids {
            assert_eq!(client.get(SERVER, &table, &key(id)).await.unwrap().unwrap()["n"], number(1));
        }
        assert_at_rest(&world).await;
    });
}

#[test]
fn a_silent_part_keeps_the_items_of_others_locked_only_for_seconds() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        world.state().volumes[1].unreachable_until = Instant::now() + 1000 * SECOND;
        let writes = [0, 1].map(|part| (table.clone(), put_long(id_on(&table, part), 1)));
        let transactions = join_all((0..300).map(|_| client.transact(SERVER, writes.to_vec(), None)));
        let other_write = async {
            sleep(SECOND).await;
            timeout(SECOND, client.write(SERVER, &table, put_long(id_on(&table, 0) + 1, 1))).await.unwrap().unwrap();
            sleep(6 * SECOND).await;
            assert_eq!(world.ask(0, GetReport).await.unwrap().locks, 0);
        };
        assert!(futures::join!(transactions, other_write).0.iter().all(Result::is_err));
        assert_eq!(client.get(SERVER, &table, &key(id_on(&table, 0))).await, Ok(None));
    });
}

#[test]
fn new_parts_get_equal_shares_in_few_ranges_and_no_item_is_counted_twice() {
    for (former_parts, parts) in [(1, 8), (3, 5), (2, 32)] {
        run(async {
            let world = World::start(1, former_parts).await;
            let client = world.client();
            let table = create(&client, "a", vec![global_index("g")]).await;
            for id in 0..1500 {
                client.write(SERVER, &table, put_long(id, 10_000)).await.unwrap();
            }
            for _ in former_parts..parts {
                world.add_volume(Map::new()).await;
            }
            sleep(150 * SECOND).await;
            let used_bytes: Vec<_> = world.reports().await.iter().map(|report| report.used_bytes).collect();
            assert!(used_bytes.iter().max().unwrap() * 5 <= used_bytes.iter().min().unwrap() * 6, "{used_bytes:?}");
            assert_eq!(client.sizes(&table).await.iter().map(|size| size.items).collect::<Vec<_>>(), [1500; 2]);
            assert_eq!(all_ids(&client, &table, Some(0)).await, Vec::from_iter(0..1500));
            for part in world.parts() {
                assert!(world.ask(part, ListRanges(table.target(None))).await.unwrap().len() <= 8);
            }
            assert_at_rest(&world).await;
        });
    }
}

#[test]
fn one_large_partition_is_split_unless_it_has_a_local_index() {
    for has_local_index in [false, true] {
        run(async {
            let world = World::start(1, 2).await;
            let client = world.client();
            let table = create(&client, "a", Vec::from_iter(has_local_index.then(local_index))).await;
            let attributes = [("p", number(0)), ("g", number(0)), ("v", Value::String("x".repeat(100_000)))];
            for id in 0..100 {
                client.write(SERVER, &table, put(id, &attributes)).await.unwrap();
            }
            sleep(30 * SECOND).await;
            let least_bytes = world.reports().await.iter().map(|report| report.used_bytes).min().unwrap();
            assert_eq!(least_bytes / 1_000_000 >= 4, !has_local_index, "{least_bytes}");
            assert_eq!(all_ids(&client, &table, has_local_index.then_some(0)).await, Vec::from_iter(0..100));
            assert_at_rest(&world).await;
        });
    }
}
