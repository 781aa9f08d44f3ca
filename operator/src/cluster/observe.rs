//! Reads everything that one reconcile of a StorageCluster needs. I/O. It also creates the certificate authority and
//! the certificates, because reading from storage nodes needs them.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_crds::names::condition;
use holdfast_crds::{ClusterRef, StorageCluster};
use holdfast_wire_api::v1;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::bootstrap::{self, Reported};
use super::context::{ClusterContext, layout_of};
use super::error::ClusterError;
use super::layout::Layout;
use super::observed::{Csi, Observed, is_gone};
use super::subscription::{self, Subscription};
use super::validate::ValidCluster;
use super::{access, record, storage, workloads};
use crate::context::{Context, Running};

/// # Errors
/// The API server refused a request, or the certificates or the bootstrap record are unusable.
pub async fn observe(
    cluster_context: &ClusterContext,
    cluster: &StorageCluster,
    valid: &ValidCluster,
) -> Result<(Observed, Running), ClusterError> {
    let context = &cluster_context.context;
    let layout = &valid.layout;
    let mut observed = workloads::observe(context, valid).await?;
    holdfast_wire_transport::names::learn(&observed.hosts(layout));
    observed.csi = csi(cluster_context, cluster);
    observed.observed_since = observed_since(context, cluster);
    observed.record = record::read(context, layout).await?;

    let members = observed.members(valid);
    let endpoints = members.iter().map(|member| layout.api_address(member)).collect();
    let access = access::open(context, layout, endpoints, valid.certificate_days).await?;
    let client = access.client.clone();
    let fingerprint = access.fingerprint;
    if observed.record.is_some() {
        observed.catalogue = Some(storage::catalogue(&client).await);
    }
    let issued = access.certify(context, valid, &observed).await?;
    observed.node_ids = issued.node_ids;
    observed.trust_pem = issued.ca_pem;

    let by_kube_node = observed.pods.iter().filter_map(|(pod, seen)| Some((seen.kube_node.clone()?, pod.clone())));
    let mut running = Running {
        client,
        fingerprint,
        nodes_by_kube_node: by_kube_node.collect(),
        default_replicas: valid.default_replicas,
        paused: false,
        subscription: None,
    };
    probe_members(context, valid, &running, &mut observed).await;
    if observed.known().is_some() {
        running.subscription = subscribed(context, layout, &running, &members);
        context.shared().running.insert(layout.cluster_ref(), running.clone());
    } else if let Some(known) = context.shared().running.get_mut(&layout.cluster_ref()) {
        // Otherwise its Volumes would keep their status from before a pause until the metadata plane answers.
        known.paused = false;
    }
    Ok((observed, running))
}

/// The subscription to changes. An existing one continues as long as the client stays the same.
fn subscribed(
    context: &Context,
    layout: &Layout,
    running: &Running,
    members: &BTreeSet<String>,
) -> Option<Arc<Subscription>> {
    let known = context.running(&layout.cluster_ref()).filter(|known| known.fingerprint == running.fingerprint);
    let begin = || subscription::begin(&running.client, layout, members, &context.triggers);
    Some(known.and_then(|known| known.subscription).unwrap_or_else(begin))
}

/// Asks the members for their state and version. Members that are connected to the metadata leader are not asked
/// again.
async fn probe_members(context: &Context, valid: &ValidCluster, running: &Running, observed: &mut Observed) {
    let layout = &valid.layout;
    let name = valid.layout.cluster_ref();
    // Includes members that are being removed.
    let members: Vec<String> = observed.members(valid).into_iter().collect();
    let bootstrapped = observed.record.clone().filter(bootstrap::Record::is_bootstrapped);
    let mut unknown = Vec::new();
    for member in bootstrap::members_to_probe(&members, observed.record.as_ref()) {
        let life = observed.pods.get(&member).map(|pod| pod.life.clone()).unwrap_or_default();
        let version = context.shared().versions.get(&(name.clone(), member.clone())).cloned();
        let connected = observed.known().and_then(|known| known.node(&member)).filter(|node| node.connected);
        match (&bootstrapped, connected, version) {
            (Some(record), Some(node), Some((of, build))) if of == life => {
                let reported = Reported::Formatted {
                    node_id: node.node_id.clone(),
                    cluster_id: record.cluster_id.clone(),
                    disk_id: served_disk(node),
                };
                observed.reported.insert(member.clone(), reported);
                observed.versions.insert(member, build);
            }
            _ => unknown.push(member),
        }
    }
    for (member, (reported, build)) in storage::probe(&running.client, layout, &unknown).await {
        if let Some(build) = build {
            let life = observed.pods.get(&member).map(|pod| pod.life.clone()).unwrap_or_default();
            context.shared().versions.insert((name.clone(), member.clone()), (life, build.clone()));
            observed.versions.insert(member.clone(), build);
        }
        observed.reported.insert(member, reported);
    }
}

/// The disk that a connected storage node runs with; of several, one that the catalogue has not given up.
fn served_disk(node: &v1::ClusterNode) -> String {
    let served = node.disks.iter().filter(|disk| disk.health.is_some());
    served.min_by_key(|disk| is_gone(disk)).map(|disk| disk.disk_id.clone()).unwrap_or_default()
}

/// When this process began to observe the metadata plane as available. Now, if it was not available before.
fn observed_since(context: &Context, cluster: &StorageCluster) -> Timestamp {
    let conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let mut available =
        conditions.filter(|condition| condition.type_ == condition::AVAILABLE && condition.status == "True");
    available.next().map_or_else(Timestamp::now, |condition| condition.last_transition_time.0.max(context.started))
}

/// Whether the CSI driver serves this cluster: the configured one, or else the oldest.
fn csi(cluster_context: &ClusterContext, cluster: &StorageCluster) -> Csi {
    let own = layout_of(cluster).cluster_ref();
    let chosen = chosen(&cluster_context.context, &cluster_context.clusters.state()).unwrap_or_else(|| own.clone());
    if chosen == own { Csi::Here } else { Csi::Elsewhere { cluster: format!("{}/{}", chosen.namespace, chosen.name) } }
}

pub fn reference(cluster: &StorageCluster) -> ClusterRef {
    layout_of(cluster).cluster_ref()
}

/// The cluster that the CSI driver serves. `None`: there is no StorageCluster.
pub fn chosen<C: Borrow<StorageCluster>>(context: &Context, clusters: &[C]) -> Option<ClusterRef> {
    if let Some(configured) = &context.settings.csi_cluster {
        return Some(configured.clone());
    }
    let oldest = clusters
        .iter()
        .map(Borrow::borrow)
        .min_by_key(|cluster| (cluster.metadata.creation_timestamp.clone(), cluster.namespace(), cluster.name_any()))?;
    Some(layout_of(oldest).cluster_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_node_is_not_taken_to_run_with_the_disk_that_it_has_lost() {
        let disk = |id: &str, life: v1::DiskLife, is_served: bool| v1::ClusterDisk {
            disk_id: id.into(),
            life: life.into(),
            health: is_served.then(v1::DiskHealth::default),
            ..v1::ClusterDisk::default()
        };
        let served = |active, lost| {
            let disks = vec![disk("active", v1::DiskLife::Active, active), disk("lost", v1::DiskLife::Lost, lost)];
            served_disk(&v1::ClusterNode { disks, ..v1::ClusterNode::default() })
        };
        assert_eq!([served(true, false), served(true, true), served(false, true)], ["active", "active", "lost"]);
    }
}
