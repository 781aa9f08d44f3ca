//! [`Service`]: a share, a keyspace or an S3 store, as its server reports it.

use holdfast_service_names::{KEYSPACE_POOL, S3_POOL, SERVICE_LABEL, SHARE_POOL, part_in, pool_of, server_address};
use holdfast_views::Volume;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;

/// It has no setting, certificate or key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Service {
    pub used_bytes: u64,
    pub quota_bytes: u64,
    /// The hosts of a share, or the connections and watchers of a keyspace.
    pub clients: String,
    pub buckets: Vec<Bucket>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Bucket {
    pub name: String,
    pub namespace: Option<String>,
    pub objects: u64,
    pub used_bytes: u64,
    /// Zero: none.
    pub quota_bytes: u64,
}

/// The pool of a share, of a keyspace, or of the index of an S3 store.
pub fn served_pool(volume: &Volume) -> Option<&str> {
    pool_of(&volume.labels).filter(|pool| *pool != S3_POOL || store_of(volume).is_some())
}

/// The name of the S3 store whose index the volume has.
pub fn store_of(volume: &Volume) -> Option<&str> {
    let (name, part) = part_in(S3_POOL, volume.labels.get(SERVICE_LABEL)?)?;
    (part == 0).then_some(name)
}

/// The address of the API of the server that holds the volume.
pub fn server_of(volume: &Volume) -> Option<String> {
    Some(server_address(pool_of(&volume.labels)?, &volume.attached_to)?.to_string())
}

/// The key of a volume in [`crate::load::Loads`].
pub fn load_key(volume: &Volume) -> &str {
    store_of(volume).unwrap_or(&volume.id)
}

/// As much of a volume as [`read`] needs.
pub fn held(volume: &Volume) -> v1::Volume {
    v1::Volume {
        volume_id: volume.id.clone(),
        name: volume.name.clone(),
        labels: volume.labels.clone().into_iter().collect(),
        attached_to: volume.attached_to.clone(),
        ..v1::Volume::default()
    }
}

pub async fn read(client: &Client, volume: &v1::Volume) -> Result<Service, CallError> {
    match pool_of(&volume.labels) {
        Some(SHARE_POOL) => {
            let share = client.share(&volume.server()?, &volume.volume_id).await?;
            let used_bytes = share.capacity_bytes.saturating_sub(share.available_bytes);
            let clients = share.connected_hosts.join(", ");
            Ok(Service { used_bytes, quota_bytes: share.capacity_bytes, clients, buckets: Vec::new() })
        }
        Some(KEYSPACE_POOL) => {
            let v1::KeyspaceStatus { used_bytes, quota_bytes, connections, watchers, .. } =
                client.keyspace(volume).await?;
            let clients = format!("connections: {connections}, watchers: {watchers}");
            Ok(Service { used_bytes, quota_bytes, clients, buckets: Vec::new() })
        }
        _ => {
            let store = client.s3_store(volume).await?;
            let request = v1::S3StoreRequest { volume_id: volume.volume_id.clone(), name: String::new() };
            let listed = client.call_s3(volume, |mut server| async move { server.list_buckets(request).await }).await?;
            let buckets = listed.buckets.into_iter().map(bucket).collect();
            Ok(Service { used_bytes: store.used_bytes, quota_bytes: store.size_bytes, clients: String::new(), buckets })
        }
    }
}

fn bucket(v1::Bucket { name, settings, used_bytes, objects, .. }: v1::Bucket) -> Bucket {
    let v1::BucketSettings { namespace, quota_bytes, .. } = settings.unwrap_or_default();
    Bucket { name, namespace: Some(namespace).filter(|it| !it.is_empty()), objects, used_bytes, quota_bytes }
}
