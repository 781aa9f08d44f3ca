//! Asks the replicas of volumes for their state.

use std::collections::BTreeMap;

use futures::future::join_all;
use holdfast_storage_node_metadata::catalogue::{Catalogue, ReplicaLocation, Volume};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use tokio::time::Instant;

use super::services::{PEER_WITHIN, POLL_INTERVAL, Services};
use super::volume_health::{Answers, answers_of, judge_volume, leader_of, places};
use super::{convert, nodes};

/// A volume as the catalogue and its replicas know it.
pub(super) async fn inspect(services: &Services, catalogue: &Catalogue, id: VolumeId, volume: &Volume) -> v1::Volume {
    let mut view = convert::volume(catalogue, id, volume);
    let answers = ask_leader(services, catalogue, id, volume).await;
    judge_volume(catalogue, volume, &mut view, &answers);
    view
}

/// Asks the volume's replicas for their state, repeatedly while a majority of them elects a leader: without a leader it
/// is unknown where the volume is attached.
pub(super) async fn ask_leader(services: &Services, catalogue: &Catalogue, id: VolumeId, volume: &Volume) -> Answers {
    let until = Instant::now() + PEER_WITHIN;
    loop {
        let answers = ask(services, catalogue, &[(id, volume)], true).await;
        let voters = answers.values().filter(|answer| answer.may_vote).count();
        let elect = 2 * voters > volume.members.len();
        if leader_of(volume, &answers).is_some() || !elect || Instant::now() >= until {
            return answers;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The states that the replicas of these volumes report. All nodes are asked once, in parallel; the replicas of a node
/// that does not answer in time are missing.
pub(super) async fn ask(
    services: &Services,
    catalogue: &Catalogue,
    volumes: &[(VolumeId, &Volume)],
    with_snapshots: bool,
) -> Answers {
    let mut answers = ask_at(services, catalogue, volumes, with_snapshots, |_, place| catalogue.counts(place)).await;
    // A disk that was declared lost may run again. Its replicas can lead until they are replaced.
    let is_lost_leader = |volume: &Volume, place: &ReplicaLocation| {
        !catalogue.counts(place) && answers_of(volume, &answers).any(|it| it.leader_node_id == place.node.to_string())
    };
    let of_lost_disks = ask_at(services, catalogue, volumes, with_snapshots, is_lost_leader).await;
    answers.extend(of_lost_disks.into_iter().filter(|(_, answer)| answer.serving));
    answers
}

async fn ask_at(
    services: &Services,
    catalogue: &Catalogue,
    volumes: &[(VolumeId, &Volume)],
    with_snapshots: bool,
    is_asked: impl Fn(&Volume, &ReplicaLocation) -> bool,
) -> Answers {
    let mut asked: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (id, volume) in volumes {
        for place in places(volume).filter(|place| is_asked(volume, place)) {
            let Some(node) = catalogue.nodes().get(&place.node) else { continue };
            asked.entry(&node.api_address).or_default().push(id.to_string());
        }
    }
    let asked = asked.into_iter().map(|(address, volume_ids)| {
        ask_node(services, address, v1::ListReplicasRequest { volume_ids, with_snapshots, with_holders: false })
    });
    let answers = join_all(asked).await.into_iter().flatten().flatten();
    answers.map(|answer| (answer.replica_id.clone(), answer)).collect()
}

/// `None` if the node does not answer in time.
async fn ask_node(
    services: &Services,
    address: &str,
    request: v1::ListReplicasRequest,
) -> Option<Vec<v1::LocalReplica>> {
    let ask = async { NodeClient::new(services.peer(address).await?).list_replicas(request).await };
    let ask = async { tokio::time::timeout(PEER_WITHIN, ask).await.ok()?.ok() };
    let answer =
        services.silent_peers.ask(address, ask, nodes::probe_address(services.tls(), address.to_owned())).await?;
    Some(answer.into_inner().replicas)
}
