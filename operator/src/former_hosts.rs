//! Ends the use of a deleted volume whose place a salvaged copy has taken, or of a share that a mirror has fenced. I/O.
//!
//! An agent cannot distinguish such a volume from one whose storage nodes are away, so its requests wait, and the pods
//! that made them cannot be killed.

use std::time::Duration;

use futures::future::join_all;
use holdfast_crds::ClusterRef;
use holdfast_crds::names::CSI_DRIVER;
use holdfast_wire_api::v1;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{Api, ListParams};

use crate::context::Context;
use crate::{apply, hosts};

/// An agent waits five seconds for the storage nodes before it gives a volume up.
const DROPPED_WITHIN: Duration = Duration::from_secs(30);

/// The Kubernetes nodes that the volume is attached to. Only Kubernetes still knows them.
pub async fn attached_hosts(context: &Context, volume_id: &str) -> Result<Vec<String>, kube::Error> {
    let host = |attachment: VolumeAttachment| {
        let has_volume = attachment.status?.attachment_metadata?.values().any(|value| value == volume_id);
        (has_volume && attachment.spec.attacher == CSI_DRIVER).then_some(attachment.spec.node_name)
    };
    let hosts = apply::list_in_pages(&Api::all(context.client.clone()), &ListParams::default(), host).await?;
    Ok(hosts.into_iter().flatten().collect())
}

/// Makes the requests to the volume fail on these Kubernetes nodes. The next reconcile repeats it.
pub async fn drop_on(context: &Context, cluster: &ClusterRef, volume_id: &str, nodes: &[String]) {
    let calls: Vec<_> = nodes.iter().map(|node| drop_on_node(context, cluster, volume_id, node)).collect();
    for (node, outcome) in nodes.iter().zip(join_all(calls).await) {
        if let Err(error) = outcome {
            tracing::warn!(node, volume_id, error, "cannot end the requests to a volume, retrying");
        }
    }
}

async fn drop_on_node(context: &Context, cluster: &ClusterRef, volume_id: &str, node: &str) -> Result<(), String> {
    for mut host in hosts::connect(context, cluster, Some(node), DROPPED_WITHIN).await? {
        let request = v1::DropVolumeRequest { volume_id: volume_id.to_owned() };
        host.client.drop_volume(request).await.map_err(|status| status.message().to_owned())?;
    }
    Ok(())
}
