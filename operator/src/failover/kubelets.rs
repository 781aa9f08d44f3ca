//! Tries which kubelets accept a connection. That shows within a second what their Leases show within ten. I/O.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::error::FailoverError;
use super::heartbeats::Probe;
use crate::apply;

const LISTED_WITHIN: Duration = Duration::from_secs(5);
const ACCEPTED_WITHIN: Duration = Duration::from_secs(1);
const CONNECTIONS_AT_ONCE: usize = 128;

/// Connects to the kubelet of every Kubernetes node that reports an address, and sends nothing.
///
/// # Errors
/// The API server did not list the nodes.
pub async fn probe(client: Client) -> Result<Probe, FailoverError> {
    let begun_at = Instant::now();
    let (nodes, all) = (Api::all(client), ListParams::default());
    let listed = timeout(LISTED_WITHIN, apply::list_in_pages(&nodes, &all, kubelet)).await;
    let kubelets = listed.map_err(|_| FailoverError::Late)??.into_iter().flatten().collect();
    Ok(connect(kubelets, begun_at).await)
}

fn kubelet(node: Node) -> Option<(String, SocketAddr)> {
    let status = node.status.as_ref()?;
    let address = status.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port.try_into().ok()?;
    Some((node.name_any(), SocketAddr::new(address.address.parse::<IpAddr>().ok()?, port)))
}

async fn connect(kubelets: Vec<(String, SocketAddr)>, begun_at: Instant) -> Probe {
    let attempts = stream::iter(kubelets).map(|(kube_node, address)| async move {
        (kube_node, matches!(timeout(ACCEPTED_WITHIN, TcpStream::connect(address)).await, Ok(Ok(_))))
    });
    Probe { begun_at, has_accepted: attempts.buffer_unordered(CONNECTIONS_AT_ONCE).collect().await }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn only_a_kubelet_that_listens_at_the_address_of_its_node_has_accepted() {
        let [running, ended] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        let node = |name: &str, socket: &TcpSocket| {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let status = json!({
                "addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": "127.0.0.1"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": socket.local_addr().unwrap().port()}},
            });
            serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
        };
        let nodes = [node("running", &running), node("ended", &ended), Node::default()];
        let _listener = running.listen(1).unwrap();
        let probe = connect(nodes.into_iter().filter_map(kubelet).collect(), Instant::now()).await;
        assert_eq!(probe.has_accepted, [("ended".into(), false), ("running".into(), true)].into());
    }
}
