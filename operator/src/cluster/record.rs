//! The bootstrap record of a storage cluster: a ConfigMap that is kept when the StorageCluster is deleted, as the
//! disks are. I/O.

use std::collections::BTreeMap;

use holdfast_types::id::{ClusterId, ReplicaId};

use super::bootstrap::{InitialMember, Record};
use super::certificates::Files;
use super::error::ClusterError;
use super::files;
use super::layout::Layout;
use super::observed::Observed;
use super::validate::ValidCluster;
use crate::apply;
use crate::context::Context;

const FILE: &str = "founding.json";

/// Reads the record. `None`: it does not exist.
///
/// # Errors
/// The API server refused the request, or the record is invalid.
pub async fn read(context: &Context, layout: &Layout) -> Result<Option<Record>, ClusterError> {
    let Some(files) = files::read_config(context, &layout.namespace, &layout.bootstrap_record()).await? else {
        return Ok(None);
    };
    let text = files.get(FILE).map(String::as_str).unwrap_or_default();
    let unreadable =
        |error: serde_json::Error| ClusterError::Record { name: layout.bootstrap_record(), detail: error.to_string() };
    serde_json::from_str(text).map(Some).map_err(unreadable)
}

/// Creates the record. An existing record is never overwritten: the next reconcile continues with it.
///
/// # Errors
/// The API server refused the request.
pub async fn create(context: &Context, layout: &Layout, record: &Record) -> Result<(), ClusterError> {
    match files::create_record(context, layout, &text(record)).await {
        Err(error) if !apply::is_conflict(&error) => Err(error.into()),
        _ => Ok(()),
    }
}

/// # Errors
/// The API server refused the request.
pub async fn write(context: &Context, layout: &Layout, record: &Record) -> Result<(), ClusterError> {
    Ok(files::apply_record(context, layout, &text(record)).await?)
}

fn text(record: &Record) -> Files {
    let text = serde_json::to_string_pretty(record).expect("a record has string keys");
    Files::from([(FILE.to_owned(), text)])
}

/// Creates the record of a new storage cluster, with new identifiers.
///
/// # Errors
/// There are no random numbers.
pub fn mint(
    cluster: &ValidCluster,
    initial_members: &[(String, String)],
    observed: &Observed,
) -> Result<Record, ClusterError> {
    let zones: BTreeMap<String, Option<String>> = observed.zones(cluster).into_iter().collect();
    let mut record = Record {
        cluster_id: ClusterId::from_bytes(random()?).map(|id| id.to_string()).unwrap_or_default(),
        balances: true,
        ..Record::default()
    };
    for (name, node_id) in initial_members {
        let replica_id = ReplicaId::from_bytes(random()?).map(|id| id.to_string()).unwrap_or_default();
        let zone = zones.get(name).cloned().flatten();
        record.initial_members.push(InitialMember {
            name: name.clone(),
            node_id: node_id.clone(),
            replica_id,
            zone: zone.unwrap_or_default(),
        });
    }
    Ok(record)
}

/// Sixteen random bytes that are not all zero.
fn random() -> Result<[u8; 16], ClusterError> {
    loop {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(ClusterError::Random)?;
        if bytes != [0; 16] {
            return Ok(bytes);
        }
    }
}
