//! [`Notes`]: the settings of a table that have no effect. They are kept so that tools read back what they have set.
//!
//! They are stored as JSON in the definition, so the names of the fields must not change.

use std::collections::BTreeMap;

use holdfast_table_language::Definition;
use serde::{Deserialize, Serialize};

use crate::refusal::{Code, Result};
use crate::wire::fields::{Fields, missing};

pub const ON_DEMAND_NAMES: [&str; 2] = ["MaxReadRequestUnits", "MaxWriteRequestUnits"];
pub const PROVISIONED_NAMES: [&str; 2] = ["ReadCapacityUnits", "WriteCapacityUnits"];
pub const WARM_NAMES: [&str; 2] = ["ReadUnitsPerSecond", "WriteUnitsPerSecond"];

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    pub tags: BTreeMap<String, String>,
    pub class: Option<String>,
    /// The table is billed by request unless this has provisioned units.
    pub throughput: Throughput,
    /// By the name of the global index.
    pub indexes: BTreeMap<String, Throughput>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Throughput {
    pub provisioned: Option<Units>,
    pub on_demand: Option<Units>,
    pub warm: Option<Units>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Units {
    pub read: Option<i64>,
    pub write: Option<i64>,
}

impl Notes {
    pub fn of(table: &Definition) -> Result<Self> {
        if table.notes.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(&table.notes).map_err(|error| {
            Code::InternalServerError.with(format!("The settings of the table {} cannot be read: {error}", table.name))
        })
    }

    pub fn is_provisioned(&self) -> bool {
        self.throughput.provisioned.is_some()
    }

    pub fn store_in(&self, table: &mut Definition) {
        table.notes = serde_json::to_string(self).expect("all keys are strings");
    }
}

impl Throughput {
    /// Takes over what the parameters of a table or index give.
    pub fn update(&mut self, fields: Fields<'_>) -> Result<()> {
        if let Some(units) = provisioned_units(fields)? {
            if let Some(name) = PROVISIONED_NAMES.into_iter().find(|name| !units.has(name)) {
                return Err(missing(name));
            }
            self.provisioned.get_or_insert_default().update(units, PROVISIONED_NAMES, 1)?;
        }
        if let Some(units) = fields.object("OnDemandThroughput")? {
            // The value -1 means that there is no maximum.
            self.on_demand.get_or_insert_default().update(units, ON_DEMAND_NAMES, -1)?;
        }
        if let Some(units) = fields.object("WarmThroughput")? {
            self.warm.get_or_insert_default().update(units, WARM_NAMES, 1)?;
        }
        Ok(())
    }
}

impl Units {
    fn update(&mut self, fields: Fields<'_>, [read_name, write_name]: [&str; 2], units_min: i64) -> Result<()> {
        self.read = fields.integer(read_name, units_min..=i64::MAX)?.or(self.read);
        self.write = fields.integer(write_name, units_min..=i64::MAX)?.or(self.write);
        Ok(())
    }
}

/// Two zeros count as absent, since tools send back the description of a table that is billed by request.
fn provisioned_units(fields: Fields<'_>) -> Result<Option<Fields<'_>>> {
    let is_zero = |units: Fields<'_>, name| units.get(name).is_some_and(|value| matches!(value.integer(), Ok(0)));
    Ok(fields
        .object("ProvisionedThroughput")?
        .filter(|units| !PROVISIONED_NAMES.iter().all(|name| is_zero(*units, name))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_golden_notes_are_read() {
        let text = r#"{"tags":{"a":"b"},"class":"STANDARD","throughput":{"provisioned":{"read":1,"write":2}},
            "indexes":{"i":{"on_demand":{"read":1,"write":2},"warm":{"read":1,"write":2}}}}"#;
        let units = Some(Units { read: Some(1), write: Some(2) });
        let notes = Notes {
            tags: [("a".into(), "b".into())].into(),
            class: Some("STANDARD".into()),
            throughput: Throughput { provisioned: units, ..Throughput::default() },
            indexes: [("i".into(), Throughput { provisioned: None, on_demand: units, warm: units })].into(),
        };
        assert_eq!(serde_json::from_str::<Notes>(text).unwrap(), notes);
    }
}
