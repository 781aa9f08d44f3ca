//! The service `Node`: requests about this node alone.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::{Catalogue, InitialMember};
use holdfast_storage_node_metadata::command::COMMAND_VERSION;
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, AttachVolume, NodeAddress, ShardReport};
use holdfast_types::id::{ClusterId, NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_server::Node;
use holdfast_wire_protocol::session::{Epoch, Instance};
use holdfast_wire_transport::LARGE_LOST;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Request, Response, Status};

use super::inventory::{ERASE, Inventory};
use super::reports::NodeReport;
use super::services::{Services, WATCHERS_MAX, random_id};
use super::{convert, doubts, duplicates, health, lookup, promises, quorum, registration, salvage, snapshots, subnet};
use crate::change_feed::ChangeFeed;
use crate::control::{Call, DiskState};
use crate::disks;
use crate::peers::Link;

/// A watcher gets a response at least this often, so that it knows that the node is up.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Changes within this time are sent in one response.
const GATHERED_FOR: Duration = Duration::from_millis(20);

#[tonic::async_trait]
impl Node for Services {
    async fn probe(&self, _: Request<v1::ProbeRequest>) -> Result<Response<v1::ProbeResponse>, Status> {
        let view = self.first_disk().await?;
        let (state, reason) = disk_state(&view.state);
        let metadata_member = match &view.state {
            DiskState::Formatted(_) => self.report().await?.metadata().is_some(),
            _ => false,
        };
        let (disk_id, cluster_id) = match view.state {
            DiskState::Formatted(superblock) => (superblock.disk.to_string(), superblock.cluster.to_string()),
            _ => Default::default(),
        };
        Ok(Response::new(v1::ProbeResponse {
            node_id: self.node.to_string(),
            name: self.config.name.clone(),
            disk_state: state.into(),
            disk_reason: reason,
            disk_id,
            cluster_id,
            versions: Some(versions()),
            disk_bytes: view.bytes,
            metadata_member,
            peer_address: self.config.peer_address(),
            api_address: self.config.api_address(),
            zone: self.config.zone.clone().unwrap_or_default(),
            replication_address: subnet::own_address(&self.config).map(|it| it.to_string()).unwrap_or_default(),
        }))
    }

    async fn bootstrap(
        &self,
        request: Request<v1::BootstrapRequest>,
    ) -> Result<Response<v1::BootstrapResponse>, Status> {
        let request = request.into_inner();
        let cluster: ClusterId = convert::parse("cluster_id", &request.cluster_id)?;
        let initial_members =
            request.members.iter().map(initial_member).collect::<Result<Vec<InitialMember>, Status>>()?;
        if !initial_members.iter().any(|initial_member| initial_member.node == self.node) {
            let message = format!("this is node {}, which is not one of the initial members", self.node);
            return Err(refuse(Code::InvalidArgument, Reason::NotAnInitialMember, &message));
        }
        // Checked before the disk is formatted, which cannot be undone.
        Catalogue::bootstrap(cluster, &initial_members)
            .map_err(|error| convert::failed(&AdminError::InitialMembers(error)))?;
        let already = matches!(self.first_disk().await?.state, DiskState::Formatted(_));
        let view = self.format(cluster).await?;
        match self.admin(AdminRequest::Bootstrap { initial_members: initial_members.clone() }).await? {
            AdminReply::Bootstrapped => {}
            reply => return Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
        let addresses = initial_members.into_iter().map(|initial_member| NodeAddress {
            node: initial_member.node,
            peer: initial_member.peer_address,
            api: initial_member.api_address,
        });
        self.call(Call::Learn(addresses.collect())).await?;
        Ok(Response::new(v1::BootstrapResponse { disk_id: view, already }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let request = request.into_inner();
        let cluster: ClusterId = convert::parse("cluster_id", &request.cluster_id)?;
        if request.seeds.is_empty() {
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, "seeds: at least one node is needed"));
        }
        let seeds = convert::addresses(request.seeds)?;
        let disk_id = self.format(cluster).await?;
        self.call(Call::Learn(seeds)).await?;
        let registered = registration::register_disks(self).await;
        Ok(Response::new(v1::JoinResponse { disk_id, registered }))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        let Inventory { devices, mut reasons } = self.inventory.borrow().clone();
        reasons.extend(self.missing.borrow().iter().map(|disk| missing(&self.config.name, disk)));
        let mut response = v1::StatusResponse {
            devices,
            reasons,
            node_id: self.node.to_string(),
            name: self.config.name.clone(),
            versions: Some(versions()),
            uptime_ns: u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX),
            ..v1::StatusResponse::default()
        };
        let mut report = NodeReport { disks: Vec::new() };
        for (index, view) in self.disks().await?.into_iter().enumerate() {
            let (state, reason) = disk_state(&view.state);
            let subject = disks::identify(&view).map(|id| format!("disk/{id}")).unwrap_or_default();
            response.reasons.extend(reason.map(|reason| v1::Reason { subject, ..reason }));
            let mut disk = v1::DiskStatus { state: state.into(), ..v1::DiskStatus::default() };
            if let DiskState::Formatted(superblock) = view.state {
                response.cluster_id = superblock.cluster.to_string();
                let found = *self.report_disk(index).await?;
                disk = disk_status(&found);
                response.reasons.extend(disk_problems(self, &disk, &found));
                report.disks.push(found);
            } else if let Some(id) = disks::identify(&view) {
                disk.disk_id = id.to_string();
            }
            response.disks.push(disk);
        }
        if !report.disks.is_empty() {
            let state_hash = match report.metadata().and_then(|(_, catalogue)| catalogue) {
                Some(catalogue) => self.state_hash(catalogue).await?,
                None => 0,
            };
            response.metadata = report.metadata().map(|(metadata, _)| v1::MetadataStatus {
                role: convert::role(metadata).into(),
                term: metadata.term.0,
                leader_node_id: metadata.leader.map(|leader| leader.to_string()).unwrap_or_default(),
                applied_index: metadata.applied.0,
                state_hash,
                voters: u32::try_from(metadata.voters).unwrap_or(u32::MAX),
                stopped: metadata.stopped.as_ref().map(|reason| stopped(reason)),
            });
            let volumes = report.disks.iter().flat_map(|disk| &disk.volumes);
            let slow_nodes: BTreeSet<&NodeId> = volumes.flat_map(|volume| &volume.slow).collect();
            response.slow_node_ids = slow_nodes.into_iter().map(NodeId::to_string).collect();
            let (links, peers) = (self.links().await, report.peers(self.node));
            response.reasons.extend(subnet::problem(&self.config, &links));
            let narrow = links.values().filter(|link| link.is_narrow);
            response.reasons.extend(narrow.map(|link| large_packets_lost(&self.config.name, link)));
            response
                .reasons
                .extend(links.iter().filter_map(|(node, link)| Some(duplicates::of_peer(*node, link.duplicate?))));
            let suspected = |node: &NodeId| peers.get(node).is_some_and(|(_, suspected)| *suspected);
            response.peers = links.into_iter().map(|(node, link)| peer_status(node, link, suspected(&node))).collect();
        }
        Ok(Response::new(response))
    }

    async fn list_replicas(
        &self,
        request: Request<v1::ListReplicasRequest>,
    ) -> Result<Response<v1::ListReplicasResponse>, Status> {
        let request = request.into_inner();
        let volumes: Vec<VolumeId> =
            request.volume_ids.iter().map(|id| convert::parse("volume_ids", id)).collect::<Result<_, _>>()?;
        let reports = self.volumes(&volumes).await?;
        let holders = if request.with_holders {
            Some(v1::ConnectedHolders { names: self.holders().await?.into_iter().collect() })
        } else {
            None
        };
        let replicas = reports.iter().map(|(volume, stall)| {
            let (replica, latest) = (&volume.replica, volume.attachments.last());
            v1::LocalReplica {
                volume_id: volume.volume.to_string(),
                replica_id: replica.replica.to_string(),
                role: convert::role(replica).into(),
                term: replica.term.0,
                leader_node_id: replica.leader.map(|leader| leader.to_string()).unwrap_or_default(),
                serving: replica.serving,
                last_index: replica.last.0,
                flushed_index: replica.flushed.0,
                committed_index: replica.committed.0,
                applied_index: replica.applied.0,
                checkpointed_index: replica.checkpointed.0,
                size_bytes: volume.size_bytes,
                epoch: latest.map_or(volume.epoch, |attachment| attachment.epoch).0,
                attached_to: latest.map(|attachment| attachment.holder.to_string()).unwrap_or_default(),
                attachments: volume.attachments.iter().map(convert::attachment).collect(),
                stopped: replica.stopped.as_ref().map(|reason| stopped(reason)).or_else(|| {
                    let disk = format!("the disk of {}", self.config.name);
                    Some(health::stalled(&self.config, &disk, (*stall)?, format!("volume/{}", volume.name)))
                }),
                outdated_node_id: replica.outdated.map(|node| node.to_string()).unwrap_or_default(),
                lagging_replica_ids: volume.lagging.iter().map(ToString::to_string).collect(),
                repair: Some(health::repair(&volume.repair)),
                may_vote: replica.may_vote,
                dispensable_replica_id: volume.dispensable_voter.map(|voter| voter.to_string()).unwrap_or_default(),
                unserved: self.pools.unserved(volume),
                rebuilding: replica.rebuilding,
                rebuilds: volume
                    .rebuilds
                    .iter()
                    .map(|(replica, progress)| convert::rebuild(*replica, progress))
                    .collect(),
                snapshots: if request.with_snapshots { snapshots::all(volume) } else { Vec::new() },
                contents: if request.with_snapshots { health::contents(volume) } else { Vec::new() },
            }
        });
        Ok(Response::new(v1::ListReplicasResponse { replicas: replicas.collect(), holders }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let slot = Arc::clone(&self.watchers).try_acquire_owned();
        let slot = slot.map_err(|_| {
            let message = format!("{WATCHERS_MAX} clients watch this node already");
            refuse(Code::ResourceExhausted, Reason::TooManyWatchers, &message)
        })?;
        let v1::WatchRequest { life, revision } = request.into_inner();
        let watching = Watching {
            change_feed: self.control.change_feed.clone(),
            known: (life, revision),
            sent: false,
            _slot: slot,
        };
        let stream = futures::stream::unfold(watching, |mut watching| async move {
            let response = watching.next().await?;
            Some((Ok(response), watching))
        });
        Ok(Response::new(Box::pin(stream)))
    }

    async fn attach_volume(
        &self,
        request: Request<v1::AttachVolumeRequest>,
    ) -> Result<Response<v1::AttachVolumeResponse>, Status> {
        let request = request.into_inner();
        let (access, granted) = (convert::access(&request)?, request.access);
        let attach = AttachVolume {
            access,
            volume: convert::parse("volume_id", &request.volume_id)?,
            holder: request.holder,
            instance: Instance(u128::from_be_bytes(random_id()?)),
            take_over: request.take_over,
            lead: match request.lead_node_id.as_str() {
                "" => None,
                node => Some(convert::parse("lead_node_id", node)?),
            },
        };
        match self.admin(AdminRequest::Attach(attach)).await? {
            AdminReply::Attached { epoch, already } => {
                Ok(Response::new(v1::AttachVolumeResponse { epoch: epoch.0, already, access: granted }))
            }
            reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
    }

    async fn detach_volume(
        &self,
        request: Request<v1::DetachVolumeRequest>,
    ) -> Result<Response<v1::DetachVolumeResponse>, Status> {
        let request = request.into_inner();
        let volume = convert::parse("volume_id", &request.volume_id)?;
        if request.epoch == 0 {
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, "epoch: name the attachment to end"));
        }
        match self.admin(AdminRequest::Detach { volume, epoch: Epoch(request.epoch) }).await? {
            AdminReply::Detached => Ok(Response::new(v1::DetachVolumeResponse {})),
            reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::CreateSnapshotResponse>, Status> {
        snapshots::create(self, request.into_inner()).await.map(Response::new)
    }

    async fn hold_writes(
        &self,
        request: Request<v1::HoldWritesRequest>,
    ) -> Result<Response<v1::HoldWritesResponse>, Status> {
        snapshots::pause_writes(self, &request.into_inner()).await?;
        Ok(Response::new(v1::HoldWritesResponse {}))
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> Result<Response<v1::DeleteSnapshotResponse>, Status> {
        snapshots::delete(self, &request.into_inner().snapshot_id).await.map(Response::new)
    }

    async fn list_snapshot_blocks(
        &self,
        request: Request<v1::ListSnapshotBlocksRequest>,
    ) -> Result<Response<v1::ListSnapshotBlocksResponse>, Status> {
        snapshots::blocks(self, &request.into_inner()).await.map(Response::new)
    }

    async fn read_snapshot(
        &self,
        request: Request<v1::ReadSnapshotRequest>,
    ) -> Result<Response<v1::ReadSnapshotResponse>, Status> {
        snapshots::read(self, &request.into_inner()).await.map(Response::new)
    }

    async fn get_volume_usage(
        &self,
        request: Request<v1::GetVolumeUsageRequest>,
    ) -> Result<Response<v1::GetVolumeUsageResponse>, Status> {
        snapshots::usage(self, &request.into_inner().volume_id).await.map(Response::new)
    }

    type ReadReplicaStream = salvage::Pieces;

    async fn read_replica(
        &self,
        request: Request<v1::ReadReplicaRequest>,
    ) -> Result<Response<Self::ReadReplicaStream>, Status> {
        salvage::read_replica(self, request.into_inner()).await.map(Response::new)
    }

    async fn revive_disk(
        &self,
        request: Request<v1::ReviveDiskRequest>,
    ) -> Result<Response<v1::ReviveDiskResponse>, Status> {
        salvage::revive_disk(self, &request.into_inner()).await?;
        Ok(Response::new(v1::ReviveDiskResponse {}))
    }

    async fn reregister(&self, _: Request<v1::ReregisterRequest>) -> Result<Response<v1::ReregisterResponse>, Status> {
        let _registering = self.registering.lock().await;
        registration::register_disks(self).await;
        Ok(Response::new(v1::ReregisterResponse {}))
    }
}

/// One client's stream of changes.
struct Watching {
    change_feed: ChangeFeed,
    /// The life of the process and the number of the last change that the client knows.
    known: (u64, u64),
    /// Whether a first response was sent; only later ones wait for a change.
    sent: bool,
    _slot: OwnedSemaphorePermit,
}

impl Watching {
    /// The next response; `None` when the node shuts down.
    async fn next(&mut self) -> Option<v1::WatchResponse> {
        if self.sent {
            match tokio::time::timeout(SILENCE_MAX, self.change_feed.wait()).await {
                Ok(true) => tokio::time::sleep(GATHERED_FOR).await,
                Ok(false) => return None,
                Err(_) => {}
            }
        }
        self.sent = true;
        let sent = self.change_feed.since(self.known.0, self.known.1);
        self.known = (self.change_feed.life, sent.count);
        Some(v1::WatchResponse {
            life: self.change_feed.life,
            revision: sent.count,
            all: sent.all,
            cluster: sent.cluster,
            volume_ids: sent.volumes.iter().map(ToString::to_string).collect(),
        })
    }
}

impl Services {
    /// Formats the empty disks and returns the identifier of the first one.
    async fn format(&self, cluster: ClusterId) -> Result<String, Status> {
        self.call(Call::Format { cluster }).await?;
        match self.first_disk().await?.state {
            DiskState::Formatted(superblock) => Ok(superblock.disk.to_string()),
            state => Err(Status::internal(format!("unexpected state: {state:?}"))),
        }
    }
}

fn disk_status(report: &ShardReport) -> v1::DiskStatus {
    let leaders = report.volumes.iter().filter(|volume| volume.replica.serving).count();
    v1::DiskStatus {
        disk_id: report.disk.to_string(),
        state: v1::DiskState::Formatted.into(),
        capacity_bytes: report.usage.data_total,
        used_bytes: report.usage.data_used,
        reserved_bytes: report.usage.data_reserved,
        excess_bytes: report.usage.promises.map_or(0, |promises| promises.excess_bytes),
        wal_bytes: report.usage.wal_total,
        wal_used_bytes: report.usage.wal_used,
        boot_epoch: report.boot_epoch,
        replicas: u32::try_from(report.volumes.len()).unwrap_or(u32::MAX),
        leaders: u32::try_from(leaders).unwrap_or(u32::MAX),
        health: Some(health::disk(report)),
    }
}

/// The problems of a disk that is in use.
fn disk_problems(services: &Services, disk: &v1::DiskStatus, report: &ShardReport) -> Vec<v1::Reason> {
    let name = &services.config.name;
    let disk_count = services.control.disk_count;
    let disk_name = &health::disk_name(name, report.disk, disk_count);
    let mut reasons =
        disk.health.iter().flat_map(|found| health::disk_reasons(&disk.disk_id, found)).collect::<Vec<_>>();
    reasons.extend(
        report.stall.map(|stall| health::stalled(&services.config, disk_name, stall, format!("disk/{}", report.disk))),
    );
    if report.set_back.is_some() {
        // Its replicas have to catch up as those of a damaged log do, but for another reason: replace the reason.
        let of_log = [Reason::LogDamaged, Reason::LogRepaired].map(Reason::code);
        reasons.retain(|reason| !of_log.contains(&reason.code.as_str()));
        reasons.push(health::set_back(disk_name, report));
    }
    reasons.extend(doubts::reasons(report));
    let space = health::space(disk_name, report, services.until_full(report.disk));
    reasons.extend(space.map(|reason| if disk_count > 1 { health::with_volumes(reason, report) } else { reason }));
    reasons.extend(promises::reasons(disk_name, report));
    reasons.extend(health::slow_flushes(name, disk_name, report));
    reasons.extend(health::lost_blocks(name, report));
    reasons.extend(report.damaged.iter().map(|(group, _, reason)| {
        let message = format!("this disk's replica of {group} is damaged: {reason}");
        let action = "wait: it is recreated from the other replicas if those are a quorum";
        convert::reason(Reason::ReplicaDamaged, message, action, format!("volume/{}", group.volume))
    }));
    reasons
}

fn peer_status(node: NodeId, link: Link, suspected: bool) -> v1::PeerStatus {
    v1::PeerStatus {
        node_id: node.to_string(),
        peer_address: link.address,
        connected: link.connected,
        suspected,
        lasts_ns: u64::try_from(link.lasts.as_nanos()).unwrap_or(u64::MAX),
        trouble: link.trouble.unwrap_or_default(),
        ..v1::PeerStatus::default()
    }
}

fn missing(node: &str, disk: &str) -> v1::Reason {
    let action = "attach it again, or add another disk; its replicas are created again where there is space";
    convert::reason(
        Reason::DiskMissing,
        format!("{node} does not find its disk {disk}"),
        action,
        format!("disk/{disk}"),
    )
}

fn stopped(reason: &str) -> v1::Reason {
    let action = "upgrade the node if it runs an older version, and otherwise restart it; the other replicas serve if \
                  they are a quorum";
    convert::reason(Reason::ReplicaStopped, reason.to_owned(), action, String::new())
}

fn large_packets_lost(node: &str, link: &Link) -> v1::Reason {
    let message = format!(
        "only small packets are sent between {node} and the node at {}, which costs speed: {LARGE_LOST}",
        link.address
    );
    let action = "set the MTU of the pod network, then restart the storage nodes one by one";
    convert::reason(Reason::LargePacketsLost, message, action, format!("node/{node}"))
}

fn initial_member(member: &v1::FoundingMember) -> Result<InitialMember, Status> {
    let name = lookup::name(&member.name)?;
    Ok(InitialMember {
        node: convert::parse("node_id", &member.node_id)?,
        replica: convert::parse("replica_id", &member.replica_id)?,
        name,
        peer_address: member.peer_address.clone(),
        api_address: member.api_address.clone(),
        zone: (!member.zone.is_empty()).then(|| member.zone.clone()),
    })
}

fn disk_state(state: &DiskState) -> (v1::DiskState, Option<v1::Reason>) {
    let reason =
        |code, message: &str, action: &str| Some(convert::reason(code, message.to_owned(), action, String::new()));
    match state {
        DiskState::Empty => (v1::DiskState::Empty, None),
        DiskState::Formatted(_) => (v1::DiskState::Formatted, None),
        DiskState::Foreign(message) => (v1::DiskState::Foreign, reason(Reason::ForeignDisk, message, ERASE)),
        DiskState::Failed(failed) => {
            (v1::DiskState::Failed, reason(Reason::DiskFailed, &failed.reason, &quorum::keep_failed_disk(failed.disk)))
        }
        DiskState::Unopened(message) => (
            v1::DiskState::Failed,
            reason(Reason::DiskFailed, message, "repair the disk or add another one, then restart the storage node"),
        ),
    }
}

fn versions() -> v1::Versions {
    v1::Versions {
        build: env!("CARGO_PKG_VERSION").into(),
        revision: String::new(),
        disk_format: holdfast_storage_node_store::superblock::VERSION,
        metadata: COMMAND_VERSION,
    }
}
