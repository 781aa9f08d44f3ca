//! Disks that released versions have written can be opened: every volume, snapshot and clone has the same bytes, the
//! catalogue is unchanged, and all volumes can be written. `cargo xtask keep` has created the archives with the
//! programs of those versions.

mod services;

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use holdfast_types::id::NodeId;
use holdfast_wire_transport::pki::{Authority, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, temporary_directory, wait_for};
use crate::nbd::{self, WRITE};
use crate::rot::{batches, dev, garbage, health_of_disks};
use crate::workload::read_all;

const BLOCK: usize = 4096;
const NODES: [&str; 3] = ["node-0", "node-1", "node-2"];
const HOUR: Duration = Duration::from_secs(3600);
/// Fields of a volume that do not change while it is served.
const LASTING: [&str; 9] =
    ["id", "name", "sizeBytes", "logicalBlockBytes", "replicasWanted", "state", "limits", "attachedTo", "encryption"];

/// A cluster of a released version, and the state that this version reported.
struct Stored {
    cluster: Cluster,
    expected: Value,
    /// A lock. The nodes keep their addresses, so only one test on this host can run the cluster at a time.
    _turn: UnixListener,
}

/// The directory of such a cluster, before its start.
struct Unpacked {
    dir: TempDir,
    expected: Value,
    turn: UnixListener,
}

fn archives(directory: &str) -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let mut found: Vec<PathBuf> =
        fs::read_dir(directory).expect("the archives").map(|entry| entry.expect("an entry").path()).collect();
    found.retain(|path| path.extension().is_some_and(|extension| extension == "gz"));
    found.sort();
    assert!(!found.is_empty());
    found
}

fn unpack(archive: &Path) -> Unpacked {
    let dir = temporary_directory();
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    let read = |name| -> Value {
        serde_json::from_slice(&fs::read(dir.path().join(name)).expect("the archive contains the file")).expect("JSON")
    };
    let file = read("cluster.json");
    let expected = read("expected.json");
    let name = format!("holdfast-stored-{}", file["cluster"]);
    let address = SocketAddr::from_abstract_name(name).expect("a name of a socket");
    let turn = wait_for("no other test has the cluster", || UnixListener::bind_addr(&address).ok());
    make_keys(&dir, &file);
    Unpacked { dir, expected, turn }
}

impl Stored {
    /// Unpacks and starts the cluster. `before` can change the disks before the start.
    fn open(archive: &Path, before: impl FnOnce(&Path, &Value)) -> Stored {
        let Unpacked { dir, expected, turn } = unpack(archive);
        before(dir.path(), &expected);
        Stored { cluster: Cluster::start_in(dir, &[], &[]), expected, _turn: turn }
    }

    fn names(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.expected["sums"].as_object().expect("sums").iter()
    }

    /// Checks that everything is as the released version has reported and read it.
    fn check(&self) {
        let then = self.expected["volumes"].as_array().expect("volumes");
        for volume in then {
            // Only the leader of a volume lists its snapshots.
            self.cluster.leader(volume["name"].as_str().expect("a name"));
        }
        let now = self.cluster.json(&["volume", "list", "--json"]);
        let now = now.as_array().expect("volumes");
        let lasting = |volume: &Value| LASTING.map(|field| volume[field].clone());
        assert_eq!(now.iter().map(lasting).collect::<Vec<_>>(), then.iter().map(lasting).collect::<Vec<_>>());
        let replicas_of = |volume: &Value| {
            let replicas = volume["replicas"].as_array().expect("replicas").iter();
            replicas.map(|replica| (replica["replica"].clone(), replica["node"].clone())).collect::<Vec<_>>()
        };
        assert_eq!(now.iter().map(replicas_of).collect::<Vec<_>>(), then.iter().map(replicas_of).collect::<Vec<_>>());
        let snapshots = |list: &Value| {
            let list = list.as_array().expect("snapshots").iter();
            list.map(|snapshot| (snapshot["id"].clone(), snapshot["name"].clone())).collect::<Vec<_>>()
        };
        // A leader that answers late is left out of the list.
        wait_for("the snapshots are those of the archive", || {
            let listed = self.cluster.json(&["snapshot", "list", "--json"]);
            (snapshots(&listed) == snapshots(&self.expected["snapshots"])).then_some(())
        });
        for (name, sum) in self.names() {
            let is_snapshot = name.contains('@');
            if is_snapshot {
                self.cluster.must(&["volume", "create", "probe", "--from-snapshot", name]);
            }
            let volume = if is_snapshot { "probe" } else { name };
            assert_eq!(self.sum(volume), *sum, "{name} has different data than before");
            if is_snapshot {
                self.cluster.delete_volume("probe");
            }
        }
    }

    fn attach(&self, volume: &str) -> PathBuf {
        let key = self.cluster.dir().join("wrapping.key");
        let key_options = ["--wrapping-key", key.to_str().expect("UTF-8")];
        let is_encrypted = self.cluster.volume(volume)["encryption"].is_object();
        self.cluster.attach(volume, "local", if is_encrypted { &key_options } else { &[] })
    }

    fn sum(&self, volume: &str) -> String {
        let bytes = self.cluster.volume(volume)["sizeBytes"].as_u64().expect("a size");
        let socket = self.attach(volume);
        let all = read_all(&socket, bytes as usize / BLOCK);
        self.cluster.must(&["detach", volume]);
        hex::encode(digest(&SHA256, &all))
    }

    fn write(&self, volume: &str) {
        let socket = self.attach(volume);
        let (mut sender, mut receiver) = nbd::connect(&socket).expect("the device accepts a connection");
        let data = [0x5a; BLOCK];
        sender.send(WRITE, 0, 1, 8 * BLOCK as u64, BLOCK as u32, &data).expect("the device accepts the write");
        assert_eq!(receiver.reply().expect("the device answers").error, 0);
        // Close the connection, because a volume in use cannot be detached.
        drop((sender, receiver));
        assert_eq!(read_all(&socket, 9)[8 * BLOCK..], data);
        self.cluster.must(&["detach", volume]);
    }
}

/// Creates new certificates. The archive has none, because they expire.
fn make_keys(dir: &TempDir, file: &Value) {
    let pki = dir.path().join("pki");
    fs::create_dir(&pki).expect("a directory");
    let now = SystemTime::now();
    let validity = Validity { not_before: now - HOUR, not_after: now + 24 * HOUR };
    let authority = Authority::create("holdfast stored", validity).expect("an authority");
    authority.save(&pki.join("ca.pem"), &pki.join("ca.key")).expect("it is written");
    let issue = |name: &str, role, id| {
        let identity = authority.issue(PeerIdentity { role, id }, validity).expect("a certificate");
        identity.save(&pki.join(format!("{name}.pem")), &pki.join(format!("{name}.key"))).expect("it is written");
    };
    for node in file["nodes"].as_array().expect("nodes") {
        let id: NodeId = node["id"].as_str().expect("an identifier").parse().expect("an identifier");
        issue(node["name"].as_str().expect("a name"), PeerRole::Node, id.as_u128());
    }
    issue("admin", PeerRole::Admin, 1);
}

/// Returns a node whose log can be damaged without loss: one without a replica of a volume that has only two, because
/// such a volume needs both.
fn without_pairs(expected: &Value) -> &'static str {
    let volumes = expected["volumes"].as_array().expect("volumes").iter();
    let pairs = volumes.filter(|volume| volume["replicasWanted"] == 2);
    let taken: Vec<&Value> = pairs.flat_map(|volume| volume["replicas"].as_array().expect("replicas")).collect();
    let free = |node: &&str| taken.iter().all(|replica| replica["node"] != *node);
    NODES.into_iter().find(free).expect("one of three nodes has no replica of a volume with two replicas")
}

#[test]
fn clusters_of_released_versions_open_unchanged_and_accept_writes() {
    for archive in archives("tests/stored") {
        println!("{}", archive.display());
        let stored = Stored::open(&archive, |_, _| {});
        stored.check();
        let volumes: Vec<&String> = stored.names().map(|(name, _)| name).filter(|name| !name.contains('@')).collect();
        volumes.iter().for_each(|volume| stored.write(volume));
        // Writes to their volumes do not change the snapshots.
        for (name, sum) in stored.names().filter(|(name, _)| name.contains('@')) {
            stored.cluster.must(&["volume", "create", "probe", "--from-snapshot", name]);
            assert_eq!(stored.sum("probe"), *sum, "{name}");
            stored.cluster.delete_volume("probe");
        }
    }
}

#[test]
fn a_damaged_log_of_a_released_version_is_repaired_from_other_replicas() {
    for archive in archives("tests/stored") {
        println!("{}", archive.display());
        let mut node = "";
        let stored = Stored::open(&archive, |dir, expected| {
            node = without_pairs(expected);
            let file = dir.join(node).join("disk");
            let logged = batches(&file);
            garbage(&file, logged[logged.len() - 40]);
        });
        wait_for("the log is repaired", || {
            let disks = health_of_disks(&stored.cluster, node);
            let was_damaged = disks.iter().any(|health| health["logDamagedGroups"].as_u64() >= Some(1));
            (was_damaged && disks.iter().all(|health| health["logFollowingGroups"] == 0)).then_some(())
        });
        stored.check();
        // The repaired node must vote again: with another node stopped, writes need it.
        let other = NODES.into_iter().find(|other| *other != node).expect("three nodes");
        dev(&stored.cluster, "stop", other);
        stored.write("files");
    }
}
