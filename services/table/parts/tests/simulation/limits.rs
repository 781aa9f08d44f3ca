//! Full parts, long outboxes, and the limits of a store at their values.

use std::assert_matches;

use futures::future::join_all;
use holdfast_table_engine::catalogue::TABLES_MAX;
use holdfast_table_engine::tokens::TOKEN_TABLE;
use holdfast_table_engine::{AnyCall, Change, Error, Table, Write};
use holdfast_table_language::Definition;
use holdfast_table_parts::{Client, Freshness};
use tokio::time::sleep;

use crate::moves::{give_all, id_on};
use crate::run;
use crate::tables::{
    SERVER, all_ids, assert_at_rest, create, definition, delete, enable_expiry, global_index, key, local_index, number,
    put, put_long, set_indexes,
};
use crate::world::{Map, QUOTA_BYTES, SECOND, World};

/// Returns the number of items, and the refusal of the next one.
async fn fill(client: &Client, table: &Table) -> (u64, Error) {
    for id in 0..1000 {
        if let Err(error) = client.write(SERVER, table, put_long(id, 100_000)).await {
            return (id, error);
        }
    }
    panic!("nothing is refused");
}

/// All items lie on part 0, and all rows of the index on part 1.
async fn separate_index(world: &World) -> std::sync::Arc<Table> {
    let table = create(&world.client(), "a", vec![global_index("g")]).await;
    sleep(SECOND).await;
    give_all(world, &table, None, 1, 0).await;
    give_all(world, &table, Some(0), 0, 1).await;
    sleep(SECOND).await;
    table
}

#[test]
fn a_full_part_reads_and_deletes_and_then_takes_items_again() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", vec![global_index("g")]).await;
        world.state().volumes[0].room.quota_bytes = 4_000_000;
        assert_matches!(fill(&client, &table).await, (20, Error::Full(_)));
        assert_matches!(
            client.transact(SERVER, vec![(table.clone(), put_long(99, 1))], None).await,
            Err(Error::Full(_))
        );
        client.transact(SERVER, vec![(table.clone(), Write::new(key(0), Change::Get))], None).await.unwrap();
        client.write(SERVER, &table, put_long(0, 99_999)).await.unwrap();
        enable_expiry(&client, "a").await.unwrap();
        client.transact(SERVER, vec![(table.clone(), delete(0))], Some("token")).await.unwrap();
        client.write(SERVER, &table, put_long(99, 1)).await.unwrap();

        world.state().volumes[0].room.quota_bytes = 1;
        world.state().volumes[0].room.are_disks_full = true;
        world.client().write(SERVER, &table, delete(1)).await.unwrap();
        client.delete_table(SERVER, "a").await.unwrap();
    });
}

#[test]
fn expiry_that_is_enabled_in_a_full_part_leaves_it_the_space_for_updates() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        world.state().volumes[0].room.quota_bytes = 40_000;
        let item = |id| put(id, &[("e", number(4_000_000_000))]);
        let mut count = 0;
        while client.write(SERVER, &table, item(count)).await.is_ok() {
            count += 1;
        }
        let table = enable_expiry(&client, "a").await.unwrap();
        sleep(60 * SECOND).await;
        client.write(SERVER, &table, item(0)).await.unwrap();
    });
}

#[test]
fn a_part_whose_index_is_full_stops_the_writes_that_would_add_to_it() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = separate_index(&world).await;
        world.state().loses = |_, call| matches!(call, AnyCall::MoveStep(_));
        world.state().volumes[1].room.quota_bytes = 2_000_000;
        let (items, error) = fill(&client, &table).await;
        assert!(
            (20..30).contains(&items) && error.to_string().contains("part 1 of the table store is full"),
            "{error}"
        );
        client.write(SERVER, &table, delete(0)).await.unwrap();
        world.state().volumes[1].room.quota_bytes = QUOTA_BYTES;
        sleep(SECOND).await;
        client.write(SERVER, &table, put_long(99, 1)).await.unwrap();
    });
}

#[test]
fn a_new_index_with_one_key_fills_no_part_while_the_others_have_room() {
    run(async {
        let world = World::start(1, 8).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        world.state().volumes.iter_mut().for_each(|volume| volume.room.quota_bytes = 16 << 20);
        for id in 0..300 {
            let mut write = put_long(id, 100_000);
            write.item.insert("g".into(), number(0));
            client.write(SERVER, &table, write).await.unwrap();
        }
        set_indexes(&client, "a", vec![global_index("g")]).await.unwrap();
        let began = tokio::time::Instant::now();
        while !client.table(SERVER, "a", Freshness::Latest).await.unwrap().is_index_active(0) {
            assert!(began.elapsed() < 600 * SECOND, "the index does not become active");
            assert!(client.status().await.unwrap().parts.iter().flatten().all(|report| !report.is_full));
            sleep(SECOND / 50).await;
        }
    });
}

#[test]
fn an_outbox_of_8_mib_throttles_its_writers_until_it_is_delivered() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = separate_index(&world).await;
        world.state().loses = |_, call| matches!(call, AnyCall::Deliver(_) | AnyCall::MoveStep(_));
        let (items, error) = fill(&client, &table).await;
        assert!(items == 84 && matches!(error, Error::Throttled(_)), "{items}: {error}");
        world.state().loses = |_, _| false;
        client.write(SERVER, &table, put_long(84, 1)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(all_ids(&client, &table, Some(0)).await, Vec::from_iter(0..85));
    });
}

#[test]
fn a_transaction_of_4_mb_reaches_twenty_global_indexes() {
    for parts in [1, 2] {
        run(async {
            let world = World::start(1, parts).await;
            let client = world.client();
            let table = create(&client, "a", (0..20).map(|name| global_index(&name.to_string())).collect()).await;
            let writes = |count| (0..count).map(|id| (table.clone(), put_long(id, 409_000))).collect();
            assert_matches!(client.transact(SERVER, writes(11), None).await, Err(Error::Invalid(_)));
            client.transact(SERVER, writes(10), None).await.unwrap();
            sleep(60 * SECOND).await;
            assert_eq!(all_ids(&client, &table, Some(19)).await, Vec::from_iter(0..10));
            assert_at_rest(&world).await;
        });
    }
}

#[test]
fn transactions_that_are_prepared_together_do_not_overrun_the_quota_with_their_indexes() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", (0..20).map(|name| global_index(&name.to_string())).collect()).await;
        world.state().volumes.iter_mut().for_each(|volume| volume.room.quota_bytes = 8 << 20);
        let writes = |first: u64| (first..first + 10).map(|id| (table.clone(), put_long(3 * id, 20_000))).collect();
        let results = join_all((0..30).map(|number| client.transact(SERVER, writes(10 * number), None))).await;
        let commits = results.iter().flatten().count();
        assert!((2..=8).contains(&commits), "{commits} commits of 4 MB each");
    });
}

#[test]
fn the_answers_to_a_busy_gateway_do_not_stay_in_the_part() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let used_bytes = async || world.reports().await[0].used_bytes;
        client.write(SERVER, &table, put_long(1, 100_000)).await.unwrap();
        let get = || vec![(table.clone(), Write::new(key(1), Change::Get))];
        assert!(join_all((0..20).map(|_| client.transact(SERVER, get(), None))).await.iter().all(Result::is_ok));
        assert!(used_bytes().await < 110_000);
        join_all((0..20).map(|_| client.write(SERVER, &table, Write { returns_old: true, ..put_long(1, 100_000) })))
            .await;
        for _ in 0..15 {
            client.write(SERVER, &table, delete(2)).await.unwrap();
            sleep(10 * SECOND).await;
        }
        assert!(used_bytes().await < 110_000);
    });
}

#[test]
fn an_index_with_one_key_spreads_while_it_is_filled() {
    run(async {
        let world = World::start(1, 4).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        world.state().volumes.iter_mut().for_each(|volume| volume.room.quota_bytes = 20 << 20);
        for id in 0..500 {
            let mut write = put_long(id, 50_000);
            write.item.insert("g".into(), number(0));
            client.write(SERVER, &table, write).await.unwrap();
        }
        set_indexes(&client, "a", vec![global_index("g")]).await.unwrap();
        sleep(60 * SECOND).await;
        let table = client.table(SERVER, "a", Freshness::Latest).await.unwrap();
        assert_eq!(all_ids(&client, &table, Some(0)).await.len(), 500);
    });
}

#[test]
fn a_new_part_gets_a_thousand_tables_with_their_tags() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let with_tags =
            |name: u64| Definition { notes: "x".repeat(25_000), ..definition(&name.to_string(), Vec::new()) };
        for name in 0..TABLES_MAX {
            client.create_table(SERVER, with_tags(name)).await.unwrap();
        }
        assert_matches!(client.create_table(SERVER, with_tags(TABLES_MAX)).await, Err(Error::LimitExceeded(_)));
        world.add_volume(Map::new()).await;
        sleep(5 * SECOND).await;
        assert_eq!(world.reports().await[1].catalogue.tables, TABLES_MAX);
        client.delete_table(SERVER, "0").await.unwrap();
        client.create_table(SERVER, with_tags(TABLES_MAX)).await.unwrap();
    });
}

#[test]
fn a_token_counts_for_ten_minutes_and_all_space_comes_back() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", vec![global_index("g"), local_index()]).await;
        // As after the restore of an old backup, the date lags by a month.
        world.state().volumes.iter_mut().for_each(|volume| volume.clock_offset_ms = 30 * 86_400_000);
        let transact = async |bytes| {
            let writes = (0..100).map(|id| (table.clone(), put_long(id, bytes))).collect();
            client.transact(SERVER, writes, Some("token")).await.map(drop)
        };
        assert_eq!(transact(1).await, Ok(()));
        sleep(599 * SECOND).await;
        assert_eq!(transact(30_000).await, Err(Error::TokenMismatch));
        sleep(4 * SECOND).await;
        assert_eq!(transact(30_000).await, Ok(()));
        client.delete_table(SERVER, "a").await.unwrap();
        sleep(605 * SECOND).await;
        for (report, rows) in world.reports().await.iter().zip(world.snapshot()) {
            // The first row is the state, which does not count itself.
            let row_bytes: usize = rows.iter().skip(1).map(|(key, value)| key.len() + value.len()).sum();
            assert!(
                report.used_bytes == row_bytes as u64 && rows.len() <= 8 && report.locks == 0,
                "{report:?} {rows:?}"
            );
        }
    });
}

#[test]
fn a_token_still_counts_in_a_part_with_a_later_date() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        world.add_volume(Map::new()).await;
        world.state().volumes.iter_mut().for_each(|volume| volume.clock_offset_ms = 86_400_000);
        // It is still empty, so its date begins at the new time.
        world.take_over(1).await;
        sleep(5 * SECOND).await;
        let transact = async || client.transact(SERVER, vec![(table.clone(), put_long(1, 1))], Some("token")).await;
        transact().await.unwrap();
        client.write(SERVER, &table, delete(1)).await.unwrap();
        let tokens = client.table(SERVER, TOKEN_TABLE, Freshness::Latest).await.unwrap();
        give_all(&world, &tokens, None, 0, 1).await;
        sleep(2 * SECOND).await;
        transact().await.unwrap();
        assert_eq!(client.get(SERVER, &table, &key(1)).await, Ok(None));
    });
}

#[test]
fn an_overfull_part_coordinates_reads_deletions_and_repetitions() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let transact = async |write, token| client.transact(SERVER, vec![(table.clone(), write)], token).await;
        transact(put_long(1, 1), Some("token")).await.unwrap();
        world.state().volumes[0].room.quota_bytes = 1;
        transact(put_long(1, 1), Some("token")).await.unwrap();
        transact(Write::new(key(1), Change::Get), None).await.unwrap();
        transact(delete(1), None).await.unwrap();
        assert_matches!(transact(put_long(2, 1), None).await, Err(Error::Full(_)));
    });
}

#[test]
fn an_overfull_part_has_a_limited_space_for_the_tokens_of_deletions() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        for id in 0..3 {
            client.write(SERVER, &table, put_long(id, 100_000)).await.unwrap();
        }
        world.state().volumes[0].room.quota_bytes = 8000;
        let transact =
            async |write, token: &str| client.transact(SERVER, vec![(table.clone(), write)], Some(token)).await;
        transact(delete(0), "first").await.unwrap();
        let mut refusals = Vec::new();
        for number in 0..30 {
            refusals.extend(transact(delete(0), &format!("token {number}")).await.err());
        }
        assert_matches!(refusals[..], [Error::Full(_), ..], "{refusals:?}");
        sleep(700 * SECOND).await;
        transact(delete(1), "after the others have expired").await.unwrap();
    });
}

#[test]
fn the_locks_of_a_deleted_table_go_before_its_rows() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let other = create(&client, "b", Vec::new()).await;
        sleep(SECOND).await;
        give_all(&world, &table, None, 0, 1).await;
        world.state().loses = |_, call| matches!(call, AnyCall::MoveStep(_));
        for id in 0..400 {
            client.write(SERVER, &table, put_long(id, 100_000)).await.unwrap();
        }
        world.state().loses =
            |part, call| matches!(call, AnyCall::MoveStep(_)) || part == 0 && matches!(call, AnyCall::Deliver(_));
        let writes = vec![(other.clone(), put_long(id_on(&other, 0), 1)), (table.clone(), put_long(0, 1))];
        let deletion = async {
            sleep(SECOND).await;
            assert_eq!(world.reports().await[1].locks, 1);
            world.state().volumes[1].write_delay = SECOND;
            client.delete_table(SERVER, "a").await.unwrap();
            sleep(8 * SECOND).await;
            assert_eq!(world.reports().await[1].locks, 0);
        };
        let _ = tokio::join!(client.transact(SERVER, writes, None), deletion);
    });
}
