//! Clients that append to the lists of a few items, and read them in every way.

use std::assert_matches;
use std::cell::RefCell;
use std::sync::Arc;

use holdfast_table_engine::sessions::LONG_ANSWER_BYTES_MIN;
use holdfast_table_engine::{Change, Error, Result, Table, Write};
use holdfast_table_language::{Item, Value};
use holdfast_table_parts::{Client, Selection};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep};

use crate::history::{Fate, Lists, Operation};
use crate::tables::{
    SCAN, SERVER, create, global_index, id_of, key, local_index, number, number_of, put, read_pages, update,
};
use crate::world::{MILLISECOND, World};

const ITEMS: u64 = 12;
const LOCAL_INDEX: usize = 1;

pub struct ListTable {
    table: Arc<Table>,
    pub history: RefCell<Vec<Operation>>,
}

impl ListTable {
    pub async fn create(client: &Client, has_local_index: bool) -> ListTable {
        let indexes = [global_index("global")].into_iter().chain(has_local_index.then(local_index)).collect();
        let table = create(client, "lists", indexes).await;
        for id in 0..ITEMS {
            // The answers with the first item are long, so they are released.
            let padding = Value::Binary(vec![0; if id == 0 { LONG_ANSWER_BYTES_MIN } else { 0 }]);
            let attributes = [("l", Value::List(Vec::new())), ("g", number(0)), ("v", padding)];
            client.write(SERVER, &table, put(id, &attributes)).await.unwrap();
        }
        ListTable { table, history: RefCell::default() }
    }

    pub async fn use_until(&self, world: &World, mut random: Prng, end: Instant) {
        let client = world.client();
        while Instant::now() < end {
            let mut ids: Vec<u64> = (0..ITEMS).collect();
            random.shuffle(&mut ids);
            ids.truncate(random.between(1, 3) as usize);
            if random.percent(70) {
                self.append(world, &client, &ids, &mut random).await;
                sleep(MILLISECOND).await;
            }
            let began = Instant::now();
            for items in self.read(&client, &ids, &mut random).await.inspect_err(assert_transient).unwrap_or_default() {
                let fate = Fate::Acknowledged(Instant::now());
                self.history.borrow_mut().push(Operation {
                    began,
                    fate,
                    changed_items: Vec::new(),
                    read_lists: lists_of(&items),
                });
            }
            sleep(random.duration(MILLISECOND, 200 * MILLISECOND)).await;
        }
    }

    /// The global index has to agree with them.
    pub async fn final_lists(&self, client: &Client) -> Lists {
        let items = read_pages(client, &self.table, None, SCAN, 5).await.unwrap();
        let indexed_items = read_pages(client, &self.table, Some(0), SCAN, 5).await.unwrap();
        assert_eq!((indexed_items.len(), lists_of(&indexed_items)), (ITEMS as usize, lists_of(&items)));
        lists_of(&items)
    }

    async fn append(&self, world: &World, client: &Client, ids: &[u64], random: &mut Prng) {
        let entry = self.history.borrow().len();
        let operation = Operation {
            began: Instant::now(),
            fate: Fate::Unknown,
            changed_items: ids.to_vec(),
            read_lists: Lists::new(),
        };
        self.history.borrow_mut().push(operation);
        let values = [(":l", Value::List(vec![number(entry as u64)])), (":g", number(random.below(3)))];
        let write = |id: u64| update(id, "SET l = list_append(l, :l), g = :g", &values);
        let writes = || ids.iter().map(|id| (Arc::clone(&self.table), write(*id))).collect();
        let token = random.percent(50).then(|| entry.to_string());
        let fate = match (ids, token.as_deref()) {
            ([id], _) => fate_of(client.write(SERVER, &self.table, Write { returns_new: true, ..write(*id) }).await),
            (_, None) => fate_of(client.transact(SERVER, writes(), None).await),
            // An SDK repeats it through another gateway, while the first one may still be at work.
            (_, token) => {
                let repetition = async {
                    sleep(random.duration(MILLISECOND, 100 * MILLISECOND)).await;
                    fate_of(world.client().transact(SERVER, writes(), token).await)
                };
                let first = async { fate_of(client.transact(SERVER, writes(), token).await) };
                match futures::join!(first, repetition) {
                    (fate @ Fate::Acknowledged(_), _) | (fate, Fate::Refused) => fate,
                    (_, fate) => fate,
                }
            }
        };
        self.history.borrow_mut()[entry].fate = fate;
    }

    /// Returns groups of items, each of which was read at one instant.
    async fn read(&self, client: &Client, ids: &[u64], random: &mut Prng) -> Result<Vec<Vec<Item>>> {
        Ok(match random.below(4) {
            0 => {
                let gets = ids.iter().map(|id| (Arc::clone(&self.table), Write::new(key(*id), Change::Get))).collect();
                vec![client.transact(SERVER, gets, None).await?.into_iter().map(|read| read.old.unwrap()).collect()]
            }
            1 => {
                let index =
                    (self.table.definition.indexes.len() > LOCAL_INDEX && random.percent(50)).then_some(LOCAL_INDEX);
                let query =
                    Selection::Query { partition: number(ids[0] / 3), sort: None, is_forward: random.percent(50) };
                let items = read_pages(client, &self.table, index, query, 4).await?;
                assert_eq!(items.len(), 3);
                items.into_iter().map(|item| vec![item]).collect()
            }
            _ => vec![vec![client.get(SERVER, &self.table, &key(*random.pick(ids))).await?.unwrap()]],
        })
    }
}

pub fn fate_of<T>(result: Result<T>) -> Fate {
    match result.inspect_err(assert_transient) {
        Ok(_) => Fate::Acknowledged(Instant::now()),
        Err(Error::Unavailable(_)) => Fate::Unknown,
        Err(_) => Fate::Refused,
    }
}

/// Only faults and other clients may make a request fail.
pub fn assert_transient(error: &Error) {
    match error {
        Error::Cancelled(reasons) => reasons.iter().flatten().for_each(assert_transient),
        Error::Unavailable(message) => assert!(!message.contains("damaged"), "{message}"),
        _ => assert_matches!(
            error,
            Error::Conflict | Error::TokenInUse | Error::Throttled(_) | Error::Full(_),
            "{error}"
        ),
    }
}

fn lists_of(items: &[Item]) -> Lists {
    let list_of = |item: &Item| match &item["l"] {
        Value::List(entries) => entries.iter().map(number_of).collect(),
        other => panic!("{other:?} is no list"),
    };
    items.iter().map(|item| (id_of(item), list_of(item))).collect()
}
