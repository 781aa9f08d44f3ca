//! Reads what one reconcile of a TableStore needs.

use std::collections::BTreeMap;

use holdfast_crds::names::TABLE_PART;
use holdfast_crds::{TableStore, TableStoreSource};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use holdfast_service_names::tables::PARTS_MAX;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Service};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use tonic::Response;

use super::keys;
use super::objects::{self, ENDPOINT};
use crate::cluster::build::pool::SERVERS_DEFAULT;
use crate::cluster::observe::chosen;
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::service::claim::ObservedClaim;
use crate::service::credentials::{key_prefix, owner_of_key};
use crate::service::owner::Owner as _;
use crate::service::parts::read_parts;
use crate::service::plan::Secrets;
use crate::service::reconcile::{read_secrets, unless_refused};
use crate::service::sources::{Sources, read};
use crate::service::volume::ServiceVolume;

pub struct Observed {
    pub cluster_domain: String,
    /// How many its pool is to have. `None`: no StorageCluster is ready.
    pub servers: Option<usize>,
    /// Those that have the names of its claims, by their parts.
    pub claims: BTreeMap<usize, ObservedClaim>,
    /// The retained PersistentVolumes of its parts that have no claim.
    pub former_disks: BTreeMap<usize, PersistentVolume>,
    /// None once the store has its volumes, since they may be gone later.
    pub sources: Sources,
    /// This and the following are read only if its first claim has a volume.
    pub served: Result<v1::TableStoreStatus, Obstacle>,
    /// Those that an operator has created. Only those of this object have their secrets.
    pub keys: Result<Vec<v1::TableKey>, Obstacle>,
    pub target: Option<Service>,
    pub alias: Result<Option<Service>, Obstacle>,
    pub secrets: Result<Secrets, Obstacle>,
}

impl Observed {
    pub fn first_part(&self) -> Option<&ServiceVolume> {
        self.claims.get(&0)?.volume.as_ref().ok()
    }
}

pub async fn observe(context: &Context, store: &TableStore) -> Result<Observed, kube::Error> {
    let namespace = &store.namespace().unwrap_or_default();
    let claims = Api::namespaced(context.client.clone(), namespace).list(&ListParams::default()).await?.items;
    let mut observed = Observed {
        cluster_domain: context.cluster_domain.clone(),
        servers: servers(context),
        claims: read_parts(context, Kind::TableStore, &store.name_any(), &claims).await?,
        former_disks: BTreeMap::new(),
        sources: Ok(Vec::new()),
        served: Err(Obstacle::new(Reason::ClaimPending, "its first claim has no volume")),
        keys: Err(Obstacle::new(Reason::NoServer, "it is not served yet")),
        target: None,
        alias: Ok(None),
        secrets: Ok(Secrets::new()),
    };
    if store.is_deleted() {
        return Ok(observed);
    }
    observed.claims.retain(|part, _| *part < PARTS_MAX);
    for (part, claim) in &mut observed.claims {
        if claim.volume.as_ref().is_ok_and(|volume| objects::number_in(store, volume.volume.part()) != Some(*part)) {
            let cause = format!("the claim {} names a volume of another store or part", claim.object.name_any());
            claim.volume = Err(TableStore::obstacle(Reason::NameTaken, cause));
        }
    }
    observed.former_disks = read_former_disks(context, store, &observed.claims).await?;
    if let Some(source) = store.spec.source.as_ref().filter(|_| objects::known_parts(store) == 0) {
        observed.sources = read_sources(context, namespace, source, &claims).await?;
    }
    let Some(ObservedClaim { volume: Ok(first_part), .. }) = observed.claims.get(&0) else { return Ok(observed) };
    let unserved = |error| first_part.unserved(&error);
    observed.served = first_part.client.table_store(&first_part.volume).await.map_err(unserved);
    if observed.served.as_ref().is_ok_and(|status| status.served) {
        observed.keys = read_keys(first_part, store).await.map_err(unserved);
    }
    observed.target =
        context.get(&first_part.object.spec.cluster_ref.namespace, &ENDPOINT.target_name(first_part)).await?;
    observed.alias =
        unless_refused::<TableStore, _>(context.get(namespace, &ENDPOINT.alias_name(&store.name_any())).await)?;
    let names = [keys::needed_secrets(store), store.last_status().secrets].concat();
    observed.secrets = read_secrets::<TableStore>(context, namespace, names).await?;
    Ok(observed)
}

/// The servers do not run before the first store has a volume, so they cannot be counted.
fn servers(context: &Context) -> Option<usize> {
    let cluster = chosen(context, &cached(&context.clusters))?;
    let hosts = context.running(&cluster)?.nodes_by_kube_node.len();
    let given_servers = context.cluster(&cluster)?.spec.tables.as_ref().and_then(|pool| pool.servers);
    Some(given_servers.map_or(hosts.min(SERVERS_DEFAULT as usize), |servers| servers as usize))
}

async fn read_former_disks(
    context: &Context,
    store: &TableStore,
    claims: &BTreeMap<usize, ObservedClaim>,
) -> Result<BTreeMap<usize, PersistentVolume>, kube::Error> {
    let prefix = format!("{}/", objects::service_name(store));
    let api = Api::<PersistentVolume>::all(context.client.clone());
    let mut disks = BTreeMap::new();
    for volume in cached(&context.volumes) {
        let part = volume.annotations().get(TABLE_PART).and_then(|part| part.strip_prefix(&prefix)?.parse().ok());
        if let Some(part) = part.filter(|part| !claims.contains_key(part))
            && let Some(disk) = api.get_opt(&volume.name_any()).await?
            && disk.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some("Retain")
        {
            disks.insert(part, disk);
        }
    }
    Ok(disks)
}

async fn read_sources(
    context: &Context,
    namespace: &str,
    source: &TableStoreSource,
    claims: &[PersistentVolumeClaim],
) -> Result<Sources, kube::Error> {
    if let Some(drill) = &source.drill {
        Ok(read::drill(context, Kind::TableStore, namespace, drill, claims))
    } else if source.volume_snapshots.is_empty() {
        read::backups(context, Kind::TableStore, namespace, &source.volume_backups).await
    } else {
        read::snapshots(context, Kind::TableStore, namespace, &source.volume_snapshots).await
    }
}

async fn read_keys(first_part: &ServiceVolume, store: &TableStore) -> Result<Vec<v1::TableKey>, CallError> {
    let request = |name| v1::TableStoreRequest { volume_id: first_part.volume.volume_id.clone(), name };
    let answer = first_part.client.call_tables(&first_part.volume, |mut server| async move {
        let mut keys = Vec::new();
        for key in server.list_table_keys(request(String::new())).await?.into_inner().keys {
            if key.name.starts_with(&key_prefix(store)) {
                // Only a request for one key returns its secret.
                keys.extend(server.list_table_keys(request(key.name)).await?.into_inner().keys);
            } else if owner_of_key(&key.name).is_some() {
                keys.push(key);
            }
        }
        Ok(Response::new(keys))
    });
    answer.await
}
