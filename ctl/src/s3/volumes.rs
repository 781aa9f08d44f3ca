//! Creates, grows and deletes the volumes of a store.

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_service_names::s3::{
    DATA_VOLUMES_MAX, INDEX_QUOTA_BYTES, SEGMENT_BYTES, STORE_BYTES, STORE_NAME_BYTES_MAX, desired_index_quota,
    index_quota_bytes, index_volume_bytes, size_of_store,
};
use holdfast_service_names::s3_layout::{TooLarge, Volume};
use holdfast_service_names::{Kind, PORT_LABEL, Part, S3_POOL, part_label};
use holdfast_types::units::{format_size, format_size_down};
use holdfast_wire_api::v1;

use super::store::{Store, is_index};
use super::{SIZE_DEFAULT, snapshots};
use crate::args::{CreateStore, WrappingKeys};
use crate::{filling, keys, service, show, volume};

const OVERCOMMIT: &str = "if space is lacking, add disks or allow more with `holdfast cluster set --overcommit`";

pub async fn create(store: &Store<'_>, options: &CreateStore) -> Result<()> {
    let name = &store.name;
    let all = show::volumes(store.cluster, false).await?;
    check_name(name)?;
    let sources = sources(store, options).await?;
    let port = service::choose_port(&all, &volume_name(store, 0), options.port)?;
    let own = store.own(all);
    let sizes = plan_creation(store, options, &sources, &own).await?;
    let is_encrypted = options.encrypt || sources.iter().any(|source| source.is_encrypted);
    // The index is last, so that no server has the store before all of it is there.
    for part in (1..sizes.len()).chain([0]) {
        let size_bytes = sizes[part];
        let replicas = options.index_replicas.filter(|_| part == 0).unwrap_or(options.replicas);
        let mut request = match sources.get(part) {
            Some(source) => source.request.clone(),
            None => empty_volume(is_encrypted.then_some(&options.keys)).await?,
        };
        request.labels.extend((part == 0).then(|| (PORT_LABEL.to_owned(), port.to_string())));
        let created = create_part(store, part, v1::CreateVolumeRequest { size_bytes, replicas, ..request }).await;
        if let Err(error) = created {
            return Err(error.context(describe_failed_creation(store, sizes.iter().sum()).await));
        }
    }
    Ok(())
}

/// `own`: the volumes that a former attempt has created. They keep their sizes.
async fn plan_creation(
    store: &Store<'_>,
    options: &CreateStore,
    sources: &[Source],
    own: &[v1::Volume],
) -> Result<Vec<u64>> {
    let name = &store.name;
    let source_sizes: Vec<_> = sources.iter().skip(1).map(|source| source.size_bytes).collect();
    let size = options.size.map(checked_size).transpose()?.unwrap_or(if sources.is_empty() { SIZE_DEFAULT } else { 0 });
    let size = size.max(size_of_store(&source_sizes));
    let has_index = own.iter().any(is_index);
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
    let mut volumes: Vec<_> =
        sources.iter().map(|source| Volume { bytes: source.size_bytes, ..Volume::default() }).collect();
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

pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name =
        (1..=STORE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('-');
    ensure!(
        is_name,
        "the name of a store must have 1 to {STORE_NAME_BYTES_MAX} lower-case letters, digits and hyphens"
    );
    Ok(())
}

/// Advises a deletion only if the store is seen to have no index, without which it has never taken an object.
async fn describe_failed_creation(store: &Store<'_>, claimed_bytes: u64) -> String {
    let name = &store.name;
    let own = store.own(show::volumes(store.cluster, false).await.unwrap_or_default());
    if own.iter().any(is_index) {
        return format!("a store {name} exists already: choose another name, or see it with `holdfast s3 get {name}`");
    }
    let failure = format!(
        "cannot create all volumes of the store, which claim {} for each replica ({OVERCOMMIT})",
        format_size(claimed_bytes)
    );
    if own.is_empty() {
        return failure;
    }
    format!("{failure}; `holdfast s3 delete {name} --force` removes those that were created")
}

/// `keys`: for further volumes of an encrypted store.
pub async fn grow(store: &Store<'_>, size: Option<u64>, index_size: Option<u64>, keys: &WrappingKeys) -> Result<()> {
    let name = &store.name;
    let volumes = store.volumes().await?;
    let is_complete = (0..).zip(&volumes).all(|(part, volume)| volume.s3_part() == Some((name, part)));
    ensure!(is_complete, "a volume of the store {name} is missing; run `holdfast s3 check {name}`");
    let is_of_claim = volumes[0].labels.keys().any(|label| label.starts_with("holdfast.dev/pv"));
    ensure!(!is_of_claim, "the store {name} belongs to an S3Store: raise its spec.size or spec.indexSize");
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
    for (part, size_bytes) in sizes.into_iter().enumerate() {
        match volumes.get(part) {
            Some(volume) if volume.size_bytes == size_bytes => {}
            Some(volume) => {
                let resized = volume::resize(store.cluster, volume.volume_id.clone(), size_bytes).await;
                resized.with_context(|| format!("cannot grow the volume {} ({OVERCOMMIT})", volume.name))?;
            }
            None => {
                let request = empty_volume((!last.wrapped_key.is_empty()).then_some(keys)).await?;
                create_part(
                    store,
                    part,
                    v1::CreateVolumeRequest { size_bytes, replicas: last.replicas_wanted, ..request },
                )
                .await?;
            }
        }
    }
    Ok(())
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
    let mut are_gone = true;
    for volume in volumes {
        // An interrupted restore has left it attached.
        if force && filling::is_incomplete(&volume) {
            volume::fence(store.cluster, &volume.volume_id, None).await?;
        }
        are_gone &= volume::delete(store.cluster, &volume.volume_id, force).await?;
    }
    Ok(are_gone)
}

/// What one volume of a new store begins with.
struct Source {
    request: v1::CreateVolumeRequest,
    size_bytes: u64,
    is_encrypted: bool,
}

async fn sources(store: &Store<'_>, options: &CreateStore) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    if let Some(from) = &options.from_snapshot {
        let (origin, name) = from.split_once('@').context("--from-snapshot: STORE@SNAPSHOT is expected")?;
        let mut groups = Vec::new();
        for volume in snapshots::find(store.cluster, origin).await?.volumes {
            // Volumes that the store has got later have none.
            let Some(snapshot) = volume.snapshots.iter().find(|snapshot| snapshot.name == name) else { break };
            groups.push(snapshot.snapshot_id.split_once('@').map(|(_, group)| group.to_owned()));
            let request = v1::CreateVolumeRequest { from_snapshot: snapshot.snapshot_id.clone(), ..Default::default() };
            sources.push(Source {
                request,
                size_bytes: snapshot.size_bytes,
                is_encrypted: !volume.wrapped_key.is_empty(),
            });
        }
        groups.dedup();
        ensure!(
            sources.len() > 1 && groups.len() == 1,
            "the store {origin} has no snapshot {name} from `holdfast s3 snapshot`"
        );
    }
    for name in &options.from_volumes {
        let volume = volume::get(store.cluster, name.trim()).await?;
        ensure!(
            volume.s3_part().is_none(),
            "volume {name} is in use by a store: take `s3 snapshot`, and give --from-snapshot"
        );
        let request = v1::CreateVolumeRequest { from_volume: volume.volume_id, ..Default::default() };
        sources.push(Source { request, size_bytes: volume.size_bytes, is_encrypted: !volume.wrapped_key.is_empty() });
    }
    ensure!(
        sources.len() != 1 && sources.len() <= 1 + DATA_VOLUMES_MAX,
        "--from-volumes: give the index and all 1 to 63 data volumes"
    );
    Ok(sources)
}

async fn empty_volume(keys: Option<&WrappingKeys>) -> Result<v1::CreateVolumeRequest> {
    let mut request = v1::CreateVolumeRequest { logical_block_bytes: 4096, ..Default::default() };
    if let Some(keys) = keys {
        request.wrapped_key = keys::wrap(keys, &VolumeKey::generate()).await?.to_string();
    }
    Ok(request)
}

async fn create_part(store: &Store<'_>, part: usize, mut request: v1::CreateVolumeRequest) -> Result<()> {
    request.name = volume_name(store, part);
    request.labels.extend([part_label(S3_POOL, &store.name, part as u8)]);
    volume::create(store.cluster, request).await.map(drop)
}

fn volume_name(store: &Store<'_>, part: usize) -> String {
    Part { kind: Kind::S3Store, service: &store.name, number: part as u8 }.volume_name()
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
