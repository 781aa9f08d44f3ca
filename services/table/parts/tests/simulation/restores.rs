//! Volumes from snapshots.

use std::assert_matches;
use std::sync::Arc;

use holdfast_table_engine::{AnyCall, Error};
use holdfast_table_parts::{Freshness, Holders as _};
use tokio::time::sleep;

use crate::run;
use crate::tables::{SERVER, all_ids, assert_at_rest, create, global_index, key, put_long};
use crate::world::{Map, SECOND, World};

#[test]
pub fn parts_that_are_not_one_store_are_not_served() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", vec![global_index("g")]).await;
        let [early_0, early_1] = world.snapshot().try_into().unwrap();
        for id in 0..30 {
            client.write(SERVER, &table, put_long(id, 1)).await.unwrap();
        }
        let [late_0, late_1] = world.snapshot().try_into().unwrap();
        let foreign = World::start(2, 2).await.snapshot().remove(1);
        for (volumes, problem) in [
            (vec![late_0.clone(), early_1], "from different times"),
            (vec![early_0, late_1.clone()], "from different times"),
            (vec![late_0.clone()], "part 1 does not answer"),
            (vec![late_0.clone(), Map::new()], "part 1 is empty"),
            (vec![late_0.clone(), foreign], "another store or part"),
            (vec![late_1.clone(), late_0.clone()], "another store or part"),
            (vec![Map::new(), late_1.clone()], "part 1 has data that part 0 does not know"),
        ] {
            let restored = World::restore(3, volumes).await;
            assert_matches!(
                restored.client().get(SERVER, &table, &key(0)).await,
                Err(Error::Unavailable(_)),
                "{problem}"
            );
            let status = restored.client().status().await.unwrap();
            assert!(!status.is_served && status.problems[0].contains(problem), "{status:?}");
            restored.stop();
        }
        // The advice of each problem.
        let restored = World::restore(3, vec![late_0, late_1]).await;
        assert_eq!(all_ids(&restored.client(), &table, None).await.len(), 30);
    });
}

#[test]
pub fn messages_from_before_the_volumes_were_set_back_are_refused() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", vec![global_index("g")]).await;
        sleep(SECOND).await;
        let snapshot = world.snapshot();
        world.state().loses = |_, call| matches!(call, AnyCall::Deliver(_));
        for id in 0..30 {
            client.write(SERVER, &table, put_long(id, 1)).await.unwrap();
        }
        world.set_back(snapshot).await;
        world.state().loses = |_, _| false;
        let late_calls = std::mem::take(&mut world.state().lost_calls);
        for (part, request) in late_calls {
            world.call(part, request).await.unwrap();
        }
        assert_eq!(all_ids(&client, &table, Some(0)).await, [0; 0]);
        assert_at_rest(&world).await;
    });
}

#[test]
pub fn a_cancelled_transaction_is_in_no_snapshot() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        sleep(SECOND).await;
        // From this the client learns the owners.
        assert_eq!(all_ids(&client, &table, None).await, [0; 0]);
        world.state().loses = |_, call| matches!(call, AnyCall::Deliver(_));
        let writes = (0..30).map(|id| (Arc::clone(&table), put_long(id, 1))).collect();
        let (result, snapshot) = futures::join!(client.transact(SERVER, writes, None), async {
            sleep(SECOND).await;
            world.snapshot()
        });
        assert_matches!(result, Err(Error::Throttled(_)));

        let restored = World::restore(2, snapshot).await;
        sleep(20 * SECOND).await;
        assert_eq!(all_ids(&restored.client(), &table, None).await, [0; 0]);
        assert_at_rest(&restored).await;
    });
}

#[test]
fn a_gateway_does_not_write_into_the_table_that_has_got_the_identifier_of_an_undone_one() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let snapshot = world.snapshot();
        let undone = create(&client, "a", Vec::new()).await;
        world.set_back(snapshot).await;
        let other = create(&world.client(), "b", Vec::new()).await;
        assert_eq!(other.target(None).table_id, undone.target(None).table_id);
        assert_eq!(client.write(SERVER, &undone, put_long(1, 1)).await, Err(Error::NoTable));
        assert_eq!(client.table(SERVER, "a", Freshness::Cached).await, Err(Error::NoTable));
    });
}

#[test]
fn a_check_finds_each_missing_row() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", vec![global_index("g"), crate::tables::local_index()]).await;
        client.write(SERVER, &table, put_long(1, 1)).await.unwrap();
        sleep(SECOND).await;
        let snapshot = world.snapshot();
        let mut problems = Vec::new();
        for (part, rows) in snapshot.iter().enumerate() {
            for row_key in rows.keys().filter(|row_key| row_key[0] == crate::formats::DATA_FAMILY) {
                let mut damaged = snapshot.clone();
                damaged[part].remove(row_key);
                world.set_back(damaged).await;
                problems.push(client.check().await.unwrap().problems.len());
            }
        }
        assert!(problems.len() == 3 && !problems.contains(&0), "{problems:?}");
    });
}
