//! `holdfast s3 snapshot`: one snapshot of each volume of a store, all with the same name.

use anyhow::{Result, ensure};
use holdfast_wire_api::v1;
use serde_json::json;

use super::store::Store;
use crate::args::Format;
use crate::client::block_on;
use crate::output::print_result;
use crate::{snapshot, volume};

pub fn create(store: &Store<'_>, name: String, format: Format) -> Result<()> {
    let volumes = block_on(volumes_with_snapshots(store))?;
    // The cluster would answer with the former snapshots, as if this were a repetition of their creation.
    ensure!(
        named(&volumes, &name).is_empty(),
        "the store {0} has a snapshot {name} already: choose another name, or delete it with \
         `holdfast s3 snapshot {0} {name} --delete`",
        store.name
    );
    let volumes = volumes.into_iter().map(|volume| volume.volume_id).collect();
    snapshot::create_group(store.cluster, v1::CreateGroupSnapshotRequest { volumes, name }, format)
}

pub fn delete(store: &Store<'_>, name: &str, format: Format) -> Result<()> {
    let volumes = block_on(volumes_with_snapshots(store))?;
    let snapshots = named(&volumes, name);
    ensure!(
        !snapshots.is_empty(),
        "the store {} has no snapshot {name}; `holdfast snapshot list` shows those that exist",
        store.name
    );
    // The index is first, so that no store can be created from a part of them.
    for (volume_id, snapshot_id) in snapshots {
        block_on(snapshot::delete_by_id(store.cluster, volume_id, snapshot_id))?;
    }
    print_result(format, "deleted", &json!({ "deleted": name }))
}

/// In the order of their parts. Only the leader of a volume knows its snapshots.
pub async fn volumes_with_snapshots(store: &Store<'_>) -> Result<Vec<v1::Volume>> {
    let mut volumes = Vec::new();
    for volume in store.volumes().await? {
        let volume = volume::get(store.cluster, &volume.volume_id).await?;
        ensure!(
            !volume.leader_node_id.is_empty(),
            "volume {0} has no quorum; run `holdfast explain volume {0}`",
            volume.name
        );
        volumes.push(volume);
    }
    Ok(volumes)
}

/// Returns the identifiers of the volumes and of their snapshots with this name.
fn named<'a>(volumes: &'a [v1::Volume], name: &str) -> Vec<(&'a str, String)> {
    volumes.iter().filter_map(|volume| Some((volume.volume_id.as_str(), snapshot::id_of(volume, name).ok()?))).collect()
}
