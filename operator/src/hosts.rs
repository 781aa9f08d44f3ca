//! Finds the pods that have no Service, and connects to the CSI plugins of Kubernetes nodes.

use std::net::SocketAddr;
use std::time::Duration;

use holdfast_crds::ClusterRef;
use holdfast_crds::names::LABEL_CLUSTER;
use holdfast_wire_api::v1::host_client::HostClient;
use holdfast_wire_transport::PeerRole;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use tonic::transport::Channel;

use crate::cluster::layout::HOST_API_PORT;
use crate::context::Context;

/// Plugins that are tried if any one will do.
const CANDIDATES_MAX: u32 = 5;

/// The CSI plugin of a Kubernetes node.
pub struct Host {
    pub node: String,
    pub client: HostClient<Channel>,
}

/// The address of a pod that runs and is not being deleted.
pub fn address(pod: &Pod, port: u16) -> Option<String> {
    let status = pod.status.as_ref().filter(|_| pod.metadata.deletion_timestamp.is_none())?;
    let runs = status.container_statuses.iter().flatten().any(|container| container.ready);
    Some(SocketAddr::new(status.pod_ip.as_ref().filter(|_| runs)?.parse().ok()?, port).to_string())
}

/// Connects to the plugin of this node, or to those of some nodes. There is at least one. `deadline` limits each call.
pub async fn connect(
    context: &Context,
    cluster: &ClusterRef,
    node: Option<&str>,
    deadline: Duration,
) -> Result<Vec<Host>, String> {
    let running = context.running(cluster).ok_or("the StorageCluster is not ready")?;
    let parameters = match node {
        Some(node) => ListParams::default().fields(&format!("spec.nodeName={}", node.replace([',', '=', '\\'], ""))),
        None => ListParams::default().fields("status.phase=Running").limit(CANDIDATES_MAX),
    };
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &cluster.namespace);
    let pods = pods.list(&parameters.labels(&selector(cluster))).await.map_err(|error| error.to_string())?;
    let mut hosts = Vec::new();
    let mut failure = format!("no CSI plugin runs on {}", node.unwrap_or("any node"));
    for pod in pods {
        let Some(address) = address(&pod, HOST_API_PORT) else { continue };
        let node = pod.spec.and_then(|spec| spec.node_name).unwrap_or_default();
        match running.client.process(&address, PeerRole::NodeAgent, deadline).await {
            Ok(channel) => hosts.push(Host { node, client: HostClient::new(channel) }),
            Err(error) => failure = format!("the CSI plugin on {node}: {error}"),
        }
    }
    if hosts.is_empty() { Err(failure) } else { Ok(hosts) }
}

/// The nodes with a running plugin, and its address there.
pub async fn all(context: &Context, cluster: &ClusterRef) -> Result<Vec<(String, String)>, String> {
    let running = ListParams::default().fields("status.phase=Running").labels(&selector(cluster));
    let host = |pod: Pod| Some((pod.spec.as_ref()?.node_name.clone()?, address(&pod, HOST_API_PORT)?));
    let hosts =
        crate::apply::list_in_pages(&Api::namespaced(context.client.clone(), &cluster.namespace), &running, host).await;
    Ok(hosts.map_err(|error| error.to_string())?.into_iter().flatten().collect())
}

fn selector(cluster: &ClusterRef) -> String {
    format!("{LABEL_CLUSTER}={},app.kubernetes.io/component=csi-node", cluster.name)
}
