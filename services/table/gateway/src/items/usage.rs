//! [`Usage`]: the consumed capacity and the item collections that a request may ask about. Neither limits anything.

use std::collections::BTreeMap;

use holdfast_table_language::{Definition, IndexDefinition, Item};
use serde_json::{Value, json};

use crate::refusal::Result;
use crate::reply::{Reply, Typed};
use crate::tables::names::index_list;
use crate::wire::fields::Fields;

const READ_UNIT_BYTES: usize = 4096;
const WRITE_UNIT_BYTES: usize = 1024;

pub struct Usage {
    reports_capacity: bool,
    reports_indexes: bool,
    reports_collections: bool,
    units_by_table: BTreeMap<String, f64>,
    collections_by_table: BTreeMap<String, Vec<Value>>,
}

impl Usage {
    pub fn new(fields: Fields<'_>) -> Result<Self> {
        let detail = fields.choice("ReturnConsumedCapacity", &["INDEXES", "TOTAL", "NONE"])?.unwrap_or("NONE");
        Ok(Self {
            reports_capacity: detail != "NONE",
            reports_indexes: detail == "INDEXES",
            reports_collections: fields.choice("ReturnItemCollectionMetrics", &["SIZE", "NONE"])? == Some("SIZE"),
            units_by_table: BTreeMap::new(),
            collections_by_table: BTreeMap::new(),
        })
    }

    pub fn add_units(&mut self, table_name: &str, units: f64) {
        if self.reports_capacity {
            *self.units_by_table.entry(table_name.to_owned()).or_default() += units;
        }
    }

    /// Notes the collection of a written item. Its size is not tracked, so the estimate is always the lowest one.
    pub fn add_collection(&mut self, table: &Definition, item: &Item) {
        if !self.reports_collections || table.indexes.iter().all(|index| index.is_global) {
            return;
        }
        let name = &table.keys.partition.name;
        let collection =
            json!({"ItemCollectionKey": {name: item.get(name).map(Typed)}, "SizeEstimateRangeGB": [0.0, 1.0]});
        let collections = self.collections_by_table.entry(table.name.clone()).or_default();
        if !collections.contains(&collection) {
            collections.push(collection);
        }
    }

    /// Begins the reply to a request for one table, which may have read from an `index`.
    pub fn reply_for_one(&self, index: Option<&IndexDefinition>) -> Reply {
        let capacity = self.units_by_table.first_key_value().map(|(name, units)| self.capacity(name, *units, index));
        Reply::default()
            .with_optional("ConsumedCapacity", capacity)
            .with_optional("ItemCollectionMetrics", self.collections_by_table.values().flatten().next())
    }

    /// Begins the reply to a batch or transaction. The latter repeats its units under a `second_name`.
    pub fn reply_for_many(&self, second_name: Option<&str>) -> Reply {
        let mut capacities = Vec::new();
        for (table_name, units) in &self.units_by_table {
            let mut capacity = self.capacity(table_name, *units, None);
            if let Some(name) = second_name {
                capacity[name] = json!(units);
            }
            capacities.push(capacity);
        }
        let collections = &self.collections_by_table;
        Reply::default()
            .with_optional("ConsumedCapacity", self.reports_capacity.then_some(capacities))
            .with_optional("ItemCollectionMetrics", (!collections.is_empty()).then_some(collections))
    }

    fn capacity(&self, table_name: &str, units: f64, index: Option<&IndexDefinition>) -> Value {
        let mut capacity = json!({"TableName": table_name, "CapacityUnits": units});
        if self.reports_indexes {
            capacity["Table"] = json!({"CapacityUnits": if index.is_some() { 0.0 } else { units }});
            if let Some(index) = index {
                capacity[index_list(index.is_global)] = json!({&index.name: {"CapacityUnits": units}});
            }
        }
        capacity
    }
}

pub fn read_units(bytes: usize, is_consistent: bool) -> f64 {
    let units = bytes.div_ceil(READ_UNIT_BYTES).max(1) as f64;
    if is_consistent { units } else { units / 2.0 }
}

pub fn write_units(bytes: usize) -> f64 {
    bytes.div_ceil(WRITE_UNIT_BYTES).max(1) as f64
}
