//! The space of stored answers, and the errors of requests that give up.

use std::assert_matches;

use futures::future::try_join_all;
use holdfast_table_engine::{AnyCall, Error, Write};
use tokio::time::sleep;

use crate::moves::id_on;
use crate::run;
use crate::tables::{SCAN, SERVER, create, key, number, number_of, put_long, read_pages, update};
use crate::world::{MILLISECOND, SECOND, World};

#[test]
fn answers_with_long_items_do_not_fill_a_part() {
    const ITEM_BYTES: usize = 100_000;
    const WRITERS: u64 = 100;
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        client.write(SERVER, &table, put_long(0, ITEM_BYTES)).await.unwrap();
        world.state().volumes[0].room.quota_bytes = 40 * ITEM_BYTES as u64;
        world.state().volumes[0].write_delay = 20 * MILLISECOND;
        let add = Write { returns_new: true, ..update(0, "ADD n :n", &[(":n", number(1))]) };
        let answers = try_join_all((0..WRITERS).map(|_| client.write(SERVER, &table, add.clone()))).await.unwrap();
        let mut counts: Vec<_> = answers.into_iter().map(|written| number_of(&written.new.unwrap()["n"])).collect();
        counts.sort_unstable();
        assert_eq!(counts, Vec::from_iter(1..=WRITERS));
        sleep(SECOND).await;
        assert!(world.reports().await[0].used_bytes < 2 * ITEM_BYTES as u64);
    });
}

#[test]
fn a_read_that_a_lock_outlasts_gets_an_error_that_clients_repeat() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        sleep(SECOND).await;
        // Part 1 locks its item, and never learns the decision.
        world.state().loses = |part, call| part == 0 && matches!(call, AnyCall::Deliver(_));
        let writes = [0, 1].map(|part| (table.clone(), put_long(id_on(&table, part), 1)));
        let reads = async {
            sleep(SECOND).await;
            world.state().loses = |_, call| matches!(call, AnyCall::Deliver(_));
            let item = client.get(SERVER, &table, &key(id_on(&table, 1))).await;
            assert_matches!(item, Err(Error::Unavailable(_)));
            let page = read_pages(&client, &table, None, SCAN, 10).await;
            assert_matches!(page, Err(Error::Unavailable(_)));
        };
        let _ = tokio::join!(client.transact(SERVER, writes.into(), None), reads);
    });
}
