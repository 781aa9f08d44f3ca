//! Requests to storage nodes: their state, the bootstrap, the catalogue. I/O; all decisions are made elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_wire_api::cluster_client::{CallError, Client, Times};
use holdfast_wire_api::v1;
use holdfast_wire_transport::TlsConfigs;

use super::balance;
use super::bootstrap::{Record, Reported};
use super::layout::Layout;
use super::observed::Catalogue;

/// Time limits of ordinary requests: a storage node answers them quickly or not at all.
const TIMES: Times = Times { call: Duration::from_secs(10), leader: Duration::from_secs(3) };
/// Time limits of requests that format a disk, which takes seconds, and much longer on a slow disk.
const FORMAT: Times = Times { call: Duration::from_secs(60), leader: Duration::from_secs(3) };
/// Members asked at the same time.
const AT_ONCE: usize = 16;
/// Volumes in one answer.
const PAGE: u32 = 1000;
/// Most pages of the catalogue that are read: enough for more volumes than one Kubernetes cluster has.
const PAGES_MAX: usize = 100;

/// Creates a client for the control API of the cluster.
pub fn client(endpoints: Vec<String>, tls: TlsConfigs) -> Client {
    Client::new(endpoints, tls).with_times(TIMES)
}

/// Asks each member for its state and version.
pub async fn probe(
    client: &Client,
    layout: &Layout,
    members: &[String],
) -> BTreeMap<String, (Reported, Option<String>)> {
    futures::stream::iter(members.iter().cloned())
        .map(|member| async move {
            let answer = probe_one(client, &layout.api_address(&member)).await;
            let reported = match answer {
                Ok(answer) => (reported(&answer), answer.versions.map(|versions| versions.build)),
                Err(why) => (Reported::Nothing { why }, None),
            };
            (member, reported)
        })
        .buffer_unordered(AT_ONCE)
        .collect()
        .await
}

async fn probe_one(client: &Client, address: &str) -> Result<v1::ProbeResponse, String> {
    let mut node = client.node(address).await.map_err(|error| error.to_string())?;
    let answer = node.probe(v1::ProbeRequest {}).await.map_err(|status| status.message().to_owned())?;
    Ok(answer.into_inner())
}

fn reported(answer: &v1::ProbeResponse) -> Reported {
    let reason = || answer.disk_reason.as_ref().map_or_else(String::new, |reason| reason.message.clone());
    match answer.disk_state() {
        v1::DiskState::Empty => Reported::Empty { node_id: answer.node_id.clone() },
        v1::DiskState::Formatted if !answer.cluster_id.is_empty() => Reported::Formatted {
            node_id: answer.node_id.clone(),
            cluster_id: answer.cluster_id.clone(),
            disk_id: answer.disk_id.clone(),
        },
        v1::DiskState::Foreign => Reported::Unusable {
            why: format!("its disk contains other data and is not touched: {}; give it an empty disk", reason()),
        },
        v1::DiskState::Failed => Reported::Unusable {
            why: format!(
                "its disk has failed: {}; keep it until `holdfast explain cluster` advises to replace it",
                reason()
            ),
        },
        _ => Reported::Nothing { why: format!("it has not opened its disk yet {}", reason()) },
    }
}

/// Sends the bootstrap request to these members. Returns the first failure after all of them have answered.
///
/// # Errors
/// A member refused or did not answer.
pub async fn bootstrap(client: &Client, layout: &Layout, record: &Record, names: &[String]) -> Result<(), String> {
    let members: Vec<v1::FoundingMember> = record
        .initial_members
        .iter()
        .map(|initial| v1::FoundingMember {
            node_id: initial.node_id.clone(),
            name: initial.name.clone(),
            peer_address: layout.peer_address(&initial.name),
            api_address: layout.api_address(&initial.name),
            replica_id: initial.replica_id.clone(),
            zone: initial.zone.clone(),
        })
        .collect();
    let request = v1::BootstrapRequest { cluster_id: record.cluster_id.clone(), members };
    let client = client.clone().with_times(FORMAT);
    let outcome = futures::stream::iter(names.to_vec()).map(|name| {
        let client = client.clone();
        let request = request.clone();
        let address = layout.api_address(&name);
        async move {
            let outcome = async {
                let mut node = client.node(&address).await.map_err(|error| error.to_string())?;
                node.bootstrap(request).await.map_err(|status| status.message().to_owned())
            };
            outcome.await.map_err(|why| format!("{name} did not bootstrap the cluster: {why}")).map(|_| ())
        }
    });
    first_failure(outcome.buffer_unordered(AT_ONCE).collect().await)
}

fn first_failure(answers: Vec<Result<(), String>>) -> Result<(), String> {
    answers.into_iter().find(Result::is_err).unwrap_or(Ok(()))
}

/// Sends the request to join the existing cluster to these members.
///
/// # Errors
/// A member refused or did not answer.
pub async fn join(
    client: &Client,
    layout: &Layout,
    cluster_id: &str,
    reported: &BTreeMap<String, Reported>,
    names: &[String],
) -> Result<(), String> {
    let seeds: Vec<v1::NodeAddress> = reported
        .iter()
        .filter_map(|(name, reported)| match reported {
            Reported::Formatted { node_id, cluster_id: of, .. } if of == cluster_id => Some(v1::NodeAddress {
                node_id: node_id.clone(),
                peer_address: layout.peer_address(name),
                api_address: layout.api_address(name),
            }),
            _ => None,
        })
        .collect();
    if seeds.is_empty() {
        return Err("cannot add storage nodes: no member of the cluster answers".to_owned());
    }
    let request = v1::JoinRequest { cluster_id: cluster_id.to_owned(), seeds };
    let client = client.clone().with_times(FORMAT);
    let outcome = futures::stream::iter(names.to_vec()).map(|name| {
        let client = client.clone();
        let request = request.clone();
        let address = layout.api_address(&name);
        async move {
            let outcome = async {
                let mut node = client.node(&address).await.map_err(|error| error.to_string())?;
                node.join(request).await.map_err(|status| status.message().to_owned())
            };
            outcome.await.map_err(|why| format!("{name} did not join the cluster: {why}")).map(|_| ())
        }
    });
    first_failure(outcome.buffer_unordered(AT_ONCE).collect().await)
}

/// Nodes, disks and volumes with their health, as reported by the leader of the metadata plane.
///
/// # Errors
/// The metadata plane has no leader.
pub async fn catalogue(client: &Client) -> Result<Catalogue, CallError> {
    let listed = client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await?;
    let volumes = volumes(client, true).await?;
    // Older storage nodes do not report the ratio, and use 100.
    let overcommit_percent = listed.overcommit_percent.max(100);
    let lacks = listed.catalogue.map(|reason| reason.message);
    let balance = listed.balance.map(|settings| balance::Reported { settings, is_recorded: listed.balance_recorded });
    Ok(Catalogue {
        nodes: listed.nodes,
        volumes,
        balance,
        overcommit_percent,
        lacks,
        is_at_risk: listed.catalogue_at_risk,
    })
}

/// Lists all volumes. `with_replicas` adds their health and holders, for which every storage node is asked.
pub async fn volumes(client: &Client, with_replicas: bool) -> Result<Vec<v1::Volume>, CallError> {
    let mut volumes = Vec::new();
    let mut after = String::new();
    for _ in 0..PAGES_MAX {
        let request = v1::ListVolumesRequest { after: after.clone(), limit: PAGE, with_replicas };
        let page = client
            .call(|mut cluster| {
                let request = request.clone();
                async move { cluster.list_volumes(request).await }
            })
            .await?;
        volumes.extend(page.volumes);
        after = page.next;
        if after.is_empty() {
            break;
        }
    }
    Ok(volumes)
}

/// Sets the overcommit ratio of the disks.
///
/// # Errors
/// The metadata plane refused, or has no leader.
pub async fn set_overcommit(client: &Client, percent: u32) -> Result<(), CallError> {
    let request = v1::SetOvercommitRequest { percent };
    client.call(|mut cluster| async move { cluster.set_overcommit(request).await }).await.map(|_| ())
}

/// Sets the state of a storage node: whether it accepts replicas, or has its replicas moved elsewhere.
///
/// # Errors
/// The metadata plane refused, or has no leader.
pub async fn set_node_state(client: &Client, node: &str, state: v1::NodeState) -> Result<(), CallError> {
    let request = v1::SetNodeStateRequest { node: node.to_owned(), state: state.into() };
    client
        .call(|mut cluster| {
            let request = request.clone();
            async move { cluster.set_node_state(request).await }
        })
        .await
        .map(|_| ())
}
