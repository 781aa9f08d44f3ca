//! The service `Cluster`: requests about the catalogue. The metadata leader answers them; other nodes reply with the
//! leader's address.

use std::collections::BTreeMap;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::{NodeState, Volume, VolumeState};
use holdfast_storage_node_metadata::command::{
    Command, DeleteVolume, ResizeVolume, SetNodeState, SetOvercommit, SetVolumeLimits, SetVolumeReplicas,
};
use holdfast_storage_node_metadata::spec::{Limits, Name};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::cluster_server::Cluster;
use holdfast_wire_transport::{Bearer, PeerIdentity, PeerRole};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::lookup::{generation, replica_count};
use super::services::{PEER_WITHIN, POLL_INTERVAL, Services};
use super::volume_health::judge_volume;
use super::{
    convert, create, disk_life, explain, group, guards, lookup, nodes, origin, registration, registry, replicas, room,
    snapshots,
};

/// The largest page of `list_volumes`.
const LIST_MAX: usize = 1000;

#[tonic::async_trait]
impl Cluster for Services {
    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
        nodes::list(self).await.map(Response::new)
    }

    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Result<Response<v1::CreateVolumeResponse>, Status> {
        create::create(self, &request.into_inner()).await.map(Response::new)
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesResponse>, Status> {
        let request = request.into_inner();
        let limit = match request.limit as usize {
            0 => LIST_MAX,
            limit => limit.min(LIST_MAX),
        };
        if let Err(error) = Name::new(&request.after)
            && !request.after.is_empty()
        {
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &format!("after: {error}")));
        }
        let catalogue = self.catalogue().await?;
        let by_name: BTreeMap<&str, (VolumeId, &Volume)> =
            catalogue.volumes().iter().map(|(id, volume)| (volume.name.as_str(), (*id, volume))).collect();
        let mut rest = by_name.into_iter().filter(|(name, _)| *name > request.after.as_str());
        let page: Vec<(&str, (VolumeId, &Volume))> = rest.by_ref().take(limit).collect();
        let next = match (page.last(), rest.next()) {
            (Some((last, _)), Some(_)) => (*last).to_owned(),
            _ => String::new(),
        };
        let page: Vec<(VolumeId, &Volume)> = page.into_iter().map(|(_, found)| found).collect();
        let mut volumes: Vec<v1::Volume> =
            page.iter().map(|(id, volume)| convert::volume(&catalogue, *id, volume)).collect();
        if request.with_replicas {
            let answers = replicas::ask(self, &catalogue, &page, false).await;
            for ((_, volume), view) in page.iter().zip(&mut volumes) {
                judge_volume(&catalogue, volume, view, &answers);
            }
        }
        Ok(Response::new(v1::ListVolumesResponse { volumes, next, revision: catalogue.revision() }))
    }

    async fn get_volume(
        &self,
        request: Request<v1::GetVolumeRequest>,
    ) -> Result<Response<v1::GetVolumeResponse>, Status> {
        let catalogue = self.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, &request.into_inner().volume)?;
        let view = replicas::inspect(self, &catalogue, id, volume).await;
        Ok(Response::new(v1::GetVolumeResponse { volume: Some(view) }))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> Result<Response<v1::DeleteVolumeResponse>, Status> {
        let request = request.into_inner();
        let catalogue = self.catalogue().await?;
        let (id, volume) = match lookup::volume(&catalogue, &request.volume) {
            Err(status) if status.code() == Code::NotFound => {
                return Ok(Response::new(v1::DeleteVolumeResponse { gone: true }));
            }
            found => found?,
        };
        if volume.state != VolumeState::Deleting {
            guards::must_be_unused(self, &catalogue, (id, volume), request.force).await?;
        }
        let expected_generation = generation(request.expected_generation);
        self.change(Command::DeleteVolume(DeleteVolume { volume: id, expected_generation })).await?;
        // The request that created the volume was to delete its temporary snapshot, and may have been abandoned before.
        if let Some(origin) = volume.origin.filter(|origin| origin.temporary) {
            origin::forget(self, origin).await;
        }
        let until = Instant::now() + PEER_WITHIN;
        loop {
            let gone = !self.catalogue().await?.volumes().contains_key(&id);
            if gone || Instant::now() >= until {
                return Ok(Response::new(v1::DeleteVolumeResponse { gone }));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn resize_volume(
        &self,
        request: Request<v1::ResizeVolumeRequest>,
    ) -> Result<Response<v1::ResizeVolumeResponse>, Status> {
        let request = request.into_inner();
        let catalogue = self.catalogue().await?;
        let (id, _) = lookup::volume(&catalogue, &request.volume)?;
        let expected_generation = generation(request.expected_generation);
        let resize = ResizeVolume { volume: id, size_bytes: request.size_bytes, expected_generation };
        drop(catalogue);
        room::resize(self, resize).await?;
        let until = Instant::now() + PEER_WITHIN;
        loop {
            let catalogue = self.catalogue().await?;
            let (id, volume) = lookup::volume(&catalogue, &id.to_string())?;
            convert::must_stay(volume)?;
            if volume.provisioned_bytes >= request.size_bytes || Instant::now() >= until {
                let volume = Some(convert::volume(&catalogue, id, volume));
                return Ok(Response::new(v1::ResizeVolumeResponse { volume }));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn set_volume_replicas(
        &self,
        request: Request<v1::SetVolumeReplicasRequest>,
    ) -> Result<Response<v1::SetVolumeReplicasResponse>, Status> {
        let request = request.into_inner();
        let (id, _) = lookup::volume(&*self.catalogue().await?, &request.volume)?;
        let set = SetVolumeReplicas {
            volume: id,
            replicas: replica_count(request.replicas)?,
            expected_generation: generation(request.expected_generation),
        };
        self.change(Command::SetVolumeReplicas(set)).await?;
        let catalogue = self.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, &id.to_string())?;
        let volume = Some(convert::volume(&catalogue, id, volume));
        Ok(Response::new(v1::SetVolumeReplicasResponse { volume }))
    }

    async fn set_volume_limits(
        &self,
        request: Request<v1::SetVolumeLimitsRequest>,
    ) -> Result<Response<v1::SetVolumeLimitsResponse>, Status> {
        let request = request.into_inner();
        let (id, _) = lookup::volume(&*self.catalogue().await?, &request.volume)?;
        let v1::VolumeLimits { read_iops, write_iops, read_bytes, write_bytes } = request.limits.unwrap_or_default();
        let set = SetVolumeLimits {
            volume: id,
            limits: Limits { read_iops, write_iops, read_bytes, write_bytes },
            expected_generation: generation(request.expected_generation),
        };
        self.change(Command::SetVolumeLimits(set)).await?;
        let catalogue = self.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, &id.to_string())?;
        let volume = Some(convert::volume(&catalogue, id, volume));
        Ok(Response::new(v1::SetVolumeLimitsResponse { volume }))
    }

    async fn update_volume(
        &self,
        request: Request<v1::UpdateVolumeRequest>,
    ) -> Result<Response<v1::UpdateVolumeResponse>, Status> {
        let volume = Some(create::update(self, request.into_inner()).await?);
        Ok(Response::new(v1::UpdateVolumeResponse { volume }))
    }

    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListSnapshotsResponse>, Status> {
        snapshots::list(self, &request.into_inner()).await.map(Response::new)
    }

    async fn create_group_snapshot(
        &self,
        request: Request<v1::CreateGroupSnapshotRequest>,
    ) -> Result<Response<v1::CreateGroupSnapshotResponse>, Status> {
        group::create(self, &request.into_inner()).await.map(Response::new)
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Result<Response<v1::ExplainResponse>, Status> {
        let reasons = explain::explain(self, &request.into_inner()).await?;
        Ok(Response::new(v1::ExplainResponse { reasons }))
    }

    async fn register(&self, request: Request<v1::RegisterRequest>) -> Result<Response<v1::RegisterResponse>, Status> {
        let peer = request.extensions().get::<Bearer>().map(|bearer| bearer.peer);
        let request = request.into_inner();
        let node: NodeId = convert::parse("node_id", &request.node_id)?;
        if peer != Some(PeerIdentity { role: PeerRole::Node, id: node.as_u128() }) {
            return Err(refuse(Code::PermissionDenied, Reason::NotYourself, "a node can register only itself"));
        }
        registration::note_address(self, &request).await;
        registry::record(self, &request).await.map(Response::new)
    }

    async fn set_node_state(
        &self,
        request: Request<v1::SetNodeStateRequest>,
    ) -> Result<Response<v1::SetNodeStateResponse>, Status> {
        let request = request.into_inner();
        let state = match request.state() {
            v1::NodeState::Active => NodeState::Active,
            v1::NodeState::Draining => NodeState::Draining,
            v1::NodeState::Removed => NodeState::Removed,
            v1::NodeState::Removing => NodeState::Removing,
            v1::NodeState::Away => NodeState::Away,
            v1::NodeState::Unspecified => {
                let message = "state: must be ACTIVE, DRAINING, REMOVING, REMOVED or AWAY";
                return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message));
            }
        };
        let catalogue = self.catalogue().await?;
        let node = lookup::node(&catalogue, &request.node)?;
        let connected = !nodes::absent(self, &catalogue).await?.contains(&node);
        if state == NodeState::Removing && catalogue.nodes()[&node].state != state {
            let disks = catalogue.disks().iter().filter(|(_, disk)| disk.node == node);
            room::must_allow_removal(self, disks.map(|(id, _)| *id).collect()).await?;
        }
        self.change(Command::SetNodeState(SetNodeState { node, state })).await?;
        let catalogue = self.catalogue().await?;
        let view = catalogue.nodes().get(&node).map(|known| convert::node(&catalogue, node, known));
        let view = view.map(|view| v1::ClusterNode { connected, metadata_leader: node == self.node, ..view });
        Ok(Response::new(v1::SetNodeStateResponse { node: view }))
    }

    async fn set_disk_life(
        &self,
        request: Request<v1::SetDiskLifeRequest>,
    ) -> Result<Response<v1::SetDiskLifeResponse>, Status> {
        disk_life::set(self, &request.into_inner()).await.map(Response::new)
    }

    async fn set_overcommit(
        &self,
        request: Request<v1::SetOvercommitRequest>,
    ) -> Result<Response<v1::SetOvercommitResponse>, Status> {
        let percent = u16::try_from(request.into_inner().percent).unwrap_or(u16::MAX);
        self.change(Command::SetOvercommit(SetOvercommit { percent })).await?;
        registration::ask_all_to_register(self).await;
        Ok(Response::new(v1::SetOvercommitResponse {}))
    }
}
