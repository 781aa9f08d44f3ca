//! Lists the storage nodes with what they report about themselves. Runs at the metadata leader.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_reasons::Reason;
use holdfast_storage_node_consensus::{Member, Role};
use holdfast_storage_node_metadata::catalogue::{Catalogue, NodeState};
use holdfast_storage_node_shard::{BEHIND_MAX, ReplicaReport};
use holdfast_types::id::{DiskId, NodeId};
use holdfast_types::log::LogIndex;
use holdfast_wire_api::channel;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use holdfast_wire_transport::TlsConfigs;
use tonic::Status;

use super::services::{PEER_WITHIN, Services};
use super::{advice, convert, doubts, health};

pub(super) async fn list(services: &Services) -> Result<v1::ListNodesResponse, Status> {
    let catalogue = services.catalogue().await?;
    let report = services.report().await?;
    let peers = report.peers(services.node);
    let mut nodes: Vec<v1::ClusterNode> = Vec::new();
    let mut probes = Vec::new();
    for (id, node) in catalogue.nodes() {
        let mut view = convert::node(&catalogue, *id, node);
        let peer = peers.get(id);
        view.connected = *id == services.node || peer.is_some_and(|(connected, suspected)| *connected && !suspected);
        view.metadata_leader = *id == services.node;
        if !view.connected && node.state != NodeState::Removed {
            probes.push((nodes.len(), tokio::spawn(probe(services, *id, &node.api_address))));
        }
        nodes.push(view);
    }
    for (number, answer) in probes {
        let view = &mut nodes[number];
        match answer.await.ok().flatten() {
            Some(probe) if probe.disk_state() == v1::DiskState::Formatted => view.connected = true,
            Some(probe) => view.reasons.push(no_disk(view, probe)),
            None => {
                let message = format!("node {} does not answer the metadata leader", view.name);
                let action = "start it, or repair its network";
                let subject = format!("node/{}", view.name);
                view.reasons.push(convert::reason(Reason::NodeUnreachable, message, action, subject));
            }
        }
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let with_catalogue = ask_for_status(services, &mut nodes).await;
    services.duplicates.attribute(&mut nodes);
    doubts::complete(&catalogue, &mut nodes);
    advice::correct_for_nodes(&catalogue, &mut nodes);
    let voters = report.metadata().map(|(leader, _)| catalogue_voters(&catalogue, leader, &with_catalogue));
    let is_at_risk =
        |voters: &Vec<health::CatalogueVoter>| 2 * voters.iter().filter(|voter| voter.current).count() <= voters.len();
    Ok(v1::ListNodesResponse {
        catalogue_at_risk: voters.as_ref().is_some_and(is_at_risk),
        catalogue: voters.and_then(|voters| health::lacks_catalogue(&voters, &nodes)),
        nodes,
        cluster_id: catalogue.cluster().to_string(),
        revision: catalogue.revision(),
        balance: Some(convert::balance(catalogue.balance())),
        balance_recorded: catalogue.has_balance_settings(),
        overcommit_percent: u32::from(catalogue.overcommit_percent()),
    })
}

/// The nodes that this one has no working connection to. It asks none of them.
pub(super) async fn absent(services: &Services, catalogue: &Catalogue) -> Result<BTreeSet<NodeId>, Status> {
    let peers = services.report().await?.peers(services.node);
    let links = services.links().await;
    let is_present = |node: &NodeId| match peers.get(node) {
        Some((connected, suspected)) => *connected && !suspected,
        None => *node == services.node || links.get(node).is_some_and(|link| link.connected),
    };
    Ok(catalogue.nodes().keys().copied().filter(|node| !is_present(node)).collect())
}

/// Asks a node for its own state, also if it is not connected. `None` if it does not answer in time, or if another node
/// has got its address. A node that was silent the last time is waited for only briefly.
pub(super) fn probe(
    services: &Services,
    node: NodeId,
    address: &str,
) -> impl Future<Output = Option<v1::ProbeResponse>> + use<> {
    let silent_peers = services.silent_peers.clone();
    let address = address.to_owned();
    let [call, check] = [(); 2].map(|()| probe_address(services.tls(), address.clone()));
    async move { silent_peers.ask(&address, call, check).await.filter(|probe| probe.node_id == node.to_string()) }
}

/// Asks whichever node has this address. `None` if it does not answer in time.
pub(super) async fn probe_address(tls: TlsConfigs, address: String) -> Option<v1::ProbeResponse> {
    let channel = channel::connect(&address, &tls, PEER_WITHIN).await.ok()?;
    let answer = tokio::time::timeout(PEER_WITHIN, NodeClient::new(channel).probe(v1::ProbeRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}

/// `None` if the node does not answer in time, or if another node has got its address.
pub(super) async fn status(tls: TlsConfigs, node_id: String, address: String) -> Option<v1::StatusResponse> {
    let channel = channel::connect(&address, &tls, PEER_WITHIN).await.ok()?;
    let answer = tokio::time::timeout(PEER_WITHIN, NodeClient::new(channel).status(v1::StatusRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner()).filter(|status| status.node_id == node_id)
}

/// Whether a node answers that it uses this disk.
pub(super) async fn serves_from(tls: TlsConfigs, node: NodeId, address: String, disk: DiskId) -> bool {
    let mut disks = status(tls, node.to_string(), address).await.unwrap_or_default().disks.into_iter();
    disks.any(|found| found.disk_id == disk.to_string() && found.state() == v1::DiskState::Formatted)
}

/// Why a node that runs does not serve: it has no usable disk.
fn no_disk(node: &v1::ClusterNode, probe: v1::ProbeResponse) -> v1::Reason {
    let subject = format!("node/{}", node.name);
    match probe.disk_reason {
        Some(reason) => v1::Reason { message: format!("node {}: {}", node.name, reason.message), subject, ..reason },
        None => {
            let message = format!("node {} runs with an empty disk that has not joined the cluster", node.name);
            let action = "attach the disk it had before, or let it join again with the empty one";
            convert::reason(Reason::NotJoined, message, action, subject)
        }
    }
}

/// Asks every connected node for what only it knows of its disks. Returns the identifiers of the nodes that have a
/// complete replica of the catalogue.
async fn ask_for_status(services: &Services, nodes: &mut [v1::ClusterNode]) -> BTreeSet<String> {
    let mut asked = Vec::new();
    for node in nodes.iter() {
        let answer = status(services.tls(), node.node_id.clone(), node.api_address.clone());
        let connected = node.connected;
        asked.push(tokio::spawn(async move {
            if !connected {
                return None;
            }
            answer.await
        }));
    }
    let (mut hashes, mut with_catalogue) = (BTreeMap::new(), BTreeSet::new());
    let mut slow_node_ids = BTreeSet::new();
    for (node, task) in nodes.iter_mut().zip(asked) {
        let Some(status) = task.await.ok().flatten() else { continue };
        let is_whole = |disk: &v1::DiskStatus| disk.health.is_none_or(|health| health.log_following_groups == 0);
        if status.metadata.is_some() && status.disks.iter().all(is_whole) {
            with_catalogue.insert(node.node_id.clone());
        }
        node.reasons.extend(status.reasons);
        node.devices = status.devices;
        slow_node_ids.extend(status.slow_node_ids);
        let metadata = status.metadata.as_ref();
        node.reasons.extend(metadata.and_then(|metadata| health::catalogue_differs(&node.name, metadata, &mut hashes)));
        for disk in &mut node.disks {
            let found = status.disks.iter().find(|found| found.disk_id == disk.disk_id);
            disk.health = found.and_then(|found| found.health);
            // The catalogue has only the part that is promised to no volume then.
            if let Some(found) = found.filter(|found| found.excess_bytes > 0) {
                disk.free_bytes = found.capacity_bytes.saturating_sub(found.used_bytes + found.reserved_bytes);
            }
        }
    }
    report_slow_nodes(nodes, &slow_node_ids);
    with_catalogue
}

/// The replicas of a node that is down are late too, and the advice for a slow disk would mislead.
fn report_slow_nodes(nodes: &mut [v1::ClusterNode], slow_node_ids: &BTreeSet<String>) {
    for node in nodes.iter_mut().filter(|node| node.connected && slow_node_ids.contains(&node.node_id)) {
        if node.reasons.iter().all(|reason| reason.code != Reason::NodeSlow.code()) {
            node.reasons.push(health::slow(&node.name));
        }
    }
}

/// The voters of the metadata group as its leader knows them. `with_catalogue`: nodes that report a complete replica.
fn catalogue_voters(
    catalogue: &Catalogue,
    leader: &ReplicaReport,
    with_catalogue: &BTreeSet<String>,
) -> Vec<health::CatalogueVoter> {
    let is_current = |member: &Member| {
        let peer = leader.peers.iter().find(|(replica, ..)| *replica == member.replica);
        let follows =
            |(_, flushed, reachable): &(_, LogIndex, bool)| *reachable && flushed.0 + BEHIND_MAX >= leader.committed.0;
        with_catalogue.contains(&member.node.to_string()) && peer.is_some_and(follows)
    };
    let voters = leader.members.iter().chain(&leader.outgoing).filter(|member| member.role == Role::Voter);
    let voters: BTreeSet<&Member> = voters.collect();
    let placement = catalogue.placement(catalogue.metadata_id());
    // A replica on a disk that was given up and has returned still votes, and is about to be replaced.
    let is_given_up = |member: &Member| {
        let mut places = placement.iter().flat_map(|placement| &placement.members);
        places.any(|place| place.replica == member.replica && !catalogue.counts(place))
    };
    let voter = |member: &Member| health::CatalogueVoter {
        node: catalogue.node_label(member.node),
        current: !is_given_up(member) && (member.replica == leader.replica || is_current(member)),
    };
    voters.into_iter().map(voter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_is_not_reported_as_slow() {
        let node = |connected| v1::ClusterNode { node_id: "late".into(), connected, ..v1::ClusterNode::default() };
        let mut nodes = [node(true), node(false)];
        report_slow_nodes(&mut nodes, &["late".to_owned()].into());
        assert_eq!(nodes.map(|node| node.reasons.len()), [1, 0]);
    }
}
