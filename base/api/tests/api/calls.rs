//! The client against servers in this process: which nodes it calls, and what its caller receives.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::{CallError, Client, Times};
use holdfast_wire_api::refusal::{self, LeaderHint};
use holdfast_wire_api::v1::cluster_server::{Cluster, ClusterServer};
use holdfast_wire_api::v1::node_server::{Node, NodeServer};
use holdfast_wire_api::{channel, v1};
use holdfast_wire_transport::pki::{Authority, Roots, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole, TlsConfigs};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status};

/// The time for finding a leader in the tests that must use it up.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// For the tests that use up the search and need a second round in it, also if the thread stalls for seconds.
const LONG_SEARCH: Times = Times { call: Duration::from_secs(60), leader: Duration::from_secs(10) };

/// A fake storage node.
#[derive(Clone)]
struct Served {
    /// Address of the leader that the node names. If it is the node's own, the node is the leader.
    led_by: String,
    address: String,
    call_count: Arc<AtomicUsize>,
    /// If it is set, the node's data thread is busy: each call is refused after this time.
    busy_for: Arc<OnceLock<Duration>>,
    /// Its answer to ListNodes if it is the leader.
    nodes: v1::ListNodesResponse,
}

impl Served {
    async fn lead(&self) -> Result<(), Status> {
        self.call_count.fetch_add(1, Ordering::SeqCst);
        if let Some(duration) = self.busy_for.get() {
            tokio::time::sleep(*duration).await;
            return Err(refusal::refuse(Code::DeadlineExceeded, Reason::NoAnswer, "the disk hangs"));
        }
        if self.led_by == self.address {
            return Ok(());
        }
        let hint = LeaderHint { node_id: "b".into(), api_address: self.led_by.clone() };
        Err(refusal::not_leader("it", (!self.led_by.is_empty()).then_some(&hint)))
    }
}

/// Generates the whole `impl`, because the attribute `async_trait` must see all of it.
macro_rules! serve {
    ($service:ident { $($own:item)* } $($name:ident($request:ident) -> $response:ident),*) => {
        #[tonic::async_trait]
        impl $service for Served {
            $($own)*
            $(async fn $name(&self, _: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                Err(Status::unimplemented(stringify!($name)))
            })*
        }
    };
}

serve! { Cluster {
        async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
            self.lead().await?;
            Ok(Response::new(self.nodes.clone()))
        }
        async fn get_volume(&self, _: Request<v1::GetVolumeRequest>) -> Result<Response<v1::GetVolumeResponse>, Status> {
            self.lead().await?;
            let replicas = self.nodes.nodes.iter().map(|node| v1::ReplicaStatus { node_id: node.node_id.clone(), ..Default::default() });
            let volume = v1::Volume { replicas: replicas.collect(), ..Default::default() };
            Ok(Response::new(v1::GetVolumeResponse { volume: Some(volume) }))
        }
        async fn delete_volume(&self, _: Request<v1::DeleteVolumeRequest>) -> Result<Response<v1::DeleteVolumeResponse>, Status> {
            Err(refusal::refuse(Code::FailedPrecondition, Reason::Attached, "it is attached"))
        }
    }
    create_volume(CreateVolumeRequest) -> CreateVolumeResponse,
    list_volumes(ListVolumesRequest) -> ListVolumesResponse,
    resize_volume(ResizeVolumeRequest) -> ResizeVolumeResponse,
    set_volume_replicas(SetVolumeReplicasRequest) -> SetVolumeReplicasResponse,
    set_volume_limits(SetVolumeLimitsRequest) -> SetVolumeLimitsResponse,
    update_volume(UpdateVolumeRequest) -> UpdateVolumeResponse,
    list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse,
    explain(ExplainRequest) -> ExplainResponse,
    create_group_snapshot(CreateGroupSnapshotRequest) -> CreateGroupSnapshotResponse,
    register(RegisterRequest) -> RegisterResponse,
    set_node_state(SetNodeStateRequest) -> SetNodeStateResponse,
    set_disk_life(SetDiskLifeRequest) -> SetDiskLifeResponse,
    set_overcommit(SetOvercommitRequest) -> SetOvercommitResponse
}

serve! { Node {
        type WatchStream = tonic::codegen::tokio_stream::Empty<Result<v1::WatchResponse, Status>>;
        async fn attach_volume(&self, _: Request<v1::AttachVolumeRequest>) -> Result<Response<v1::AttachVolumeResponse>, Status> {
            self.lead().await?;
            Ok(Response::new(v1::AttachVolumeResponse { epoch: 7, ..v1::AttachVolumeResponse::default() }))
        }
        type ReadReplicaStream = tonic::codegen::tokio_stream::Empty<Result<v1::ReadReplicaResponse, Status>>;
        async fn read_replica(&self, _: Request<v1::ReadReplicaRequest>) -> Result<Response<Self::ReadReplicaStream>, Status> {
            Err(Status::unimplemented("read_replica"))
        }
        async fn watch(&self, _: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
            Err(Status::unimplemented("watch"))
        }
    }
    probe(ProbeRequest) -> ProbeResponse,
    bootstrap(BootstrapRequest) -> BootstrapResponse,
    join(JoinRequest) -> JoinResponse,
    status(StatusRequest) -> StatusResponse,
    list_replicas(ListReplicasRequest) -> ListReplicasResponse,
    detach_volume(DetachVolumeRequest) -> DetachVolumeResponse,
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotResponse,
    hold_writes(HoldWritesRequest) -> HoldWritesResponse,
    delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse,
    list_snapshot_blocks(ListSnapshotBlocksRequest) -> ListSnapshotBlocksResponse,
    read_snapshot(ReadSnapshotRequest) -> ReadSnapshotResponse,
    revive_disk(ReviveDiskRequest) -> ReviveDiskResponse,
    reregister(ReregisterRequest) -> ReregisterResponse,
    get_volume_usage(GetVolumeUsageRequest) -> GetVolumeUsageResponse
}

fn tls(authority: &Authority, role: PeerRole) -> TlsConfigs {
    let identity = authority.issue(PeerIdentity { role, id: 1 }, validity()).unwrap();
    TlsConfigs::new(&identity, &Roots::from_pem(authority.certificate_pem()).unwrap()).unwrap()
}

fn validity() -> Validity {
    let now = SystemTime::now();
    Validity { not_before: now - Duration::from_secs(60), not_after: now + Duration::from_secs(3600) }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Starts two nodes. If `led` is true, the second one is the leader.
async fn two(authority: &Authority, led: bool) -> [Served; 2] {
    let ((one, first), (other, second)) = (listen().await, listen().await);
    let node = |id: &str, address: &str| v1::ClusterNode {
        node_id: id.into(),
        api_address: address.into(),
        ..v1::ClusterNode::default()
    };
    let nodes = v1::ListNodesResponse { nodes: vec![node("a", &first), node("b", &second)], ..Default::default() };
    let led_by = if led { second.clone() } else { String::new() };
    let mut served = Vec::new();
    for (listener, address) in [(one, first), (other, second)] {
        let node = Served {
            led_by: led_by.clone(),
            address,
            call_count: Arc::default(),
            busy_for: Arc::default(),
            nodes: nodes.clone(),
        };
        // Keep the sender alive as long as the server. Certificates are not replaced here.
        let (keep, configs) = watch::channel(tls(authority, PeerRole::Node));
        let (cluster, own) = (ClusterServer::new(node.clone()), NodeServer::new(node.clone()));
        tokio::spawn(async move {
            let served = Server::builder().add_service(cluster).add_service(own);
            let result = served.serve_with_incoming(channel::incoming(listener, configs)).await;
            drop(keep);
            result
        });
        served.push(node);
    }
    served.try_into().ok().unwrap()
}

fn client(nodes: &[Served], authority: &Authority) -> Client {
    let endpoints = nodes.iter().map(|node| node.address.clone()).collect();
    let times = Times { leader: SEARCH_TIMEOUT, ..Times::default() };
    Client::new(endpoints, tls(authority, PeerRole::Admin)).with_times(times)
}

fn authority() -> Authority {
    Authority::create("test", validity()).unwrap()
}

fn call_count(node: &Served) -> usize {
    node.call_count.load(Ordering::SeqCst)
}

#[tokio::test]
async fn the_last_known_leader_is_called_first() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    let client = client(&nodes, &authority);
    for _ in 0..3 {
        client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await.unwrap();
    }
    assert_eq!((call_count(&nodes[0]), call_count(&nodes[1])), (1, 3));
}

#[tokio::test]
async fn a_refusal_of_the_leader_is_the_answer() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    let request = v1::DeleteVolumeRequest::default();
    let client = client(&nodes, &authority);
    let result = client.call(|mut cluster| {
        let request = request.clone();
        async move { cluster.delete_volume(request).await }
    });
    let error = result.await.unwrap_err();
    assert_eq!((error.code(), error.reason()), (Code::FailedPrecondition, Some(Reason::Attached)));
    assert_eq!(error.to_string(), "it is attached (Attached)");
}

#[tokio::test]
async fn without_a_leader_a_call_fails_with_the_last_refusal() {
    let authority = authority();
    let nodes = two(&authority, false).await;
    let client = client(&nodes, &authority).with_times(LONG_SEARCH);
    let result = client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await;
    let error = result.unwrap_err();
    assert_matches!(&error, CallError::NoLeader { last, .. } if last.contains("no leader"), "{error}");
    assert!(call_count(&nodes[0]) > 1 && call_count(&nodes[1]) > 1, "each node was called again");
}

#[tokio::test]
async fn a_rejected_certificate_fails_the_call_immediately() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    let other = self::authority();
    let theirs = other.issue(PeerIdentity { role: PeerRole::Admin, id: 1 }, validity()).unwrap();
    let roots = Roots::from_pem(authority.certificate_pem()).unwrap();
    for tls in [tls(&other, PeerRole::Admin), TlsConfigs::new(&theirs, &roots).unwrap()] {
        let strange = Client::new(vec![nodes[0].address.clone()], tls);
        let result = strange.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await;
        let error = result.unwrap_err();
        assert_matches!(error, CallError::CertificateRefused { .. }, "{error}");
    }
}

#[tokio::test]
async fn a_volume_call_goes_to_the_leader_of_the_volume() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    let client = client(&nodes, &authority);
    let request = v1::AttachVolumeRequest::default();
    let answer = client.call_volume("v", |mut node| {
        let request = request.clone();
        async move { node.attach_volume(request).await }
    });
    assert_eq!(answer.await.unwrap().epoch, 7);
}

#[tokio::test]
async fn a_node_that_is_busy_for_the_whole_search_fails_no_call() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    nodes[0].busy_for.set(SEARCH_TIMEOUT).unwrap();
    let client = client(&nodes, &authority);
    let answer =
        client.call_volume("v", |mut node| async move { node.attach_volume(v1::AttachVolumeRequest::default()).await });
    assert_eq!(answer.await.unwrap().epoch, 7);
    assert_eq!(call_count(&nodes[0]), 2, "it was asked first for the metadata plane, and first for the volume");
}

#[tokio::test]
async fn a_node_that_never_answers_fails_no_call() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    nodes[0].busy_for.set(Duration::from_secs(3600)).unwrap();
    let client = client(&nodes, &authority).with_times(Times { call: 2 * SEARCH_TIMEOUT, leader: SEARCH_TIMEOUT });
    client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await.unwrap();
}

#[tokio::test]
async fn during_an_election_a_busy_node_is_not_waited_for_again() {
    let authority = authority();
    let nodes = two(&authority, false).await;
    nodes[0].busy_for.set(LONG_SEARCH.leader).unwrap();
    let client = client(&nodes, &authority).with_times(LONG_SEARCH);
    let result = client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await;
    assert_matches!(result, Err(CallError::NoLeader { .. }));
    assert_eq!(call_count(&nodes[0]), 1);
    assert!(call_count(&nodes[1]) > 1);
}

#[tokio::test]
async fn if_all_nodes_are_busy_a_call_fails_with_their_reason() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    nodes.iter().for_each(|node| node.busy_for.set(Duration::ZERO).unwrap());
    let client = client(&nodes, &authority);
    let result = client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await;
    assert_eq!(result.unwrap_err().reason(), Some(Reason::NoAnswer));
}

#[tokio::test]
async fn if_the_leader_is_busy_a_call_fails_with_its_reason() {
    let authority = authority();
    let nodes = two(&authority, true).await;
    nodes[1].busy_for.set(Duration::ZERO).unwrap();
    let client = client(&nodes, &authority);
    let result = client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await }).await;
    assert_eq!(result.unwrap_err().reason(), Some(Reason::NoAnswer));
}

#[tokio::test]
async fn an_open_connection_ends_when_the_authority_of_its_client_is_no_longer_trusted() {
    for is_for_admins in [false, true] {
        let (old, new) = (authority(), authority());
        let (listener, address) = listen().await;
        let node = Served {
            led_by: address.clone(),
            address: address.clone(),
            call_count: Arc::default(),
            busy_for: Arc::default(),
            nodes: v1::ListNodesResponse::default(),
        };
        let (trust, configs) = watch::channel(tls(&old, PeerRole::Node));
        let incoming = match is_for_admins {
            true => channel::incoming_of_admins(listener, move || Some(configs.borrow().clone())),
            false => channel::incoming(listener, configs),
        };
        tokio::spawn(Server::builder().add_service(ClusterServer::new(node)).serve_with_incoming(incoming));
        let admin = tls(&old, PeerRole::Admin);
        let connection = channel::connect(&address, &admin, Duration::from_secs(60)).await.unwrap();
        let mut cluster = v1::cluster_client::ClusterClient::new(connection);
        cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap();
        trust.send_replace(tls(&new, PeerRole::Node));
        let refused = async {
            while cluster.list_nodes(v1::ListNodesRequest {}).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), refused).await.expect("the connection stayed open");
    }
}
