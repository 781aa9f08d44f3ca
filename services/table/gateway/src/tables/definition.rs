//! Makes the definition of a table from CreateTable, and changes it by UpdateTable.

use std::collections::BTreeSet;

use holdfast_table_language::{Definition, Projected};

use super::names::{index_list, index_name};
use super::notes::Notes;
use super::schema::{key_types_of, parse_index, parse_key_types, parse_keys};
use super::tags;
use crate::refusal::{Code, Result, invalid, invalid_parameter};
use crate::wire::fields::Fields;

const GLOBAL_INDEXES_MAX: usize = 20;
const LOCAL_INDEXES_MAX: usize = 5;
/// In all indexes of a table together.
const INCLUDED_ATTRIBUTES_MAX: usize = 100;
const UPDATE_PARAMETERS: [&str; 9] = [
    "ProvisionedThroughput",
    "BillingMode",
    "GlobalSecondaryIndexUpdates",
    "DeletionProtectionEnabled",
    "TableClass",
    "OnDemandThroughput",
    "WarmThroughput",
    "StreamSpecification",
    "SSESpecification",
];
/// Parameters that would promise something if they were ignored, each with its feature.
const REFUSED_PARAMETERS: [(&str, &str); 6] = [
    ("ReplicaUpdates", "replicas in other regions"),
    ("GlobalTableWitnessUpdates", "replicas in other regions"),
    ("GlobalTableSourceArn", "replicas in other regions"),
    ("ResourcePolicy", "resource policies"),
    ("VectorIndexes", "vector indexes"),
    ("VectorIndexUpdates", "vector indexes"),
];

pub fn create(name: &str, fields: Fields<'_>) -> Result<Definition> {
    check_features(fields)?;
    let types = parse_key_types(fields)?;
    let mut table = Definition {
        name: name.to_owned(),
        keys: parse_keys(fields, &types)?,
        indexes: Vec::new(),
        expiry_attribute: None,
        is_protected: false,
        notes: String::new(),
    };
    let mut notes = Notes::default();
    for (is_global, count_max) in [(false, LOCAL_INDEXES_MAX), (true, GLOBAL_INDEXES_MAX)] {
        let parameter = index_list(is_global);
        let Some(entries) = fields.list(parameter)? else { continue };
        if entries.is_empty() {
            return Err(invalid_parameter(format!("List of {parameter} is empty")));
        }
        if entries.len() > count_max {
            return Err(invalid_parameter(format!("Number of {parameter} exceeds per-table limit of {count_max}")));
        }
        for entry in entries {
            let index = parse_index(entry.fields()?, is_global, &table.keys, &types)?;
            if table.indexes.iter().any(|other| other.name == index.name) {
                return Err(invalid_parameter(format!("Duplicate index name: {}", index.name)));
            }
            if is_global {
                notes.indexes.entry(index.name.clone()).or_default().update(entry.fields()?)?;
            }
            table.indexes.push(index);
        }
    }
    // With indexes, an unused definition is harmless, and applications that were tested against emulators send some.
    if table.indexes.is_empty() && key_types_of(&table) != types {
        return Err(invalid_parameter(
            "Number of attributes in KeySchema does not exactly match number of attributes defined in \
             AttributeDefinitions",
        ));
    }
    tags::insert(&mut notes, fields.list("Tags")?.unwrap_or_default())?;
    let is_provisioned = asks_for_provisioning(fields)?.unwrap_or(true);
    apply_settings(&mut table, notes, is_provisioned, fields)?;
    Ok(table)
}

pub fn update(table: &mut Definition, fields: Fields<'_>) -> Result<()> {
    check_features(fields)?;
    if !UPDATE_PARAMETERS.iter().any(|name| fields.has(name)) {
        return Err(invalid(format!("At least one of {} is required", UPDATE_PARAMETERS.join(", "))));
    }
    let mut notes = Notes::of(table)?;
    let is_provisioned = asks_for_provisioning(fields)?.unwrap_or(notes.is_provisioned());
    if !is_provisioned {
        notes.throughput.provisioned = None;
        notes.indexes.values_mut().for_each(|throughput| throughput.provisioned = None);
    }
    let mut changed_names = BTreeSet::new();
    for entry in fields.list("GlobalSecondaryIndexUpdates")?.unwrap_or_default() {
        let Some((action, index_fields)) = entry.fields()?.one_of(&["Create", "Update", "Delete"])? else {
            return Err(invalid_parameter("A GlobalSecondaryIndexUpdate must have one of Create, Update and Delete"));
        };
        let name = index_name(index_fields)?;
        if !changed_names.insert(name) {
            return Err(invalid_parameter(format!(
                "Only one global secondary index update per index is allowed simultaneously. Index: {name}"
            )));
        }
        if action == "Create" {
            add_global_index(table, fields, index_fields)?;
        }
        let Some(position) = table.indexes.iter().position(|index| index.is_global && index.name == name) else {
            return Err(Code::ResourceNotFound.with(format!("Requested resource not found: Index: {name} not found")));
        };
        if action == "Delete" {
            table.indexes.remove(position);
            notes.indexes.remove(name);
        } else {
            notes.indexes.entry(name.to_owned()).or_default().update(index_fields)?;
        }
    }
    apply_settings(table, notes, is_provisioned, fields)
}

fn add_global_index(table: &mut Definition, fields: Fields<'_>, index_fields: Fields<'_>) -> Result<()> {
    let mut types = key_types_of(table);
    for (name, kind) in parse_key_types(fields)? {
        if types.insert(name, kind).is_some_and(|former_kind| former_kind != kind) {
            return Err(invalid_parameter(format!("Attributes cannot be redefined: {name} must keep its type")));
        }
    }
    let index = parse_index(index_fields, true, &table.keys, &types)?;
    if table.indexes.iter().any(|other| other.name == index.name) {
        return Err(invalid("Attempting to create an index which already exists"));
    }
    if table.indexes.iter().filter(|index| index.is_global).count() >= GLOBAL_INDEXES_MAX {
        return Err(Code::LimitExceeded
            .with(format!("Number of GlobalSecondaryIndexes exceeds per-table limit of {GLOBAL_INDEXES_MAX}")));
    }
    table.indexes.push(index);
    Ok(())
}

fn asks_for_provisioning(fields: Fields<'_>) -> Result<Option<bool>> {
    Ok(fields.choice("BillingMode", &["PROVISIONED", "PAY_PER_REQUEST"])?.map(|mode| mode == "PROVISIONED"))
}

/// Applies the parameters that both operations have, and checks the table as a whole.
fn apply_settings(table: &mut Definition, mut notes: Notes, is_provisioned: bool, fields: Fields<'_>) -> Result<()> {
    table.is_protected = fields.flag("DeletionProtectionEnabled")?.unwrap_or(table.is_protected);
    if let Some(class) = fields.choice("TableClass", &["STANDARD", "STANDARD_INFREQUENT_ACCESS"])? {
        notes.class = Some(class.to_owned());
    }
    notes.throughput.update(fields)?;
    check_billing(&notes, is_provisioned)?;
    let included_counts = table.indexes.iter().map(|index| match &index.projected {
        Projected::Include(names) => names.len(),
        Projected::All | Projected::KeysOnly => 0,
    });
    if included_counts.sum::<usize>() > INCLUDED_ATTRIBUTES_MAX {
        return Err(invalid_parameter(format!(
            "Number of projected attributes in all indexes exceeds limit of {INCLUDED_ATTRIBUTES_MAX}"
        )));
    }
    notes.store_in(table);
    Ok(())
}

fn check_billing(notes: &Notes, is_provisioned: bool) -> Result<()> {
    if notes.is_provisioned() != is_provisioned {
        return Err(invalid_parameter(if is_provisioned {
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED"
        } else {
            "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is PAY_PER_REQUEST"
        }));
    }
    match notes.indexes.iter().find(|(_, throughput)| throughput.provisioned.is_some() != is_provisioned) {
        Some((name, _)) if is_provisioned => {
            Err(invalid_parameter(format!("ProvisionedThroughput must be specified for index: {name}")))
        }
        Some((name, _)) => Err(invalid_parameter(format!(
            "ProvisionedThroughput should not be specified for index: {name} when BillingMode is PAY_PER_REQUEST"
        ))),
        None => Ok(()),
    }
}

fn check_features(fields: Fields<'_>) -> Result<()> {
    if let Some((name, feature)) = REFUSED_PARAMETERS.iter().find(|(name, _)| fields.has(name)) {
        return Err(invalid(format!("Holdfast does not support {feature}: leave out {name}")));
    }
    if fields.object("StreamSpecification")?.unwrap_or_default().flag("StreamEnabled")? == Some(true) {
        return Err(invalid("Holdfast does not support streams: set StreamEnabled to false"));
    }
    let encryption = fields.object("SSESpecification")?.unwrap_or_default();
    if encryption.flag("Enabled")?.unwrap_or(encryption.has("KMSMasterKeyId")) {
        return Err(invalid(
            "Holdfast does not support KMS keys: leave out SSESpecification, and encrypt the whole table store",
        ));
    }
    Ok(())
}
