//! Changes of tables and keys, while a part has an outdated copy of them.

use std::assert_matches;

use holdfast_table_engine::{Access, AccessKey, AnyCall, Change, Error, Write};
use holdfast_table_parts::Freshness;
use tokio::time::{Instant, sleep};

use crate::run;
use crate::tables::{
    SERVER, all_ids, create, definition, enable_expiry, global_index, key, number, put, put_long, set_indexes,
};
use crate::world::{SECOND, World};

pub fn access_key(secret: &str, access: Access) -> AccessKey {
    AccessKey { name: "app".into(), id: "ID".into(), secret: secret.into(), access }
}

#[test]
pub fn an_index_is_active_only_with_all_its_rows() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        for id in 0..1500 {
            client.write(SERVER, &table, put_long(id, 1)).await.unwrap();
        }
        world.state().loses = |part, call| part == 0 && matches!(call, AnyCall::Deliver(_));
        set_indexes(&client, "a", vec![global_index("g")]).await.unwrap();
        sleep(10 * SECOND).await;
        assert!(!client.table(SERVER, "a", Freshness::Latest).await.unwrap().is_index_active(0));
        world.state().loses = |_, _| false;
        sleep(10 * SECOND).await;
        let table = client.table(SERVER, "a", Freshness::Latest).await.unwrap();
        assert_eq!(all_ids(&client, &table, Some(0)).await, Vec::from_iter(0..1500));
    });
}

#[test]
fn a_table_is_not_created_again_while_a_part_accepts_writes_for_the_former_one() {
    run(async {
        let world = World::start(1, 2).await;
        let client = world.client();
        let former = create(&client, "a", Vec::new()).await;
        sleep(SECOND).await;
        world.state().loses = |_, call| matches!(call, AnyCall::Deliver(_));
        assert_matches!(client.delete_table(SERVER, "a").await, Err(Error::Unavailable(_)));
        assert_matches!(client.create_table(SERVER, definition("a", Vec::new())).await, Err(Error::Throttled(_)));
        world.state().loses = |_, _| false;
        create(&client, "a", Vec::new()).await;
        for id in 0..30 {
            assert_eq!(client.write(SERVER, &former, put_long(id, 1)).await, Err(Error::NoTable));
        }
    });
}

#[test]
fn each_part_checks_the_secret_and_the_access_of_a_key() {
    run(async {
        let world = World::start(1, 3).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let caller = access_key("first", Access::Read).caller();
        let rights = async || {
            let get = Write::new(key(1), Change::Get);
            [
                client.get(&caller, &table, &key(1)).await.is_ok(),
                client.transact(&caller, vec![(table.clone(), get)], None).await.is_ok(),
                client.write(&caller, &table, put_long(1, 1)).await.is_ok(),
                client.transact(&caller, vec![(table.clone(), put_long(1, 1))], None).await.is_ok(),
                client.update_table(&caller, "a", |table| Ok(table.definition.clone())).await.is_ok(),
            ]
        };
        for (access, allowed) in [(Access::Owner, 5), (Access::Write, 4), (Access::Read, 2)] {
            client.put_key(access_key("first", access)).await.unwrap();
            assert_eq!(rights().await, std::array::from_fn(|call| call < allowed), "{access:?}");
        }
        client.put_key(access_key("second", Access::Owner)).await.unwrap();
        assert_eq!(rights().await, [false; 5]);

        world.state().loses = |part, _| part == 2;
        assert!(client.delete_key("app").await.is_err());
        assert!(client.delete_key("app").await.is_err(), "part 2 still accepts the key");
        world.state().loses = |_, _| false;
        assert_eq!(client.delete_key("app").await, Ok(false));
    });
}

#[test]
fn a_new_gateway_serves_the_items_of_other_parts_without_part_0() {
    run(async {
        let world = World::start(1, 2).await;
        create(&world.client(), "a", Vec::new()).await;
        world.client().put_key(access_key("secret", Access::Write)).await.unwrap();
        sleep(SECOND).await;
        world.state().volumes[0].unreachable_until = Instant::now() + 1000 * SECOND;
        let client = world.client();
        let caller = client.key("ID", Freshness::Cached).await.unwrap().caller();
        let table = client.table(&caller, "a", Freshness::Cached).await.unwrap();
        let id = crate::moves::id_on(&table, 1);
        client.write(&caller, &table, put_long(id, 1)).await.unwrap();
    });
}

#[test]
fn neither_a_wrong_clock_nor_a_time_from_long_ago_makes_items_expire() {
    run(async {
        let world = World::start(1, 1).await;
        let client = world.client();
        let table = create(&client, "a", Vec::new()).await;
        let now = world.now_ms() / 1000;
        for (id, expiry) in (0..).zip([now - 10, now + 3600, 86_400, now * 1000]) {
            client.write(SERVER, &table, put(id, &[("e", number(expiry))])).await.unwrap();
        }
        enable_expiry(&client, "a").await.unwrap();
        world.state().volumes[0].clock_offset_ms = 86_400_000;
        world.take_over(0).await;
        sleep(100 * SECOND).await;
        assert_eq!(all_ids(&client, &table, None).await, [1, 2, 3]);
    });
}
