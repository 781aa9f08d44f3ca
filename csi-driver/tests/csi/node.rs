//! The node service on this host: a real cluster, a real attach agent, real devices and mounts. Needs root.
//!
//! The test acts as the controller, which requests the epochs, and as kubelet, which calls the driver. `holdfast` is
//! expected in the parent directory of this test's executable: `cargo build -p holdfast-ctl` creates it.

mod remedies;
mod shares;
mod space;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_csi_driver::csi::identity_client::IdentityClient;
use holdfast_csi_driver::csi::node_client::NodeClient;
use holdfast_csi_driver::csi::volume_capability::access_mode::Mode;
use holdfast_csi_driver::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use holdfast_csi_driver::csi::{self, VolumeCapability};
use holdfast_csi_driver::kubelet::registration_client::RegistrationClient;
use holdfast_csi_driver::kubelet::{InfoRequest, RegistrationStatus};
use holdfast_testkit_cluster::{Cluster, WAIT_TIMEOUT};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const NODE_NAME: &str = "worker";

/// A cluster, an agent and a driver; dropping it leaves no mounts, devices or processes behind.
struct World {
    cluster: Cluster,
    kubelet: PathBuf,
    driver: Child,
    client: Client,
}

fn holdfast() -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_holdfast-csi")).with_file_name("holdfast");
    assert!(path.is_file(), "{} is missing: cargo build -p holdfast-ctl", path.display());
    path
}

fn run(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} {arguments:?}: {error}", program.display());
    String::from_utf8(output.stdout).unwrap()
}

fn start_driver(kubelet: &Path, cluster: &Cluster) -> Child {
    let agent_socket = cluster.dir().join(format!("agents/{NODE_NAME}/control.sock"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-csi"));
    command.args(["node", "--node-name", NODE_NAME, "--kubelet-dir"]).arg(kubelet);
    command.arg("--agent-socket").arg(agent_socket).stderr(Stdio::null()).spawn().unwrap()
}

async fn channel(socket: PathBuf) -> Channel {
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        let path = socket.clone();
        let connector = tower::service_fn(move |_| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        match Endpoint::from_static("http://localhost").connect_with_connector(connector).await {
            Ok(channel) => return channel,
            Err(error) => assert!(Instant::now() < until, "{}: {error}", socket.display()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl World {
    async fn new() -> World {
        World::with_disks("3", "2GiB").await
    }

    async fn with_disks(nodes: &str, size: &str) -> World {
        World::with_options(nodes, &["--disk-size", size])
    }

    fn with_options(nodes: &str, options: &[&str]) -> World {
        let cluster = Cluster::start(holdfast(), &[&["--nodes", nodes], options].concat()).unwrap();
        let kubelet = cluster.dir().join("kubelet");
        let cli = |arguments: &[&str]| cluster.run(arguments).unwrap();
        // The nodes reserve their whole disks on this host, and the volumes stay almost empty.
        cli(&["cluster", "set", "--overcommit", "500"]);
        // The command line creates the agent's certificate and starts the agent.
        let socket = cluster.dir().join("nbd.sock");
        cli(&["volume", "create", "first", "--size", "64Mi", "--replicas", nodes]);
        cli(&["attach", "first", "--nbd-socket", socket.to_str().unwrap(), "--agent", NODE_NAME]);
        cli(&["detach", "first", "--agent", NODE_NAME]);
        let nodes = cluster.json(&["node", "list", "--json"]).unwrap();
        let list = nodes.as_array().or_else(|| nodes["nodes"].as_array()).unwrap();
        let endpoints = list.iter().map(|node| node["api"].as_str().unwrap().to_owned()).collect();
        let pki = cluster.dir().join("pki");
        let tls = holdfast_wire_api::cluster_client::tls_from_files(
            &pki.join("admin.pem"),
            &pki.join("admin.key"),
            &pki.join("ca.pem"),
        );
        let driver = start_driver(&kubelet, &cluster);
        World { cluster, kubelet, driver, client: Client::new(endpoints, tls.unwrap()) }
    }

    fn cli(&self, arguments: &[&str]) -> String {
        self.cluster.run(arguments).unwrap()
    }

    async fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(channel(self.kubelet.join("plugins/csi.holdfast.dev/csi.sock")).await)
    }

    /// Kills the driver, as the kernel might, and starts it again.
    fn restart_driver(&mut self) {
        self.driver.kill().unwrap();
        self.driver.wait().unwrap();
        self.driver = start_driver(&self.kubelet, &self.cluster);
    }

    /// Creates a volume and attaches it for this host.
    async fn volume(&self, name: &str) -> Volume<'_> {
        self.cli(&["volume", "create", name, "--size", "512Mi", "--block", "4096"]);
        self.attached(name).await
    }

    async fn attached(&self, name: &str) -> Volume<'_> {
        let mut volume =
            Volume { world: self, name: name.to_owned(), grant: BTreeMap::new(), volume_context: BTreeMap::new() };
        volume.attach(NODE_NAME, false).await;
        volume
    }

    fn records(&self) -> usize {
        fs::read_dir(self.kubelet.join("plugins/csi.holdfast.dev/volumes")).unwrap().count()
    }

    fn mounts(&self) -> Vec<String> {
        let own = self.cluster.dir().to_str().unwrap();
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
        table
            .lines()
            .filter_map(|line| line.split(' ').nth(4))
            .filter(|at| at.contains(own))
            .map(str::to_owned)
            .collect()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let _ = self.driver.kill();
        let _ = self.driver.wait();
        for target in self.mounts().iter().rev() {
            let _ = Command::new("umount").args(["-l", "--", target]).status();
        }
        for volume in ["fs", "moved", "raw", "by-hand", "grown", "ext4-origin", "ext4-clone", "xfs-origin", "xfs-clone"]
        {
            let _ = self.cluster.output(&["detach", volume, "--force", "--agent", NODE_NAME]);
        }
    }
}

struct Volume<'a> {
    world: &'a World,
    name: String,
    grant: BTreeMap<String, String>,
    volume_context: BTreeMap<String, String>,
}

impl Volume<'_> {
    /// What `ControllerPublishVolume` does.
    async fn attach(&mut self, holder: &str, take_over: bool) {
        let request = v1::GetVolumeRequest { volume: self.name.clone() };
        let get = self.world.client.call(|mut client| {
            let request = request.clone();
            async move { client.get_volume(request).await }
        });
        let there = get.await.unwrap().volume.unwrap();
        let request = v1::AttachVolumeRequest {
            volume_id: there.volume_id.clone(),
            holder: holder.to_owned(),
            take_over,
            ..v1::AttachVolumeRequest::default()
        };
        let attach = self.world.client.call_volume(&there.volume_id, |mut client| {
            let request = request.clone();
            async move { client.attach_volume(request).await }
        });
        let epoch = attach.await.unwrap().epoch;
        // While a replica is created again on the node that lost it, that node is listed twice.
        let nodes: Vec<serde_json::Value> = there
            .replicas
            .iter()
            .chain(there.replicas.first())
            .map(|replica| serde_json::json!({ "node": replica.node_id, "address": replica.peer_address }))
            .collect();
        self.grant = [
            ("volumeId".to_owned(), there.volume_id),
            ("epoch".to_owned(), epoch.to_string()),
            ("nodes".to_owned(), serde_json::Value::Array(nodes).to_string()),
        ]
        .into();
    }

    fn staging(&self) -> PathBuf {
        let staging = self.world.kubelet.join("staging").join(&self.name);
        fs::create_dir_all(&staging).unwrap();
        staging
    }

    /// Kubelet creates the parent of a target, the driver the target.
    fn target(&self, pod: &str) -> PathBuf {
        let pod_directory = self.world.kubelet.join("pods").join(pod);
        fs::create_dir_all(&pod_directory).unwrap();
        pod_directory.join(&self.name)
    }

    async fn stage(&self, capability: &VolumeCapability) -> Result<(), Status> {
        let request = csi::NodeStageVolumeRequest {
            volume_id: self.name.clone(),
            publish_context: self.grant.clone(),
            staging_target_path: text(&self.staging()),
            volume_capability: Some(capability.clone()),
            volume_context: self.volume_context.clone(),
            ..Default::default()
        };
        self.world.node().await.node_stage_volume(request).await.map(drop)
    }

    async fn unstage(&self) -> Result<(), Status> {
        let request =
            csi::NodeUnstageVolumeRequest { volume_id: self.name.clone(), staging_target_path: text(&self.staging()) };
        self.world.node().await.node_unstage_volume(request).await.map(drop)
    }

    async fn publish(&self, pod: &str, capability: &VolumeCapability, readonly: bool) -> Result<PathBuf, Status> {
        let target = self.target(pod);
        let request = csi::NodePublishVolumeRequest {
            volume_id: self.name.clone(),
            publish_context: self.grant.clone(),
            staging_target_path: text(&self.staging()),
            target_path: text(&target),
            volume_capability: Some(capability.clone()),
            readonly,
            volume_context: self.volume_context.clone(),
            ..Default::default()
        };
        self.world.node().await.node_publish_volume(request).await.map(|_| target)
    }

    async fn unpublish(&self, pod: &str) -> Result<(), Status> {
        let target_path = text(&self.target(pod));
        let request = csi::NodeUnpublishVolumeRequest { volume_id: self.name.clone(), target_path };
        self.world.node().await.node_unpublish_volume(request).await.map(drop)
    }

    async fn health(&self) -> Vec<String> {
        let request = csi::NodeGetVolumeHealthRequest { volume_id: self.name.clone(), ..Default::default() };
        let health = self.world.node().await.node_get_volume_health(request).await.unwrap().into_inner();
        health.volume_health.unwrap().health_statuses.into_iter().map(|entry| entry.reason).collect()
    }

    /// A volume is served as soon as its leader is connected. It is healthy only when its other nodes are, too.
    async fn wait_until_healthy(&self) {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let reasons = self.health().await;
            if reasons.is_empty() {
                return;
            }
            assert!(Instant::now() < until, "{reasons:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

fn file_system(name: &str, mode: Mode) -> VolumeCapability {
    let mount = MountVolume { fs_type: name.to_owned(), ..MountVolume::default() };
    VolumeCapability {
        access_mode: Some(AccessMode { mode: mode.into() }),
        access_type: Some(AccessType::Mount(mount)),
    }
}

fn block() -> VolumeCapability {
    VolumeCapability {
        access_mode: Some(AccessMode { mode: Mode::SingleNodeWriter.into() }),
        access_type: Some(AccessType::Block(BlockVolume {})),
    }
}

fn code(result: Result<impl Sized, Status>) -> Code {
    result.err().map_or(Code::Ok, |status| status.code())
}

#[tokio::test]
async fn pods_use_volumes_and_find_their_data_again_needs_root_needs_fuse() {
    let mut world = World::new().await;
    registers(&world).await;
    a_file_system(&world).await;
    world.restart_driver();
    a_fenced_device_is_replaced(&world).await;
    a_raw_device(&world).await;
    a_file_system_made_by_hand(&world).await;
    a_file_system_grows(&world).await;
    for kind in ["ext4", "xfs"] {
        a_clone_is_used_beside_its_origin(&world, kind).await;
    }
    assert_eq!(world.records(), 0, "nothing is staged any more");
    assert!(world.mounts().is_empty(), "{:?}", world.mounts());
}

/// Kubelet tries again only if there is a new socket.
async fn fail_a_registration(socket: &Path) {
    let mut registration = RegistrationClient::new(channel(socket.to_owned()).await);
    // The link keeps the number of the inode from being used again.
    let former = socket.with_extension("former");
    fs::hard_link(socket, &former).unwrap();
    let former_inode = former.metadata().unwrap().ino();
    let failure = RegistrationStatus { plugin_registered: false, error: "connection refused".into() };
    registration.notify_registration_status(failure).await.unwrap();
    let until = Instant::now() + WAIT_TIMEOUT;
    while !socket.metadata().is_ok_and(|metadata| metadata.ino() != former_inode) {
        assert!(Instant::now() < until, "the driver must create its socket again");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    fs::remove_file(former).unwrap();
}

async fn registers(world: &World) {
    let socket = world.kubelet.join("plugins_registry/csi.holdfast.dev-reg.sock");
    fail_a_registration(&socket).await;
    let mut registration = RegistrationClient::new(channel(socket).await);
    let info = registration.get_info(InfoRequest {}).await.unwrap().into_inner();
    assert_eq!((info.r#type.as_str(), info.name.as_str()), ("CSIPlugin", "csi.holdfast.dev"));
    let mut identity = IdentityClient::new(channel(info.endpoint.into()).await);
    assert_eq!(identity.probe(csi::ProbeRequest {}).await.unwrap().into_inner().ready, Some(true));
    let info = world.node().await.node_get_info(csi::NodeGetInfoRequest {}).await.unwrap().into_inner();
    assert_eq!(info.node_id, NODE_NAME);
    let segments = info.accessible_topology.unwrap().segments;
    assert_eq!(segments["topology.holdfast.dev/node"], NODE_NAME);
    assert_eq!(segments["topology.holdfast.dev/devices"], "true", "this host can serve devices");
}

async fn a_file_system(world: &World) {
    let (many, one) =
        (file_system("ext4", Mode::SingleNodeMultiWriter), file_system("ext4", Mode::SingleNodeSingleWriter));
    let volume = world.volume("fs").await;
    assert_eq!(code(volume.publish("a", &many, false).await), Code::FailedPrecondition, "the volume is not staged");
    volume.stage(&many).await.unwrap();
    volume.stage(&many).await.unwrap();
    let target = volume.publish("a", &many, false).await.unwrap();
    assert_eq!(volume.publish("a", &many, false).await.unwrap(), target);
    fs::write(target.join("file"), "kept").unwrap();
    let reader = volume.publish("b", &many, true).await.unwrap();
    assert_eq!(fs::read_to_string(reader.join("file")).unwrap(), "kept");
    assert_eq!(fs::write(reader.join("file"), "").unwrap_err().raw_os_error(), Some(30), "EROFS");
    assert_eq!(code(volume.publish("b", &many, false).await), Code::AlreadyExists);
    assert_eq!(code(volume.publish("c", &one, false).await), Code::FailedPrecondition, "one target only");
    volume.wait_until_healthy().await;
    let stats = |path: &Path| {
        let volume_path = text(path);
        csi::NodeGetVolumeStatsRequest { volume_id: "fs".into(), volume_path, ..Default::default() }
    };
    let usage = world.node().await.node_get_volume_stats(stats(&target)).await.unwrap().into_inner().usage;
    assert!(usage.len() == 2 && usage[0].total > 400 << 20 && usage[0].available > 0, "{usage:?}");
    for place in ["/elsewhere", "some/path"] {
        assert_eq!(code(world.node().await.node_get_volume_stats(stats(Path::new(place))).await), Code::NotFound);
    }
    for pod in ["a", "b", "b", "c"] {
        volume.unpublish(pod).await.unwrap();
        assert!(!volume.target(pod).exists(), "the driver removes the target that it created");
    }
    volume.unstage().await.unwrap();
    volume.unstage().await.unwrap();
    // A pod starts again on the same host: there is no new attachment in between.
    volume.stage(&one).await.unwrap();
    let target = volume.publish("c", &one, false).await.unwrap();
    assert_eq!(fs::read_to_string(target.join("file")).unwrap(), "kept");
    let other = volume.stage(&file_system("xfs", Mode::SingleNodeWriter)).await;
    assert_eq!(code(other), Code::AlreadyExists, "it is mounted with another file system");
    volume.unpublish("c").await.unwrap();
    volume.unstage().await.unwrap();
    let other = volume.stage(&file_system("xfs", Mode::SingleNodeWriter)).await;
    assert_eq!(code(other), Code::FailedPrecondition, "an existing file system is not replaced");
    volume.unstage().await.unwrap();
}

async fn a_fenced_device_is_replaced(world: &World) {
    let capability = file_system("xfs", Mode::SingleNodeWriter);
    let mut volume = world.volume("moved").await;
    volume.stage(&capability).await.unwrap();
    let target = volume.publish("a", &capability, false).await.unwrap();
    fs::write(target.join("file"), "kept").unwrap();
    Command::new("sync").arg("-f").arg(&target).status().unwrap();
    let former = volume.grant.clone();
    volume.attach("elsewhere", true).await;
    volume.attach(NODE_NAME, true).await;
    assert!(volume.grant["epoch"].parse::<u64>().unwrap() > former["epoch"].parse::<u64>().unwrap() + 1);
    // The next pod on this host: the volume is published although kubelet does not stage it again.
    let next = volume.publish("b", &capability, false).await.unwrap();
    assert_eq!(fs::read_to_string(next.join("file")).unwrap(), "kept");
    fs::write(next.join("more"), "written").unwrap();
    let later = std::mem::replace(&mut volume.grant, former);
    assert_eq!(code(volume.stage(&capability).await), Code::FailedPrecondition, "the earlier epoch has ended");
    volume.grant = later;
    for pod in ["a", "b"] {
        volume.unpublish(pod).await.unwrap();
    }
    volume.unstage().await.unwrap();
}

/// The file systems of the two volumes have the same UUID, and the clone is larger than its file system was created
/// for.
async fn a_clone_is_used_beside_its_origin(world: &World, kind: &str) {
    let capability = file_system(kind, Mode::SingleNodeWriter);
    let origin = world.volume(&format!("{kind}-origin")).await;
    origin.stage(&capability).await.unwrap();
    let there = origin.publish("a", &capability, false).await.unwrap();
    fs::write(there.join("file"), "then").unwrap();
    Command::new("sync").arg("-f").arg(&there).status().unwrap();
    world.cli(&["snapshot", "create", &origin.name, "then"]);
    fs::write(there.join("file"), "later").unwrap();
    let (name, from) = (format!("{kind}-clone"), format!("{}@then", origin.name));
    world.cli(&["volume", "create", &name, "--from-snapshot", &from, "--size", "768Mi"]);
    let mut clone = world.attached(&name).await;
    // Its storage class may name another file system than that of its origin.
    let other = file_system(if kind == "ext4" { "xfs" } else { "ext4" }, Mode::SingleNodeWriter);
    clone.volume_context.insert("hasSource".into(), "true".into());
    clone.stage(&other).await.unwrap();
    let here = clone.publish("b", &other, false).await.unwrap();
    assert_eq!(fs::read_to_string(here.join("file")).unwrap(), "then");
    let usage = holdfast_host::file_system::usage(&here).unwrap();
    assert!(usage.total_bytes > 640 << 20, "{kind}: {usage:?}");
    fs::write(here.join("file"), "its own").unwrap();
    assert_eq!(fs::read_to_string(there.join("file")).unwrap(), "later");
    for (volume, pod) in [(&clone, "b"), (&origin, "a")] {
        volume.unpublish(pod).await.unwrap();
        volume.unstage().await.unwrap();
    }
}

async fn a_raw_device(world: &World) {
    let volume = world.volume("raw").await;
    volume.stage(&block()).await.unwrap();
    let target = volume.publish("a", &block(), false).await.unwrap();
    assert!(fs::metadata(&target).unwrap().file_type().is_block_device());
    // Kubelet passes another path for the device than the one where it was published.
    let elsewhere = target.with_extension("elsewhere");
    std::os::unix::fs::symlink(&target, &elsewhere).unwrap();
    for path in [&target, &elsewhere] {
        let stats =
            csi::NodeGetVolumeStatsRequest { volume_id: "raw".into(), volume_path: text(path), ..Default::default() };
        let usage = world.node().await.node_get_volume_stats(stats).await.unwrap().into_inner().usage;
        assert_eq!(usage[0].total, 512 << 20);
    }
    fs::remove_file(elsewhere).unwrap();
    let words = [0x5a; 4096];
    fs::OpenOptions::new()
        .write(true)
        .open(&target)
        .and_then(|mut file| std::io::Write::write_all(&mut file, &words))
        .unwrap();
    volume.unpublish("a").await.unwrap();
    volume.unstage().await.unwrap();
    let mounted = volume.stage(&file_system("ext4", Mode::SingleNodeWriter)).await;
    assert_eq!(code(mounted), Code::FailedPrecondition, "no file system is created over the data");
    volume.unstage().await.unwrap();
    volume.stage(&block()).await.unwrap();
    let target = volume.publish("a", &block(), false).await.unwrap();
    assert!(fs::read(&target).unwrap().starts_with(&words));
    volume.unpublish("a").await.unwrap();
    volume.unstage().await.unwrap();
}

/// The volume has no record of the file system on it.
async fn a_file_system_made_by_hand(world: &World) {
    world.cli(&["volume", "create", "by-hand", "--size", "512Mi"]);
    let device = world.cli(&["attach", "by-hand", "--device", "--agent", NODE_NAME]);
    run(Path::new("mkfs.xfs"), &["-q", device.trim()]);
    let directory = world.cluster.dir().join("by-hand");
    fs::create_dir(&directory).unwrap();
    run(Path::new("mount"), &[device.trim(), &text(&directory)]);
    fs::write(directory.join("file"), "kept").unwrap();
    run(Path::new("umount"), &[&text(&directory)]);
    world.cli(&["detach", "by-hand", "--agent", NODE_NAME]);
    let volume = world.attached("by-hand").await;
    let before = world.records();
    let refused = volume.stage(&file_system("ext4", Mode::SingleNodeWriter)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("contains xfs, not ext4"), "{refused}");
    assert_eq!(world.records(), before, "kubelet does not unstage a refused volume, so no record may stay");
    volume.stage(&file_system("xfs", Mode::SingleNodeWriter)).await.unwrap();
    assert_eq!(fs::read_to_string(volume.staging().join("file")).unwrap(), "kept");
    volume.unstage().await.unwrap();
}

async fn a_file_system_grows(world: &World) {
    let capability = file_system("xfs", Mode::SingleNodeWriter);
    let volume = world.volume("grown").await;
    volume.stage(&capability).await.unwrap();
    let target = volume.publish("a", &capability, false).await.unwrap();
    world.cli(&["volume", "resize", "grown", "--size", "1Gi"]);
    let request = csi::NodeExpandVolumeRequest {
        volume_id: "grown".into(),
        volume_path: text(&target),
        capacity_range: Some(csi::CapacityRange { required_bytes: 1 << 30, limit_bytes: 0 }),
        ..Default::default()
    };
    let grown = world.node().await.node_expand_volume(request).await.unwrap().into_inner();
    assert_eq!(grown.capacity_bytes, 1 << 30);
    let stats =
        csi::NodeGetVolumeStatsRequest { volume_id: "grown".into(), volume_path: text(&target), ..Default::default() };
    let usage = world.node().await.node_get_volume_stats(stats).await.unwrap().into_inner().usage;
    assert!(usage[0].total > 800 << 20, "{usage:?}");
    volume.unpublish("a").await.unwrap();
    volume.unstage().await.unwrap();
}
