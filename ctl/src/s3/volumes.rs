//! Creates, grows and deletes the volumes of a store.

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_service_names::s3::{
    INDEX_QUOTA_BYTES, SEGMENT_BYTES, STORE_BYTES, desired_index_quota, index_quota_bytes, index_volume_bytes,
    size_of_store,
};
use holdfast_service_names::s3_layout::{TooLarge, Volume};
use holdfast_types::units::{format_size, format_size_down};
use holdfast_wire_api::v1;

use super::store::Store;
use crate::args::{CreateStore, WrappingKeys};
use crate::store::volumes::{Creation, OVERCOMMIT};
use crate::store::{SIZE_DEFAULT, is_first_part};
use crate::{show, volume};

pub async fn create(store: &Store<'_>, options: &CreateStore) -> Result<()> {
    let creation = Creation {
        from_snapshot: options.from_snapshot.as_deref(),
        from_volumes: &options.from_volumes,
        port: options.port,
        replicas: options.replicas,
        first_part_replicas: options.index_replicas.unwrap_or(options.replicas),
        encrypt: options.encrypt,
        keys: &options.keys,
    };
    store
        .create_volumes(creation, async |source_sizes, own| plan_creation(store, options, source_sizes, own).await)
        .await
}

/// `own`: the volumes that a former attempt has created. They keep their sizes.
async fn plan_creation(
    store: &Store<'_>,
    options: &CreateStore,
    source_sizes: &[u64],
    own: &[v1::Volume],
) -> Result<Vec<u64>> {
    let name = &store.name;
    let size =
        options.size.map(checked_size).transpose()?.unwrap_or(if source_sizes.is_empty() { SIZE_DEFAULT } else { 0 });
    let size = size.max(size_of_store(source_sizes.get(1..).unwrap_or_default()));
    let has_index = own.iter().any(is_first_part);
    let own_sizes: Vec<_> = own.iter().map(|volume| volume.size_bytes).collect();
    let own_size = size_of_store(&own_sizes[usize::from(has_index)..]);
    let has_no_gap = (u8::from(!has_index)..).zip(own).all(|(part, volume)| volume.s3_part() == Some((name, part)));
    let is_large_enough = || own_size >= size && options.index_size.unwrap_or(0) <= index_quota_bytes(own_sizes[0]);
    ensure!(
        has_no_gap && own_size <= size + own.len() as u64 * SEGMENT_BYTES && (!has_index || is_large_enough()),
        "a store {name} exists already, with another size: choose another name, or grow it with `s3 set`"
    );
    if has_index {
        return Ok(own_sizes);
    }
    let mut volumes: Vec<_> = source_sizes.iter().map(|bytes| Volume { bytes: *bytes, ..Volume::default() }).collect();
    volumes.resize_with(volumes.len().max(1 + own.len()), Volume::default);
    for (planned, volume) in volumes[1..].iter_mut().zip(own) {
        *planned = Volume { is_fixed: true, ..volume.in_s3_layout(volume.size_bytes) };
    }
    let index_size =
        options.index_size.map(checked_index_size).transpose()?.unwrap_or_else(|| desired_index_quota(size, 0));
    plan(store, volumes, options.replicas, size, index_size).await.context("cannot create all volumes of the store")
}

async fn plan(store: &Store<'_>, volumes: Vec<Volume>, replicas: u32, size: u64, index_size: u64) -> Result<Vec<u64>> {
    let nodes = show::list_nodes(store.cluster).await?;
    nodes.s3_layout(volumes, replicas, "").volume_sizes(size, index_size).map_err(|TooLarge(possible_bytes)| {
        anyhow!(
            "with {replicas} replicas, each on its own node, the {} storage nodes have room for a store of {} beside an \
             index of {} ({OVERCOMMIT})",
            nodes.nodes.len(),
            format_size_down(possible_bytes), format_size(index_volume_bytes(index_size))
        )
    })
}

/// `keys`: for further volumes of an encrypted store.
pub async fn grow(store: &Store<'_>, size: Option<u64>, index_size: Option<u64>, keys: &WrappingKeys) -> Result<()> {
    let name = &store.name;
    let volumes = store.volumes_to_grow("an S3Store: raise its spec.size or spec.indexSize").await?;
    let present: Vec<_> = volumes.iter().map(|volume| volume.size_bytes).collect();
    let present_size = size_of_store(&present[1..]);
    let size = size.map(checked_size).transpose()?.unwrap_or(present_size);
    // Earlier versions have rounded each volume up to whole segments.
    let is_growth = size + present.len() as u64 * SEGMENT_BYTES >= present_size;
    ensure!(
        is_growth,
        "the store {name} has {}, and cannot shrink: copy its objects to a smaller one",
        format_size(present_size)
    );
    let desired_index_size = grown_index_size(store, &volumes[0], size, index_size).await?;
    let last = volumes.last().context("it has no volume")?;
    let mut planned: Vec<_> = volumes.iter().map(|volume| volume.in_s3_layout(volume.size_bytes)).collect();
    // A size that was asked for is tried even if it does not fit, so that the cluster says which disk lacks space.
    planned[0].bytes = planned[0].bytes.max(index_size.map_or(0, index_volume_bytes));
    let sizes =
        plan(store, planned, last.replicas_wanted, size, desired_index_size).await.context("cannot grow the store")?;
    store.grow_volumes(&volumes, &sizes, keys).await
}

/// `given`: by the user. Otherwise an index that is over half full grows with its store.
async fn grown_index_size(store: &Store<'_>, index: &v1::Volume, store_bytes: u64, given: Option<u64>) -> Result<u64> {
    let Some(given) = given else {
        // A store also has to grow while no server answers.
        let status = store.cluster.client().s3_store(&volume::get(store.cluster, &index.volume_id).await?).await;
        return Ok(desired_index_quota(store_bytes, status.map_or(0, |status| status.index_bytes)));
    };
    let present = index_quota_bytes(index.size_bytes);
    ensure!(
        checked_index_size(given)?.next_multiple_of(1 << 20) >= present,
        "the index has {}, and cannot shrink",
        format_size(present)
    );
    Ok(given)
}

/// Returns whether all are gone already.
pub async fn delete(store: &Store<'_>, force: bool) -> Result<bool> {
    let name = &store.name;
    let volumes = store.volumes().await?;
    if !force {
        let status = store
            .status()
            .await
            .with_context(|| format!("cannot check whether {name} has buckets; --force does not check"))?;
        ensure!(status.buckets == 0, "the store {name} has {} buckets: delete them, or add --force", status.buckets);
    }
    store.delete_volumes(volumes, force).await
}

fn checked_size(size: u64) -> Result<u64> {
    ensure!(STORE_BYTES.contains(&size), "a store has 64MiB to 250TiB: give another --size, with a unit");
    Ok(size)
}

fn checked_index_size(size: u64) -> Result<u64> {
    ensure!(
        INDEX_QUOTA_BYTES.contains(&size),
        "an index must have 8MiB to 64GiB: give another --index-size, with a unit"
    );
    Ok(size)
}
