//! A table in which items with even numbers stay, while the others are put, renewed, deleted and expire between them, and
//! while its index is created and deleted again and again.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_table_engine::{Result, Table};
use holdfast_table_parts::{Client, Freshness, Selection};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep};

use crate::history::Fate;
use crate::lists::{assert_transient, fate_of};
use crate::tables::{
    SERVER, all_ids, create, delete, enable_expiry, global_index, id_of, key, number, put, read_pages, set_indexes,
};
use crate::world::{MILLISECOND, SECOND, World};

const NAME: &str = "churn";
const ITEMS: u64 = 40;
const GROUPS: u64 = 5;

pub struct ChurnTable(Arc<Table>);

impl ChurnTable {
    pub async fn create(client: &Client) -> ChurnTable {
        let table = create(client, NAME, Vec::new()).await;
        for id in lasting_ids() {
            client.write(SERVER, &table, put(id, &[("g", number(id % GROUPS))])).await.unwrap();
        }
        ChurnTable(table)
    }

    /// An item that was deleted never returns, and none expires early.
    pub async fn write_until(&self, world: &World, mut random: Prng, end: Instant) {
        let client = world.client();
        let mut expiries = [None; ITEMS as usize];
        let mut uncertain_ids = BTreeSet::new();
        while Instant::now() < end {
            let id = random.below(ITEMS) | 1;
            let item = client.get(SERVER, &self.0, &key(id)).await.inspect_err(assert_transient);
            match item.ok().filter(|_| !uncertain_ids.contains(&id)) {
                Some(Some(item)) => assert_eq!(item.get("e"), expiries[id as usize].map(number).as_ref()),
                Some(None) => assert!(expiries[id as usize] <= Some(world.now_ms() / 1000), "{id} has expired early"),
                None => {}
            }
            let expiry = random.percent(70).then(|| world.now_ms() / 1000 + random.below(4));
            let group = number(random.below(GROUPS));
            let write = expiry.map_or(delete(id), |expiry| put(id, &[("e", number(expiry)), ("g", group)]));
            match fate_of(client.write(SERVER, &self.0, write).await) {
                Fate::Acknowledged(_) => expiries[id as usize] = expiry,
                Fate::Unknown => uncertain_ids.extend([id]),
                Fate::Refused => {}
            }
            sleep(random.duration(MILLISECOND, 100 * MILLISECOND)).await;
        }
    }

    pub async fn read_until(&self, world: &World, mut random: Prng, end: Instant) {
        let client = world.client();
        while Instant::now() < end {
            let _ = self.read_and_alter(&client, &mut random, end).await.inspect_err(assert_transient);
            sleep(SECOND / 10).await;
        }
    }

    pub async fn assert_expiry(&self, client: &Client) {
        enable_expiry(client, NAME).await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(all_ids(client, &self.0, None).await, lasting_ids());
    }

    async fn read_and_alter(&self, client: &Client, random: &mut Prng, end: Instant) -> Result<()> {
        let segments = random.between(1, 3) as u32;
        let scans = (0..segments).map(|segment| Selection::Scan { segment, segments });
        read_each_lasting_item_once(client, &self.0, None, scans, random).await?;
        if random.percent(50) {
            enable_expiry(client, NAME).await?;
        }
        // An index with another name replaces the former one.
        let indexes = vec![global_index(&random.below(2).to_string())];
        let mut table = set_indexes(client, NAME, indexes).await?;
        while !table.is_index_active(0) {
            if Instant::now() >= end {
                return Ok(());
            }
            sleep(50 * MILLISECOND).await;
            table = client.table(SERVER, NAME, Freshness::Latest).await?;
        }
        let is_forward = random.percent(50);
        let queries = (0..GROUPS).map(|group| Selection::Query { partition: number(group), sort: None, is_forward });
        read_each_lasting_item_once(client, &table, Some(0), queries, random).await
    }
}

async fn read_each_lasting_item_once(
    client: &Client,
    table: &Table,
    index: Option<usize>,
    selections: impl Iterator<Item = Selection>,
    random: &mut Prng,
) -> Result<()> {
    let mut ids = Vec::new();
    for selection in selections {
        let items = read_pages(client, table, index, selection, *random.pick(&[1, 3, 100])).await?;
        ids.extend(items.iter().map(id_of).filter(|id| id % 2 == 0));
    }
    ids.sort_unstable();
    assert_eq!(ids, lasting_ids(), "in the index {index:?}");
    Ok(())
}

fn lasting_ids() -> Vec<u64> {
    (0..ITEMS).step_by(2).collect()
}
