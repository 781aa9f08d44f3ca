//! Which StorageCluster a BackupStore belongs to, and which namespaces may use it.

use holdfast_crds::{BackupStore, ClusterRef};
use holdfast_reasons::{Obstacle, Reason};

use crate::cluster::observe;
use crate::context::{Context, cached};

/// The StorageCluster of a store.
pub fn cluster_of(context: &Context, store: &BackupStore) -> Option<ClusterRef> {
    store.spec.cluster_ref.clone().or_else(|| observe::chosen(context, &cached(&context.clusters)))
}

/// Whether objects of this namespace may use the store.
pub fn check_allowed(context: &Context, store: &str, namespace: &str, writes: bool) -> Result<(), Obstacle> {
    let Some(object) = context.store(store) else { return Ok(()) };
    let forbidden = |why: String| Err(Obstacle::new(Reason::StoreForbidden, format!("the BackupStore {store} {why}")));
    let is_own = cluster_of(context, &object).is_some_and(|cluster| cluster.namespace == namespace);
    let allowed = &object.spec.namespaces;
    if !is_own && !allowed.is_empty() && !allowed.iter().any(|allowed| allowed == namespace) {
        return forbidden(format!("does not have {namespace} in spec.namespaces"));
    }
    if writes && object.spec.read_only { forbidden("has spec.readOnly".into()) } else { Ok(()) }
}
