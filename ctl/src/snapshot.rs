//! `holdfast snapshot …`.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_types::units::format_size;
use holdfast_wire_api::{calls, v1};
use serde_json::{Value, json};

use crate::args::{ClusterOptions, Format, Snapshot};
use crate::client::{self, Cluster, block_on};
use crate::named::Named;
use crate::show::snapshots::{json_of, print};
use crate::{output, volume};

/// If a volume can have fewer further snapshots than this, `snapshot create` prints a warning.
const LEFT_FEW: u32 = 8;

pub fn run(cluster: ClusterOptions, verb: Snapshot) -> Result<()> {
    let cluster = client::open(cluster)?;
    match verb {
        Snapshot::Create { volume, name, format } => {
            let named = block_on(Named::find(&cluster, &volume))?;
            named.warn_of_single_part();
            if !with_name(&named, &name).is_empty() {
                output::print_error(&format!("warning: the snapshot {name} exists already, and keeps its content"));
            }
            if named.has_parts {
                return print_all(&block_on(named.take_snapshots(&cluster, &name))?, format);
            }
            let created = block_on(create(&cluster, &named.volumes[0], name))?;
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
            return print_all(&block_on(create_group(&cluster, &volumes, name))?, format);
        }
        Snapshot::List { volume, format } => {
            return print_all(&block_on(list(&cluster, &volume.unwrap_or_default()))?, format);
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
            return delete(&cluster, &block_on(Named::find(&cluster, &volume))?, &name, format);
        }
    }
    Ok(())
}

pub async fn create(cluster: &Cluster, volume: &v1::Volume, name: String) -> Result<v1::CreateSnapshotResponse> {
    volume::ensure_not_deleting(volume)?;
    let request =
        v1::CreateSnapshotRequest { volume_id: volume.volume_id.clone(), name, ..v1::CreateSnapshotRequest::default() };
    let response = cluster.call_volume(&volume.volume_id, |mut node| {
        let request = request.clone();
        async move { node.create_snapshot(request).await }
    });
    response.await
}

async fn create_group(cluster: &Cluster, members: &[String], name: String) -> Result<Vec<v1::Snapshot>> {
    let members = try_join_all(members.iter().map(|member| Named::find(cluster, member))).await?;
    let request =
        &v1::CreateGroupSnapshotRequest { volumes: members.iter().flat_map(Named::volume_ids).collect(), name };
    let response =
        cluster.call(|mut client| async move { client.create_group_snapshot(request.clone()).await }).await?;
    for member in &members {
        member.confirm_snapshots(cluster, &response.snapshots).await?;
    }
    Ok(response.snapshots)
}

pub fn print_all(snapshots: &[v1::Snapshot], format: Format) -> Result<()> {
    if format.json {
        return output::print_json(&snapshots.iter().map(json_of).collect());
    }
    print(snapshots);
    Ok(())
}

/// In the order of their volumes.
pub fn with_name<'a>(named: &'a Named, name: &str) -> Vec<&'a v1::Snapshot> {
    named.volumes.iter().flat_map(|volume| &volume.snapshots).filter(|snapshot| snapshot.name == name).collect()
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

pub fn delete(cluster: &Cluster, named: &Named, name: &str, format: Format) -> Result<()> {
    named.ensure_led()?;
    let snapshots = with_name(named, name);
    ensure!(
        !snapshots.is_empty(),
        "{} has no snapshot {name}; `holdfast snapshot list` shows those that exist",
        named.title
    );
    // Part 0 of a store is first, so that no store can be created from a part of them.
    for snapshot in snapshots {
        block_on(delete_by_id(cluster, &snapshot.volume_id, snapshot.snapshot_id.clone()))?;
    }
    output::print_result(format, "deleted", &json!({ "deleted": name }))
}

pub async fn delete_by_id(cluster: &Cluster, volume_id: &str, snapshot_id: String) -> Result<()> {
    let request = v1::DeleteSnapshotRequest { snapshot_id };
    let response = cluster.call_volume(volume_id, |mut node| {
        let request = request.clone();
        async move { node.delete_snapshot(request).await }
    });
    response.await.map(|_| ())
}

/// Lists the snapshots of a volume or a service; or of all volumes, if `name` is empty.
async fn list(cluster: &Cluster, name: &str) -> Result<Vec<v1::Snapshot>> {
    if name.is_empty() {
        return list_pages(cluster, name).await;
    }
    let mut snapshots = Vec::new();
    for volume_id in Named::find(cluster, name).await?.volume_ids() {
        snapshots.extend(list_pages(cluster, &volume_id).await?);
    }
    Ok(snapshots)
}

async fn list_pages(cluster: &Cluster, volume: &str) -> Result<Vec<v1::Snapshot>> {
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
