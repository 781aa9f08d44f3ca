//! The tables of these tests. Their keys are the numbers `p` and `s`.

use std::sync::Arc;

use holdfast_table_engine::{Caller, Change, Result, Table, Write};
use holdfast_table_language::{
    Definition, IndexDefinition, Item, KeyAttribute, KeySchema, KeyType, Projected, Update, Value,
};
use holdfast_table_parts::{Client, PageRequest, Selection};

use crate::world::World;

pub const SERVER: &Caller = &Caller::Server;
pub const SCAN: Selection = Selection::Scan { segment: 0, segments: 1 };

pub fn number(number: u64) -> Value {
    Value::Number((number as i64).into())
}

pub fn number_of(value: &Value) -> u64 {
    let Value::Number(number) = value else { panic!("{value:?} is no number") };
    number.to_seconds().unwrap()
}

/// Three items share a partition.
pub fn key(id: u64) -> Item {
    Item::from([("p".into(), number(id / 3)), ("s".into(), number(id))])
}

pub fn id_of(item: &Item) -> u64 {
    number_of(&item["s"])
}

pub fn put(id: u64, attributes: &[(&str, Value)]) -> Write {
    let mut item = key(id);
    item.extend(attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    Write::new(item, Change::Put)
}

/// With an attribute of this length, and in the indexes.
pub fn put_long(id: u64, bytes: usize) -> Write {
    put(id, &[("g", number(id)), ("v", Value::String("x".repeat(bytes)))])
}

pub fn update(id: u64, expression: &str, values: &[(&str, Value)]) -> Write {
    let values = values.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    Write::new(key(id), Change::Update(Update::parse_with_values(expression, &values).unwrap()))
}

pub fn delete(id: u64) -> Write {
    Write::new(key(id), Change::Delete)
}

pub fn global_index(name: &str) -> IndexDefinition {
    IndexDefinition { name: name.into(), is_global: true, keys: schema("g", None), projected: Projected::All }
}

pub fn local_index() -> IndexDefinition {
    IndexDefinition {
        name: "local".into(),
        is_global: false,
        keys: schema("p", Some("g")),
        projected: Projected::KeysOnly,
    }
}

pub fn definition(name: &str, indexes: Vec<IndexDefinition>) -> Definition {
    let keys = schema("p", Some("s"));
    Definition { name: name.into(), keys, indexes, expiry_attribute: None, is_protected: false, notes: String::new() }
}

pub async fn create(client: &Client, name: &str, indexes: Vec<IndexDefinition>) -> Arc<Table> {
    client.create_table(SERVER, definition(name, indexes)).await.unwrap()
}

/// By the attribute `e`.
pub async fn enable_expiry(client: &Client, name: &str) -> Result<Arc<Table>> {
    let edit = |table: &Table| Ok(Definition { expiry_attribute: Some("e".into()), ..table.definition.clone() });
    client.update_table(SERVER, name, edit).await
}

pub async fn set_indexes(client: &Client, name: &str, indexes: Vec<IndexDefinition>) -> Result<Arc<Table>> {
    client
        .update_table(SERVER, name, |table| Ok(Definition { indexes: indexes.clone(), ..table.definition.clone() }))
        .await
}

pub async fn read_pages(
    client: &Client,
    table: &Table,
    index: Option<usize>,
    selection: Selection,
    limit: usize,
) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    loop {
        let request = PageRequest { index, selection: selection.clone(), after: items.last().cloned(), limit };
        let page = client.page(SERVER, table, request).await?;
        items.extend(page.items);
        if !page.is_cut {
            return Ok(items);
        }
    }
}

/// In their order.
pub async fn all_ids(client: &Client, table: &Table, index: Option<usize>) -> Vec<u64> {
    let mut ids: Vec<_> = read_pages(client, table, index, SCAN, 1000).await.unwrap().iter().map(id_of).collect();
    ids.sort_unstable();
    ids
}

/// Indexes and sizes match the items, each position has one owner, and no lock or message is left.
pub async fn assert_at_rest(world: &World) {
    let check = world.client().check().await.unwrap();
    assert_eq!(check.problems, [""; 0]);
    assert!(check.is_complete);
    for report in world.reports().await {
        assert_eq!((report.locks, report.outbox_bytes()), (0, 0), "{report:?}");
    }
}

fn schema(partition: &str, sort: Option<&str>) -> KeySchema {
    let attribute = |name: &str| KeyAttribute { name: name.into(), kind: KeyType::Number };
    KeySchema { partition: attribute(partition), sort: sort.map(attribute) }
}
