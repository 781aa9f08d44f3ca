//! Creates a cluster in an empty directory: certificates, identities and the one-time bootstrap.

use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use holdfast_attach_peers::{IdentityPaths, PeersConfig};
use holdfast_types::id::ReplicaId;
use holdfast_wire_api::{calls, v1};
use holdfast_wire_transport::pki::{Authority, Identity, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole};

use super::layout::{ClusterFile, NodeEntry, lock_directory, random_id};
use crate::args::BalanceMode;
use crate::client::Cluster;

/// Maximum number of initial members of the metadata plane. All other nodes join.
const INITIAL_MEMBERS_MAX: usize = 3;
/// Time for all nodes to start, to format or recover their disks, and to finish the first election, also on a slow host.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Somebody who adds a node to a local cluster is watching it.
const BALANCE_DELAY_SECONDS: u32 = 5;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn validity() -> Validity {
    let now = SystemTime::now();
    // Valid from yesterday on, for hosts whose clocks are behind.
    Validity { not_before: now - DAY, not_after: now + 3650 * DAY }
}

/// Plans the cluster and creates its directories and certificates.
pub fn prepare(dir: &Path, nodes: usize, disks: &[u8]) -> Result<ClusterFile> {
    let mut file = ClusterFile::plan(dir, nodes)?;
    for (number, node) in file.nodes.iter_mut().enumerate() {
        node.disks = disks.get(number).or(disks.last()).copied().unwrap_or(1);
    }
    let pki = ClusterFile::pki(dir);
    std::fs::create_dir_all(&pki).with_context(|| format!("create {}", pki.display()))?;
    let authority = Authority::create(&format!("holdfast dev {}", file.cluster), validity())?;
    authority.save(&pki.join("ca.pem"), &pki.join("ca.key"))?;
    let issue = |name: &str, role, id| -> Result<()> {
        let identity = authority.issue(PeerIdentity { role, id }, validity())?;
        Ok(identity.save(&pki.join(format!("{name}.pem")), &pki.join(format!("{name}.key")))?)
    };
    for node in &file.nodes {
        issue(&node.name, PeerRole::Node, node.id.as_u128())?;
    }
    issue("admin", PeerRole::Admin, u128::from_be_bytes(random_id()?))?;
    file.create_directories(dir)?;
    Ok(file)
}

/// Creates the certificate of a node that is added later.
pub fn node_identity(dir: &Path, node: &NodeEntry) -> Result<()> {
    let pki = ClusterFile::pki(dir);
    let authority = Authority::load(&pki.join("ca.pem"), &pki.join("ca.key"))?;
    let identity = authority.issue(PeerIdentity { role: PeerRole::Node, id: node.id.as_u128() }, validity())?;
    Ok(identity.save(&pki.join(format!("{}.pem", node.name)), &pki.join(format!("{}.key", node.name)))?)
}

/// Creates the certificate of an agent of this host if it has none.
pub fn agent_identity(dir: &Path, holder: &str) -> Result<IdentityPaths> {
    let pki = ClusterFile::pki(dir);
    let paths = IdentityPaths::of_agent(&pki, holder);
    let _lock = lock_directory(&pki)?;
    if Identity::load(&paths.certificate, &paths.key).is_err() {
        let authority = Authority::load(&paths.roots, &pki.join("ca.key"))?;
        let peer = PeerIdentity { role: PeerRole::Agent, id: u128::from_be_bytes(random_id()?) };
        authority.issue(peer, validity())?.save(&paths.certificate, &paths.key)?;
    }
    Ok(paths)
}

/// For a command that reads and writes volumes itself.
pub fn peers(dir: &Path, holder: &str) -> Result<PeersConfig> {
    let dir = dir.canonicalize()?;
    let (identity, sockets) = (agent_identity(&dir, holder)?, Some(ClusterFile::sockets(&dir)));
    Ok(PeersConfig { holder: holder.to_owned(), identity, cluster: None, sockets })
}

/// Creates the certificate of the servers of a pool if they have none.
pub fn pool_identity(dir: &Path, pool: &str) -> Result<()> {
    let pki = ClusterFile::pki(dir);
    let paths = IdentityPaths::of_agent(&pki, pool);
    let _lock = lock_directory(&pki)?;
    if !paths.load().is_ok_and(|(identity, _)| identity.peer().role == PeerRole::Service) {
        let authority = Authority::load(&paths.roots, &pki.join("ca.key"))?;
        let identity = authority.issue_service(u128::from_be_bytes(random_id()?), pool, validity())?;
        identity.save(&paths.certificate, &paths.key)?;
    }
    Ok(())
}

/// A node uses a file that exists as it is.
pub fn create_sparse_disks(file: &ClusterFile, bytes: u64) -> Result<()> {
    for (node, path) in file.nodes.iter().flat_map(|node| node.devices().into_iter().map(move |path| (node, path))) {
        let create = || {
            std::fs::create_dir_all(&node.dir)?;
            std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?.set_len(bytes)
        };
        create().with_context(|| format!("create {} with {bytes} bytes", path.display()))?;
    }
    Ok(())
}

/// Bootstraps the cluster if that has not happened yet, and waits until every node has registered its disk. Safe to
/// repeat.
pub async fn bootstrap(cluster: &Cluster) -> Result<()> {
    let until = Instant::now() + BOOTSTRAP_TIMEOUT;
    // Never bootstrap a cluster twice: a member of the metadata plane that starts again with an empty disk and its
    // former identity could vote a second time in the same term. A node with an empty disk joins automatically instead.
    if !cluster.home()?.0.is_bootstrapped {
        loop {
            match try_bootstrap(cluster).await {
                Ok(()) => break,
                Err(error) if Instant::now() >= until => return Err(error),
                Err(error) => tracing::debug!(%error, "failed to bootstrap the cluster, trying again"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    loop {
        let nodes = cluster.call(|mut client| async move { client.list_nodes(v1::ListNodesRequest {}).await }).await;
        let registered =
            nodes.as_ref().map_or(0, |list| list.nodes.iter().filter(|node| !node.disks.is_empty()).count());
        if registered >= cluster.api().len() {
            return Ok(());
        }
        if Instant::now() >= until {
            nodes?;
            bail!("not all nodes registered their disks within {} s", BOOTSTRAP_TIMEOUT.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gives a new cluster the settings of its balancer, unless it has that mode without any.
pub async fn set_balance(cluster: &Cluster, mode: BalanceMode) -> Result<()> {
    if mode != BalanceMode::Needed {
        let mode = v1::BalanceMode::from(mode).into();
        let settings = v1::BalanceSettings { mode, delay_seconds: BALANCE_DELAY_SECONDS, ..Default::default() };
        calls::set_balance(cluster.client(), settings).await?;
    }
    Ok(())
}

async fn try_bootstrap(cluster: &Cluster) -> Result<()> {
    let (file, _) = cluster.home()?;
    let count = if file.nodes.len() >= INITIAL_MEMBERS_MAX { INITIAL_MEMBERS_MAX } else { 1 };
    let mut members = Vec::new();
    for node in &file.nodes[..count] {
        // Each attempt must send the same identifiers. They are derived from the node's own identifier, which is
        // equally random.
        let replica =
            ReplicaId::from_bytes((!node.id.as_u128()).to_be_bytes()).context("a node identifier of all ones")?;
        members.push(v1::FoundingMember {
            node_id: node.id.to_string(),
            name: node.name.clone(),
            peer_address: node.endpoint.clone(),
            api_address: node.api.clone(),
            replica_id: replica.to_string(),
            zone: String::new(),
        });
    }
    for node in &file.nodes[..count] {
        let mut client = cluster.node(&node.api).await?;
        let probe = client.probe(v1::ProbeRequest {}).await?.into_inner();
        if probe.metadata_member {
            continue;
        }
        let request = v1::BootstrapRequest { cluster_id: file.cluster.to_string(), members: members.clone() };
        client.bootstrap(request).await.with_context(|| format!("bootstrap the cluster on {}", node.name))?;
    }
    let seeds: Vec<v1::NodeAddress> = file.nodes[..count]
        .iter()
        .map(|node| v1::NodeAddress {
            node_id: node.id.to_string(),
            peer_address: node.endpoint.clone(),
            api_address: node.api.clone(),
        })
        .collect();
    for node in &file.nodes[count..] {
        let mut client = cluster.node(&node.api).await?;
        let probe = client.probe(v1::ProbeRequest {}).await?.into_inner();
        if probe.cluster_id.is_empty() {
            let request = v1::JoinRequest { cluster_id: file.cluster.to_string(), seeds: seeds.clone() };
            client.join(request).await.with_context(|| format!("let {} join the cluster", node.name))?;
        }
    }
    Ok(())
}
