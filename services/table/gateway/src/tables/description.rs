//! [`Description`]: a table as DescribeTable and its kin return it.

use holdfast_table_engine::{Size, Table};
use holdfast_table_language::{IndexDefinition, KeySchema, Projected};
use serde_json::{Value, json};

use super::names::{arn, index_list};
use super::notes::{Notes, ON_DEMAND_NAMES, PROVISIONED_NAMES, Throughput, Units, WARM_NAMES};
use super::schema::key_types_of;
use crate::refusal::Result;
use crate::reply::{List, Reply};

const NO_UNITS: Units = Units { read: Some(0), write: Some(0) };
/// What Amazon reports for a new table that is billed by request.
const DEFAULT_WARM_UNITS: Units = Units { read: Some(12_000), write: Some(4_000) };

pub struct Description<'a> {
    table: &'a Table,
    notes: Notes,
    arn: String,
    /// Of the table, and then of each index. A missing one counts as empty.
    sizes: Vec<Size>,
}

impl<'a> Description<'a> {
    pub fn new(table: &'a Table, region: &str, sizes: Vec<Size>) -> Result<Self> {
        Ok(Self { table, notes: Notes::of(&table.definition)?, arn: arn(region, &table.definition.name), sizes })
    }

    /// The description without the schema, as DeleteTable returns it.
    pub fn summary(&self, status: &str) -> Reply {
        let billing = if self.notes.is_provisioned() {
            json!({"BillingMode": "PROVISIONED"})
        } else {
            json!({"BillingMode": "PAY_PER_REQUEST", "LastUpdateToPayPerRequestDateTime": self.creation_seconds()})
        };
        let id = format!("{:032x}", self.table.uuid());
        with_throughput(self.size(0, "TableSizeBytes"), self.notes.throughput)
            .with("TableName", &self.table.definition.name)
            .with("TableStatus", status)
            .with("TableArn", &self.arn)
            .with("TableId", [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-"))
            .with("BillingModeSummary", billing)
            .with("DeletionProtectionEnabled", self.table.definition.is_protected)
            .with_optional("TableClassSummary", self.notes.class.as_ref().map(|class| json!({"TableClass": class})))
    }

    pub fn whole(&self) -> Reply {
        let definition = &self.table.definition;
        let types = key_types_of(definition);
        let attributes: Vec<Value> =
            types.iter().map(|(name, kind)| json!({"AttributeName": name, "AttributeType": kind.name()})).collect();
        let mut reply = self
            .summary("ACTIVE")
            .with("CreationDateTime", self.creation_seconds())
            .with("AttributeDefinitions", attributes)
            .with("KeySchema", key_schema(&definition.keys));
        for is_global in [false, true] {
            let mut indexes = List::default();
            for (position, index) in definition.indexes.iter().enumerate() {
                if index.is_global == is_global {
                    indexes.push_object(self.index(position, index));
                }
            }
            if !indexes.is_empty() {
                reply = reply.with_list(index_list(is_global), indexes);
            }
        }
        reply
    }

    fn index(&self, position: usize, index: &IndexDefinition) -> Reply {
        let projection = match &index.projected {
            Projected::All => json!({"ProjectionType": "ALL"}),
            Projected::KeysOnly => json!({"ProjectionType": "KEYS_ONLY"}),
            Projected::Include(names) => json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": names}),
        };
        let reply = self
            .size(position + 1, "IndexSizeBytes")
            .with("IndexName", &index.name)
            .with("IndexArn", format!("{}/index/{}", self.arn, index.name))
            .with("KeySchema", key_schema(&index.keys))
            .with("Projection", projection);
        if !index.is_global {
            return reply;
        }
        let reply = with_throughput(reply, self.notes.indexes.get(&index.name).copied().unwrap_or_default());
        if self.table.is_index_active(position) {
            return reply.with("IndexStatus", "ACTIVE");
        }
        reply.with("IndexStatus", "CREATING").with("Backfilling", true)
    }

    fn size(&self, position: usize, bytes_name: &str) -> Reply {
        let size = self.sizes.get(position).unwrap_or(&Size { items: 0, bytes: 0 });
        Reply::default().with("ItemCount", size.items).with(bytes_name, size.bytes)
    }

    fn creation_seconds(&self) -> f64 {
        self.table.created_ms as f64 / 1000.0
    }
}

fn key_schema(keys: &KeySchema) -> Vec<Value> {
    let roles = keys.attributes().zip(["HASH", "RANGE"]);
    roles.map(|(attribute, role)| json!({"AttributeName": attribute.name, "KeyType": role})).collect()
}

/// The warm throughput is always there, since the AWS provider of OpenTofu waits for its status.
fn with_throughput(reply: Reply, throughput: Throughput) -> Reply {
    let provisioned_units = units(throughput.provisioned.unwrap_or(NO_UNITS), PROVISIONED_NAMES);
    let warm_units = units(throughput.warm.or(throughput.provisioned).unwrap_or(DEFAULT_WARM_UNITS), WARM_NAMES);
    let reply = reply
        .with_object("ProvisionedThroughput", provisioned_units.with("NumberOfDecreasesToday", 0))
        .with_object("WarmThroughput", warm_units.with("Status", "ACTIVE"));
    match throughput.on_demand {
        Some(maximum) => reply.with_object("OnDemandThroughput", units(maximum, ON_DEMAND_NAMES)),
        None => reply,
    }
}

fn units(units: Units, [read_name, write_name]: [&str; 2]) -> Reply {
    Reply::default().with_optional(read_name, units.read).with_optional(write_name, units.write)
}
