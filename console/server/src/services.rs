//! [`Service`]: a share, a keyspace or a store, as its server reports it.

use holdfast_service_names::{Kind, Part, S3_POOL, SERVICE_LABEL, part_in, pool_of, server_address};
use holdfast_views::Volume;
use holdfast_views::service::Report;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;

/// It has no setting, certificate or key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Service {
    pub report: Report,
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

/// The kind of the service whose first volume this is.
pub fn served_kind(volume: &Volume) -> Option<Kind> {
    Part::of(&volume.labels).filter(|part| part.number == 0).map(|part| part.kind)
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
    if served_kind(volume) == Some(Kind::TableStore) {
        return &volume.labels[SERVICE_LABEL];
    }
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

pub async fn read(client: &Client, kind: Kind, volume: &v1::Volume) -> Result<Service, CallError> {
    let report = Report::read(client, kind, volume).await?;
    if kind != Kind::S3Store {
        return Ok(Service { report, buckets: Vec::new() });
    }
    let request = v1::S3StoreRequest { volume_id: volume.volume_id.clone(), name: String::new() };
    let listed = client.call_s3(volume, |mut server| async move { server.list_buckets(request).await }).await?;
    Ok(Service { report, buckets: listed.buckets.into_iter().map(bucket).collect() })
}

fn bucket(v1::Bucket { name, settings, used_bytes, objects, .. }: v1::Bucket) -> Bucket {
    let v1::BucketSettings { namespace, quota_bytes, .. } = settings.unwrap_or_default();
    Bucket { name, namespace: Some(namespace).filter(|it| !it.is_empty()), objects, used_bytes, quota_bytes }
}
