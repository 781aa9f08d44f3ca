//! The problems that single nodes report.

use anyhow::Result;
use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;

use crate::client::Cluster;

/// Whether the leader of the metadata plane has answered, and refuses the request itself.
pub fn is_refused_by_leader(error: &anyhow::Error) -> bool {
    error.downcast_ref::<CallError>().and_then(CallError::reason).is_some_and(|reason| reason != Reason::NoAnswer)
}

/// Collects the problems that each reachable node reports about itself. It is used while no leader of the metadata
/// plane can answer for all nodes.
///
/// # Errors
/// Returns `error` if no node reports a problem.
pub async fn query_each_node(cluster: &Cluster, error: anyhow::Error) -> Result<Vec<v1::Reason>> {
    let mut reasons = Vec::new();
    for api in cluster.api() {
        let Ok(mut client) = cluster.node(api).await else { continue };
        let Ok(answer) = client.status(v1::StatusRequest {}).await else { continue };
        let status = answer.into_inner();
        for mut reason in status.reasons {
            if !reason.message.contains(&status.name) {
                reason.message = format!("{} (on {})", reason.message, status.name);
            }
            reasons.push(reason);
        }
    }
    if reasons.is_empty() {
        return Err(error);
    }
    reasons.push(v1::Reason {
        code: Reason::NoMetadataLeader.to_string(),
        message: format!("{error:#}"),
        action: "start the nodes that are not running, and revive failed disks; if they are lost: holdfast recover"
            .into(),
        subject: String::new(),
    });
    Ok(reasons)
}
