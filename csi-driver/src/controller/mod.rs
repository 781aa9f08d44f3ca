//! The controller service: converts CSI requests to changes of Volume objects, and to attachments in the cluster.
//!
//! The Volume object defines a volume, and the operator carries it out. An attachment is an epoch: its state is read
//! from the cluster for each request, never cached.

mod accessible;
pub mod attachments;
mod backups;
mod blocks;
pub mod capacity;
pub mod capacity_objects;
pub mod cluster;
mod error;
mod expand;
mod foreign;
mod groups;
mod handle;
pub mod health;
mod holders;
mod modify;
mod objects;
pub mod outcome;
pub mod page;
mod publishing;
pub mod restores;
mod service;
mod snapshots;
pub mod spec;
pub mod trash;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use holdfast_crds::{ClusterRef, Volume, VolumeSpec, quantity};
use holdfast_wire_api::v1;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use self::cluster::Cluster;
use self::error::ControllerError;
use self::objects::Objects;
use self::spec::{Class, DesiredVolume, Mutable, SIZE_BYTES_MIN};
use crate::capability::{Access, CapabilityError};
use crate::csi::controller_server::ControllerServer;
use crate::csi::controller_service_capability::{self, rpc::Type};
use crate::csi::group_controller_server::GroupControllerServer;
use crate::csi::snapshot_metadata_server::SnapshotMetadataServer;
use crate::csi::{self, controller_get_volume_response, list_volumes_response, validate_volume_capabilities_response};
use crate::identity::Ready;
use crate::locks::Locks;
use crate::metrics::Metrics;
use crate::{names, rpc};

#[derive(Clone)]
pub struct Controller {
    inner: Arc<Inner>,
    locks: Locks,
    metrics: Arc<Metrics>,
}

/// What all RPCs use.
pub struct Inner {
    ours: ClusterRef,
    /// Number of replicas if a volume's class does not set it.
    replicas_default: usize,
    objects: Objects,
    cluster: Cluster,
}

impl Inner {
    pub fn new(ours: ClusterRef, replicas_default: usize, kubernetes: kube::Client, cluster: Cluster) -> Arc<Inner> {
        Inner::with_patience(ours, replicas_default, (kubernetes, cluster), objects::DONE_WITHIN)
    }

    /// `patience`: how long a call waits for the operator and the cluster to create, grow or delete a volume.
    pub fn with_patience(
        ours: ClusterRef,
        replicas_default: usize,
        (kubernetes, cluster): (kube::Client, Cluster),
        patience: Duration,
    ) -> Arc<Inner> {
        Arc::new(Inner { ours, replicas_default, objects: Objects::new(kubernetes, patience), cluster })
    }
}

/// Always ready. The sidecars start only then, and they must not wait for what a failure has taken away.
pub struct AlwaysReady;

#[tonic::async_trait]
impl Ready for AlwaysReady {
    async fn is_ready(&self) -> bool {
        true
    }
}

impl Controller {
    pub fn new(inner: Arc<Inner>, metrics: Arc<Metrics>) -> Controller {
        Controller { inner, locks: Locks::default(), metrics }
    }

    /// Adds the services of the controller mode.
    pub fn add_to(routes: Routes, inner: Arc<Inner>, metrics: Arc<Metrics>) -> Routes {
        let controller = Arc::new(Controller::new(inner, metrics));
        routes
            .add_service(ControllerServer::from_arc(controller.clone()))
            .add_service(GroupControllerServer::from_arc(controller.clone()))
            .add_service(SnapshotMetadataServer::from_arc(controller))
    }

    /// Changes one volume. Refused while another request changes it.
    async fn work<T: Send + 'static, F>(
        &self,
        method: &'static str,
        volume: String,
        work: impl FnOnce(Arc<Inner>) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Result<T, ControllerError>> + Send + 'static,
    {
        let locks = self.locks.clone();
        let (work, name) = (work(self.inner.clone()), volume.clone());
        let run = async move {
            let _lock = locks.lock_soon(&name).await.map_err(ControllerError::from)?;
            work.await.map_err(Status::from)
        };
        rpc::run(&self.metrics, method, volume, run).await
    }

    /// Reads the state of one volume or of all, without a lock.
    async fn inspect<T: Send + 'static, F>(
        &self,
        method: &'static str,
        volume: String,
        inspect: impl FnOnce(Arc<Inner>) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Result<T, ControllerError>> + Send + 'static,
    {
        let inspect = inspect(self.inner.clone());
        rpc::run(&self.metrics, method, volume, async move { inspect.await.map_err(Status::from) }).await
    }
}

impl Inner {
    async fn create(&self, request: csi::CreateVolumeRequest) -> Result<csi::CreateVolumeResponse, ControllerError> {
        self.create_as(DesiredVolume::of(&request, &self.ours)?, request).await
    }

    async fn create_as(
        &self,
        mut desired: DesiredVolume,
        request: csi::CreateVolumeRequest,
    ) -> Result<csi::CreateVolumeResponse, ControllerError> {
        let name = desired.object.clone();
        self.objects.read_claim(&mut desired, &request).await?;
        let volume = match self.objects.volume(&name).await? {
            Some(volume) => volume,
            None => {
                self.resolve_preferred(&mut desired.spec.placement.preferred_nodes).await?;
                self.check_source(&mut desired).await?;
                let made = self.objects.create(&desired).await?;
                self.objects.report_unknown_parameters(&desired, &request.parameters).await;
                made
            }
        };
        if let Some(how) = desired.differs(&volume) {
            return Err(ControllerError::Differs { name, how });
        }
        match self.objects.done(&name, outcome::of).await {
            Ok(bytes) => {
                let accessible_topology = self.accessible_from(request.accessibility_requirements.as_ref()).await?;
                // Like a clone, a standby has the file system of its origin, whatever its class says.
                if self.objects.volume(&name).await?.is_some_and(|volume| outcome::is_held_by_mirror(&volume)) {
                    desired.volume_context.insert(crate::context::HAS_SOURCE.into(), "true".into());
                }
                let volume = csi_volume(name, bytes, &desired.spec, desired.volume_context);
                Ok(csi::CreateVolumeResponse { volume: Some(csi::Volume { accessible_topology, ..volume }) })
            }
            Err(ControllerError::Refused { name, code, message }) => {
                let refusal = outcome::refused_creation(code);
                if refusal.delete && volume.metadata.deletion_timestamp.is_none() {
                    self.objects.delete(&volume).await?;
                }
                Err(ControllerError::Refused { name, code: refusal.answer, message })
            }
            Err(error) => Err(error),
        }
    }

    async fn delete(&self, name: &str) -> Result<(), ControllerError> {
        let is_kept = match self.objects.volume(name).await? {
            Some(volume) if outcome::is_kept_for_snapshots(&volume) => true,
            Some(volume) => self.delete_object(name, &volume).await?,
            None => false,
        };
        if is_kept {
            return Ok(());
        }
        // Only the object may have been deleted; the operator then creates it again.
        let left = self.cluster.volume(name).await?;
        let is_left = left.is_some_and(|volume| volume.state() != v1::VolumeState::Deleting);
        if is_left { Err(ControllerError::NoObject(name.to_owned())) } else { Ok(()) }
    }

    /// Deletes the object and waits; returns the same as [`Objects::wait_until_deleted`].
    async fn delete_object(&self, name: &str, volume: &Volume) -> Result<bool, ControllerError> {
        self.check_name_is_own(name, volume).await?;
        trash::intercept_deletion(&self.objects, volume).await?;
        // The deletion of an object cannot be undone, so the attachment is checked first.
        // The operator ends that of a mirror or a revert.
        if let Some(cluster_volume) = self.of_cluster(volume).await?.filter(|volume| volume.hold().is_none()) {
            for attachment in cluster_volume.holders() {
                let why = holders::why_unneeded(&self.objects, volume, &attachment).await?;
                self.fence(&cluster_volume, &attachment, &why).await?;
            }
        }
        self.objects.delete(volume).await?;
        self.objects.wait_until_deleted(name).await
    }

    /// Another volume with the name of a lost one would get the next object of that name, which a repeated call deletes.
    async fn check_name_is_own(&self, name: &str, volume: &Volume) -> Result<(), ControllerError> {
        let Some(own_id) = volume.known_id() else { return Ok(()) };
        match self.cluster.volume(name).await? {
            Some(other) if other.volume_id != own_id && other.state() != v1::VolumeState::Deleting => {
                Err(ControllerError::AnotherVolume { name: name.to_owned(), other_id: other.volume_id })
            }
            _ => Ok(()),
        }
    }

    async fn validate(
        &self,
        request: csi::ValidateVolumeCapabilitiesRequest,
    ) -> Result<csi::ValidateVolumeCapabilitiesResponse, ControllerError> {
        present("volume_id", &request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            return Err(CapabilityError::Missing.into());
        }
        let volume = self.must_volume(&request.volume_id).await?;
        let refused = |message: String| csi::ValidateVolumeCapabilitiesResponse { confirmed: None, message };
        let accesses = Access::of_all(&request.volume_capabilities).map_err(ControllerError::from);
        if let Err(error) = accesses.and_then(|all| all.iter().try_for_each(|it| publishing::check_kind(&volume, it))) {
            return Ok(refused(error.to_string()));
        }
        if let Err(error) = Class::of(&request.parameters, &self.ours) {
            return Ok(refused(error.to_string()));
        }
        if let Err(error) = Mutable::of(&request.mutable_parameters) {
            return Ok(refused(error.to_string()));
        }
        let confirmed = validate_volume_capabilities_response::Confirmed {
            volume_context: request.volume_context,
            volume_capabilities: request.volume_capabilities,
            parameters: request.parameters,
            mutable_parameters: request.mutable_parameters,
        };
        Ok(csi::ValidateVolumeCapabilitiesResponse { confirmed: Some(confirmed), message: String::new() })
    }

    async fn list(&self, request: csi::ListVolumesRequest) -> Result<csi::ListVolumesResponse, ControllerError> {
        let volumes = self.ours().await?;
        let (page, next_token) = page::of(volumes, name_of, request.max_entries, &request.starting_token)?;
        let attached = self.cluster.attached().await?;
        let known = self.objects.known_epochs().await?;
        let published = |volume: &Volume| {
            let cluster_volume = volume_id(volume).and_then(|id| attached.get(id));
            cluster_volume.map(|cluster_volume| holders::published(volume, cluster_volume, &known)).unwrap_or_default()
        };
        let entry = |volume: &Volume| list_volumes_response::Entry {
            volume: Some(csi_volume(name_of(volume), bytes_of(volume), &volume.spec, BTreeMap::new())),
            status: Some(list_volumes_response::VolumeStatus { published_node_ids: published(volume) }),
        };
        Ok(csi::ListVolumesResponse { entries: page.iter().map(entry).collect(), next_token })
    }

    async fn get(&self, name: &str) -> Result<csi::ControllerGetVolumeResponse, ControllerError> {
        present("volume_id", name)?;
        let volume = self.must_volume(name).await?;
        let cluster_volume = self.of_cluster(&volume).await?;
        let known = self.objects.known_epochs().await?;
        let published_node_ids = cluster_volume
            .map(|cluster_volume| holders::published(&volume, &cluster_volume, &known))
            .unwrap_or_default();
        let status = controller_get_volume_response::VolumeStatus { published_node_ids };
        Ok(csi::ControllerGetVolumeResponse {
            volume: Some(csi_volume(name_of(&volume), bytes_of(&volume), &volume.spec, BTreeMap::new())),
            status: Some(status),
        })
    }

    async fn capacity(&self, request: csi::GetCapacityRequest) -> Result<csi::GetCapacityResponse, ControllerError> {
        let answer = |available: u64, largest: u64| csi::GetCapacityResponse {
            available_capacity: signed(available),
            maximum_volume_size: Some(signed(largest)),
            minimum_volume_size: Some(signed(SIZE_BYTES_MIN)),
        };
        let class = Class::of(&request.parameters, &self.ours)?;
        if request.volume_capabilities.iter().any(|capability| Access::of(Some(capability)).is_err()) {
            // There is no capacity for unsupported capabilities.
            return Ok(answer(0, 0));
        }
        let replicas =
            class.replicas.and_then(|replicas| usize::try_from(replicas).ok()).unwrap_or(self.replicas_default);
        // The capacity is the same for every node, since volumes are reached over the network.
        let all = self.cluster.nodes().await?;
        let placement = class.policy.change(holdfast_crds::Placement::default());
        let of_class = capacity::of_class(all.clone(), placement.requested_class().unwrap_or_default());
        // If the class has no disks, the creation says so. Without capacity, the pod would only be unschedulable.
        let nodes = if capacity::domains(&of_class, class.spread) == 0 { all } else { of_class };
        let capacity = capacity::placeable(&nodes, replicas, class.spread);
        Ok(answer(capacity.available_bytes, capacity.largest_bytes))
    }

    async fn list_health(
        &self,
        request: csi::ControllerListVolumeHealthRequest,
    ) -> Result<csi::ControllerListVolumeHealthResponse, ControllerError> {
        let entry =
            |volume: &Volume| csi::VolumeHealth { volume_id: name_of(volume), health_statuses: health::of(volume) };
        let all: Vec<csi::VolumeHealth> = self.ours().await?.iter().map(entry).collect();
        let abnormal = all.into_iter().filter(|entry| !entry.health_statuses.is_empty()).collect();
        let name = |entry: &csi::VolumeHealth| entry.volume_id.clone();
        let (entries, next_token) = page::of(abnormal, name, request.max_entries, &request.starting_token)?;
        Ok(csi::ControllerListVolumeHealthResponse { entries, next_token })
    }

    async fn health(&self, name: &str) -> Result<csi::ControllerGetVolumeHealthResponse, ControllerError> {
        present("volume_id", name)?;
        let health_statuses = health::of(&self.must_volume(name).await?);
        let volume_health = Some(csi::VolumeHealth { volume_id: name.to_owned(), health_statuses });
        Ok(csi::ControllerGetVolumeHealthResponse { volume_health })
    }

    async fn must_volume(&self, name: &str) -> Result<Volume, ControllerError> {
        let volume = self.objects.volume(name).await?;
        let volume = volume.filter(|volume| !outcome::is_kept_for_snapshots(volume));
        volume.ok_or_else(|| ControllerError::UnknownVolume(name.to_owned()))
    }

    /// The existing volumes of the driver's own cluster.
    async fn ours(&self) -> Result<Vec<Volume>, ControllerError> {
        let mut volumes = self.objects.volumes().await?;
        let exists = |volume: &Volume| volume_id(volume).is_some() && !outcome::is_kept_for_snapshots(volume);
        volumes.retain(|volume| volume.spec.cluster_ref == self.ours && exists(volume));
        Ok(volumes)
    }

    /// The cluster's state of a volume; `None` if the cluster does not have it.
    async fn of_cluster(&self, volume: &Volume) -> Result<Option<v1::Volume>, ControllerError> {
        match volume_id(volume) {
            Some(id) => Ok(self.cluster.volume(id).await?),
            None => Ok(None),
        }
    }
}

#[tonic::async_trait]
impl csi::controller_server::Controller for Controller {
    async fn create_volume(
        &self,
        request: Request<csi::CreateVolumeRequest>,
    ) -> Result<Response<csi::CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        let name = names::object_name(&request.name);
        self.work("CreateVolume", name, |inner| async move { inner.create(request).await }).await
    }

    async fn delete_volume(
        &self,
        request: Request<csi::DeleteVolumeRequest>,
    ) -> Result<Response<csi::DeleteVolumeResponse>, Status> {
        let name = request.into_inner().volume_id;
        self.work("DeleteVolume", name.clone(), |inner| async move {
            present("volume_id", &name)?;
            inner.delete(&name).await?;
            Ok(csi::DeleteVolumeResponse {})
        })
        .await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerPublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let name = request.volume_id.clone();
        self.work("ControllerPublishVolume", name, |inner| async move { inner.publish(request).await }).await
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerUnpublishVolumeResponse>, Status> {
        let csi::ControllerUnpublishVolumeRequest { volume_id: name, node_id, .. } = request.into_inner();
        self.work("ControllerUnpublishVolume", name.clone(), |inner| async move {
            present("volume_id", &name)?;
            inner.unpublish(&name, &node_id).await?;
            Ok(csi::ControllerUnpublishVolumeResponse {})
        })
        .await
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<csi::ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<csi::ValidateVolumeCapabilitiesResponse>, Status> {
        let request = request.into_inner();
        let name = request.volume_id.clone();
        self.inspect("ValidateVolumeCapabilities", name, |inner| async move { inner.validate(request).await }).await
    }

    async fn list_volumes(
        &self,
        request: Request<csi::ListVolumesRequest>,
    ) -> Result<Response<csi::ListVolumesResponse>, Status> {
        let request = request.into_inner();
        self.inspect("ListVolumes", String::new(), |inner| async move { inner.list(request).await }).await
    }

    async fn controller_list_volume_health(
        &self,
        request: Request<csi::ControllerListVolumeHealthRequest>,
    ) -> Result<Response<csi::ControllerListVolumeHealthResponse>, Status> {
        let request = request.into_inner();
        let list = |inner: Arc<Inner>| async move { inner.list_health(request).await };
        self.inspect("ControllerListVolumeHealth", String::new(), list).await
    }

    async fn controller_get_volume_health(
        &self,
        request: Request<csi::ControllerGetVolumeHealthRequest>,
    ) -> Result<Response<csi::ControllerGetVolumeHealthResponse>, Status> {
        let name = request.into_inner().volume_id;
        let get = |inner: Arc<Inner>, name: String| async move { inner.health(&name).await };
        self.inspect("ControllerGetVolumeHealth", name.clone(), |inner| get(inner, name)).await
    }

    async fn get_capacity(
        &self,
        request: Request<csi::GetCapacityRequest>,
    ) -> Result<Response<csi::GetCapacityResponse>, Status> {
        let request = request.into_inner();
        self.inspect("GetCapacity", String::new(), |inner| async move { inner.capacity(request).await }).await
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<csi::ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<csi::ControllerGetCapabilitiesResponse>, Status> {
        let types = [
            Type::CreateDeleteVolume,
            Type::PublishUnpublishVolume,
            Type::ListVolumes,
            Type::GetCapacity,
            Type::ExpandVolume,
            Type::ListVolumesPublishedNodes,
            Type::GetVolume,
            Type::SingleNodeMultiWriter,
            Type::GetVolumeHealth,
            Type::ListVolumeHealth,
            Type::CreateDeleteSnapshot,
            Type::ListSnapshots,
            Type::GetSnapshot,
            Type::CloneVolume,
            Type::ModifyVolume,
        ];
        let capability = |kind: Type| csi::ControllerServiceCapability {
            r#type: Some(controller_service_capability::Type::Rpc(controller_service_capability::Rpc {
                r#type: kind.into(),
            })),
        };
        Ok(Response::new(csi::ControllerGetCapabilitiesResponse { capabilities: types.map(capability).into() }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Result<Response<csi::ControllerExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let name = request.volume_id.clone();
        self.work("ControllerExpandVolume", name, |inner| async move { inner.expand(request).await }).await
    }

    async fn controller_get_volume(
        &self,
        request: Request<csi::ControllerGetVolumeRequest>,
    ) -> Result<Response<csi::ControllerGetVolumeResponse>, Status> {
        let name = request.into_inner().volume_id;
        let get = |inner: Arc<Inner>, name: String| async move { inner.get(&name).await };
        self.inspect("ControllerGetVolume", name.clone(), |inner| get(inner, name)).await
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Result<Response<csi::CreateSnapshotResponse>, Status> {
        let request = request.into_inner();
        let locks = self.locks.clone();
        self.work("CreateSnapshot", request.source_volume_id.clone(), |inner| async move {
            present("name", &request.name)?;
            present("source_volume_id", &request.source_volume_id)?;
            // Also excludes a concurrent request for a snapshot of the same name of another volume. No volume name
            // contains a space.
            let _lock = locks.lock(&format!("snapshot {}", request.name))?;
            inner.create_snapshot(request).await
        })
        .await
    }

    async fn delete_snapshot(
        &self,
        request: Request<csi::DeleteSnapshotRequest>,
    ) -> Result<Response<csi::DeleteSnapshotResponse>, Status> {
        let id = request.into_inner().snapshot_id;
        self.work("DeleteSnapshot", id.clone(), |inner| async move {
            present("snapshot_id", &id)?;
            inner.delete_snapshot(&id).await?;
            Ok(csi::DeleteSnapshotResponse {})
        })
        .await
    }

    async fn list_snapshots(
        &self,
        request: Request<csi::ListSnapshotsRequest>,
    ) -> Result<Response<csi::ListSnapshotsResponse>, Status> {
        let request = request.into_inner();
        let list = |inner: Arc<Inner>| async move { inner.list_snapshots(request).await };
        self.inspect("ListSnapshots", String::new(), list).await
    }

    async fn get_snapshot(
        &self,
        request: Request<csi::GetSnapshotRequest>,
    ) -> Result<Response<csi::GetSnapshotResponse>, Status> {
        let id = request.into_inner().snapshot_id;
        let get = |inner: Arc<Inner>, id: String| async move { inner.get_snapshot(&id).await };
        self.inspect("GetSnapshot", id.clone(), |inner| get(inner, id)).await
    }

    async fn controller_modify_volume(
        &self,
        request: Request<csi::ControllerModifyVolumeRequest>,
    ) -> Result<Response<csi::ControllerModifyVolumeResponse>, Status> {
        let request = request.into_inner();
        self.work("ControllerModifyVolume", request.volume_id.clone(), |inner| async move {
            inner.modify(request).await?;
            Ok(csi::ControllerModifyVolumeResponse {})
        })
        .await
    }
}

fn present(what: &'static str, text: &str) -> Result<(), ControllerError> {
    if text.is_empty() { Err(ControllerError::Missing(what)) } else { Ok(()) }
}

fn csi_volume(name: String, bytes: u64, spec: &VolumeSpec, volume_context: BTreeMap<String, String>) -> csi::Volume {
    csi::Volume {
        capacity_bytes: signed(bytes),
        volume_id: name,
        volume_context,
        content_source: spec::content_source(spec),
        // Reachable from every node.
        accessible_topology: vec![],
    }
}

fn name_of(volume: &Volume) -> String {
    volume.metadata.name.clone().unwrap_or_default()
}

fn volume_id(volume: &Volume) -> Option<&str> {
    volume.status.as_ref()?.volume_id.as_deref()
}

/// The volume's size in the cluster, or the requested size until it exists.
fn bytes_of(volume: &Volume) -> u64 {
    let has = volume.status.as_ref().and_then(|status| status.size.as_ref());
    quantity::bytes(has.unwrap_or(&volume.spec.size)).unwrap_or_default()
}

/// Sizes stay far below 2^63.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
