//! The directory of a development cluster: `cluster.json`, which describes the running processes, one directory for
//! each node, and certificates.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_service_names::SHARES_API_PORT;
use holdfast_types::id::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

const LAYOUT_VERSION: u32 = 1;
const SERVERS_MAX: usize = 3;
/// Time for all nodes to start and to form a cluster.
const MADE_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Content of `DIR/cluster.json`. The supervisor keeps it up to date while it runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterFile {
    pub version: u32,
    pub cluster: ClusterId,
    pub supervisor_pid: u32,
    /// Set once every node has been part of the cluster. From then on a node with an empty disk joins, and the cluster
    /// is never bootstrapped again.
    #[serde(default, rename = "founded")]
    pub is_bootstrapped: bool,
    pub nodes: Vec<NodeEntry>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeEntry {
    pub name: String,
    pub id: NodeId,
    /// 0 while the node is not running.
    pub pid: u32,
    /// Address on which storage nodes and agents connect.
    pub endpoint: String,
    /// Address of the control API.
    pub api: String,
    pub dir: PathBuf,
    /// Number of disks: files in `dir`.
    #[serde(default = "one_disk")]
    pub disks: u8,
}

fn one_disk() -> u8 {
    1
}

impl NodeEntry {
    /// The files of the node's disks.
    pub fn devices(&self) -> Vec<PathBuf> {
        let name = |number: u8| if number == 0 { "disk".into() } else { format!("disk-{number}") };
        (0..self.disks).map(|number| self.dir.join(name(number))).collect()
    }
}

/// Waits for other commands that create files in `dir`, and excludes them until the result is dropped.
pub fn lock_directory(dir: &Path) -> Result<fs::File> {
    let lock = fs::File::open(dir).with_context(|| format!("open {}", dir.display()))?;
    lock.lock().with_context(|| format!("lock {}", dir.display()))?;
    Ok(lock)
}

pub fn random_id() -> Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).context("failed to get random numbers from the system")?;
    Ok(bytes)
}

/// Chooses a loopback address that only this cluster uses, so that no other process takes the port of a stopped node.
fn address(cluster: ClusterId) -> Ipv4Addr {
    let [.., a, b, c] = cluster.to_bytes();
    // Avoids 127.0.0.1 and the first and last address of a network.
    Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254))
}

impl ClusterFile {
    pub fn path(dir: &Path) -> PathBuf {
        dir.join("cluster.json")
    }

    pub fn pki(dir: &Path) -> PathBuf {
        dir.join("pki")
    }

    pub fn log(dir: &Path, process: &str) -> PathBuf {
        dir.join(format!("{process}.log"))
    }

    /// Directory of the Unix sockets on which agents of this host connect to nodes without TLS.
    pub fn sockets(dir: &Path) -> PathBuf {
        dir.join("sockets")
    }

    /// The APIs of the servers of the shares, if those run: one for each of the first nodes.
    pub fn share_servers(&self) -> impl Iterator<Item = SocketAddr> + use<> {
        let address = address(self.cluster);
        (0..).take(self.nodes.len().min(SERVERS_MAX)).map(move |number| (address, SHARES_API_PORT + 2 * number).into())
    }

    /// The same for keyspaces or stores. Each server of a pool has an address of its own, since all use the same ports.
    pub fn servers_with_ports(&self, api_port: u16) -> impl Iterator<Item = SocketAddr> + use<> {
        let [_, a, b, c] = address(self.cluster).octets();
        let address = move |number: u8| Ipv4Addr::new(127, a, b.wrapping_add(number), c);
        (1..).take(self.nodes.len().min(SERVERS_MAX)).map(move |number| (address(number), api_port).into())
    }

    pub fn load(dir: &Path) -> Result<ClusterFile> {
        let path = Self::path(dir);
        let text = fs::read_to_string(&path).with_context(|| {
            format!(
                "{}: there is no development cluster here; create one with: holdfast dev up --dir {}",
                path.display(),
                dir.display()
            )
        })?;
        let mut file: ClusterFile =
            serde_json::from_str(&text).with_context(|| format!("invalid content in {}", path.display()))?;
        ensure!(
            file.version == LAYOUT_VERSION,
            "{}: written by another release of holdfast (layout version {}, this release reads {LAYOUT_VERSION})",
            path.display(),
            file.version
        );
        // A directory that was copied or moved still names the disks of the original.
        let dir = dir.canonicalize().with_context(|| format!("find {}", dir.display()))?;
        for node in &mut file.nodes {
            node.dir = dir.join(&node.name);
        }
        Ok(file)
    }

    /// Like [`ClusterFile::load`], but first waits while `dev up` is still creating the cluster.
    pub fn load_made(dir: &Path) -> Result<ClusterFile> {
        let until = Instant::now() + MADE_WITHIN;
        loop {
            let file = Self::load(dir)?;
            let is_being_made =
                !file.is_bootstrapped && Path::new("/proc").join(file.supervisor_pid.to_string()).exists();
            if !is_being_made || Instant::now() >= until {
                return Ok(file);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Replaces the file atomically, so that readers never see a partial file.
    pub fn store(&self, dir: &Path) -> Result<()> {
        let path = Self::path(dir);
        let temporary = path.with_extension("json.new");
        let mut file = fs::File::create(&temporary).with_context(|| format!("create {}", temporary.display()))?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(&temporary, &path).with_context(|| format!("replace {}", path.display()))
    }

    /// Creates the directories of the nodes and writes the file. The caller creates the certificates.
    pub fn create_directories(&self, dir: &Path) -> Result<()> {
        for node in &self.nodes {
            fs::create_dir_all(&node.dir).with_context(|| format!("create {}", node.dir.display()))?;
        }
        self.store(dir)
    }

    /// Chooses names, identities and free ports for a new cluster; writes nothing.
    pub fn plan(dir: &Path, nodes: usize) -> Result<ClusterFile> {
        let cluster =
            ClusterId::from_bytes(random_id()?).context("the system returned an all-zero random identifier")?;
        let mut ports = FreePorts::new(cluster, &[]);
        let mut entries = Vec::with_capacity(nodes);
        for number in 0..nodes {
            let name = format!("node-{number}");
            entries.push(NodeEntry {
                id: NodeId::from_bytes(random_id()?).context("the system returned an all-zero random identifier")?,
                pid: 0,
                endpoint: ports.choose()?,
                api: ports.choose()?,
                dir: dir.join(&name),
                disks: one_disk(),
                name,
            });
        }
        Ok(ClusterFile { version: LAYOUT_VERSION, cluster, supervisor_pid: 0, is_bootstrapped: false, nodes: entries })
    }

    /// Chooses an identity and free ports for an additional node; writes nothing.
    pub fn plan_node(&self, dir: &Path, name: &str) -> Result<NodeEntry> {
        ensure!(self.nodes.iter().all(|node| node.name != name), "a node {name} exists already");
        let label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let fits = !name.is_empty() && name.len() <= 63 && name.bytes().all(label);
        ensure!(fits, "the node name {name:?} must be 1 to 63 lower-case letters, digits and hyphens");
        let mut ports = FreePorts::new(self.cluster, &self.nodes);
        Ok(NodeEntry {
            name: name.to_owned(),
            id: NodeId::from_bytes(random_id()?).context("the system returned an all-zero random identifier")?,
            pid: 0,
            endpoint: ports.choose()?,
            api: ports.choose()?,
            dir: dir.join(name),
            disks: one_disk(),
        })
    }

    pub fn node_mut(&mut self, name: &str) -> Result<&mut NodeEntry> {
        let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        let known = names.join(", ");
        self.nodes
            .iter_mut()
            .find(|node| node.name == name)
            .with_context(|| format!("there is no node {name}; there are: {known}"))
    }
}

/// Chooses the addresses of new nodes.
struct FreePorts<'a> {
    cluster: ClusterId,
    /// The ports of those that are stopped are free too, but they need them again.
    nodes: &'a [NodeEntry],
    /// They stay open, so that no port is chosen twice.
    listeners: Vec<TcpListener>,
}

impl FreePorts<'_> {
    fn new(cluster: ClusterId, nodes: &[NodeEntry]) -> FreePorts<'_> {
        FreePorts { cluster, nodes, listeners: Vec::new() }
    }

    fn choose(&mut self) -> Result<String> {
        loop {
            let listener = TcpListener::bind((address(self.cluster), 0)).context("no free port on loopback")?;
            let chosen = listener.local_addr()?.to_string();
            self.listeners.push(listener);
            if self.nodes.iter().all(|node| node.endpoint != chosen && node.api != chosen) {
                return Ok(chosen);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_gets_no_port_of_a_stopped_node() {
        // The kernel chooses among some thousand ports, so that about one in forty would be taken.
        let file = ClusterFile::plan(Path::new("cluster"), 100).expect("a plan");
        let taken: Vec<&String> = file.nodes.iter().flat_map(|node| [&node.endpoint, &node.api]).collect();
        for _ in 0..500 {
            let node = file.plan_node(Path::new("cluster"), "new").expect("a plan");
            assert!(!taken.contains(&&node.endpoint) && !taken.contains(&&node.api));
        }
    }

    #[test]
    fn the_end_of_the_bootstrap_is_stored_under_its_released_name() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut file = ClusterFile::plan(directory.path(), 1).expect("a plan");
        file.is_bootstrapped = true;
        file.store(directory.path()).expect("the file is written");
        let stored = fs::read(ClusterFile::path(directory.path())).expect("the file exists");
        let stored: serde_json::Value = serde_json::from_slice(&stored).expect("the file is JSON");
        assert_eq!(stored["founded"], true);
        assert!(ClusterFile::load(directory.path()).expect("the file is valid").is_bootstrapped);
    }

    #[test]
    fn a_copy_of_a_cluster_uses_its_own_disks() {
        let original = tempfile::tempdir().expect("a temporary directory");
        let copy = tempfile::tempdir().expect("a temporary directory");
        ClusterFile::plan(original.path(), 1).expect("a plan").store(copy.path()).expect("the file is written");
        let file = ClusterFile::load(copy.path()).expect("the file is valid");
        assert_eq!(file.nodes[0].devices(), [copy.path().canonicalize().expect("it exists").join("node-0/disk")]);
    }
}
