//! Pods that only mount a claim, and have its name.

use anyhow::Result;
use holdfast_e2e::command::kubectl;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use serde_json::json;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::objects;
use crate::wait::{Seen, until};

pub async fn start_pod(environment: &Environment<'_>, claim: &str) -> Result<()> {
    let mut pod = serde_json::to_value(objects::idle(claim, &environment.run.tests_image)?)?;
    pod["spec"]["securityContext"] = json!({ "runAsUser": 0 });
    let pods = environment.work::<Pod>();
    pods.create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
    let runs = async || {
        let phase = pods.get(claim).await?.status.and_then(|status| status.phase).unwrap_or_default();
        Ok(if phase == "Running" { Seen::Done(()) } else { Seen::Not(phase) })
    };
    until(&format!("the pod {claim} runs"), STEP_TIMEOUT, runs).await
}

pub async fn in_pod(environment: &Environment<'_>, pod: &str, script: &str) -> Result<String> {
    kubectl(&["exec", "--namespace", environment.namespace, pod, "--", "sh", "-c", script]).await
}
