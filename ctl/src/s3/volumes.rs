//! Creates, grows and deletes the volumes of a store.

use anyhow::{Context, Result, ensure};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_service_names::s3::{DATA_VOLUMES_MAX, STORE_BYTES, STORE_NAME_BYTES_MAX, size_of_store, volume_sizes};
use holdfast_service_names::{Kind, PORT_LABEL, Part, S3_POOL, part_label};
use holdfast_types::units::format_size;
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
    let present: Vec<_> = sources.iter().map(|source| source.size_bytes).collect();
    let size = options.size.map(checked_size).transpose()?.unwrap_or(if sources.is_empty() { SIZE_DEFAULT } else { 0 });
    let sizes = volume_sizes(size, show::list_nodes(store.cluster).await?.nodes.len(), &present);
    let port = service::choose_port(&all, &volume_name(store, 0), options.port)?;
    let own = store.own(all);
    let has_same_sizes = own
        .iter()
        .all(|volume| volume.s3_part().and_then(|(_, part)| sizes.get(usize::from(part))) == Some(&volume.size_bytes));
    let would_extend_store = own.iter().any(is_index) && own.len() != sizes.len();
    ensure!(
        has_same_sizes && !would_extend_store,
        "a store {name} exists already, with another size: choose another name, or grow it with `s3 set`"
    );
    let is_encrypted = options.encrypt || sources.iter().any(|source| source.is_encrypted);
    // The index is last, so that no server has the store before all of it is there.
    for (part, size_bytes) in sizes.iter().copied().enumerate().rev() {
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
pub async fn grow(store: &Store<'_>, size: u64, keys: &WrappingKeys) -> Result<()> {
    let (volumes, name) = (store.volumes().await?, &store.name);
    let is_complete = (0..).zip(&volumes).all(|(part, volume)| volume.s3_part() == Some((name, part)));
    ensure!(is_complete, "a volume of the store {name} is missing; run `holdfast s3 check {name}`");
    let is_of_claim = volumes[0].labels.keys().any(|label| label.starts_with("holdfast.dev/pv"));
    ensure!(!is_of_claim, "the store {name} belongs to an S3Store: raise its spec.size");
    let present: Vec<_> = volumes.iter().map(|volume| volume.size_bytes).collect();
    let present_size = size_of_store(&present[1..]);
    // Each volume is rounded up to whole segments.
    let is_growth =
        checked_size(size)? + present.len() as u64 * holdfast_service_names::s3::SEGMENT_BYTES >= present_size;
    ensure!(
        is_growth,
        "the store {name} has {}, and cannot shrink: copy its objects to a smaller one",
        format_size(present_size)
    );
    let sizes = volume_sizes(size, show::list_nodes(store.cluster).await?.nodes.len(), &present);
    let last = volumes.last().context("it has no volume")?;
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

/// Returns whether all are gone already.
pub async fn delete(store: &Store<'_>, force: bool) -> Result<bool> {
    let (volumes, name) = (store.volumes().await?, &store.name);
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
