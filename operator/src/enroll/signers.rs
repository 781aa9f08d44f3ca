//! The signing authority of every StorageCluster. The authorities are polled, because the leading operator replaces
//! them, and that may be another process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use holdfast_crds::{ClusterRef, StorageCluster};
use holdfast_wire_api::channel;
use holdfast_wire_transport::pki::{Authority, Identity};
use holdfast_wire_transport::{PeerIdentity, PeerRole, enrollment};
use kube::api::{Api, ListParams};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::certificates::authority;
use crate::cluster::certificates::{self, DAY, validity};
use crate::cluster::layout::Layout;
use crate::cluster::{files, observe};
use crate::context::Context;

/// Poll interval of the list of StorageClusters.
const LIST_EVERY: Duration = Duration::from_secs(3);
/// Poll interval of the authorities of known clusters, which may have been replaced.
const READ_EVERY: Duration = Duration::from_secs(15);
/// Lifetime of the certificate that the enrollment service presents to callers. It is replaced after half of this
/// time.
const SERVER_LIFE_DAYS: u32 = 2;

/// Signers by the server name that callers send.
pub type Signers = BTreeMap<String, Arc<Signer>>;

/// Signs certificates for one StorageCluster.
pub struct Signer {
    pub cluster: ClusterRef,
    pub authority: Authority,
    /// Certificates of all trusted authorities.
    pub ca_pem: String,
    /// Lifetime of issued certificates.
    pub days: u32,
}

/// The clusters with their certificate lifetimes, and the server name that applies to callers that send none.
#[derive(Clone, Default, PartialEq, Eq)]
struct ClusterList {
    clusters: Vec<(ClusterRef, u32)>,
    unnamed: Option<String>,
}

/// Keeps the signers and the certificates of the server up to date. Never returns.
pub async fn follow(context: &Context, signers: &Mutex<Signers>, tls: &watch::Sender<Option<enrollment::Server>>) {
    let mut known = ClusterList::default();
    let mut read_at = Instant::now();
    let mut shown: Option<(Vec<String>, Option<String>, SystemTime)> = None;
    loop {
        match list(context).await {
            Ok(requested) if requested != known || read_at.elapsed() >= READ_EVERY => {
                let former = signers.lock().clone();
                let current_signers = read(context, &requested, &former).await;
                // The authority of a new cluster may be created a moment later, so its list counts as unread until
                // then.
                known = if current_signers.len() == requested.clusters.len() {
                    requested.clone()
                } else {
                    ClusterList::default()
                };
                read_at = Instant::now();
                let authorities: Vec<String> = current_signers.values().map(|signer| signer.ca_pem.clone()).collect();
                let is_shown = shown.as_ref().is_some_and(|(of, unnamed, at)| {
                    *of == authorities && *unnamed == requested.unnamed && at.elapsed().is_ok_and(|age| age < DAY)
                });
                if !is_shown && !current_signers.is_empty() {
                    match server(&current_signers, requested.unnamed.as_deref().unwrap_or_default()) {
                        Ok(server) => {
                            tls.send_replace(Some(server));
                            shown = Some((authorities, requested.unnamed, SystemTime::now()));
                        }
                        Err(error) => {
                            tracing::error!(%error, "failed to issue the certificate of the enrollment service")
                        }
                    }
                }
                *signers.lock() = current_signers;
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "failed to list StorageClusters for enrollment"),
        }
        tokio::time::sleep(LIST_EVERY).await;
    }
}

async fn list(context: &Context) -> Result<ClusterList, kube::Error> {
    let clusters: Api<StorageCluster> = Api::all(context.client.clone());
    // Served from the API server's cache.
    let clusters = clusters.list(&ListParams::default().match_any()).await?.items;
    let days = |cluster: &StorageCluster| u32::try_from(cluster.spec.security.certificate_days).unwrap_or(1).max(1);
    let unnamed = observe::chosen(context, &clusters);
    Ok(ClusterList {
        clusters: clusters.iter().map(|cluster| (observe::reference(cluster), days(cluster))).collect(),
        unnamed: unnamed.map(|cluster| channel::enrollment_name(&cluster.namespace, &cluster.name)),
    })
}

/// Reads the signers of all clusters. A cluster whose authority cannot be read now keeps its former signer.
async fn read(context: &Context, requested: &ClusterList, former: &Signers) -> Signers {
    let mut signers = Signers::new();
    for (cluster, days) in &requested.clusters {
        let name = channel::enrollment_name(&cluster.namespace, &cluster.name);
        match signer(context, cluster, *days).await {
            Ok(Some(signer)) => drop(signers.insert(name, Arc::new(signer))),
            Ok(None) => {}
            Err(error) => {
                let namespace = &cluster.namespace;
                let cluster = &cluster.name;
                tracing::warn!(%error, namespace, cluster, "failed to read the cluster's certificate authority");
                signers.extend(former.get(&name).map(|signer| (name, Arc::clone(signer))));
            }
        }
    }
    signers
}

async fn signer(context: &Context, cluster: &ClusterRef, days: u32) -> anyhow::Result<Option<Signer>> {
    let layout = Layout::new(cluster);
    let Some(secret) = files::read_secret(context, &layout.namespace, &layout.authority()).await? else {
        return Ok(None);
    };
    let authority = authority::signer(&secret)?;
    let ca_pem = authority::bundle(&secret);
    Ok(Some(Signer { cluster: cluster.clone(), authority, ca_pem, days }))
}

fn server(signers: &Signers, unnamed: &str) -> anyhow::Result<enrollment::Server> {
    let mut identities = BTreeMap::<String, Identity>::new();
    for (name, signer) in signers {
        let peer = PeerIdentity { role: PeerRole::Admin, id: certificates::random_id()? };
        let life = validity(SystemTime::now(), SERVER_LIFE_DAYS);
        identities.insert(name.clone(), signer.authority.issue_server(peer, life)?);
    }
    Ok(enrollment::server(&identities, unnamed)?)
}
