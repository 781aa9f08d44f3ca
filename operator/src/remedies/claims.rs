//! What users do with claims: they write and read them, back them up, and restore them.

use std::path::PathBuf;

use anyhow::Context as _;
use holdfast_attach_handle::{Config, Handle, Volume, Volumes};
use holdfast_attach_peers::{AttachMode, IdentityPaths, NodeAddress, PeersConfig};
use holdfast_crds::names::GROUP;
use holdfast_testkit_cluster::{WAIT_TIMEOUT, wait_for};
use holdfast_testkit_random::Prng;
use holdfast_wire_api::{calls, v1};
use serde_json::{Value, json};

use super::world::{World, text};

pub const STORE: &str = "backupstores/store";
/// The claim that has the files of that store.
pub const STORE_CLAIM: &str = "persistentvolumeclaims/nfs";
pub const SMALL_DISKS: &str = "--disk-size 256MiB";
const CONTENT_BYTES: u32 = 256 << 10;

impl World {
    /// Creates a claim with the content of seed 1, and returns the name of its volume.
    pub fn create_claim(&self, claim: &str) -> String {
        self.request_claim(claim, None);
        self.write(claim, 1);
        self.volume_of(claim).name
    }

    pub fn request_claim(&self, claim: &str, backup: Option<&str>) {
        let spec = json!({
            "storageClassName": "holdfast",
            "accessModes": ["ReadWriteOnce"],
            "volumeMode": "Block",
            "resources": { "requests": { "storage": "64Mi" } },
            "dataSourceRef": backup.map(|name| json!({ "apiGroup": GROUP, "kind": "VolumeBackup", "name": name })),
        });
        let metadata = json!({ "labels": { "app": claim } });
        self.apply(&format!("persistentvolumeclaims/{claim}"), json!({ "metadata": metadata, "spec": spec }));
    }

    /// Waits until the claim is bound, and its volume has a leader.
    pub fn volume_of(&self, claim: &str) -> v1::Volume {
        let is_bound = |claim: &Value| claim["status"]["phase"] == "Bound";
        let claim = self.wait(&format!("persistentvolumeclaims/{claim}"), "is bound", is_bound);
        let read = || {
            let volume = self.runtime.block_on(calls::volume(&self.client, &text(&claim["spec"]["volumeName"])))?;
            volume.filter(|volume| !volume.leader_node_id.is_empty()).context("it has none")
        };
        wait_for("the volume has a leader", read).unwrap()
    }

    /// Where the server that holds the claim of a service accepts clients without TLS.
    pub fn url_of(&self, claim: &str) -> String {
        let server = wait_for("the volume has a server", || Ok(self.volume_of(claim).server()?)).unwrap();
        let port = holdfast_service_names::port_of(&self.volume_of(claim).labels).unwrap();
        format!("http://{}:{port}", server.rsplit_once(':').unwrap().0)
    }

    /// Attaches the volume for the time of `work`.
    pub fn with_volume(&self, claim: &str, work: impl AsyncFnOnce(&Handle)) {
        let volume = self.volume_of(claim);
        let node = |replica: &v1::ReplicaStatus| NodeAddress {
            node: replica.node_id.parse().unwrap(),
            address: replica.peer_address.parse().unwrap(),
        };
        let volume =
            Volume { id: volume.volume_id.parse().unwrap(), nodes: volume.replicas.iter().map(node).collect() };
        let file = |name: &str| self.cluster.dir().join("pki").join(name);
        let identity = IdentityPaths { certificate: file("admin.pem"), key: file("admin.key"), roots: file("ca.pem") };
        let config = Config {
            peers: PeersConfig { holder: "worker".into(), identity, cluster: None, sockets: None },
            attach_timeout: WAIT_TIMEOUT,
            close_timeout: WAIT_TIMEOUT,
            request_timeout: Some(WAIT_TIMEOUT),
        };
        self.runtime.block_on(async {
            let handle = Volumes::start(config).unwrap().attach(volume, AttachMode::Attach, None).await.unwrap();
            work(&handle).await;
            handle.detach().await.unwrap();
        });
    }

    pub fn write(&self, claim: &str, seed: u64) {
        self.with_volume(claim, async |volume| volume.write(0, content(seed).into()).await.unwrap());
    }

    /// The volume must also become healthy.
    pub fn assert_content(&self, claim: &str, seed: u64) {
        self.wait_healthy(&format!("volumes/{}", self.volume_of(claim).name));
        self.with_volume(claim, async |volume| {
            assert!(volume.read(0, CONTENT_BYTES).await.unwrap() == content(seed), "{claim} has other data");
        });
    }

    /// Deletes the volume in the storage cluster, without Kubernetes.
    pub fn lose_volume(&self, claim: &str) {
        let volume = self.volume_of(claim);
        for snapshot in &volume.snapshots {
            self.run(&format!("snapshot delete {} {}", volume.name, snapshot.name));
        }
        let noun = if volume.is_keyspace() { "keyspace" } else { "volume" };
        self.run(&format!("{noun} delete {} --force", volume.name));
    }

    /// Creates [`STORE`] with a new key, which it returns.
    pub fn create_store(&self) -> String {
        let key = self.run("backup key new");
        self.open_store(&key);
        key
    }

    pub fn open_store(&self, key: &str) {
        self.put_secret("key", &[("key", key.to_owned())]);
        self.apply_spec(STORE_CLAIM, json!({}));
        self.apply_spec(STORE, json!({ "claim": { "name": "nfs" }, "keySecret": "key" }));
        self.wait_healthy(STORE);
    }

    pub fn store_directory(&self) -> PathBuf {
        self.cluster.dir().join("mover/store")
    }

    /// As `kubectl holdfast backup`.
    pub fn run_in_mover(&self, command: &str) -> anyhow::Result<String> {
        let store = format!("--store={}", self.store_directory().display());
        let key = format!("--key-file={}/mover/key/key", self.cluster.dir().display());
        self.cluster.run(&Vec::from_iter(["backup", &store, &key].into_iter().chain(command.split(' '))))
    }

    pub fn restart_mover(&self) {
        self.api.delete("pods", "storage/mover");
        self.wait("pods/mover", "is replaced", Value::is_object);
    }

    pub fn request_backup(&self, claim: &str, backup: &str) {
        let spec = json!({ "store": "store", "claim": claim, "consistency": "None" });
        self.apply_spec(&format!("volumebackups/{backup}"), spec);
    }

    /// Returns the status of the complete backup.
    pub fn back_up(&self, claim: &str, backup: &str) -> Value {
        self.request_backup(claim, backup);
        self.wait_healthy(&format!("volumebackups/{backup}"))["status"].take()
    }

    /// The backup must become complete, and a claim from it must have the content of this seed.
    pub fn assert_restores(&self, backup: &str, seed: u64) {
        self.wait_healthy(&format!("volumebackups/{backup}"));
        let claim = format!("from-{backup}");
        self.request_claim(&claim, Some(backup));
        self.assert_content(&claim, seed);
    }
}

pub fn content(seed: u64) -> Vec<u8> {
    Prng::new(seed).bytes(CONTENT_BYTES as usize)
}
