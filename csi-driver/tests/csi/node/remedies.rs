//! What the reference advises for the health of a volume on a node is carried out.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::thread;
use std::time::Instant;

use holdfast_csi_driver::csi;
use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::WAIT_TIMEOUT;

use super::{Mode, NODE_NAME, POLL_INTERVAL, Volume, World, block, file_system, run, text};

impl Volume<'_> {
    /// Waits until the driver reports the reason, whose advice must contain `step`. The test then takes that step.
    async fn advice_for(&self, reason: Reason, step: &str) {
        let advice = reason.meaning_at(Place::Health).action;
        assert!(advice.contains(step), "{advice}");
        let until = Instant::now() + WAIT_TIMEOUT;
        let code = reason.to_string();
        while !self.storage_health().await.contains(&code) && !self.health().await.contains(&code) {
            assert!(Instant::now() < until, "{reason} must be among {:?}", self.health().await);
            tokio::time::sleep(10 * POLL_INTERVAL).await;
        }
    }

    async fn storage_health(&self) -> Vec<String> {
        let health = self.world.node().await.node_get_storage_health(csi::NodeGetStorageHealthRequest::default()).await;
        health.unwrap().into_inner().backend_health.into_iter().map(|entry| entry.reason).collect()
    }

    async fn start_pod(&self) {
        let capability = file_system("ext4", Mode::SingleNodeWriter);
        self.stage(&capability).await.unwrap();
        self.publish("pod", &capability, false).await.unwrap();
    }

    async fn delete_pod(&self) {
        self.unpublish("pod").await.unwrap();
        self.unstage().await.unwrap();
    }

    async fn assert_remedied(&self) {
        self.wait_until_healthy().await;
        assert_eq!(self.storage_health().await, [""; 0]);
        assert_eq!(fs::read_to_string(self.target("pod").join("kept")).unwrap(), "content");
        write_synced(&self.target("pod").join("new")).unwrap();
    }
}

fn write_synced(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(b"content")?;
    file.sync_all()
}

#[tokio::test]
async fn the_advice_for_the_health_of_a_volume_helps_needs_root_needs_fuse() {
    let world = World::with_disks("3", "256MiB").await;
    world.cli(&["volume", "create", "fs", "--size", "32Mi", "--block", "4096"]);
    let mut volume = world.attached("fs").await;
    volume.start_pod().await;
    write_synced(&volume.target("pod").join("kept")).unwrap();
    stopped_nodes_are_started(&volume).await;
    the_agent_becomes_reachable_again(&volume).await;

    volume.attach("elsewhere", true).await;
    write_synced(&volume.target("pod").join("new")).unwrap_err();
    volume.advice_for(Reason::Fenced, "delete the pod").await;
    volume.delete_pod().await;
    volume.attach(NODE_NAME, true).await;
    volume.start_pod().await;
    volume.assert_remedied().await;

    // As after an error, the file system is read-only and the staged mount is not.
    run(Path::new("mount"), &["-o", "remount,ro", &text(&volume.target("pod"))]);
    volume.advice_for(Reason::FileSystemReadOnly, "delete the pod").await;
    volume.delete_pod().await;
    volume.start_pod().await;
    volume.assert_remedied().await;

    world.cli(&["detach", "fs", "--force", "--agent", NODE_NAME]);
    volume.advice_for(Reason::NotAttached, "delete the pod").await;
    volume.delete_pod().await;
    volume.attach(NODE_NAME, false).await;
    volume.start_pod().await;
    volume.assert_remedied().await;
    volume.delete_pod().await;
}

#[tokio::test]
async fn a_pod_gets_a_new_device_for_one_that_was_removed_or_attached_by_hand_needs_root_needs_fuse() {
    let world = World::with_disks("3", "256MiB").await;
    world.cli(&["volume", "create", "raw", "--size", "4Mi"]);
    let mut volume = world.attached("raw").await;
    let start_pod = async |volume: &Volume<'_>| {
        volume.stage(&block()).await.unwrap();
        volume.publish("pod", &block(), false).await.unwrap()
    };
    let assert_remedied = async |volume: &Volume<'_>| {
        assert!(fs::read(start_pod(volume).await).unwrap().starts_with(b"content"));
        volume.wait_until_healthy().await;
    };
    let device = start_pod(&volume).await;
    write_synced(&device).unwrap();

    run(Path::new("losetup"), &["--detach", &text(&device)]);
    volume.advice_for(Reason::DeviceFailed, "delete the pod").await;
    volume.delete_pod().await;
    assert_remedied(&volume).await;

    world.cli(&["detach", "raw", "--force", "--agent", NODE_NAME]);
    world.cli(&["attach", "raw", "--nbd-socket", &text(&world.cluster.dir().join("raw.sock")), "--agent", NODE_NAME]);
    volume.advice_for(Reason::OtherEpoch, "delete the pod").await;
    volume.delete_pod().await;
    volume.attach(NODE_NAME, false).await;
    assert_remedied(&volume).await;
    volume.delete_pod().await;
}

async fn stopped_nodes_are_started(volume: &Volume<'_>) {
    let dev = |verb: &str, node: &str| volume.world.cli(&["dev", "node", verb, node]);
    dev("stop", "node-0");
    volume.advice_for(Reason::ReplicaUnreachable, "start the storage node").await;
    volume.advice_for(Reason::NodesUnreachable, "start these storage nodes").await;
    dev("stop", "node-1");
    let path = volume.target("pod").join("new");
    let writer = thread::spawn(move || write_synced(&path));
    volume.advice_for(Reason::NoQuorum, "start the storage nodes").await;
    dev("stop", "node-2");
    volume.advice_for(Reason::NoNode, "start the storage nodes").await;
    for node in ["node-0", "node-1", "node-2"] {
        dev("start", node);
    }
    writer.join().unwrap().unwrap();
    volume.assert_remedied().await;
}

async fn the_agent_becomes_reachable_again(volume: &Volume<'_>) {
    let socket = volume.world.cluster.dir().join(format!("agents/{NODE_NAME}/control.sock"));
    let elsewhere = socket.with_extension("away");
    fs::rename(&socket, &elsewhere).unwrap();
    volume.advice_for(Reason::AgentSilent, "check the pod of the agent").await;
    fs::rename(&elsewhere, &socket).unwrap();
    volume.assert_remedied().await;
}
