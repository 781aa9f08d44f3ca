//! Registers this node and its disks with the metadata plane, and learns the addresses of the other nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_storage_node_shard::{AdminReply, AdminRequest, NodeAddress};
use holdfast_types::id::{DiskId, GroupId, ReplicaId};
use holdfast_wire_api::refusal;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::cluster_client::ClusterClient;
use holdfast_wire_api::v1::node_client::NodeClient;
use tonic::Status;

use super::services::{PEER_WITHIN, Services};
use super::{convert, registry};
use crate::control::{Call, DiskState, DiskView};
use crate::disks;
use crate::records::Selection;

/// Interval between attempts to register, and between reports once registered: every node knows a new one within that
/// time.
const REGISTER_EVERY: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Failed attempts to register before the configured seeds are asked for their addresses.
const FIND_AFTER: u32 = 8;
/// Lost replicas reported with one registration; the rest follow with later ones.
const LOST_REPLICAS_MAX: usize = 64;

/// Registers at intervals, for as long as the node runs.
pub(super) async fn keep(services: Arc<Services>) {
    let mut pause = REGISTER_EVERY;
    let mut logged: BTreeMap<String, String> = BTreeMap::new();
    let mut attempts = 0_u32;
    maybe_format(&services).await;
    loop {
        tokio::time::sleep(pause).await;
        let _registering = services.registering.lock().await;
        let requests = requests(&services).await;
        if requests.is_empty() {
            continue;
        }
        pause = REPORT_EVERY;
        for request in requests {
            match register_once(&services, &request).await {
                Ok(nodes) => {
                    attempts = 0;
                    services.control.call(Call::LearnAll(nodes)).await;
                }
                Err(status) if is_refusal(&status) => {
                    // The cluster refuses this node or its disk in their present state: a person has to act.
                    let former = logged.insert(request.disk_id.clone(), status.message().to_owned());
                    if former.is_none_or(|former| former != status.message()) {
                        tracing::error!(
                            disk = request.disk_id,
                            reason = status.message(),
                            "the cluster refused to register this node or its disk"
                        );
                    }
                }
                Err(status) => {
                    pause = REGISTER_EVERY;
                    attempts += 1;
                    tracing::debug!(%status, "not registered yet");
                    if attempts.is_multiple_of(FIND_AFTER) {
                        find_nodes(&services).await;
                    }
                    // The other disks would wait for the same leader.
                    break;
                }
            }
        }
    }
}

/// Tries once to register each disk of this node. Returns whether there are some, and all are registered.
pub(super) async fn register_disks(services: &Services) -> bool {
    let requests = requests(services).await;
    let mut is_registered = !requests.is_empty();
    for request in requests {
        is_registered &= register_once(services, &request).await.is_ok();
    }
    is_registered
}

/// Makes all nodes apply the present settings of the cluster, which they get when they register. A node that does not
/// answer, or that runs an earlier version, gets them with its next report.
pub(super) async fn ask_all_to_register(services: &Services) {
    let Ok(catalogue) = services.catalogue().await else { return };
    let calls = catalogue.peers().into_values().map(async |peer| {
        let call = async {
            let channel = services.peer(peer.api_address).await?;
            NodeClient::new(channel).reregister(v1::ReregisterRequest {}).await
        };
        let answer = tokio::time::timeout(PEER_WITHIN, call).await;
        if !matches!(answer, Ok(Ok(_))) {
            tracing::debug!(address = peer.api_address, ?answer, "a node gets the new settings with its next report");
        }
    });
    futures::future::join_all(calls).await;
}

/// Registers at this node if it leads the metadata plane, else at the leader it names, else at any known node.
async fn register_once(services: &Services, request: &v1::RegisterRequest) -> Result<Vec<NodeAddress>, Status> {
    let mut last = match registry::record(services, request).await {
        Ok(response) => return on_registered(services, response).await,
        Err(status) => status,
    };
    let mut addresses: VecDeque<String> = refusal::leader(&last).into_iter().map(|hint| hint.api_address).collect();
    addresses.extend(services.addresses().await.into_values().map(|address| address.api));
    addresses.extend(services.config.join.iter().flat_map(|join| join.seeds.clone()));
    let mut has_followed_hint = false;
    while let Some(address) = addresses.pop_front() {
        // The next node would only answer that it is not the leader.
        if is_refusal(&last) {
            break;
        }
        let result = async {
            let channel = services.peer(&address).await?;
            let answer = tokio::time::timeout(PEER_WITHIN, ClusterClient::new(channel).register(request.clone())).await;
            answer.map_err(|_| Status::deadline_exceeded(format!("{address} does not answer")))?
        };
        match result.await {
            Ok(response) => {
                let nodes = on_registered(services, response.into_inner()).await?;
                if let Some(leader) = nodes.iter().find(|node| node.api == address) {
                    services.control.call(Call::RegisteredAt(leader.node)).await;
                }
                return Ok(nodes);
            }
            Err(status) => last = status,
        }
        // The leader may be at an address that this node does not know.
        if !has_followed_hint && let Some(hint) = refusal::leader(&last) {
            has_followed_hint = true;
            addresses.push_front(hint.api_address);
        }
    }
    Err(last)
}

/// Keeps the address in another node's registration, for the case that there is no metadata leader without that node.
pub(super) async fn note_address(services: &Services, request: &v1::RegisterRequest) {
    let address = v1::NodeAddress {
        node_id: request.node_id.clone(),
        peer_address: request.peer_address.clone(),
        api_address: request.api_address.clone(),
    };
    // The metadata leader refuses an invalid address.
    for address in convert::addresses(vec![address]).unwrap_or_default() {
        // If this fails, the node registers again.
        let _ = services.call(Call::Registering(address)).await;
    }
}

/// Whether the metadata leader has decided against the request, so that asking again changes nothing.
fn is_refusal(status: &Status) -> bool {
    let undecided = [Reason::NotLeader, Reason::NotReady, Reason::NoAnswer, Reason::NoReplica].map(Into::into);
    refusal::reason(status).is_some_and(|code| !undecided.contains(&code))
}

/// Compares the node's disks with those in the catalogue, and passes its settings to them. Returns the addresses of all
/// nodes.
async fn on_registered(services: &Services, response: v1::RegisterResponse) -> Result<Vec<NodeAddress>, Status> {
    let v1::RegisterResponse {
        nodes,
        expected_disk_ids: mut missing,
        released_disk_ids,
        keeps_promises,
        repaired_volume_ids,
    } = response;
    for (index, view) in services.disks().await?.iter().enumerate() {
        if let Some(present) = disks::identify(view) {
            missing.retain(|disk| *disk != present.to_string());
        }
        if let DiskState::Formatted(_) = view.state {
            let repaired_volumes = repaired_volume_ids.iter().filter_map(|volume| volume.parse().ok()).collect();
            let request = AdminRequest::KeepPromises { is_enabled: keeps_promises, repaired_volumes };
            // If this fails, the disk has failed, or the next registration repeats it.
            let _ = services.ask_disk(index, request).await;
        }
    }
    services.missing.send_replace(missing);
    if services.config.has_rules() {
        let released = released_disk_ids.iter().filter_map(|disk| disk.parse::<DiskId>().ok());
        if let Err(error) = Selection::update(&services.config.dir, |selection| selection.released.extend(released)) {
            tracing::error!("failed to record which disks are not needed any more: {error:#}");
        }
    }
    convert::addresses(nodes)
}

/// Formats an empty disk if the node was started with a cluster to join.
async fn maybe_format(services: &Services) {
    let Some(join) = &services.config.join else { return };
    if services.first_disk().await.is_ok_and(|view| matches!(view.state, DiskState::Empty)) {
        tracing::info!(cluster = %join.cluster, "formatting the empty disk to join the cluster");
        if let Err(status) = services.call(Call::Format { cluster: join.cluster }).await {
            tracing::error!(%status, "failed to format the disk");
        }
    }
}

/// Asks the configured seeds for their addresses. Used while no metadata leader is reachable: all nodes may have
/// moved.
async fn find_nodes(services: &Services) {
    let seeds = services.config.join.iter().flat_map(|join| &join.seeds);
    let probes = seeds.map(async |seed| {
        let mut client = NodeClient::new(services.peer(seed).await.ok()?);
        let probe = client.probe(v1::ProbeRequest {});
        let found = tokio::time::timeout(PEER_WITHIN, probe).await.ok()?.ok()?.into_inner();
        let v1::ProbeResponse { node_id, peer_address, api_address, .. } = found;
        Some(v1::NodeAddress { node_id, peer_address, api_address })
    });
    let found = futures::future::join_all(probes).await.into_iter().flatten().collect();
    if let Ok(addresses) = convert::addresses(found) {
        services.control.call(Call::TryAddresses(addresses)).await;
    }
}

/// What this node reports to the catalogue, for each of its disks; empty while it belongs to no cluster.
async fn requests(services: &Services) -> Vec<v1::RegisterRequest> {
    let mut requests = Vec::new();
    for (index, view) in services.disks().await.unwrap_or_default().into_iter().enumerate() {
        requests.extend(request(services, index, &view).await);
    }
    if services.started.elapsed() >= services.config.missing_after {
        let missing = |disk: &String| v1::RegisterRequest { disk_missing: true, ..of_disk(services, disk.clone()) };
        requests.extend(services.missing.borrow().iter().map(missing));
    }
    requests
}

fn of_disk(services: &Services, disk_id: String) -> v1::RegisterRequest {
    v1::RegisterRequest {
        node_id: services.node.to_string(),
        name: services.config.name.clone(),
        peer_address: services.config.peer_address(),
        api_address: services.config.api_address(),
        zone: services.config.zone.clone().unwrap_or_default(),
        disk_id,
        ..v1::RegisterRequest::default()
    }
}

async fn request(services: &Services, index: usize, view: &DiskView) -> Option<v1::RegisterRequest> {
    let disk = disks::identify(view)?;
    let request = v1::RegisterRequest { disk_number: u32::from(view.number), ..of_disk(services, disk.to_string()) };
    match view.state {
        DiskState::Formatted(_) => {
            let usage = services.ask_disk(index, AdminRequest::Usage).await;
            let Ok(AdminReply::Usage { usage, lost, stall }) = usage else { return None };
            let taken = usage.data_used + usage.data_reserved;
            services.note_filling(disk, taken, usage.data_total);
            let free_bytes = usage.data_total.saturating_sub(taken);
            let promises = usage.promises.filter(|promises| promises.excess_bytes > 0);
            Some(v1::RegisterRequest {
                disk_class: services.disk_classes[view.place.device].name.clone(),
                disk_class_detected: services.disk_classes[view.place.device].is_detected,
                capacity_bytes: usage.data_total,
                // No replica is placed on a disk that cannot write it.
                free_bytes: if stall.is_some() { 0 } else { free_bytes },
                promised_bytes: promises.map_or(0, |promises| free_bytes.saturating_sub(promises.spare_bytes)),
                disk_stalled: stall.is_some_and(|stall| stall.duration >= services.config.stalled_after),
                lost_replicas: lost.into_iter().take(LOST_REPLICAS_MAX).map(lost_replica).collect(),
                ..request
            })
        }
        DiskState::Failed(_) => Some(v1::RegisterRequest { disk_failed: true, ..request }),
        DiskState::Foreign(_) | DiskState::Unopened(_) => Some(v1::RegisterRequest { disk_missing: true, ..request }),
        DiskState::Empty => None,
    }
}

fn lost_replica((group, replica): (GroupId, ReplicaId)) -> v1::LostReplica {
    v1::LostReplica { volume_id: group.volume.to_string(), replica_id: replica.to_string() }
}
