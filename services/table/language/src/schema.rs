//! The definition of a table and of its indexes, and which items it admits. The types are stored in the catalogue.

use serde::{Deserialize, Serialize};

use crate::{ITEM_BYTES_MAX, Invalid, Item, KeyAttribute, KeySchema, LEVELS_MAX, Value, item_bytes, update};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub name: String,
    pub keys: KeySchema,
    pub indexes: Vec<IndexDefinition>,
    pub expiry_attribute: Option<String>,
    /// Whether the table must not be deleted.
    pub is_protected: bool,
    /// What only the gateway reads, such as tags.
    pub notes: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDefinition {
    pub name: String,
    pub is_global: bool,
    pub keys: KeySchema,
    pub projected: Projected,
}

/// The attributes that an index has besides its keys and those of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Projected {
    All,
    KeysOnly,
    Include(Vec<String>),
}

impl Definition {
    /// Checks the keys, depth and size of an item.
    ///
    /// `former` is the item before an update. It may be older than an index, so a key of an index is checked only if
    /// the update changes it.
    pub fn check_item(&self, item: &Item, former: Option<&Item>) -> Result<(), Invalid> {
        for attribute in self.keys.attributes() {
            let name = &attribute.name;
            let value =
                item.get(name).ok_or_else(|| Invalid::parameter(format!("Missing the key {name} in the item")))?;
            if !attribute.kind.matches(value) {
                return Err(Invalid::parameter(format!(
                    "Type mismatch for key {name} expected: {} actual: {}",
                    attribute.kind.name(),
                    value.type_name()
                )));
            }
            self.keys.check_length(attribute, value)?;
        }
        for index in &self.indexes {
            for attribute in index.keys.attributes() {
                if let Some(value) = item.get(&attribute.name)
                    && former.and_then(|former| former.get(&attribute.name)) != Some(value)
                {
                    index.check_key_value(attribute, value)?;
                }
            }
        }
        if !item.values().all(|value| value.fits_levels(LEVELS_MAX)) {
            return Err(Invalid::too_deep());
        }
        if item_bytes(item) > ITEM_BYTES_MAX {
            return Err(match former {
                Some(_) => update::too_large(),
                None => Invalid::new("Item size has exceeded the maximum allowed size"),
            });
        }
        Ok(())
    }
}

impl IndexDefinition {
    /// Whether the index has the attribute with this name.
    pub fn projects(&self, table_keys: &KeySchema, name: &str) -> bool {
        match &self.projected {
            Projected::All => true,
            Projected::Include(names) if names.iter().any(|included_name| included_name == name) => true,
            _ => table_keys.contains(name) || self.keys.contains(name),
        }
    }

    /// Copies what the index has of an item.
    pub fn project(&self, table_keys: &KeySchema, item: &Item) -> Item {
        let attributes = item.iter().filter(|(name, _)| self.projects(table_keys, name));
        attributes.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn check_key_value(&self, attribute: &KeyAttribute, value: &Value) -> Result<(), Invalid> {
        let index = &self.name;
        let key = &attribute.name;
        if !attribute.kind.matches(value) {
            return Err(Invalid::parameter(format!(
                "Type mismatch for Index Key {key} Expected: {} Actual: {} IndexName: {index}",
                attribute.kind.name(),
                value.type_name()
            )));
        }
        if value.bytes() == 0 {
            return Err(Invalid(format!(
                "One or more parameter values are not valid. A value specified for a secondary index key is not \
                 supported. {} IndexName: {index}, IndexKey: {key}",
                attribute.kind.empty_message()
            )));
        }
        self.keys
            .check_length(attribute, value)
            .map_err(|error| Invalid(format!("{error}. IndexName: {index}, IndexKey: {key}")))
    }
}
