//! What the shards of this node's disks report, for each disk and for the node as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_shard::{AdminReply, AdminRequest, ReplicaReport, ShardReport, Stall, VolumeReport};
use holdfast_types::id::{NodeId, VolumeId};
use tonic::Status;

use super::convert;
use super::services::Services;
use crate::control::{Answer, Call, DiskState, DiskView};

/// The reports of all disks that are in use.
pub(super) struct NodeReport {
    pub disks: Vec<ShardReport>,
}

impl NodeReport {
    /// The replica of the metadata group, with its catalogue. While it moves from one disk to another, the
    /// node has two: then the one that serves or votes.
    pub fn metadata(&self) -> Option<(&ReplicaReport, Option<&Arc<Catalogue>>)> {
        let found = self.disks.iter().filter_map(|disk| Some((disk.metadata.as_ref()?, disk.catalogue.as_ref())));
        found.max_by_key(|(replica, _)| rank(replica))
    }

    /// The replicas of volumes, chosen in the same way.
    pub fn volumes(&self) -> Vec<&VolumeReport> {
        let mut volumes: BTreeMap<VolumeId, &VolumeReport> = BTreeMap::new();
        for volume in self.disks.iter().flat_map(|disk| &disk.volumes) {
            let known = volumes.entry(volume.volume).or_insert(volume);
            if rank(&volume.replica) > rank(&known.replica) {
                *known = volume;
            }
        }
        volumes.into_values().collect()
    }

    /// The other nodes that share a group with this one: whether they are connected, and whether all shards here suspect
    /// them.
    pub fn peers(&self, own: NodeId) -> BTreeMap<NodeId, (bool, bool)> {
        let mut peers: BTreeMap<NodeId, (bool, bool)> = BTreeMap::new();
        let reported = self.disks.iter().flat_map(|disk| &disk.peers);
        for (node, connected, suspected) in reported.filter(|(node, ..)| *node != own) {
            let known = peers.entry(*node).or_insert((false, true));
            *known = (known.0 || *connected, known.1 && *suspected);
        }
        peers
    }
}

fn rank(replica: &ReplicaReport) -> (bool, bool) {
    (replica.serving, replica.votes)
}

impl Services {
    async fn probe_disk(&self, index: usize) -> Result<DiskView, Status> {
        match self.call(Call::Probe(index)).await? {
            Answer::Disk(view) => Ok(*view),
            answer => Err(Status::internal(format!("unexpected answer: {answer:?}"))),
        }
    }

    /// All disks of this node, in the order of the configuration.
    pub async fn disks(&self) -> Result<Vec<DiskView>, Status> {
        let mut views = Vec::new();
        for index in 0..self.control.disk_count {
            views.push(self.probe_disk(index).await?);
        }
        Ok(views)
    }

    /// The first disk that the node uses; if it uses none, the first one that it could use.
    pub async fn first_disk(&self) -> Result<DiskView, Status> {
        let mut views = self.disks().await?;
        let rank = |view: &DiskView| match view.state {
            DiskState::Formatted(_) => 0,
            DiskState::Empty => 1,
            DiskState::Foreign(_) | DiskState::Failed(_) | DiskState::Unopened(_) => 2,
        };
        let first = views.iter().enumerate().min_by_key(|(index, view)| (rank(view), *index)).map(|(index, _)| index);
        Ok(views.swap_remove(first.expect("a node has at least one disk")))
    }

    /// A large catalogue takes tens of milliseconds, so it is hashed once for each revision, and on a thread of its own.
    pub async fn state_hash(&self, catalogue: &Arc<Catalogue>) -> Result<u64, Status> {
        let (mut known, revision) = (self.state_hash.lock().await, catalogue.revision());
        if let Some((_, hash)) = known.filter(|(of, _)| *of == revision) {
            return Ok(hash);
        }
        let catalogue = Arc::clone(catalogue);
        let hashed = tokio::task::spawn_blocking(move || catalogue.state_hash()).await;
        let hash = hashed.map_err(|error| Status::internal(format!("failed to hash the catalogue: {error}")))?;
        *known = Some((revision, hash));
        Ok(hash)
    }

    /// Asks the shard of one disk.
    pub async fn ask_disk(&self, index: usize, request: AdminRequest) -> Result<AdminReply, Status> {
        match self.call(Call::Disk(index, request)).await? {
            Answer::Shard(AdminReply::Failed(error)) => Err(convert::failed(&error)),
            Answer::Shard(reply) => Ok(reply),
            answer => Err(Status::internal(format!("unexpected answer: {answer:?}"))),
        }
    }

    pub async fn report_disk(&self, index: usize) -> Result<Box<ShardReport>, Status> {
        match self.ask_disk(index, AdminRequest::Report).await? {
            AdminReply::Report(report) => Ok(report),
            reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
    }

    /// Asks the shards of all disks that are in use.
    pub async fn report(&self) -> Result<NodeReport, Status> {
        let mut disks = Vec::new();
        for (index, view) in self.disks().await?.into_iter().enumerate() {
            if let DiskState::Formatted(_) = view.state {
                disks.push(*self.report_disk(index).await?);
            }
        }
        Ok(NodeReport { disks })
    }

    /// Reports the replica of this volume; of two, the one that serves or votes.
    pub async fn volume(&self, volume: VolumeId) -> Result<Option<VolumeReport>, Status> {
        Ok(self
            .volumes(&[volume])
            .await?
            .into_iter()
            .map(|(report, _)| report)
            .max_by_key(|report| rank(&report.replica)))
    }

    /// Reports the replicas of these volumes on all disks, or of all volumes if the list is empty, each with the
    /// stall of its disk.
    pub async fn volumes(&self, volumes: &[VolumeId]) -> Result<Vec<(VolumeReport, Option<Stall>)>, Status> {
        let mut found = Vec::new();
        for (index, view) in self.disks().await?.into_iter().enumerate() {
            if let DiskState::Formatted(_) = view.state {
                match self.ask_disk(index, AdminRequest::Volumes { volumes: volumes.to_vec() }).await? {
                    AdminReply::Volumes { volumes, stall } => found.extend(volumes.into_iter().map(|it| (it, stall))),
                    reply => return Err(Status::internal(format!("unexpected answer: {reply:?}"))),
                }
            }
        }
        found.sort_by_key(|(report, _)| report.volume);
        Ok(found)
    }
}
