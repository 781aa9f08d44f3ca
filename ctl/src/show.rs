//! The output of commands: tables for people, and the same data as JSON for programs.

pub mod snapshots;

use anyhow::{Result, bail};
use holdfast_types::reason::{Place, Reason};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::DiskLife;
use serde_json::{Value, json};

use crate::args::{ClusterOptions, Explain, Format, Subject};
use crate::client::{Cluster, block_on, open};
use crate::health;
use crate::output::print_line;
use crate::output::{print_json, print_table};

/// Labels that the operator sets on a volume: the name and the namespace of its PersistentVolumeClaim.
const LABEL_CLAIM: &str = "holdfast.dev/pvc";
const LABEL_CLAIM_NAMESPACE: &str = "holdfast.dev/pvc-namespace";

fn reason_json(reason: &v1::Reason) -> Value {
    json!({ "code": reason.code, "message": reason.message, "action": reason.action, "subject": reason.subject })
}

pub fn volume_json(volume: &v1::Volume) -> Value {
    let replicas: Vec<Value> = volume
        .replicas
        .iter()
        .map(|replica| {
            json!({
                "replica": replica.replica_id,
                "node": replica.node_name,
                "nodeId": replica.node_id,
                "address": replica.peer_address,
                "disk": replica.disk_id,
                "state": role(replica),
                "term": replica.term,
                "flushed": replica.flushed_index,
                "applied": replica.applied_index,
                "healthy": replica.healthy,
                "condition": condition(replica),
                "behind": replica.behind,
                "repair": replica.repair.as_ref().map(health::repair_json),
                "rebuild": replica.rebuild.as_ref().map(rebuild_json),
                "reason": replica.reason.as_ref().map(reason_json),
            })
        })
        .collect();
    let leader = volume.replicas.iter().find(|replica| replica.node_id == volume.leader_node_id);
    json!({
        "id": volume.volume_id,
        "name": volume.name,
        "sizeBytes": volume.size_bytes,
        "logicalBlockBytes": volume.logical_block_bytes,
        "replicasWanted": volume.replicas_wanted,
        "state": state(volume),
        "health": health(volume),
        "leader": leader.map(|replica| replica.node_name.clone()),
        "epoch": volume.epoch,
        "attachedTo": volume.attached_to,
        "attachments": volume.holders().iter().map(attachment).collect::<Vec<_>>(),
        "generation": volume.generation,
        "encryption": wrapped_key(volume).map(|key| json!({ "provider": key.provider.name(), "wrappingKey": key.key_id })),
        "replicas": replicas,
        "limits": volume.limits.as_ref().map(|limits| {
            json!({
                "readIops": limits.read_iops,
                "writeIops": limits.write_iops,
                "readBytesPerSecond": limits.read_bytes,
                "writeBytesPerSecond": limits.write_bytes,
            })
        }),
        "origin": (!volume.origin_snapshot_id.is_empty()).then_some(&volume.origin_snapshot_id),
        "snapshots": volume.snapshots.iter().map(snapshots::json_of).collect::<Vec<_>>(),
        "reason": volume.reason.as_ref().or(volume.unserved.as_ref()).map(reason_json),
    })
}

fn condition(replica: &v1::ReplicaStatus) -> &'static str {
    match replica.condition() {
        v1::ReplicaCondition::Unspecified => "unknown",
        v1::ReplicaCondition::Healthy => "healthy",
        v1::ReplicaCondition::Creating => "creating",
        v1::ReplicaCondition::CatchingUp => "catching-up",
        v1::ReplicaCondition::Rebuilding => "rebuilding",
        v1::ReplicaCondition::Learner => "learner",
        v1::ReplicaCondition::Unreachable => "unreachable",
        v1::ReplicaCondition::Stopped => "stopped",
        v1::ReplicaCondition::Lost => "lost",
    }
}

fn rebuild_json(rebuild: &v1::Rebuild) -> Value {
    let phase = match rebuild.phase() {
        v1::RebuildPhase::Unspecified => "unknown",
        v1::RebuildPhase::Waiting => "waiting",
        v1::RebuildPhase::Copying => "copying",
        v1::RebuildPhase::Done => "done",
    };
    json!({
        "phase": phase,
        "slotsCompared": rebuild.slots_compared,
        "bytesCopied": rebuild.bytes_copied,
        "bytesListed": rebuild.bytes_listed,
    })
}

fn role(replica: &v1::ReplicaStatus) -> &'static str {
    match replica.role() {
        v1::ReplicaRole::Unspecified if !replica.created => "creating",
        v1::ReplicaRole::Unspecified => "unknown",
        v1::ReplicaRole::Leader => "leader",
        v1::ReplicaRole::Follower => "follower",
        v1::ReplicaRole::Candidate => "candidate",
        v1::ReplicaRole::Learner => "learner",
    }
}

fn state(volume: &v1::Volume) -> &'static str {
    match volume.state() {
        v1::VolumeState::Unspecified => "unknown",
        v1::VolumeState::Creating => "creating",
        v1::VolumeState::Ready => "ready",
        v1::VolumeState::Deleting => "deleting",
    }
}

fn health(volume: &v1::Volume) -> &'static str {
    match volume.health() {
        v1::VolumeHealth::Unspecified => "unknown",
        v1::VolumeHealth::Healthy => "healthy",
        v1::VolumeHealth::Degraded => "degraded",
        v1::VolumeHealth::Unavailable => "unavailable",
    }
}

pub fn print_volumes(volumes: &[v1::Volume]) {
    let rows: Vec<Vec<String>> = volumes
        .iter()
        .map(|volume| {
            let node = |replica: &v1::ReplicaStatus| match replica.condition() {
                v1::ReplicaCondition::Unspecified | v1::ReplicaCondition::Healthy => replica.node_name.clone(),
                _ => format!("{}({})", replica.node_name, condition(replica)),
            };
            let nodes: Vec<String> = volume.replicas.iter().map(node).collect();
            let why = volume
                .reason
                .as_ref()
                .or(volume.unserved.as_ref())
                .map_or(String::new(), |reason| reason.message.clone());
            vec![
                volume.name.clone(),
                format_size(volume.size_bytes),
                state(volume).into(),
                health(volume).into(),
                nodes.join(","),
                if volume.attached_to.is_empty() { "-".into() } else { volume.holder_names() },
                why,
            ]
        })
        .collect();
    print_table(&["NAME", "SIZE", "STATE", "HEALTH", "NODES", "ATTACHED", "REASON"], &rows);
}

fn attachment(attachment: &v1::Attachment) -> Value {
    json!({ "holder": attachment.holder, "epoch": attachment.epoch, "access": access(attachment) })
}

fn access(attachment: &v1::Attachment) -> &'static str {
    match attachment.access() {
        v1::Access::Exclusive => "exclusive",
        v1::Access::Writer => "writer",
        v1::Access::Reader => "reader",
    }
}

fn wrapped_key(volume: &v1::Volume) -> Option<holdfast_encryption_keyring::WrappedKey> {
    volume.wrapped_key.parse().ok()
}

pub fn print_volume(volume: &v1::Volume) {
    print_volumes(std::slice::from_ref(volume));
    print_line!();
    let rows: Vec<Vec<String>> = volume
        .replicas
        .iter()
        .map(|replica| {
            let reason = replica.reason.as_ref().map_or(String::new(), |reason| reason.message.clone());
            vec![
                replica.node_name.clone(),
                role(replica).into(),
                condition(replica).into(),
                replica.flushed_index.to_string(),
                replica.applied_index.to_string(),
                reason,
            ]
        })
        .collect();
    print_table(&["NODE", "STATE", "CONDITION", "FLUSHED", "APPLIED", "REASON"], &rows);
    if volume.attachments.iter().any(|attachment| attachment.access().is_shared()) {
        let row =
            |shared: &v1::Attachment| vec![shared.holder.clone(), access(shared).into(), shared.epoch.to_string()];
        print_line!();
        print_table(&["HOLDER", "ACCESS", "EPOCH"], &volume.attachments.iter().map(row).collect::<Vec<_>>());
    }
    if let Some(limits) = &volume.limits {
        print_line!();
        print_line!("limits: {}", limits_text(limits));
    }
    if let Some(key) = wrapped_key(volume) {
        print_line!();
        print_line!(
            "encrypted; its key is wrapped with the key {} ({})",
            key.key_id.escape_debug(),
            key.provider.name()
        );
    }
    if !volume.origin_snapshot_id.is_empty() {
        print_line!();
        print_line!("cloned from snapshot {}", volume.origin_snapshot_id);
    }
    if !volume.snapshots.is_empty() {
        print_line!();
        snapshots::print(&volume.snapshots);
    }
}

fn limits_text(limits: &v1::VolumeLimits) -> String {
    let each = [
        (limits.read_iops, "reads"),
        (limits.write_iops, "writes"),
        (limits.read_bytes, "bytes read"),
        (limits.write_bytes, "bytes written"),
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

fn disk_json(disk: &v1::ClusterDisk) -> Value {
    json!({
        "disk": disk.disk_id,
        "state": life(disk),
        "capacityBytes": disk.capacity_bytes,
        "freeBytes": disk.free_bytes,
        "placedBytes": disk.placed_bytes,
        "placeableBytes": disk.placeable_bytes,
        "replicas": disk.replicas,
        "health": disk.health.as_ref().map(health::disk_json),
    })
}

fn life(disk: &v1::ClusterDisk) -> &'static str {
    match disk.life() {
        v1::DiskLife::Unspecified => "unknown",
        v1::DiskLife::Active => "active",
        v1::DiskLife::Removing => "removing",
        v1::DiskLife::Removed => "removed",
        v1::DiskLife::Lost => "lost",
    }
}

fn node_state(node: &v1::ClusterNode) -> &'static str {
    match node.state() {
        v1::NodeState::Unspecified => "unknown",
        v1::NodeState::Active => "active",
        v1::NodeState::Draining => "draining",
        v1::NodeState::Removing => "removing",
        v1::NodeState::Removed => "removed",
        v1::NodeState::Away => "away",
    }
}

fn node_json(node: &v1::ClusterNode) -> Value {
    let disks: Vec<Value> = node.disks.iter().map(disk_json).collect();
    let reasons: Vec<Value> = node.reasons.iter().map(reason_json).collect();
    json!({
        "id": node.node_id,
        "name": node.name,
        "endpoint": node.peer_address,
        "api": node.api_address,
        "state": node_state(node),
        "connected": node.connected,
        "metadataMember": node.metadata_member,
        "metadataLeader": node.metadata_leader,
        "disks": disks,
        "reasons": reasons,
    })
}

fn print_nodes(nodes: &[v1::ClusterNode]) {
    let rows: Vec<Vec<String>> = nodes
        .iter()
        .map(|node| {
            let used = node.disks.iter().filter(|disk| !matches!(disk.life(), DiskLife::Removed | DiskLife::Lost));
            let sum = |figure: fn(&v1::ClusterDisk) -> u64| used.clone().map(figure).sum::<u64>();
            let metadata = match (node.metadata_leader, node.metadata_member) {
                (true, _) => "leader",
                (_, true) => "member",
                _ => "-",
            };
            let reasons: Vec<&str> = node.reasons.iter().map(|reason| reason.message.as_str()).collect();
            vec![
                node.name.clone(),
                node_state(node).into(),
                if node.connected { "yes".into() } else { "no".into() },
                metadata.into(),
                format_size(sum(|disk| disk.capacity_bytes)),
                format_size(sum(|disk| disk.free_bytes)),
                sum(|disk| u64::from(disk.replicas)).to_string(),
                node.peer_address.clone(),
                reasons.join("; "),
            ]
        })
        .collect();
    print_table(
        &["NAME", "STATE", "CONNECTED", "METADATA", "CAPACITY", "FREE", "REPLICAS", "ENDPOINT", "REASON"],
        &rows,
    );
}

pub fn nodes(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    let nodes = block_on(list_nodes(&cluster))?.nodes;
    if format.json {
        return print_json(&Value::Array(nodes.iter().map(node_json).collect()));
    }
    print_nodes(&nodes);
    Ok(())
}

/// Prints a node after a change.
pub fn changed_node(node: &v1::ClusterNode, format: Format) -> Result<()> {
    if format.json {
        return print_json(&node_json(node));
    }
    print_nodes(std::slice::from_ref(node));
    Ok(())
}

fn print_disks<'a>(disks: impl Iterator<Item = (&'a v1::ClusterNode, &'a v1::ClusterDisk)>) {
    let rows = disks.map(|(node, disk)| {
        let figures = [disk.capacity_bytes, disk.free_bytes, disk.placed_bytes].map(format_size);
        let mut row = vec![disk.disk_id.clone(), node.name.clone(), life(disk).into()];
        row.extend(figures);
        row.extend([disk.replicas.to_string(), path_of(node, disk).unwrap_or_default()]);
        row
    });
    let rows: Vec<Vec<String>> = rows.collect();
    print_table(&["DISK", "NODE", "STATE", "CAPACITY", "FREE", "PLACED", "REPLICAS", "PATH"], &rows);
}

fn path_of(node: &v1::ClusterNode, disk: &v1::ClusterDisk) -> Option<String> {
    node.devices.iter().find(|device| device.disk_id == disk.disk_id).map(|device| device.path.clone())
}

/// `disks`: those of one device, the one that was named first.
pub fn changed_disks(disks: &[v1::ClusterDisk], format: Format) -> Result<()> {
    if format.json {
        let mut value = disk_json(&disks[0]);
        if disks.len() > 1 {
            value["sameDevice"] = disks[1..].iter().map(disk_json).collect();
        }
        return print_json(&value);
    }
    let node = v1::ClusterNode::default();
    print_disks(disks.iter().map(|disk| (&node, disk)));
    Ok(())
}

pub fn disks(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    let nodes = block_on(list_nodes(&cluster))?.nodes;
    let disks = || nodes.iter().flat_map(|node| node.disks.iter().map(move |disk| (node, disk)));
    if format.json {
        let with_node = disks().map(|(node, disk)| {
            let mut value = disk_json(disk);
            value["node"] = json!(node.name);
            value["path"] = json!(path_of(node, disk));
            value
        });
        return print_json(&Value::Array(with_node.collect()));
    }
    print_disks(disks());
    Ok(())
}

pub fn overcommit(percent: u32) -> String {
    format!("volumes may claim {percent}% of each disk (overcommit)")
}

pub fn status(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    let (nodes, volumes) = block_on(async { Ok((list_nodes(&cluster).await?, all_volumes(&cluster).await?)) })?;
    // An older node does not report the value, and its ratio is always 100 %.
    let percent = nodes.overcommit_percent.max(100);
    if format.json {
        return print_json(&json!({
            "cluster": nodes.cluster_id,
            "revision": nodes.revision,
            "overcommitPercent": percent,
            "catalogue": nodes.catalogue.as_ref().map(|reason| &reason.message),
            "nodes": nodes.nodes.iter().map(node_json).collect::<Vec<_>>(),
            "volumes": volumes.iter().map(volume_json).collect::<Vec<_>>(),
        }));
    }
    print_line!("cluster {}", nodes.cluster_id);
    print_line!("{}", overcommit(percent));
    if let Some(reason) = &nodes.catalogue {
        print_line!("{} ({})", reason.message, reason.code);
    }
    print_line!();
    print_nodes(&nodes.nodes);
    print_line!();
    print_volumes(&volumes);
    Ok(())
}

fn volume_of_claim(cluster: &Cluster, claim: &str) -> Result<String> {
    let parts = claim.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    let Some((namespace, name)) = parts else { bail!("{claim} is not NAMESPACE/NAME") };
    let has = |volume: &v1::Volume, label: &str, value: &str| volume.labels.get(label).is_some_and(|v| v == value);
    let volumes = block_on(all_volumes(cluster))?;
    let made = volumes.into_iter().find(|v| has(v, LABEL_CLAIM, name) && has(v, LABEL_CLAIM_NAMESPACE, namespace));
    let Some(volume) = made else {
        bail!(
            "this cluster has no volume for the claim {claim}: see kubectl describe pvc --namespace {namespace} {name}"
        )
    };
    Ok(volume.volume_id)
}

pub fn explain(cluster: ClusterOptions, options: Explain) -> Result<()> {
    if let Subject::Host { prefer_nbd } = options.subject {
        return explain_host(prefer_nbd, options.json);
    }
    let cluster = open(cluster)?;
    let (kind, name) = match options.subject {
        Subject::Host { .. } => unreachable!("it needs no cluster, and was answered above"),
        Subject::Cluster => (v1::SubjectKind::Cluster, String::new()),
        Subject::Volume { name } => (v1::SubjectKind::Volume, name),
        Subject::Pvc { claim } => (v1::SubjectKind::Volume, volume_of_claim(&cluster, &claim)?),
        Subject::Node { name } => (v1::SubjectKind::Node, name),
        Subject::Disk { name } => (v1::SubjectKind::Disk, name),
    };
    let request = v1::ExplainRequest { kind: kind.into(), name };
    let reasons = block_on(async {
        let explained = cluster.call(|mut client| {
            let request = request.clone();
            async move { client.explain(request).await }
        });
        match explained.await {
            Ok(response) => Ok(response.reasons),
            Err(error) if health::is_refused_by_leader(&error) => Err(error),
            // Without a leader of the metadata plane, each node can still report its own problems.
            Err(error) => health::query_each_node(&cluster, error).await,
        }
    })?;
    if options.json {
        return print_json(&Value::Array(reasons.iter().map(reason_json).collect()));
    }
    if reasons.is_empty() {
        print_line!("no problems found");
    }
    for reason in &reasons {
        print_line!("{}: {}", reason.code, reason.message);
        if let Some(action) = action(reason) {
            print_line!("  what to do: {action}");
        }
    }
    Ok(())
}

fn explain_host(prefer_nbd: bool, json: bool) -> Result<()> {
    let checked = holdfast_attach_kernel::check_host(prefer_nbd);
    let unprotected = holdfast_attach_kernel::reclaim::check().err().filter(|_| checked.is_ok());
    let warning = unprotected.map(|unprotected| unprotected.to_string());
    if json {
        let (devices, problem) = (checked.as_ref().ok(), checked.as_ref().err());
        return print_json(&json!({ "devices": devices, "problem": problem, "warning": warning }));
    }
    match checked {
        Ok(way) => print_line!("this host serves volumes as {way}"),
        Err(why) => print_line!("this host cannot serve volumes as devices: {why}"),
    }
    if let Some(warning) = warning {
        print_line!("warning: {warning}");
    }
    Ok(())
}

/// What to do about a reason. If the node names no action, that is the general one of the code. `None`: the code is that
/// of a newer version.
fn action(reason: &v1::Reason) -> Option<&str> {
    if !reason.action.is_empty() {
        return Some(&reason.action);
    }
    let known: Reason = reason.code.parse().ok()?;
    Some(known.meaning_at(Place::Explain).action)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_without_an_action_gets_the_general_one_of_its_code() {
        let reason =
            |code: &str, action: &str| v1::Reason { code: code.into(), action: action.into(), ..v1::Reason::default() };
        let general = Reason::Resizing.meaning_at(Place::Explain).action;
        assert_eq!(action(&reason("Resizing", "")), Some(general));
        assert_eq!(action(&reason("Resizing", "start node n1")), Some("start node n1"));
        assert_eq!(action(&reason("OfTheNextVersion", "")), None);
    }
}
