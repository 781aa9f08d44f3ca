//! The output of commands: tables for people, and the same data as JSON for programs.

pub mod snapshots;

use anyhow::Result;
use holdfast_types::units::format_size;
use holdfast_views::{Access, Attachment, Disk, Limits, Node, Replica, ReplicaCondition, Volume};
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use crate::args::{ClusterOptions, Format};
use crate::client::{Cluster, block_on, open};
use crate::output::print_line;
use crate::output::{print_json, print_table};

pub fn volume_json(volume: &v1::Volume) -> Value {
    json!(Volume::from(volume))
}

pub fn print_volumes(volumes: &[v1::Volume]) {
    let node = |replica: &Replica| match replica.condition {
        ReplicaCondition::Unspecified | ReplicaCondition::Healthy => replica.node.clone(),
        condition => format!("{}({})", replica.node, condition.word()),
    };
    let row = |listed: &v1::Volume| {
        let volume = Volume::from(listed);
        vec![
            volume.name,
            format_size(volume.size_bytes),
            volume.state.word().into(),
            volume.health.word().into(),
            volume.replicas.iter().map(node).collect::<Vec<_>>().join(","),
            if volume.attached_to.is_empty() { "-".into() } else { listed.holder_names() },
            volume.reason.unwrap_or_default().message,
        ]
    };
    let rows: Vec<Vec<String>> = volumes.iter().map(row).collect();
    print_table(&["NAME", "SIZE", "STATE", "HEALTH", "NODES", "ATTACHED", "REASON"], &rows);
}

pub fn print_volume(listed: &v1::Volume) {
    print_volumes(std::slice::from_ref(listed));
    print_line!();
    let volume = Volume::from(listed);
    let row = |replica: Replica| {
        vec![
            replica.node,
            replica.state.into(),
            replica.condition.word().into(),
            replica.flushed.to_string(),
            replica.applied.to_string(),
            replica.reason.unwrap_or_default().message,
        ]
    };
    let rows: Vec<Vec<String>> = volume.replicas.into_iter().map(row).collect();
    print_table(&["NODE", "STATE", "CONDITION", "FLUSHED", "APPLIED", "REASON"], &rows);
    if volume.attachments.iter().any(|attachment| attachment.access != Access::Exclusive) {
        let row = |shared: Attachment| vec![shared.holder, shared.access.word().into(), shared.epoch.to_string()];
        print_line!();
        print_table(&["HOLDER", "ACCESS", "EPOCH"], &volume.attachments.into_iter().map(row).collect::<Vec<_>>());
    }
    if let Some(limits) = &volume.limits {
        print_line!();
        print_line!("limits: {}", limits_text(limits));
    }
    if let Some(policy) = &volume.policy {
        print_line!();
        print_line!("placement: {policy}");
    }
    if let Some(key) = &volume.encryption {
        print_line!();
        print_line!(
            "encrypted; its key is wrapped with the key {} ({})",
            key.wrapping_key.escape_debug(),
            key.provider
        );
    }
    if let Some(origin) = &volume.origin {
        print_line!();
        print_line!("cloned from snapshot {origin}");
    }
    if !listed.snapshots.is_empty() {
        print_line!();
        snapshots::print(&listed.snapshots);
    }
}

fn limits_text(limits: &Limits) -> String {
    let each = [
        (limits.read_iops, "reads"),
        (limits.write_iops, "writes"),
        (limits.read_bytes_per_second, "bytes read"),
        (limits.write_bytes_per_second, "bytes written"),
    ];
    let set = each.iter().filter(|(limit, _)| *limit != 0).map(|(limit, what)| format!("{limit} {what}"));
    format!("{} per second", set.collect::<Vec<_>>().join(", "))
}

pub async fn list_nodes(cluster: &Cluster) -> Result<v1::ListNodesResponse> {
    cluster.call(|mut client| async move { client.list_nodes(v1::ListNodesRequest {}).await }).await
}

/// Returns all volumes, with the state that their replicas report.
pub async fn all_volumes(cluster: &Cluster) -> Result<Vec<v1::Volume>> {
    volumes(cluster, true).await
}

/// `with_replicas`: also what only the replicas know, such as health and holders.
pub async fn volumes(cluster: &Cluster, with_replicas: bool) -> Result<Vec<v1::Volume>> {
    let mut volumes = Vec::new();
    let mut after = String::new();
    loop {
        let request = v1::ListVolumesRequest { after, limit: 0, with_replicas };
        let page = cluster.call(|mut client| {
            let request = request.clone();
            async move { client.list_volumes(request).await }
        });
        let page = page.await?;
        volumes.extend(page.volumes);
        if page.next.is_empty() {
            return Ok(volumes);
        }
        after = page.next;
    }
}

pub fn views_of(nodes: &[v1::ClusterNode]) -> Vec<Node> {
    nodes.iter().map(Node::from).collect()
}

pub fn print_nodes(nodes: &[Node]) {
    let row = |node: &Node| {
        let metadata = match (node.metadata_leader, node.metadata_member) {
            (true, _) => "leader",
            (_, true) => "member",
            _ => "-",
        };
        let reasons: Vec<&str> = node.reasons.iter().map(|reason| reason.message.as_str()).collect();
        vec![
            node.name.clone(),
            node.state.word().into(),
            if node.connected { "yes".into() } else { "no".into() },
            metadata.into(),
            format_size(node.sum(|disk| disk.capacity_bytes)),
            format_size(node.sum(|disk| disk.free_bytes)),
            node.sum(|disk| disk.replicas.into()).to_string(),
            node.endpoint.clone(),
            reasons.join("; "),
        ]
    };
    print_table(
        &["NAME", "STATE", "CONNECTED", "METADATA", "CAPACITY", "FREE", "REPLICAS", "ENDPOINT", "REASON"],
        &nodes.iter().map(row).collect::<Vec<_>>(),
    );
}

pub fn nodes(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    let nodes = views_of(&block_on(list_nodes(&cluster))?.nodes);
    if format.json {
        return print_json(&json!(nodes));
    }
    print_nodes(&nodes);
    Ok(())
}

/// Prints a node after a change.
pub fn changed_node(node: &v1::ClusterNode, format: Format) -> Result<()> {
    if format.json {
        return print_json(&json!(Node::from(node)));
    }
    print_nodes(&[node.into()]);
    Ok(())
}

/// Each disk has the name of its node and its path, as far as they are known.
fn print_disks<'a>(disks: impl Iterator<Item = (&'a Disk, &'a str, Option<&'a str>)>) {
    let rows = disks.map(|(disk, node, path)| {
        let mut row = vec![disk.disk.clone(), node.into(), disk.state.word().into()];
        row.extend([disk.capacity_bytes, disk.free_bytes, disk.placed_bytes].map(format_size));
        row.extend([disk.replicas.to_string(), path.unwrap_or_default().into(), disk.class.clone()]);
        row
    });
    let rows: Vec<Vec<String>> = rows.collect();
    print_table(&["DISK", "NODE", "STATE", "CAPACITY", "FREE", "PLACED", "REPLICAS", "PATH", "CLASS"], &rows);
}

/// `disks`: those of one device, the one that was named first.
pub fn changed_disks(disks: &[v1::ClusterDisk], format: Format) -> Result<()> {
    let disks: Vec<Disk> = disks.iter().map(Disk::from).collect();
    if format.json {
        let mut value = json!(disks[0]);
        if disks.len() > 1 {
            value["sameDevice"] = json!(disks[1..]);
        }
        return print_json(&value);
    }
    print_disks(disks.iter().map(|disk| (disk, "", None)));
    Ok(())
}

pub fn disks(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    let nodes = views_of(&block_on(list_nodes(&cluster))?.nodes);
    let disks = nodes.iter().flat_map(|node| {
        node.disks.iter().map(|disk| (disk, &*node.name, node.device_of(disk).map(|device| &*device.path)))
    });
    if format.json {
        let with_node = disks.map(|(disk, node, path)| {
            let mut value = json!(disk);
            value["node"] = json!(node);
            value["path"] = json!(path);
            value
        });
        return print_json(&with_node.collect());
    }
    print_disks(disks);
    Ok(())
}

pub fn overcommit(percent: u32) -> String {
    format!("volumes may claim {percent}% of each disk (overcommit)")
}
