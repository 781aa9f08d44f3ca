//! The node that dies has all that its failover could depend on: the writer, the leader of its volume, the leading
//! operator, the CSI controller and a pod of CoreDNS. A pod without a volume must leave its Service.

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::kubectl;
use holdfast_e2e::progress::now_ms;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, PostParams};
use serde_json::json;

use super::{CLAIM, placement};
use crate::environment::{Environment, STEP_TIMEOUT};
use crate::objects;
use crate::wait::{Seen, until};

const WEB: &str = "web";

pub async fn node_dies(environment: &Environment<'_>) -> Result<()> {
    let node = environment.writer_runs(CLAIM).await?;
    placement::gather_on(&node).await?;
    until("the volume is led on the node of its writer", STEP_TIMEOUT, async || {
        let (leader, hosts) = (environment.leader(CLAIM).await?, environment.replica_locations(CLAIM).await?.hosts);
        let is_there = leader.as_ref().and_then(|leader| hosts.get(leader)) == Some(&node);
        Ok(if is_there { Seen::Done(()) } else { Seen::Not(format!("{leader:?} leads")) })
    })
    .await?;
    start_web(environment, &node).await?;
    web_is_ready(environment, true).await?;

    let left = async { web_is_ready(environment, false).await.map(|()| now_ms()) };
    let (died, left_at) = tokio::join!(super::node_dies(environment), left);
    let ((died_at, outage), left_at) = (died?, left_at?);
    println!("the web pod left its Service after {:.1} s", left_at.saturating_sub(died_at) as f64 / 1000.0);
    // The node is started again after that, and its restart would end the readiness too.
    ensure!(left_at < died_at + outage, "the web pod stayed in its Service while its node was dead");
    environment.work::<Pod>().delete(WEB, &DeleteParams::default()).await?;
    kubectl(&["--namespace", environment.namespace, "delete", "service", WEB]).await.map(drop)
}

async fn start_web(environment: &Environment<'_>, node: &str) -> Result<()> {
    let mut pod = objects::idle(WEB, &environment.run.tests_image)?;
    pod.metadata.labels = serde_json::from_value(json!({"app": WEB}))?;
    let spec = pod.spec.as_mut().context("a pod has a spec")?;
    (spec.node_name, spec.volumes, spec.containers[0].volume_mounts) = (Some(node.to_owned()), None, None);
    environment.work::<Pod>().create(&PostParams::default(), &pod).await?;
    let exposed = kubectl(&["--namespace", environment.namespace, "expose", "pod", WEB, "--port=80"]).await?;
    ensure!(exposed.contains("exposed"), "{exposed}");
    Ok(())
}

async fn web_is_ready(environment: &Environment<'_>, is_ready: bool) -> Result<()> {
    let selector = format!("--selector=kubernetes.io/service-name={WEB}");
    let output = "--output=jsonpath={.items[*].endpoints[*].conditions.ready}";
    until(&format!("the endpoint of the web pod has ready: {is_ready}"), STEP_TIMEOUT, async || {
        let found =
            kubectl(&["--namespace", environment.namespace, "get", "endpointslices", &selector, output]).await?;
        Ok(if found.trim() == is_ready.to_string() { Seen::Done(()) } else { Seen::Not(found) })
    })
    .await
}
