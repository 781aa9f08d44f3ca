//! `holdfast snapshot …`.

use anyhow::{Context, Result};
use holdfast_types::units::format_size;
use holdfast_wire_api::{calls, v1};
use serde_json::{Value, json};

use crate::args::{ClusterOptions, Format, Snapshot};
use crate::client::{self, Cluster, block_on};
use crate::show::snapshots::{json_of, print};
use crate::{output, volume};

/// If a volume can have fewer further snapshots than this, `snapshot create` prints a warning.
const LEFT_FEW: u32 = 8;

pub fn run(cluster: ClusterOptions, verb: Snapshot) -> Result<()> {
    let cluster = client::open(cluster)?;
    match verb {
        Snapshot::Create { volume, name, format } => {
            let created = block_on(create(&cluster, &volume, name))?;
            let snapshot = created.snapshot.context("the answer of the cluster contains no snapshot")?;
            if created.left < LEFT_FEW {
                eprintln!("holdfast: warning: volume {volume} can have only {} more snapshots", created.left);
            }
            if format.json {
                return output::print_json(&json_of(&snapshot));
            }
            print(&[snapshot]);
        }
        Snapshot::CreateGroup { name, volumes, format } => {
            return create_group(&cluster, v1::CreateGroupSnapshotRequest { volumes, name }, format);
        }
        Snapshot::List { volume, format } => {
            let snapshots = block_on(list(&cluster, &volume.unwrap_or_default()))?;
            if format.json {
                return output::print_json(&Value::Array(snapshots.iter().map(json_of).collect()));
            }
            print(&snapshots);
        }
        Snapshot::Diff { volume, base, name, format } => {
            let (ranges, size_bytes) = block_on(diff(&cluster, &volume, &base, &name))?;
            let changed: u64 = ranges.iter().map(|range| range.length).sum();
            if format.json {
                let ranges = ranges.iter().map(|range| json!({ "offset": range.offset, "length": range.length }));
                let ranges: Vec<Value> = ranges.collect();
                return output::print_json(
                    &json!({ "sizeBytes": size_bytes, "changedBytes": changed, "ranges": ranges }),
                );
            }
            let row = |range: &v1::ByteRange| vec![range.offset.to_string(), range.length.to_string()];
            output::print_table(&["OFFSET", "LENGTH"], &ranges.iter().map(row).collect::<Vec<_>>());
            eprintln!("{} of {} changed", format_size(changed), format_size(size_bytes));
        }
        Snapshot::Delete { volume, name, format } => {
            block_on(delete(&cluster, &volume, &name))?;
            return output::print_result(format, "deleted", &json!({ "deleted": name }));
        }
    }
    Ok(())
}

pub async fn create(cluster: &Cluster, volume: &str, name: String) -> Result<v1::CreateSnapshotResponse> {
    let volume_id = volume::get_unless_deleting(cluster, volume).await?.volume_id;
    let volume = volume_id.clone();
    let request = v1::CreateSnapshotRequest { volume_id: volume, name, ..v1::CreateSnapshotRequest::default() };
    let response = cluster.call_volume(&volume_id, |mut node| {
        let request = request.clone();
        async move { node.create_snapshot(request).await }
    });
    response.await
}

/// Takes the snapshots, and prints them.
pub fn create_group(cluster: &Cluster, request: v1::CreateGroupSnapshotRequest, format: Format) -> Result<()> {
    let response = block_on(cluster.call(|mut client| {
        let request = request.clone();
        async move { client.create_group_snapshot(request).await }
    }))?;
    if format.json {
        return output::print_json(&Value::Array(response.snapshots.iter().map(json_of).collect()));
    }
    print(&response.snapshots);
    Ok(())
}

/// Returns the ranges that changed, and the size of the newer snapshot.
async fn diff(cluster: &Cluster, volume: &str, base: &str, name: &str) -> Result<(Vec<v1::ByteRange>, u64)> {
    let found = volume::get(cluster, volume).await?;
    Ok(calls::changed_ranges(cluster.client(), &found.volume_id, id_of(&found, base)?, id_of(&found, name)?).await?)
}

pub fn id_of(volume: &v1::Volume, name: &str) -> Result<String> {
    let snapshot = volume.snapshots.iter().find(|snapshot| snapshot.name == name);
    let snapshot = snapshot.with_context(|| format!("volume {} has no snapshot {name}", volume.name))?;
    Ok(snapshot.snapshot_id.clone())
}

async fn delete(cluster: &Cluster, volume: &str, name: &str) -> Result<()> {
    let found = volume::get(cluster, volume).await?;
    delete_by_id(cluster, &found.volume_id, id_of(&found, name)?).await
}

pub async fn delete_by_id(cluster: &Cluster, volume_id: &str, snapshot_id: String) -> Result<()> {
    let request = v1::DeleteSnapshotRequest { snapshot_id };
    let response = cluster.call_volume(volume_id, |mut node| {
        let request = request.clone();
        async move { node.delete_snapshot(request).await }
    });
    response.await.map(|_| ())
}

/// Lists the snapshots of a volume; or of all volumes, if `volume` is empty.
async fn list(cluster: &Cluster, volume: &str) -> Result<Vec<v1::Snapshot>> {
    let mut snapshots = Vec::new();
    let mut request = v1::ListSnapshotsRequest { volume: volume.to_owned(), ..v1::ListSnapshotsRequest::default() };
    loop {
        let page = cluster.call(|mut client| {
            let request = request.clone();
            async move { client.list_snapshots(request).await }
        });
        let page = page.await?;
        for volume in &page.unavailable_volumes {
            eprintln!("holdfast: warning: volume {volume} has no leader now, so its snapshots are not listed");
        }
        snapshots.extend(page.snapshots);
        if page.next.is_empty() {
            return Ok(snapshots);
        }
        request.after = page.next;
    }
}
