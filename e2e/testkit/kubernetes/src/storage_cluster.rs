//! A simulated storage cluster of three nodes with the API that the operator and the CSI driver call. It has the
//! production catalogue of the metadata plane, and simulated attachments, snapshots and servers.

mod servers;
mod tables;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::command::{DeleteVolume, ResizeVolume, SetVolumeReplicas, UpdateVolume};
use holdfast_storage_node_metadata::{Command, Outcome};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_api::refusal::{not_leader, refuse};
use holdfast_wire_api::v1;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::{Code, Status};

pub use self::servers::Content;
use crate::api_server::ApiServer;
use crate::faults::{Fault, Faults};
use crate::memory;
use crate::storage::{Present, Process, Storage};

/// Rounds that a request may take until it is complete, such as until a volume has its replicas or is deleted.
const ROUNDS: usize = 10;
const SERVICES: [&str; 5] = [
    "holdfast.v1.Cluster",
    "holdfast.v1.Node",
    "holdfast.v1.Keyspaces",
    "holdfast.v1.S3Stores",
    "holdfast.v1.TableStores",
];
/// Half past an hour.
const START_UNIX_MS: u64 = 1_800_001_800_000;

#[derive(Clone)]
pub struct StorageCluster(Arc<Mutex<State>>);

struct State {
    storage: Storage,
    present: Present,
    /// Too few nodes run to elect a leader.
    silent: bool,
    faults: Faults,
    attachments: BTreeMap<String, Attachment>,
    /// Oldest first.
    snapshots: Vec<v1::Snapshot>,
    /// Of volumes and snapshots, by their identifiers.
    contents: BTreeMap<String, Content>,
    /// Calls that have asked a server for a change.
    server_changes: u64,
    unix_ms: u64,
    kubernetes: ApiServer,
    lost: Option<String>,
}

/// The attachment of one volume. The epoch is kept after the holder has detached it.
#[derive(Clone, Debug, Default)]
struct Attachment {
    holder: Option<String>,
    epoch: u64,
    /// The session that an agent opened last in this epoch. Opening it closed the session before.
    session: u64,
}

impl StorageCluster {
    /// `kubernetes` shows whether a claim still needs data that is deleted.
    pub fn new(kubernetes: ApiServer, site: u8) -> StorageCluster {
        let mut storage = Storage::of_site(site);
        let node = |number: u8| (format!("main-main-{number}"), NodeId::from_bytes([number + 1; 16]).unwrap());
        let initial_members: Vec<(String, NodeId)> = (0..3).map(node).collect();
        let mut present = Present::new();
        for (name, node) in &initial_members {
            let disk = format!("disk-{name}");
            storage.bootstrap(&initial_members, *node, &disk);
            present.insert(*node, Process { name: name.clone(), disk });
        }
        let mut state = State {
            storage,
            present,
            silent: false,
            faults: Faults::none(),
            attachments: BTreeMap::new(),
            snapshots: Vec::new(),
            contents: BTreeMap::new(),
            server_changes: 0,
            unix_ms: START_UNIX_MS,
            kubernetes,
            lost: None,
        };
        state.run();
        StorageCluster(Arc::new(Mutex::new(state)))
    }

    pub fn client(&self) -> holdfast_wire_api::cluster_client::Client {
        let storage = self.clone();
        let channel = memory::channel(move || {
            Server::builder()
                .add_service(Service::<0>(storage.clone()))
                .add_service(Service::<1>(storage.clone()))
                .add_service(Service::<2>(storage.clone()))
                .add_service(Service::<3>(storage.clone()))
                .add_service(Service::<4>(storage.clone()))
        });
        holdfast_wire_api::cluster_client::Client::over(channel)
    }

    /// The time of the simulation. It advances by a second with each snapshot.
    pub fn unix_ms(&self) -> u64 {
        self.lock().unix_ms
    }

    pub fn pass_hours(&self, hours: u64) {
        self.lock().unix_ms += hours * 3_600_000;
    }

    pub fn set_silent(&self, silent: bool) {
        self.lock().silent = silent;
    }

    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// The first volume whose data was deleted while a claim needed it.
    pub fn lost(&self) -> Option<String> {
        self.lock().lost.clone()
    }

    pub fn volumes(&self) -> Vec<v1::Volume> {
        self.lock().volumes()
    }

    /// Opens a session, as an agent does before it serves the volume. `None`: the epoch is over, or belongs to another
    /// node.
    pub fn open_session(&self, volume_id: &str, kube_node: &str, epoch: u64) -> Option<u64> {
        let mut state = self.lock();
        let attachment = state.attachments.get_mut(volume_id)?;
        let is_granted = attachment.holder.as_deref() == Some(kube_node) && attachment.epoch == epoch;
        attachment.session += u64::from(is_granted);
        is_granted.then_some(attachment.session)
    }

    /// Whether writes of this session take effect.
    pub fn accepts(&self, volume_id: &str, session: u64) -> bool {
        let state = self.lock();
        let attachment = state.attachments.get(volume_id);
        attachment.is_some_and(|attachment| attachment.holder.is_some() && attachment.session == session)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    async fn answer<Q, A>(&self, request: Request<Body>, run: fn(&mut State, Q) -> Result<A, Status>) -> Response<Body>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        let service = tower::service_fn(|request: tonic::Request<Q>| {
            let answer = self.lock().call(|state| run(state, request.into_inner()));
            std::future::ready(answer.map(tonic::Response::new))
        });
        tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
    }
}

impl State {
    fn call<A>(&mut self, run: impl FnOnce(&mut State) -> Result<A, Status>) -> Result<A, Status> {
        if self.silent {
            return Err(not_leader("the metadata plane", None));
        }
        let late = || Err(Status::deadline_exceeded("no answer came in time"));
        match self.faults.draw() {
            Some(Fault::Refused) => late(),
            Some(Fault::AnswerLost) => run(self).and_then(|_| late()),
            None => run(self),
        }
    }

    fn run(&mut self) {
        (0..ROUNDS).for_each(|_| self.storage.run(&self.present));
    }

    fn volumes(&self) -> Vec<v1::Volume> {
        let mut volumes = self.storage.volumes(&self.present);
        for volume in &mut volumes {
            let attachment = self.attachments.get(&volume.volume_id).cloned().unwrap_or_default();
            volume.attached_to = attachment.holder.unwrap_or_default();
            volume.epoch = attachment.epoch;
            volume.snapshots = self.snapshots.iter().filter(|of| of.volume_id == volume.volume_id).cloned().collect();
        }
        volumes
    }

    fn find(&self, volume: &str) -> Result<v1::Volume, Status> {
        let mut volumes = self.volumes().into_iter();
        volumes
            .find(|known| known.name == volume || known.volume_id == volume)
            .ok_or_else(|| refuse(Code::NotFound, Reason::UnknownVolume, &format!("there is no volume {volume}")))
    }

    fn apply(&mut self, command: &Command) -> Result<(), Status> {
        if let Outcome::Refused(refusal) = self.storage.apply(command) {
            return Err(refuse(Code::FailedPrecondition, refusal.code(), &refusal.to_string()));
        }
        self.run();
        Ok(())
    }

    fn list_nodes(&mut self, _: v1::ListNodesRequest) -> Result<v1::ListNodesResponse, Status> {
        Ok(v1::ListNodesResponse { nodes: self.storage.nodes(&self.present), ..v1::ListNodesResponse::default() })
    }

    fn list_volumes(&mut self, _: v1::ListVolumesRequest) -> Result<v1::ListVolumesResponse, Status> {
        Ok(v1::ListVolumesResponse { volumes: self.volumes(), ..v1::ListVolumesResponse::default() })
    }

    fn get_volume(&mut self, request: v1::GetVolumeRequest) -> Result<v1::GetVolumeResponse, Status> {
        Ok(v1::GetVolumeResponse { volume: Some(self.find(&request.volume)?) })
    }

    fn create_volume(&mut self, request: v1::CreateVolumeRequest) -> Result<v1::CreateVolumeResponse, Status> {
        let known = self.find(&request.name).ok().filter(|known| known.state() != v1::VolumeState::Deleting);
        let already = known.is_some();
        if !already {
            let replicas = u8::try_from(request.replicas).unwrap();
            if let Outcome::Refused(refusal) =
                self.storage.create(&request.name, request.size_bytes, replicas, request.labels.into_iter().collect())
            {
                return Err(refuse(Code::AlreadyExists, refusal.code(), &refusal.to_string()));
            }
            self.run();
        }
        Ok(v1::CreateVolumeResponse { volume: Some(self.find(&request.name)?), already })
    }

    fn delete_volume(&mut self, request: v1::DeleteVolumeRequest) -> Result<v1::DeleteVolumeResponse, Status> {
        let Ok(volume) = self.find(&request.volume) else { return Ok(v1::DeleteVolumeResponse { gone: true }) };
        if !volume.attached_to.is_empty() && volume.server().is_err() {
            return Err(refuse(Code::FailedPrecondition, Reason::Attached, "it is attached"));
        }
        if !volume.snapshots.is_empty() {
            return Err(refuse(Code::FailedPrecondition, Reason::HasSnapshots, "it has snapshots"));
        }
        let mut disks = self.kubernetes.list("persistentvolumes").into_iter();
        let needs = disks
            .find(|disk| disk["spec"]["csi"]["volumeHandle"] == *volume.name && disk["status"]["phase"] != "Released");
        if let Some(disk) = needs {
            self.lost.get_or_insert_with(|| format!("{} of {}", volume.name, disk["spec"]["claimRef"]["name"]));
        }
        let id: VolumeId = volume.volume_id.parse().unwrap();
        self.apply(&Command::DeleteVolume(DeleteVolume { volume: id, expected_generation: None }))?;
        Ok(v1::DeleteVolumeResponse { gone: self.find(&volume.volume_id).is_err() })
    }

    fn resize_volume(&mut self, request: v1::ResizeVolumeRequest) -> Result<v1::ResizeVolumeResponse, Status> {
        let volume = self.find(&request.volume)?.volume_id.parse().unwrap();
        let resize = ResizeVolume { volume, size_bytes: request.size_bytes, expected_generation: None };
        self.apply(&Command::ResizeVolume(resize))?;
        Ok(v1::ResizeVolumeResponse { volume: Some(self.find(&request.volume)?) })
    }

    fn set_replicas(&mut self, request: v1::SetVolumeReplicasRequest) -> Result<v1::SetVolumeReplicasResponse, Status> {
        let volume = self.find(&request.volume)?.volume_id.parse().unwrap();
        let replicas = u8::try_from(request.replicas).unwrap();
        self.apply(&Command::SetVolumeReplicas(SetVolumeReplicas { volume, replicas, expected_generation: None }))?;
        Ok(v1::SetVolumeReplicasResponse { volume: Some(self.find(&request.volume)?) })
    }

    fn update_volume(&mut self, request: v1::UpdateVolumeRequest) -> Result<v1::UpdateVolumeResponse, Status> {
        let volume = self.find(&request.volume)?.volume_id.parse().unwrap();
        let remove_label = Some(request.remove_label);
        self.apply(&Command::UpdateVolume(UpdateVolume {
            volume,
            key: None,
            remove_label,
            expected_generation: None,
        }))?;
        Ok(v1::UpdateVolumeResponse { volume: Some(self.find(&request.volume)?) })
    }

    fn list_blocks(
        &mut self,
        request: v1::ListSnapshotBlocksRequest,
    ) -> Result<v1::ListSnapshotBlocksResponse, Status> {
        let differs = self.content(&request.snapshot_id) != self.content(&request.base_snapshot_id);
        let ranges = Vec::from_iter(differs.then_some(v1::ByteRange { offset: 0, length: 4096 }));
        Ok(v1::ListSnapshotBlocksResponse { ranges, ..Default::default() })
    }

    /// A repetition returns the snapshot of the first request.
    fn snapshot(&mut self, volume: v1::Volume, name: &str) -> v1::Snapshot {
        volume.snapshots.into_iter().find(|snapshot| snapshot.name == name).unwrap_or_else(|| {
            self.unix_ms += 1000;
            let snapshot = v1::Snapshot {
                snapshot_id: format!("{}@{}", volume.volume_id, self.unix_ms),
                name: name.to_owned(),
                volume_id: volume.volume_id,
                volume_name: volume.name,
                size_bytes: volume.size_bytes,
                created_unix_ms: self.unix_ms,
                ready: true,
                ..v1::Snapshot::default()
            };
            self.contents.insert(snapshot.snapshot_id.clone(), self.content(&snapshot.volume_id));
            self.snapshots.push(snapshot.clone());
            snapshot
        })
    }

    fn create_snapshot(&mut self, request: v1::CreateSnapshotRequest) -> Result<v1::CreateSnapshotResponse, Status> {
        let volume = self.find(&request.volume_id)?;
        Ok(v1::CreateSnapshotResponse { snapshot: Some(self.snapshot(volume, &request.name)), ..Default::default() })
    }

    fn create_group(
        &mut self,
        request: v1::CreateGroupSnapshotRequest,
    ) -> Result<v1::CreateGroupSnapshotResponse, Status> {
        let volumes = request.volumes.iter().map(|volume| self.find(volume)).collect::<Result<Vec<_>, _>>()?;
        let snapshots = volumes.into_iter().map(|volume| self.snapshot(volume, &request.name)).collect();
        Ok(v1::CreateGroupSnapshotResponse { snapshots })
    }

    fn delete_snapshot(&mut self, request: v1::DeleteSnapshotRequest) -> Result<v1::DeleteSnapshotResponse, Status> {
        self.find(request.snapshot_id.split('@').next().unwrap())?;
        self.snapshots.retain(|snapshot| snapshot.snapshot_id != request.snapshot_id);
        Ok(v1::DeleteSnapshotResponse::default())
    }

    /// The operator asks by the real clock, so only a run on a busy host gets here.
    fn get_usage(&mut self, request: v1::GetVolumeUsageRequest) -> Result<v1::GetVolumeUsageResponse, Status> {
        self.find(&request.volume_id)?;
        Ok(v1::GetVolumeUsageResponse { volume: Some(v1::SpaceUsage::default()), snapshots: Vec::new() })
    }

    /// A holder that attaches the volume again keeps its epoch, as in the volume's own state machine.
    fn attach_volume(&mut self, request: v1::AttachVolumeRequest) -> Result<v1::AttachVolumeResponse, Status> {
        self.find(&request.volume_id)?;
        let attachment = self.attachments.entry(request.volume_id).or_default();
        let already = attachment.holder.as_ref() == Some(&request.holder);
        if let Some(holder) = attachment.holder.as_ref().filter(|_| !already && !request.take_over) {
            return Err(refuse(Code::FailedPrecondition, Reason::Held, &format!("{holder} has it attached")));
        }
        if !already {
            let epoch = attachment.epoch + 1;
            let session = attachment.session + 1;
            *attachment = Attachment { holder: Some(request.holder), epoch, session };
        }
        Ok(v1::AttachVolumeResponse { epoch: attachment.epoch, ..v1::AttachVolumeResponse::default() })
    }

    fn detach_volume(&mut self, request: v1::DetachVolumeRequest) -> Result<v1::DetachVolumeResponse, Status> {
        self.find(&request.volume_id)?;
        let attachment = self.attachments.entry(request.volume_id).or_default();
        if attachment.epoch == request.epoch {
            attachment.holder = None;
        }
        Ok(v1::DetachVolumeResponse::default())
    }
}

/// One of [`SERVICES`].
#[derive(Clone)]
struct Service<const NUMBER: usize>(StorageCluster);

impl<const NUMBER: usize> NamedService for Service<NUMBER> {
    const NAME: &'static str = SERVICES[NUMBER];
}

impl<const NUMBER: usize> tower::Service<Request<Body>> for Service<NUMBER> {
    type Response = Response<Body>;
    type Error = !;
    type Future = futures::future::BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let storage = self.0.clone();
        Box::pin(async move {
            let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
            Ok(match method.as_str() {
                "ListNodes" => storage.answer(request, State::list_nodes).await,
                "ListVolumes" => storage.answer(request, State::list_volumes).await,
                "GetVolume" => storage.answer(request, State::get_volume).await,
                "CreateVolume" => storage.answer(request, State::create_volume).await,
                "DeleteVolume" => storage.answer(request, State::delete_volume).await,
                "ResizeVolume" => storage.answer(request, State::resize_volume).await,
                "SetVolumeReplicas" => storage.answer(request, State::set_replicas).await,
                "AttachVolume" => storage.answer(request, State::attach_volume).await,
                "DetachVolume" => storage.answer(request, State::detach_volume).await,
                "CreateSnapshot" => storage.answer(request, State::create_snapshot).await,
                "CreateGroupSnapshot" => storage.answer(request, State::create_group).await,
                "DeleteSnapshot" => storage.answer(request, State::delete_snapshot).await,
                "GetVolumeUsage" => storage.answer(request, State::get_usage).await,
                "UpdateVolume" => storage.answer(request, State::update_volume).await,
                "ListSnapshotBlocks" => storage.answer(request, State::list_blocks).await,
                method => storage.answer_as_server(method, request).await,
            })
        })
    }
}
