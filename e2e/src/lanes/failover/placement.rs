//! Moves the pods that a failover could depend on to the node that is to die, or away from it.

use anyhow::Result;
use holdfast_e2e::command::kubectl;

use crate::environment::STEP_TIMEOUT;
use crate::objects::SYSTEM;
use crate::wait::{Seen, until};

const CONTROLLER: (&str, &str) = (SYSTEM, "app.kubernetes.io/component=csi-controller");
const OPERATOR: (&str, &str) = (SYSTEM, "app.kubernetes.io/component=operator");
const DNS: (&str, &str) = ("kube-system", "k8s-app=kube-dns");

/// Brings the CSI controller, the leading operator and a pod of CoreDNS to the node.
pub async fn gather_on(node: &str) -> Result<()> {
    for pods in [CONTROLLER, OPERATOR, DNS] {
        move_one(pods, node).await?;
    }
    lead_on(node).await
}

/// Leaves neither the CSI controller, nor an operator, nor CoreDNS on the node.
pub async fn keep_away_from(node: &str) -> Result<()> {
    for pods in [CONTROLLER, OPERATOR, DNS] {
        while let Some((pod, _)) = ready_pods(pods).await?.into_iter().find(|(_, on)| on == node) {
            replace(pods, &pod, &format!("kubernetes.io/hostname={node}")).await?;
        }
    }
    Ok(())
}

/// The names of the pods that are not being deleted, with their nodes, once all are ready.
async fn ready_pods((namespace, selector): (&str, &str)) -> Result<Vec<(String, String)>> {
    let columns = r#"jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}{"\n"}{end}"#;
    until(&format!("the pods {selector} are ready"), STEP_TIMEOUT, async || {
        let listed =
            kubectl(&["get", "pods", "--namespace", namespace, "--selector", selector, "--output", columns]).await?;
        let pod =
            |line: &str| line.strip_suffix(" True")?.split_once(' ').map(|(name, node)| (name.into(), node.into()));
        let pods: Option<Vec<_>> = listed.lines().map(pod).collect();
        Ok(pods.filter(|pods| !pods.is_empty()).map_or(Seen::Not(listed), Seen::Done))
    })
    .await
}

/// Brings exactly one of the pods to the node.
async fn move_one(pods: (&str, &str), node: &str) -> Result<()> {
    loop {
        let present = ready_pods(pods).await?;
        let there: Vec<_> = present.iter().filter(|(_, on)| on == node).collect();
        // The pod that is deleted, and the nodes on which its successor must not start.
        let (pod, closed) = match there[..] {
            [_] => return Ok(()),
            [] => (&present[0].0, format!("kubernetes.io/hostname!={node}")),
            [(first, _), ..] => (first, format!("kubernetes.io/hostname={node}")),
        };
        replace(pods, pod, &closed).await?;
    }
}

/// Deletes one of the pods, and waits for its successor, which does not start on the nodes that `closed` selects.
async fn replace(pods: (&str, &str), pod: &str, closed: &str) -> Result<()> {
    kubectl(&["cordon", "--selector", closed]).await?;
    let replaced = kubectl(&["delete", "pod", "--namespace", pods.0, pod]).await.and(ready_pods(pods).await);
    kubectl(&["uncordon", "--selector", closed]).await?;
    replaced.map(drop)
}

/// Ends other leaders until the operator on the node has the lease.
async fn lead_on(node: &str) -> Result<()> {
    until("the leading operator is on the node", STEP_TIMEOUT, async || {
        move_one(OPERATOR, node).await?;
        let holder = "--output=jsonpath={.spec.holderIdentity}";
        let holder = kubectl(&["get", "lease", "holdfast-operator", "--namespace", SYSTEM, holder]).await?;
        match ready_pods(OPERATOR).await?.into_iter().find(|(name, _)| holder.starts_with(name)) {
            Some((_, on)) if on == node => return Ok(Seen::Done(())),
            Some((name, _)) => _ = kubectl(&["delete", "pod", "--namespace", SYSTEM, &name]).await?,
            None => {}
        }
        Ok(Seen::Not(format!("{holder} has the lease")))
    })
    .await
}
