//! Asks the replicas of volumes for their state.

use std::collections::BTreeMap;

use futures::future::join_all;
use holdfast_storage_node_metadata::catalogue::{Catalogue, Volume};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use tokio::time::Instant;

use super::services::{PEER_WITHIN, POLL_INTERVAL, Services};
use super::volume_health::{Answers, judge_volume, leader_of, places};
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
    let mut asked: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (id, volume) in volumes {
        for place in places(volume).filter(|place| catalogue.counts(place)) {
            let Some(node) = catalogue.nodes().get(&place.node) else { continue };
            asked.entry(&node.api_address).or_default().push(id.to_string());
        }
    }
    let asked = asked.into_iter().map(async |(address, volume_ids)| {
        let ask = async {
            let channel = services.peer(address).await?;
            let request = v1::ListReplicasRequest { volume_ids, with_snapshots, with_holders: false };
            NodeClient::new(channel).list_replicas(request).await
        };
        let ask = async { tokio::time::timeout(PEER_WITHIN, ask).await.ok()?.ok() };
        services.silent_peers.ask(address, ask, nodes::probe(services.tls(), address.to_owned())).await
    });
    let answers = join_all(asked).await.into_iter().flatten().flat_map(|answer| answer.into_inner().replicas);
    answers.map(|answer| (answer.replica_id.clone(), answer)).collect()
}
