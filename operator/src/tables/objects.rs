//! The names and the claims of a TableStore. Pure.

use holdfast_crds::names::{LABEL_TABLE_STORE, SERVED, TABLE_PART, TABLE_STORE_FINALIZER};
use holdfast_crds::{Service, TableStore};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_service_names::{Kind, Part};
use kube::ResourceExt as _;

use crate::service::claim::Claim;
use crate::service::endpoint::Endpoint;
use crate::service::owner::Owner;
use crate::service::parts;
use crate::service::sources::Source;
use crate::{bugs, recorded};

/// With the port of DynamoDB Local.
pub const ENDPOINT: Endpoint = Endpoint { kind: Kind::TableStore, client_port: 8000 };

impl Owner for TableStore {
    const LABEL: &'static str = LABEL_TABLE_STORE;
    const PLACE: fn(&'static str) -> Place = Place::Tables;
}

/// Its name in its pool and in the command line.
pub fn service_name(store: &TableStore) -> String {
    let object = Service::Tables.object().expect("table stores have objects");
    object.service_name(&store.namespace().unwrap_or_default(), &store.name_any())
}

/// The number of a part, if that is of this store.
pub fn number_in(store: &TableStore, part: Option<Part<'_>>) -> Option<usize> {
    let part = part?;
    (part.kind == Kind::TableStore && part.service == service_name(store)).then_some(part.number.into())
}

/// How many volumes it is known to have had. Only its server knows of all.
pub fn known_parts(store: &TableStore) -> usize {
    let listed_parts = store.status.as_ref().map_or(0, |status| status.volumes.len());
    listed_parts.max(recorded::recover(store, SERVED).is_some().into())
}

pub fn url(store: &TableStore) -> String {
    ENDPOINT.url(store, if store.spec.plain_http { "http" } else { "https" })
}

pub fn claim_name(store: &TableStore, part: usize) -> String {
    parts::claim_name(Kind::TableStore, &store.name_any(), part)
}

pub fn claim<'a>(store: &'a TableStore, part: usize, bytes: u64, source: Option<&Source>) -> Claim<'a, TableStore> {
    Claim {
        owner: store,
        namespace: store.namespace().unwrap_or_default(),
        name: claim_name(store, part),
        label: Some((TABLE_PART, part.to_string())),
        class: &store.spec.storage_class_name,
        bytes,
        source: source.map(|source| source.reference.clone()),
        former_disk: None,
        had_volume: part < known_parts(store),
        is_used_unbound: part > 0 && source.is_none() && !bugs::NEW_PART_UNPROTECTED.is_planted(),
        finalizer: Some(TABLE_STORE_FINALIZER),
    }
}

pub fn left_volume(volume: &str) -> Obstacle {
    let message = format!(
        "volume {volume} is left from a store of this name, and has no claim: give the TableStore another name, or have \
         the volume deleted, or reserved for its former claim"
    );
    Obstacle::new(Reason::NameTaken, message)
}
