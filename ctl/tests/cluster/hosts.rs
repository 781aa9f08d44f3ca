//! Volumes that the control API attaches to hosts, and the agents that serve them. These agents attach nothing on their
//! own.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::{CallError, Client, tls_from_files};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use holdfast_wire_transport::pki::{Authority, Validity};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::harness::{Cluster, Process, holdfast, wait_for};
use crate::model::Model;
use crate::nbd::EIO;
use crate::workload::{End, Workload, verify};

const BLOCKS: usize = 256;

/// The agent of a host, run as in its own pod.
struct Host<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    _process: Process,
}

impl<'a> Host<'a> {
    fn start(cluster: &'a Cluster, name: &'static str, id: u128) -> Host<'a> {
        Host::start_with(cluster, name, id, &[])
    }

    fn start_with(cluster: &'a Cluster, name: &'static str, id: u128, options: &[String]) -> Host<'a> {
        let pki = cluster.dir().join("pki");
        let authority = Authority::load(&pki.join("ca.pem"), &pki.join("ca.key")).expect("an authority");
        let now = SystemTime::now();
        let validity =
            Validity { not_before: now - Duration::from_secs(60), not_after: now + Duration::from_secs(3600) };
        let issued = authority.issue_node_agent(id, name, validity).expect("a certificate");
        let file = |suffix: &str| pki.join(format!("agent-{name}.{suffix}"));
        issued.save(&file("pem"), &file("key")).expect("saved");
        let dir = cluster.dir().join("agents").join(name);
        std::fs::create_dir_all(&dir).expect("a directory");
        let mut command = holdfast();
        command.args(["agent", "--holder", name]).arg("--dir").arg(&dir).arg("--pki").arg(&pki).args(options);
        let log = std::fs::File::create(dir.join("agent.log")).expect("a log file");
        let process = command.stdout(Stdio::null()).stderr(log).spawn().expect("the agent starts");
        let host = Host { cluster, name, _process: Process(process) };
        wait_for("the agent listens", || cluster.connect_agent(name).ok());
        host
    }

    fn attach(&self, volume: &v1::Volume, mode: Value) -> Value {
        let replicas = volume.replicas.iter();
        let nodes = replicas.map(|replica| json!({ "node": replica.node_id, "address": replica.peer_address }));
        let spec = json!({
            "volume": volume.volume_id, "nodes": nodes.collect::<Vec<_>>(), "mode": mode,
            "nbd_socket": self.cluster.nbd_socket(self.name),
        });
        let command = json!({ "version": 1, "command": "attach", "volume": spec, "wait_ms": 20_000 });
        let is_pending = |answer: &Value| answer["error"]["code"] == "pending";
        wait_for("the agent decides", || {
            Some(self.cluster.ask_agent(self.name, &command)).filter(|answer| !is_pending(answer))
        })
    }

    fn resume(&self, volume: &v1::Volume, epoch: u64) -> Value {
        self.attach(volume, json!({ "resume": { "epoch": epoch } }))
    }
}

pub struct Api {
    runtime: tokio::runtime::Runtime,
    client: Client,
    endpoints: Vec<String>,
}

impl Api {
    pub fn new(cluster: &Cluster) -> Api {
        let file = cluster.file();
        let nodes = file["nodes"].as_array().expect("nodes").iter();
        let endpoints: Vec<String> = nodes.map(|node| node["api"].as_str().expect("an address").to_owned()).collect();
        let file = |name: &str| cluster.dir().join("pki").join(name);
        let tls = tls_from_files(&file("admin.pem"), &file("admin.key"), &file("ca.pem")).expect("certificates");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        Api { runtime, client: Client::new(endpoints.clone(), tls), endpoints }
    }

    pub fn volume(&self, name: &str) -> v1::Volume {
        let request = v1::GetVolumeRequest { volume: name.into() };
        let answer = self.client.call(|mut cluster| {
            let request = request.clone();
            async move { cluster.get_volume(request).await }
        });
        self.runtime.block_on(answer).expect("an answer").volume.expect("a volume")
    }

    /// Calls the node with this number, whichever leads.
    pub fn call_node<T>(
        &self,
        number: usize,
        call: impl AsyncFnOnce(NodeClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        self.runtime.block_on(async {
            let node = self.client.node(&self.endpoints[number]).await;
            call(node.map_err(|error| Status::unavailable(error.to_string()))?).await.map(Response::into_inner)
        })
    }

    fn attach(&self, volume: &v1::Volume, holder: &str, take_over: bool) -> Result<(u64, bool), CallError> {
        let request = v1::AttachVolumeRequest {
            volume_id: volume.volume_id.clone(),
            holder: holder.into(),
            take_over,
            ..v1::AttachVolumeRequest::default()
        };
        let answer = self.client.call_volume(&volume.volume_id, |mut node| {
            let request = request.clone();
            async move { node.attach_volume(request).await }
        });
        self.runtime.block_on(answer).map(|answer| (answer.epoch, answer.already))
    }

    /// The hosts that each storage node is connected to.
    fn holders(&self, cluster: &Cluster) -> Vec<Vec<String>> {
        let file = cluster.file();
        let holders = |node: &Value| {
            let address = node["api"].as_str().expect("an address");
            let request = v1::ListReplicasRequest { with_holders: true, ..v1::ListReplicasRequest::default() };
            let answer = async { self.client.node(address).await.expect("a node").list_replicas(request).await };
            self.runtime.block_on(answer).expect("an answer").into_inner().holders.expect("requested").names
        };
        file["nodes"].as_array().expect("nodes").iter().map(holders).collect()
    }

    fn detach(&self, volume: &v1::Volume, epoch: u64) -> Result<(), CallError> {
        let request = v1::DetachVolumeRequest { volume_id: volume.volume_id.clone(), epoch };
        let answer = self.client.call_volume(&volume.volume_id, |mut node| {
            let request = request.clone();
            async move { node.detach_volume(request).await }
        });
        self.runtime.block_on(answer).map(|_| ())
    }
}

/// The operator moves pods away from a host only if no storage node is connected to its agent.
#[test]
fn storage_nodes_report_which_hosts_are_connected() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let api = Api::new(&cluster);
    let volume = api.volume("v");
    let (one, _two) = (Host::start(&cluster, "host-1", 1), Host::start(&cluster, "host-2", 2));
    assert!(api.holders(&cluster).iter().all(Vec::is_empty), "no agent serves a volume");
    api.attach(&volume, "host-1", false).expect("attached");
    one.resume(&volume, 1);
    wait_for("every replica's node reports the agent", || {
        api.holders(&cluster).iter().all(|names| *names == ["host-1"]).then_some(())
    });
    drop(one);
    wait_for("no node reports it", || api.holders(&cluster).iter().all(Vec::is_empty).then_some(()));
}

/// Kubernetes keeps the nodes of an attachment however the replicas move. One of four nodes lacks the catalogue.
#[test]
fn an_agent_that_is_given_only_a_former_node_finds_the_volume() {
    let cluster = Cluster::start(&["--nodes", "4"]);
    cluster.must(&["volume", "create", "everywhere", "--size", "16Mi", "--replicas", "4"]);
    cluster.must(&["node", "cordon", "node-3"]);
    cluster.must(&["volume", "create", "v", "--size", "16Mi", "--replicas", "1"]);
    let api = Api::new(&cluster);
    let hosts = (1..).zip(["host-1", "host-2", "host-3", "host-4"]);
    for ((id, name), replica) in hosts.zip(api.volume("everywhere").replicas) {
        let outdated = v1::Volume { replicas: vec![replica], ..api.volume("v") };
        let (epoch, _) = api.attach(&outdated, name, true).expect("attached");
        let answer = Host::start(&cluster, name, id).resume(&outdated, epoch);
        assert_eq!(answer["result"]["state"], "attached", "{answer:#}");
    }
}

#[test]
fn an_agent_serves_only_volumes_that_were_attached_to_its_host() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let api = Api::new(&cluster);
    let volume = api.volume("v");
    let (one, two) = (Host::start(&cluster, "host-1", 1), Host::start(&cluster, "host-2", 2));
    let refused = one.attach(&volume, json!("take-over"));
    assert_eq!(refused["error"]["code"], "refused", "{refused:#}");

    assert_eq!(api.attach(&volume, "host-1", false).expect("attached"), (1, false));
    let refused = two.resume(&volume, 1);
    assert_eq!(refused["error"]["code"], "refused", "{refused:#}");
    assert!(refused["error"]["message"].as_str().is_some_and(|text| text.contains("host-1")), "{refused:#}");
    let attached = one.resume(&volume, 1);
    assert_eq!(attached["result"]["state"], "attached", "{attached:#}");

    // The request is safe to repeat: after any lost answer, it returns the same epoch, also from another leader.
    let workload = Workload::start(&cluster.nbd_socket("host-1"), Model::new(BLOCKS), 7);
    workload.wait_completed(20);
    let leader = cluster.leader("v");
    cluster.kill(&leader);
    assert_eq!(api.attach(&volume, "host-1", true).expect("attached"), (1, true));
    let error = api.attach(&volume, "host-2", false).expect_err("it is held");
    assert_eq!(error.reason(), Some(Reason::Held), "{error}");
    let outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped, "a repeated attachment does not disturb the workload");
    let mut model = outcome.model;
    verify(&cluster.nbd_socket("host-1"), &mut model);

    // The epoch of the second host ends that of the first one. A late detachment by the first host has no effect.
    let workload = Workload::start(&cluster.nbd_socket("host-1"), model, 8);
    workload.wait_completed(20);
    assert_eq!(api.attach(&volume, "host-2", true).expect("attached"), (2, false));
    let outcome = workload.join();
    assert_eq!(outcome.end, End::Error(EIO));
    api.detach(&volume, 1).expect("it is over");
    let attached = two.resume(&volume, 2);
    assert_eq!(attached["result"]["state"], "attached", "{attached:#}");
    let over = one.resume(&volume, 1);
    assert_eq!(over["error"]["code"], "fenced", "{over:#}");
    assert_eq!(cluster.attachment("host-1")["state"], "fenced");
    for _ in 0..2 {
        api.detach(&volume, 2).expect("detached");
    }
    assert_eq!(api.attach(&volume, "host-1", false).expect("attached"), (3, false));
    let attached = one.resume(&volume, 3);
    assert_eq!(attached["result"]["epoch"], 3, "{attached:#}");
}

fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// The readiness probes of both processes. kubelet calls them, and the operator uses the results when it replaces the
/// processes.
#[test]
fn an_agent_is_ready_only_while_a_keeper_answers() {
    let cluster = Cluster::start(&[]);
    // All of 127.0.0.0/8 is local. At an address that only this process uses, every port is free.
    let own = Ipv4Addr::from(0x7f00_0000 | (std::process::id() & 0x00ff_ffff));
    let (agent, keeper) = (format!("{own}:7712"), format!("{own}:7752"));
    let socket = cluster.dir().join("keeper.sock");
    let options = [format!("--keeper-socket={}", socket.display()), format!("--http={agent}")];
    let _host = Host::start_with(&cluster, "host-1", 1, &options);
    let start = || {
        let mut command = holdfast();
        command.arg("keeper").arg("--socket").arg(&socket).arg(format!("--http={keeper}"));
        Process(command.stderr(Stdio::null()).spawn().expect("the keeper starts"))
    };
    let answers = |address: &str, path: &str, words: &str| {
        wait_for(words, || get(address, path).filter(|answer| answer.contains(words)));
    };
    for _ in 0..2 {
        answers(&agent, "/readyz", "no keeper answers");
        answers(&agent, "/healthz", "200 OK");
        let running = start();
        answers(&agent, "/readyz", "200 OK");
        answers(&keeper, "/readyz", "200 OK");
        answers(&keeper, "/metrics", "holdfast_keeper_devices 0");
        drop(running);
    }
    answers(&agent, "/metrics", "holdfast_agent_has_keeper 0");
}
