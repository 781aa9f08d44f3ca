//! `holdfast volume salvage`: one replica on a running node becomes a new volume.
//!
//! The former group is never changed. If its lost replicas return, it works again, and the copy is just another volume.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures::future::join_all;
use holdfast_reasons::Reason;
use holdfast_service_names::{KEYSPACE_POOL, S3_POOL, SERVICE_LABEL, TABLES_POOL, part_in};
use holdfast_storage_node_metadata::spec::{Labels, Name, check_labels};
use holdfast_storage_node_shard::survivor::Piece;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::labels::{REPLACES_LABEL, RESTORE_LABEL, SALVAGED_LABEL};
use holdfast_wire_api::v1;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::pieces::{Copied, Source};
use super::writing;
use crate::args::{ClusterOptions, Salvage};
use crate::client::{self, Cluster, block_on_two_threads};
use crate::output::{print_error, print_result};
use crate::{filling, volume};

/// The copy has the labels of the former volume under another prefix, so that nothing takes it for that volume.
const LABEL_PREFIX: &str = "holdfast.dev/";
const FORMER_LABEL_PREFIX: &str = "former/";
/// A node that takes longer counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a volume is watched for a leader, if too few of its replicas have answered, and otherwise.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the node itself waits for its disk.
const PIECE_TIMEOUT: Duration = Duration::from_secs(600);

/// A replica that can be read.
struct Candidate {
    node: v1::ClusterNode,
    request: v1::ReadReplicaRequest,
    replica: v1::SurvivingReplica,
}

/// The value of [`SALVAGED_LABEL`]: what a replacement needs when the former volume is deleted already.
struct Origin {
    id: String,
    name: String,
    index: u64,
    spread: String,
}

pub fn run(cluster: ClusterOptions, options: &Salvage) -> Result<()> {
    let source = Source::parse(&options.source)?;
    Name::new(&options.to)?;
    block_on_two_threads(salvage(&client::open(cluster)?, source, options))
}

async fn salvage(cluster: &Cluster, source: Source<'_>, options: &Salvage) -> Result<()> {
    let Salvage { to, format, .. } = options;
    let is_complete = |copy: &v1::Volume| Origin::of(copy).is_some() && !filling::is_incomplete(copy);
    if options.replace && writing::find(cluster, to).await?.as_ref().is_some_and(is_complete) {
        let name = replace(cluster, source, to).await?;
        let clone = volume::get(cluster, &name).await?;
        let replaced = format!("volume {name} is now a clone of {to}, which you can delete\n{}", next_steps(&clone));
        return print_result(*format, &replaced, &json!({ "next": replaced }));
    }
    let copied = copy(cluster, source, options).await?;
    let target = format!("volume {to}");
    if source.snapshot.is_some() && !options.replace {
        let next =
            format!("it lacks all later writes; save those with: holdfast volume salvage {} --to NEW", source.volume);
        return copied.print(*format, &target, &next);
    }
    let command = format!("holdfast volume salvage {} --to {to} --replace", options.source);
    let next =
        format!("check it; to delete {} with its snapshots and put the copy in its place: {command}", source.volume);
    copied.print(*format, &target, &next)?;
    // A replica that was left out may have more, so nothing is deleted before a person has read that.
    ensure!(!options.replace, "nothing was replaced yet; read what the copy may lack, and run the command again");
    Ok(())
}

/// What the users of a replaced volume have to do.
fn next_steps(clone: &v1::Volume) -> String {
    let service_in = |pool| clone.labels.get(SERVICE_LABEL).and_then(|label| part_in(pool, label));
    let renewal = "it has a new certificate authority and default settings: set them, and get its credentials again";
    for (pool, options) in [(S3_POOL, " --data"), (TABLES_POOL, "")] {
        let Some((store, part)) = service_in(pool) else { continue };
        let check = format!("after the last volume of the store, run: holdfast {pool} check {store}{options}");
        return if part == 0 { format!("{renewal}; {check}") } else { check };
    }
    if service_in(KEYSPACE_POOL).is_some() {
        return renewal.to_owned();
    }
    format!(
        "without Kubernetes, run `holdfast detach {} --force` on each host that has the former volume, and attach it again",
        clone.name
    )
}

async fn copy(cluster: &Cluster, source: Source<'_>, options: &Salvage) -> Result<Copied> {
    let former = volume::get_unless_deleting(cluster, source.volume).await?;
    ensure_no_leader(cluster, &former).await?;
    ensure!(
        !former.labels.contains_key(RESTORE_LABEL),
        "volume {} was still being filled, so its content is not complete; fill another one from the same source",
        former.name
    );
    let Candidate { node, request, .. } = latest(cluster, &former, source).await?;
    let (replica, stream) = open(cluster, &node, v1::ReadReplicaRequest { with_data: true, ..request }).await?;
    source.announce(&node.name, replica.index, replica.complete);
    let request = v1::CreateVolumeRequest {
        name: options.to.clone(),
        size_bytes: replica.size_bytes,
        logical_block_bytes: former.logical_block_bytes,
        replicas: options.replicas.unwrap_or(former.replicas_wanted),
        labels: labels_of_copy(&former, &replica).into_iter().collect(),
        spread: replica.spread,
        wrapped_key: former.wrapped_key,
        ..v1::CreateVolumeRequest::default()
    };
    let pieces = futures::stream::try_unfold(stream, |mut stream| async move {
        let message = timeout(PIECE_TIMEOUT, stream.message()).await.context("the node of the replica hangs")?;
        let Some(v1::ReadReplicaResponse { offset, data, damaged_offsets, .. }) = message.map_err(refusal)? else {
            return anyhow::Ok(None);
        };
        Ok(Some((Piece { offset, data, damaged_offsets }, stream)))
    });
    let written = writing::create_volume(cluster, request, None, pieces).await?;
    keep_policy(cluster, &options.to, former.policy).await;
    Ok(written)
}

/// It is set only afterwards, because the class may have lost its disks.
async fn keep_policy(cluster: &Cluster, volume: &str, policy: Option<v1::VolumePolicy>) {
    let Some(v1::VolumePolicy { disk_class, apart, .. }) = policy else { return };
    let request = v1::SetVolumePolicyRequest {
        volume: volume.into(),
        disk_class: Some(disk_class),
        apart: Some(apart),
        near_node: None,
    };
    if let Err(error) = holdfast_wire_api::calls::set_policy(cluster.client(), &request).await {
        crate::output::print_error(&format!(
            "warning: volume {volume} lacks the former rules for its placement: {error}"
        ));
    }
}

/// One answer without a leader proves nothing: an election may be running, or a node may have answered late.
async fn gets_leader(cluster: &Cluster, volume: &v1::Volume, within: Duration) -> Result<bool> {
    let until = Instant::now() + within;
    while volume::get(cluster, &volume.volume_id).await?.leader_node_id.is_empty() {
        if Instant::now() >= until {
            return Ok(false);
        }
        sleep(writing::POLL_INTERVAL).await;
    }
    Ok(true)
}

async fn ensure_no_leader(cluster: &Cluster, former: &v1::Volume) -> Result<()> {
    let lacks_quorum = former.reason.as_ref().is_some_and(|reason| reason.code == Reason::QuorumLost.code());
    let within = if lacks_quorum { LATE_ANSWER_TIMEOUT } else { ELECTION_TIMEOUT };
    ensure!(
        !gets_leader(cluster, former, within).await?,
        "volume {0} has a quorum, so it needs no salvage; copy it with: holdfast volume create NEW --from-volume {0}",
        former.name
    );
    Ok(())
}

/// The replica with the latest log among those that can be read. Names the others, which may have had more.
async fn latest(cluster: &Cluster, former: &v1::Volume, source: Source<'_>) -> Result<Candidate> {
    let nodes = cluster.client().nodes_of(former).await?;
    let inspect = async |status: &v1::ReplicaStatus| {
        let node = nodes.iter().find(|node| node.node_id == status.node_id && node.state() != v1::NodeState::Removed);
        let node = node.context("the node is removed")?.clone();
        let request = v1::ReadReplicaRequest {
            volume_id: former.volume_id.clone(),
            disk_id: status.disk_id.clone(),
            snapshot: source.snapshot.unwrap_or_default().to_owned(),
            with_data: false,
        };
        let (replica, _) = open(cluster, &node, request.clone()).await?;
        anyhow::Ok(Candidate { node, request, replica })
    };
    let mut candidates = Vec::new();
    for (status, answer) in former.replicas.iter().zip(join_all(former.replicas.iter().map(&inspect)).await) {
        match answer {
            Ok(candidate) => candidates.push(candidate),
            Err(error) => print_error(&format!("the replica on {} is left out: {error:#}", status.node_name)),
        }
    }
    candidates.into_iter().max_by_key(|found| (found.replica.last_term, found.replica.index)).with_context(|| {
        let name = &former.name;
        format!(
            "no replica can be read; start a node that has one, or use: holdfast disk export DEVICE {name} --to FILE"
        )
    })
}

async fn open(
    cluster: &Cluster,
    node: &v1::ClusterNode,
    request: v1::ReadReplicaRequest,
) -> Result<(v1::SurvivingReplica, Streaming<v1::ReadReplicaResponse>)> {
    let opening = async {
        let mut client = cluster.node(&node.api_address).await?;
        let mut stream = client.read_replica(request).await.map_err(refusal)?.into_inner();
        let first = stream.message().await.map_err(refusal)?.and_then(|first| first.replica);
        anyhow::Ok((first.context("the answer describes no replica")?, stream))
    };
    timeout(ANSWER_TIMEOUT, opening).await.context("the node does not answer")?
}

pub(super) fn refusal(status: Status) -> anyhow::Error {
    // Nodes refuse methods that they do not know in this way.
    if status.code() == Code::PermissionDenied {
        return anyhow!("{}; if the node runs a former version, upgrade it", status.message());
    }
    CallError::refused(&status).into()
}

fn labels_of_copy(former: &v1::Volume, replica: &v1::SurvivingReplica) -> Labels {
    let origin = format!("{} {} {} {}", former.volume_id, former.name, replica.index, replica.spread);
    let own = Labels::from([(SALVAGED_LABEL.into(), origin), (RESTORE_LABEL.into(), filling::IN_PLACE.into())]);
    let mut all = renamed_labels(former, LABEL_PREFIX, FORMER_LABEL_PREFIX);
    all.extend(own.clone());
    if check_labels(&all).is_err() {
        print_error(&format!("warning: the copy has no room for the labels {:?}", former.labels));
        return own;
    }
    all
}

fn renamed_labels(volume: &v1::Volume, from: &str, to: &str) -> Labels {
    let renamed = |key: &String| key.strip_prefix(from).map_or_else(|| key.clone(), |rest| format!("{to}{rest}"));
    let labels = volume.labels.iter().filter(|(key, _)| *key != SALVAGED_LABEL && *key != REPLACES_LABEL);
    labels.map(|(key, value)| (renamed(key), value.clone())).collect()
}

/// Deletes the former volume and clones the copy under its name, which it returns. It can be repeated after an
/// interruption at any point.
async fn replace(cluster: &Cluster, source: Source<'_>, to: &str) -> Result<String> {
    let copy = volume::get_unless_deleting(cluster, to).await?;
    let origin = Origin::of(&copy).filter(|origin| origin.id == source.volume || origin.name == source.volume);
    let origin = origin.with_context(|| format!("volume {to} is no copy of {}; name a new one", source.volume))?;
    ensure!(
        gets_leader(cluster, &copy, ELECTION_TIMEOUT).await?,
        "volume {to} must have a quorum; see: holdfast explain volume {to}"
    );
    let mut labels = renamed_labels(&copy, FORMER_LABEL_PREFIX, LABEL_PREFIX);
    let mut size_bytes = copy.size_bytes;
    match writing::find(cluster, &origin.name).await?.filter(|found| found.state() != v1::VolumeState::Deleting) {
        Some(former) if former.volume_id == origin.id => {
            ensure_no_leader(cluster, &former).await?;
            volume::ensure_not_held(&former, "replaced")?;
            ensure!(
                latest(cluster, &former, source).await?.replica.index == origin.index,
                "volume {to} is not what the replicas of {} have now; salvage to a new name",
                origin.name
            );
            volume::delete(cluster, &origin.id, true).await?;
            size_bytes = size_bytes.max(former.size_bytes);
            labels = former.labels.into_iter().collect();
        }
        Some(other) => {
            ensure!(
                other.origin_snapshot_id.starts_with(&copy.volume_id)
                    && gets_leader(cluster, &other, ELECTION_TIMEOUT).await?,
                "volume {to} is the copy of an earlier volume {}; salvage to a new name",
                origin.name
            );
            return Ok(origin.name);
        }
        None => {}
    }
    labels.insert(REPLACES_LABEL.into(), origin.id);
    if check_labels(&labels).is_err() {
        labels.remove(REPLACES_LABEL);
        print_error(&format!(
            "warning: no room for the label {REPLACES_LABEL}; on Kubernetes, delete the Volume object"
        ));
    }
    writing::wait_for_name(cluster, &origin.name).await?;
    let request = v1::CreateVolumeRequest {
        name: origin.name.clone(),
        size_bytes,
        from_volume: copy.volume_id,
        replicas: copy.replicas_wanted,
        spread: origin.spread,
        labels: labels.into_iter().collect(),
        ..v1::CreateVolumeRequest::default()
    };
    let failed = || format!("the data is in volume {to}, but its clone failed; remove the cause, and run this again");
    filling::create(cluster, request).await.with_context(failed)?;
    keep_policy(cluster, &origin.name, copy.policy).await;
    Ok(origin.name)
}

impl Origin {
    fn of(copy: &v1::Volume) -> Option<Origin> {
        let mut words = copy.labels.get(SALVAGED_LABEL)?.split(' ').map(str::to_owned);
        Some(Origin {
            id: words.next()?,
            name: words.next()?,
            index: words.next()?.parse().ok()?,
            spread: words.next()?,
        })
    }
}
