//! Plans the volumes of a table store when it is created or grows, and deletes them.

use anyhow::{Context, Result, ensure};
use holdfast_service_names::tables::{
    PART_QUOTA_BYTES, Parts, STORE_BYTES, part_quota_bytes, part_volume_bytes, size_of_store, volume_sizes,
};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;

use super::store::Store;
use crate::args::{CreateTableStore, WrappingKeys};
use crate::show;
use crate::store::volumes::Creation;
use crate::store::{SIZE_DEFAULT, is_first_part};

/// Only a store knows the servers of its pool. There is usually one on each node, up to this number.
const USUAL_SERVERS: usize = 3;
/// Quotas are rounded up to this.
const QUOTA_STEP_BYTES: u64 = 1 << 10;

pub async fn create(store: &Store<'_>, options: &CreateTableStore) -> Result<()> {
    let size = options.size.map(checked_size).transpose()?;
    let parts = match options.parts {
        Some(count) => Parts::Given(count.into()),
        None => Parts::ForServers(show::list_nodes(store.cluster).await?.nodes.len().min(USUAL_SERVERS)),
    };
    let plan = async |source_sizes: &[u64], own: &[v1::Volume]| {
        let default_size = if source_sizes.is_empty() { SIZE_DEFAULT } else { size_of_store(source_sizes) };
        let sizes = volume_sizes(size.unwrap_or(default_size), parts, source_sizes);
        check_repetition(&store.name, own, &sizes)?;
        Ok(sizes)
    };
    let creation = Creation {
        from_snapshot: options.from_snapshot.as_deref(),
        from_volumes: &options.from_volumes,
        port: options.port,
        replicas: options.replicas,
        first_part_replicas: options.replicas,
        encrypt: options.encrypt,
        keys: &options.keys,
    };
    store.create_volumes(creation, plan).await
}

/// The store of `dev up` claims half of what is left on a disk, with a part for each server if that is enough.
pub async fn create_first(store: &Store<'_>, port: u16) -> Result<()> {
    let own = store.own(show::volumes(store.cluster, false).await?);
    if own.iter().any(is_first_part) {
        return Ok(());
    }
    let nodes = show::list_nodes(store.cluster).await?.nodes;
    let servers = nodes.len().clamp(1, USUAL_SERVERS) as u64;
    let rooms = nodes.iter().filter_map(|node| node.disks.iter().map(|disk| disk.placeable_bytes).max());
    let claimed_bytes = rooms.min().unwrap_or(0) / 2;
    let parts = (claimed_bytes / part_volume_bytes(*PART_QUOTA_BYTES.start())).clamp(1, servers);
    // An interrupted attempt has left the later parts.
    let parts = parts.max(own.len() as u64 + 1);
    let volume_bytes = own.first().map_or(claimed_bytes / parts, |volume| volume.size_bytes);
    let quota_bytes = (part_quota_bytes(volume_bytes) >> 20 << 20).max(*PART_QUOTA_BYTES.start());
    let options = CreateTableStore {
        size: Some(parts * quota_bytes),
        parts: Some(parts as u8),
        replicas: servers as u32,
        port: Some(port),
        ..Default::default()
    };
    create(store, &options).await
}

/// `keys`: for further volumes of an encrypted store.
pub async fn grow(store: &Store<'_>, size: Option<u64>, parts: Option<u8>, keys: &WrappingKeys) -> Result<()> {
    let name = &store.name;
    let volumes = store.volumes_to_grow("a TableStore: raise its spec.size or spec.parts").await?;
    let present: Vec<_> = volumes.iter().map(|volume| volume.size_bytes).collect();
    let present_size = size_of_store(&present);
    let size = size.map(checked_size).transpose()?.unwrap_or(present_size);
    let count = parts.map_or(present.len(), usize::from);
    ensure!(
        count >= present.len(),
        "the store {name} has {} parts, and cannot lose one: copy its items to another store",
        present.len()
    );
    // New parts beside larger ones have made it larger than the size that was given with them.
    let is_repetition = parts.is_some() && volume_sizes(size, Parts::Given(count), &[]).last() == present.last();
    ensure!(
        is_repetition || size + present.len() as u64 * QUOTA_STEP_BYTES >= present_size,
        "the store {name} has {}, and cannot shrink: copy its items to a smaller one",
        format_size(present_size)
    );
    let sizes = volume_sizes(size, Parts::Given(count), &present);
    // An empty volume must not take the place of a last part that was lost.
    if sizes.len() > present.len() {
        let is_complete = !store.status().await?.lacks_volume(present.len());
        ensure!(is_complete, "a volume of the store {name} is missing; run `holdfast explain tables {name}`");
    }
    store.grow_volumes(&volumes, &sizes, keys).await?;
    store.wait_for_volumes().await
}

/// Returns whether all are gone already.
pub async fn delete(store: &Store<'_>, force: bool) -> Result<bool> {
    let name = &store.name;
    let volumes = store.volumes().await?;
    if !force {
        let status = store.wait_until_served().await;
        let tables = status
            .with_context(|| format!("cannot check whether {name} has tables; --force does not check"))?
            .table_count;
        ensure!(tables == 0, "the store {name} has {tables} tables: delete them, or add --force");
    }
    store.delete_volumes(volumes, force).await
}

/// The volumes that it has already must be those which a former attempt with these sizes has created.
fn check_repetition(name: &str, own: &[v1::Volume], sizes: &[u64]) -> Result<()> {
    let has_first_part = own.iter().any(is_first_part);
    let is_planned = |(part, volume): (u8, &v1::Volume)| {
        volume.table_part() == Some((name, part)) && sizes.get(usize::from(part)) == Some(&volume.size_bytes)
    };
    ensure!(
        (u8::from(!has_first_part)..).zip(own).all(is_planned) && (!has_first_part || own.len() == sizes.len()),
        "a store {name} exists already, with another size or other parts: choose another name, or grow it with `tables set`"
    );
    Ok(())
}

fn checked_size(size: u64) -> Result<u64> {
    ensure!(STORE_BYTES.contains(&size), "a table store must have 64MiB to 8TiB: give another --size, with a unit");
    Ok(size)
}
