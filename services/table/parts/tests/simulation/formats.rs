//! `tables01.txt` has the rows of two parts, each line with the part, the key and the value. They were stopped with an undecided
//! transaction, a committed one that part 1 has not ended, a move, an index that is being filled, and a deleted table.

use holdfast_table_engine::Access;
use holdfast_table_parts::Freshness;
use tokio::time::sleep;

use crate::catalogue::access_key;
use crate::run;
use crate::tables::{SCAN, SERVER, all_ids, assert_at_rest, id_of, key, number, read_pages};
use crate::world::{Map, SECOND, World};

pub const DATA_FAMILY: u8 = 20;

#[test]
fn a_store_of_the_format_1_opens_and_finishes_what_it_has_begun() {
    let mut parts = vec![Map::new(); 2];
    for line in include_str!("tables01.txt").lines() {
        let mut fields = line.split(',').map(|field| hex::decode(field).unwrap());
        let part = usize::from(fields.next().unwrap()[0]);
        parts[part].insert(fields.next().unwrap().into(), fields.next().unwrap().into());
    }
    run(async {
        let world = World::restore(2, parts).await;
        let client = world.client();
        sleep(120 * SECOND).await;
        assert_eq!(client.settings().await, Ok(Some(b"settings".to_vec())));
        assert_eq!(client.keys().await, Ok(vec![access_key("secret", Access::Write)]));
        assert_eq!(client.table_names(SERVER, "", 10).await, Ok(vec!["a".to_owned()]));
        let table = client.table(SERVER, "a", Freshness::Latest).await.unwrap();
        // The item 0 has expired.
        for index in [None, Some(0), Some(1), Some(2)] {
            assert_eq!(all_ids(&client, &table, index).await, Vec::from_iter(1..15));
        }
        let items = read_pages(&client, &table, None, SCAN, 100).await.unwrap();
        // The undecided transaction is cancelled.
        for (attribute, count) in [("first_sum", 2), ("second_sum", 0)] {
            assert_eq!(
                items.iter().filter(|item| item.get(attribute) == Some(&number(1))).count(),
                count,
                "{attribute}"
            );
        }
        for item in items {
            assert_eq!(client.get(SERVER, &table, &key(id_of(&item))).await, Ok(Some(item)));
        }
        assert_at_rest(&world).await;
    });
}
