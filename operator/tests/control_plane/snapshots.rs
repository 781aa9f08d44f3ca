//! Tests snapshots and clones through the CSI controller, with data on real devices. Snapshots outlive the claim of
//! their volume.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use holdfast_csi_driver::csi::controller_client::ControllerClient;
use holdfast_csi_driver::csi::snapshot_metadata_client::SnapshotMetadataClient;
use holdfast_csi_driver::csi::volume_capability::access_mode::Mode;
use holdfast_csi_driver::csi::volume_capability::{AccessMode, AccessType, BlockVolume};
use holdfast_csi_driver::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use holdfast_csi_driver::csi::{self, CapacityRange, VolumeCapability, VolumeContentSource};
use holdfast_csi_driver::node::agent::Agent;
use holdfast_wire_transport::pki::{Authority, Validity};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::DynamicObject;
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::csi::{Controller, WORKER, add_node};
use crate::nodes::{Member, program, run};
use crate::objects::{clusters, kind, volumes};
use crate::servers::{NAMESPACE, Process, Servers, start};
use crate::wait::until;

const MIB: i64 = 1 << 20;

/// The CSI controller, and an agent that attaches volumes as devices of this host.
struct World {
    controller: ControllerClient<Channel>,
    metadata: SnapshotMetadataClient<Channel>,
    agent: Agent,
    _process: Process,
}

impl World {
    async fn new(servers: &Servers, controller: &Controller) -> World {
        let directory = servers.directory.path().join("agent");
        let secrets: Api<Secret> = Api::namespaced(servers.client.clone(), NAMESPACE);
        let files = secrets.get("main-ca").await.unwrap().data.unwrap();
        let text = |name: &str| String::from_utf8(files[name].0.clone()).unwrap();
        let authority = Authority::from_pem(&text("ca.pem"), &text("ca.key")).unwrap();
        let now = SystemTime::now();
        let day = Duration::from_secs(86_400);
        let identity = authority.issue_node_agent(1, WORKER, Validity { not_before: now - day, not_after: now + day });
        fs::create_dir_all(&directory).unwrap();
        let file = |end: &str| directory.join(format!("agent-{WORKER}.{end}"));
        identity.unwrap().save(&file("pem"), &file("key")).unwrap();
        fs::write(directory.join("ca.pem"), text("ca.pem")).unwrap();
        let mut command = servers.with_names(&program("holdfast"));
        command.arg("agent").args(["--holder", WORKER, "--dir"]).arg(&directory).arg("--pki").arg(&directory);
        let process = start(&directory, "log", &mut command);
        let agent = Agent::new(directory.join("control.sock"));
        until("the agent is ready", async || agent.status().map(drop).map_err(|error| error.to_string())).await;
        let channel = controller.channel().await;
        let metadata = SnapshotMetadataClient::new(channel.clone());
        World { controller: ControllerClient::new(channel), metadata, agent, _process: process }
    }

    async fn create(&mut self, name: &str, mib: i64, source: Option<Type>) -> Result<csi::Volume, Status> {
        let request = csi::CreateVolumeRequest {
            name: name.into(),
            capacity_range: Some(CapacityRange { required_bytes: mib * MIB, limit_bytes: 0 }),
            volume_capabilities: vec![block()],
            volume_content_source: source.map(|source| VolumeContentSource { r#type: Some(source) }),
            ..Default::default()
        };
        Ok(self.controller.create_volume(request).await?.into_inner().volume.unwrap())
    }

    async fn delete(&mut self, name: &str) {
        let request = csi::DeleteVolumeRequest { volume_id: name.into(), ..Default::default() };
        self.controller.delete_volume(request).await.unwrap();
    }

    async fn snapshot(&mut self, volume: &str, name: &str) -> Result<csi::Snapshot, Status> {
        let request =
            csi::CreateSnapshotRequest { source_volume_id: volume.into(), name: name.into(), ..Default::default() };
        Ok(self.controller.create_snapshot(request).await?.into_inner().snapshot.unwrap())
    }

    async fn snapshots(&mut self, request: csi::ListSnapshotsRequest) -> csi::ListSnapshotsResponse {
        self.controller.list_snapshots(request).await.unwrap().into_inner()
    }

    async fn modify(&mut self, volume: &str, replicas: &str) -> Result<(), Status> {
        let request = csi::ControllerModifyVolumeRequest {
            volume_id: volume.into(),
            mutable_parameters: [("holdfast.dev/replicas".into(), replicas.into())].into(),
            ..Default::default()
        };
        self.controller.controller_modify_volume(request).await.map(drop)
    }

    /// Attaches the volume to this host while `work` runs.
    async fn with_device<T>(&mut self, name: &str, work: impl FnOnce(&Path) -> T) -> T {
        let request = csi::ControllerPublishVolumeRequest {
            volume_id: name.into(),
            node_id: WORKER.into(),
            volume_capability: Some(block()),
            ..Default::default()
        };
        let grant = self.controller.controller_publish_volume(request).await.unwrap().into_inner().publish_context;
        let volume = grant["volumeId"].parse().unwrap();
        let epoch = grant["epoch"].parse().unwrap();
        let status =
            self.agent.attach(volume, epoch, serde_json::from_str(&grant["nodes"]).unwrap(), None, false).unwrap();
        let result = work(&status.device.unwrap());
        self.agent.release(volume, false).unwrap();
        let request = csi::ControllerUnpublishVolumeRequest {
            volume_id: name.into(),
            node_id: WORKER.into(),
            ..Default::default()
        };
        self.controller.controller_unpublish_volume(request).await.unwrap();
        result
    }

    /// Writes the pattern at both ends of the first 64 MiB.
    async fn write(&mut self, name: &str, byte: u8) {
        self.with_device(name, |device| {
            let mut file = OpenOptions::new().write(true).open(device).unwrap();
            file.write_all(&pattern(byte)).unwrap();
            file.write_all_at(&pattern(byte), (63 * MIB) as u64).unwrap();
            file.sync_all().unwrap();
        })
        .await;
    }

    async fn must_contain(&mut self, name: &str, byte: u8) {
        self.with_device(name, |device| {
            let file = File::open(device).unwrap();
            let mut found = vec![0; MIB as usize];
            for offset in [0, 63 * MIB] {
                file.read_exact_at(&mut found, offset as u64).unwrap();
                assert!(found == pattern(byte), "{name}: wrong data at {offset}");
            }
            file.read_exact_at(&mut found, (31 * MIB) as u64).unwrap();
            assert!(found.iter().all(|byte| *byte == 0), "{name}: data in a block that was never written");
        })
        .await;
    }
}

fn pattern(byte: u8) -> Vec<u8> {
    (0..MIB as usize).map(|index| byte ^ (index % 251) as u8).collect()
}

fn block() -> VolumeCapability {
    VolumeCapability {
        access_mode: Some(AccessMode { mode: Mode::SingleNodeWriter.into() }),
        access_type: Some(AccessType::Block(BlockVolume {})),
    }
}

fn of_snapshot(id: &str) -> Option<Type> {
    Some(Type::Snapshot(SnapshotSource { snapshot_id: id.into() }))
}

fn of_volume(name: &str) -> Option<Type> {
    Some(Type::Volume(VolumeSource { volume_id: name.into() }))
}

fn code<T>(result: Result<T, Status>) -> Code {
    result.err().map_or(Code::Ok, |status| status.code())
}

#[tokio::test]
async fn a_snapshot_is_restored_after_its_volume_was_deleted_needs_apiserver_needs_fuse() {
    let servers = Servers::start().await;
    let member = Member { cluster: "main", group: "main", ordinal: 0, index: 1 };
    let _operator = servers.operator(&[member.host()]);
    let spec = json!({
        "members": {"replicas": 1},
        "defaults": {"replicas": 1},
        "storage": {"volumeClaimTemplate": {"size": "1Gi"}},
    });
    clusters(&servers.client).create("main", spec).await;
    let _node = run(&servers, &member).await;
    clusters(&servers.client).until_condition("main", "Ready", "True", "Ready").await;
    add_node(&servers, WORKER).await;
    let controller = Controller::start(&servers).await;
    let mut world = World::new(&servers, &controller).await;

    let taken = a_snapshot_is_taken(&mut world).await;
    its_volume_is_deleted(&servers, &mut world, &taken).await;
    it_is_restored_to_volumes(&mut world, &taken).await;
    replicas_are_changed_if_there_are_enough_nodes(&mut world).await;

    let request = csi::DeleteSnapshotRequest { snapshot_id: taken.clone(), ..Default::default() };
    for _ in 0..2 {
        world.controller.delete_snapshot(request.clone()).await.unwrap();
    }
    volumes(&servers.client).until_deleted("data").await;
    let gone = csi::GetSnapshotRequest { snapshot_id: taken.clone(), ..Default::default() };
    assert_eq!(code(world.controller.get_snapshot(gone).await), Code::NotFound);
    assert_eq!(code(world.create("late", 64, of_snapshot(&taken)).await), Code::NotFound);
    world.must_contain("restored", 1).await;
    for name in ["restored", "clone"] {
        world.delete(name).await;
    }
    assert_eq!(volumes(&servers.client).list().await.len(), 0);
    the_snapshotter_is_added_with_its_crds(&servers).await;
}

async fn a_snapshot_is_taken(world: &mut World) -> String {
    world.create("data", 64, None).await.unwrap();
    world.write("data", 1).await;
    let taken = world.snapshot("data", "then").await.unwrap();
    assert_eq!((taken.size_bytes, taken.source_volume_id.as_str()), (64 * MIB, "data"));
    assert_eq!(world.snapshot("data", "then").await.unwrap().snapshot_id, taken.snapshot_id);
    assert_eq!(code(world.snapshot("nosuch", "then").await), Code::NotFound);
    world.write("data", 2).await;
    changed_blocks_are_reported(world, &taken.snapshot_id).await;

    world.create("other", 64, None).await.unwrap();
    assert_eq!(code(world.snapshot("other", "then").await), Code::AlreadyExists);
    let second = world.snapshot("other", "second").await.unwrap();
    let first = world.snapshots(csi::ListSnapshotsRequest { max_entries: 1, ..Default::default() }).await;
    let rest = csi::ListSnapshotsRequest { starting_token: first.next_token.clone(), ..Default::default() };
    let rest = world.snapshots(rest).await;
    assert_eq!((first.entries.len(), rest.entries.len(), rest.next_token.as_str()), (1, 1, ""));
    assert_ne!(first.entries, rest.entries);
    let of_other = csi::ListSnapshotsRequest { source_volume_id: "other".into(), ..Default::default() };
    assert_eq!(world.snapshots(of_other).await.entries[0].snapshot.as_ref(), Some(&second));
    let request = csi::DeleteSnapshotRequest { snapshot_id: second.snapshot_id, ..Default::default() };
    world.controller.delete_snapshot(request).await.unwrap();
    world.delete("other").await;
    taken.snapshot_id
}

/// Both ends of the volume were written before and after the first snapshot.
async fn changed_blocks_are_reported(world: &mut World, first: &str) {
    let second = world.snapshot("data", "now").await.unwrap().snapshot_id;
    let ends = [(0, MIB), (63 * MIB, MIB)];
    let extents = |blocks: &[csi::BlockMetadata]| {
        blocks.iter().map(|block| (block.byte_offset, block.size_bytes)).collect::<Vec<_>>()
    };
    let request = csi::GetMetadataAllocatedRequest { snapshot_id: first.into(), ..Default::default() };
    let mut answers = world.metadata.get_metadata_allocated(request).await.unwrap().into_inner();
    let all = answers.message().await.unwrap().unwrap();
    assert_eq!((all.volume_capacity_bytes, extents(&all.block_metadata)), (64 * MIB, ends.to_vec()));
    assert_eq!(answers.message().await.unwrap(), None);

    let request = csi::GetMetadataDeltaRequest {
        base_snapshot_id: first.into(),
        target_snapshot_id: second.clone(),
        max_results: 1,
        ..Default::default()
    };
    let mut answers = world.metadata.get_metadata_delta(request.clone()).await.unwrap().into_inner();
    for end in ends {
        assert_eq!(extents(&answers.message().await.unwrap().unwrap().block_metadata), [end]);
    }
    assert_eq!(answers.message().await.unwrap(), None);
    let mut refused = async |change: fn(&mut csi::GetMetadataDeltaRequest)| {
        let mut request = request.clone();
        change(&mut request);
        code(world.metadata.get_metadata_delta(request).await)
    };
    assert_eq!(refused(|request| request.starting_offset = 65 * MIB).await, Code::OutOfRange);
    assert_eq!(refused(|request| request.base_snapshot_id.clear()).await, Code::InvalidArgument);
    assert_eq!(refused(|request| request.target_snapshot_id = "fake".into()).await, Code::NotFound);
    let swap = |request: &mut csi::GetMetadataDeltaRequest| {
        std::mem::swap(&mut request.base_snapshot_id, &mut request.target_snapshot_id);
    };
    assert_eq!(refused(swap).await, Code::InvalidArgument);
    let request = csi::DeleteSnapshotRequest { snapshot_id: second, ..Default::default() };
    world.controller.delete_snapshot(request).await.unwrap();
}

/// The volume is deleted for its users, but its data is kept for the snapshot, and a condition reports that.
async fn its_volume_is_deleted(servers: &Servers, world: &mut World, taken: &str) {
    for _ in 0..2 {
        world.delete("data").await;
    }
    let message = volumes(&servers.client).until_condition("data", "DeletionBlocked", "True", "HasSnapshots").await;
    assert!(message.contains("VolumeSnapshots"), "{message}");
    let object = volumes(&servers.client).get("data").await.unwrap();
    assert_eq!(object.data["status"]["snapshots"][0]["id"], taken);
    let taken_by = |object: &DynamicObject| {
        let status = &object.data["status"];
        Some((
            status["usage"]["allocated"].as_str()?.to_owned(),
            status["snapshots"][0]["exclusive"].as_str()?.to_owned(),
        ))
    };
    volumes(&servers.client).until("data", "its disk usage", taken_by).await;
    let listed = world.controller.list_volumes(csi::ListVolumesRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.entries, []);
    assert_eq!(code(world.create("late", 64, of_volume("data")).await), Code::NotFound);
    assert_eq!(code(world.snapshot("data", "late").await), Code::NotFound);
    assert_eq!(world.snapshot("data", "then").await.unwrap().snapshot_id, taken, "the snapshot exists already");
}

async fn it_is_restored_to_volumes(world: &mut World, taken: &str) {
    assert_eq!(code(world.create("restored", 32, of_snapshot(taken)).await), Code::OutOfRange);
    assert_eq!(code(world.create("restored", 64, of_snapshot("fake")).await), Code::NotFound);
    for _ in 0..2 {
        let restored = world.create("restored", 96, of_snapshot(taken)).await.unwrap();
        let source = restored.content_source.and_then(|source| source.r#type);
        assert_eq!((restored.capacity_bytes, source), (96 * MIB, of_snapshot(taken)));
    }
    assert_eq!(code(world.create("restored", 96, None).await), Code::AlreadyExists);
    world.must_contain("restored", 1).await;
    world.create("clone", 96, of_volume("restored")).await.unwrap();
    world.write("restored", 3).await;
    world.must_contain("clone", 1).await;
    world.write("restored", 1).await;
}

async fn replicas_are_changed_if_there_are_enough_nodes(world: &mut World) {
    world.modify("clone", "1").await.unwrap();
    for replicas in ["0", "2", "many"] {
        assert_eq!(code(world.modify("clone", replicas).await), Code::InvalidArgument, "{replicas}");
    }
    assert_eq!(code(world.modify("nosuch", "1").await), Code::NotFound);
}

/// The snapshot-controller may be installed after Holdfast.
async fn the_snapshotter_is_added_with_its_crds(servers: &Servers) {
    let deployments = kind::<Deployment>(&servers.client, Some(NAMESPACE));
    let sidecars = |deployment: &kube::api::DynamicObject| {
        let containers = deployment.data["spec"]["template"]["spec"]["containers"].as_array().unwrap().clone();
        containers.iter().filter(|container| container["name"] == "snapshotter").count()
    };
    assert_eq!(sidecars(&deployments.get("main-csi-controller").await.unwrap()), 0);
    for (plural, kind, scope) in [
        ("volumesnapshots", "VolumeSnapshot", "Namespaced"),
        ("volumesnapshotcontents", "VolumeSnapshotContent", "Cluster"),
        ("volumesnapshotclasses", "VolumeSnapshotClass", "Cluster"),
    ] {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {
                "name": format!("{plural}.snapshot.storage.k8s.io"),
                "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"},
            },
            "spec": {
                "group": "snapshot.storage.k8s.io",
                "names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List")},
                "scope": scope,
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            },
        });
        servers.kubectl(&["apply", "--filename", "-"], &definition.to_string());
    }
    deployments
        .until("main-csi-controller", "has the snapshotter", |deployment| (sidecars(deployment) == 1).then_some(()))
        .await;
    until("the VolumeSnapshotClass exists", async || {
        let class = ["get", "volumesnapshotclass", "holdfast", "--output", "jsonpath={.driver} {.deletionPolicy}"];
        match servers.try_kubectl(&class, "")? {
            class if class == "csi.holdfast.dev Delete" => Ok(()),
            class => Err(class),
        }
    })
    .await;
}
