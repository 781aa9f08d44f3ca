//! `holdfast disk revive`. It works without the metadata plane, which may itself need the disk.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use holdfast_reasons::Reason;
use holdfast_wire_api::{channel, v1};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::running::refusal;
use crate::args::Format;
use crate::client::Cluster;
use crate::output::{print_error, print_result};
use crate::show;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Kubernetes delays the restart of a container by up to five minutes.
const RESTART_TIMEOUT: Duration = Duration::from_secs(360);
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(cluster: &Cluster, named: &str, format: Format) -> Result<()> {
    let nodes = known_nodes(cluster).await;
    let (address, before) = find_node(cluster, &nodes, named).await?;
    let node = &before.name;
    let mut disks = before.disks.iter().filter(|disk| node == named || disk.disk_id == named);
    let failed = disks.find(|disk| disk.state() == v1::DiskState::Failed && !disk.disk_id.is_empty());
    let disk = &failed.with_context(|| format!("{named} has not failed; see: holdfast explain node {node}"))?.disk_id;
    ensure_useful(cluster, &nodes, disk).await?;

    let asked_at = Instant::now();
    let request = v1::ReviveDiskRequest { disk_id: disk.clone() };
    cluster.node(&address).await?.revive_disk(request).await.map_err(refusal)?;
    print_error(&format!("{node} stops, and tests the disk at its next start; start it if nothing else does"));
    let after = loop {
        let is_restarted = |found: &v1::StatusResponse| Duration::from_nanos(found.uptime_ns) < asked_at.elapsed();
        if let Some(found) = status(cluster, &address).await.filter(is_restarted) {
            break found;
        }
        ensure!(asked_at.elapsed() < RESTART_TIMEOUT, "{node} has not started again; start it, or see its log");
        sleep(POLL_INTERVAL).await;
    };
    // The parts of a device with shards are revived together.
    let is_revived =
        |part: &&str| !serves_from(&before, part) && serves_from(&after, part) && !is_given_up(&nodes, part);
    let revived: Vec<&str> = before.disks.iter().map(|part| part.disk_id.as_str()).filter(is_revived).collect();
    let nodes_after = wait_for_registration(cluster, node, &revived).await;
    for part in revived.into_iter().chain([disk.as_str()]) {
        ensure!(
            is_given_up(&nodes, part) || !is_given_up(&nodes_after, part),
            "{node} has restarted, but disk {part} is declared lost by now; for what to do, run: holdfast explain node \
             {node}"
        );
    }
    if !serves_from(&after, disk) {
        let reason = after.reasons.into_iter().find(|reason| reason.code == Reason::DiskFailed.code());
        bail!(
            "the disk stays out of use: {}; remove the cause and try again, or stop {node} and use: holdfast disk export \
         DEVICE VOLUME --to FILE",
            reason.map_or_else(|| "the node does not find it".to_owned(), |reason| reason.message)
        );
    }
    let message = format!(
        "{node} serves from disk {disk} again\nif the disk itself caused the errors, move its replicas away with: holdfast \
         disk remove {disk}"
    );
    print_result(format, &message, &json!({ "node": node, "disk": disk }))
}

fn serves_from(node: &v1::StatusResponse, disk: &str) -> bool {
    node.disks.iter().any(|found| found.disk_id == disk && found.state() == v1::DiskState::Formatted)
}

/// Returns the nodes once the catalogue has each disk in service again or has given it up, or warns that this is still open.
/// Until then, a report of the failure from before the restart can take effect and declare a disk lost.
async fn wait_for_registration(cluster: &Cluster, node: &str, disks: &[&str]) -> Vec<v1::ClusterNode> {
    let deadline = Instant::now() + REGISTRATION_TIMEOUT;
    loop {
        let nodes = known_nodes(cluster).await;
        if disks.iter().all(|disk| has_capacity(&nodes, disk) || is_given_up(&nodes, disk)) {
            return nodes;
        }
        if nodes.is_empty() || Instant::now() >= deadline {
            print_error(&format!(
                "warning: the metadata plane has not taken the disk back yet; check with: holdfast explain node {node}"
            ));
            return nodes;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Empty while the metadata plane has no leader.
async fn known_nodes(cluster: &Cluster) -> Vec<v1::ClusterNode> {
    show::list_nodes(cluster).await.map(|listed| listed.nodes).unwrap_or_default()
}

fn known_disk<'a>(nodes: &'a [v1::ClusterNode], disk: &str) -> Option<&'a v1::ClusterDisk> {
    nodes.iter().flat_map(|node| &node.disks).find(|known| known.disk_id == disk)
}

/// The catalogue records a failed disk without capacity.
fn has_capacity(nodes: &[v1::ClusterNode], disk: &str) -> bool {
    known_disk(nodes, disk).is_some_and(|known| known.capacity_bytes > 0)
}

fn is_given_up(nodes: &[v1::ClusterNode], disk: &str) -> bool {
    known_disk(nodes, disk).is_some_and(|known| matches!(known.life(), v1::DiskLife::Lost | v1::DiskLife::Removed))
}

/// The address and the status of the node that has this name, or a disk with this identifier.
async fn find_node(cluster: &Cluster, nodes: &[v1::ClusterNode], named: &str) -> Result<(String, v1::StatusResponse)> {
    let members = nodes.iter().filter(|node| node.state() != v1::NodeState::Removed);
    let mut addresses: BTreeSet<String> = members.map(|node| node.api_address.clone()).collect();
    for api in cluster.api() {
        addresses.extend(channel::resolve(api).await.into_iter().flatten().map(|address| address.to_string()));
    }
    let answers = join_all(addresses.iter().map(|address| status(cluster, address))).await;
    let is_named =
        |found: &v1::StatusResponse| found.name == named || found.disks.iter().any(|disk| disk.disk_id == named);
    let found =
        addresses.into_iter().zip(answers).find_map(|(address, answer)| Some((address, answer.filter(is_named)?)));
    found.with_context(|| {
        format!(
            "no storage node that answers has the name or the disk {named}; start it, or name it with --cluster-api"
        )
    })
}

/// A disk that is declared lost stays so in the catalogue. It only helps a volume that has no quorum without it.
async fn ensure_useful(cluster: &Cluster, nodes: &[v1::ClusterNode], disk: &str) -> Result<()> {
    if !is_given_up(nodes, disk) {
        return Ok(());
    }
    let needs_it = |volume: &v1::Volume| {
        volume.leader_node_id.is_empty() && volume.replicas.iter().any(|replica| replica.disk_id == disk)
    };
    ensure!(
        show::all_volumes(cluster).await?.iter().any(needs_it),
        "disk {disk} is given up, and its volumes have a quorum without it; replace it, or erase it to use it as a new disk"
    );
    print_error("warning: the disk stays declared lost; volumes that then still report QuorumLost must be salvaged");
    Ok(())
}

async fn status(cluster: &Cluster, address: &str) -> Option<v1::StatusResponse> {
    let asking = async { cluster.node(address).await.ok()?.status(v1::StatusRequest {}).await.ok() };
    Some(timeout(ANSWER_TIMEOUT, asking).await.ok()??.into_inner())
}
