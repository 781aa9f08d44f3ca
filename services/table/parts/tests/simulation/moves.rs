//! Moves at chosen moments, and those of the planner.

use holdfast_table_engine::moves::MoveStep;
use holdfast_table_engine::ranges::{ListRanges, Ranges};
use holdfast_table_engine::{AnyCall, Table};
use holdfast_table_language::Value;
use holdfast_table_parts::Holders as _;
use tokio::time::{Instant, sleep};

use crate::run;
use crate::tables::{
    SERVER, all_ids, assert_at_rest, create, delete, global_index, key, local_index, number, put, put_long, update,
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
        client.transact(SERVER, writes.into(), None).await.unwrap_err();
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
            for id in 0..3000 {
                client.write(SERVER, &table, put_long(id, 5000)).await.unwrap();
            }
            for _ in former_parts..parts {
                world.add_volume(Map::new()).await;
            }
            sleep(150 * SECOND).await;
            let used_bytes: Vec<_> = world.reports().await.iter().map(|report| report.used_bytes).collect();
            assert!(used_bytes.iter().max().unwrap() * 5 <= used_bytes.iter().min().unwrap() * 6, "{used_bytes:?}");
            assert_eq!(client.sizes(&table).await.iter().map(|size| size.items).collect::<Vec<_>>(), [3000; 2]);
            assert_eq!(all_ids(&client, &table, Some(0)).await, Vec::from_iter(0..3000));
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
