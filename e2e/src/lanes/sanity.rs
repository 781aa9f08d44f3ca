//! Runs csi-sanity against the installed driver: the controller, and the node plugin on the same worker, with mounted
//! and with raw volumes.

use std::env;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_e2e::command::{REQUEST_TIMEOUT, on_node, run as command};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use crate::environment::Environment;
use crate::lanes::Cases;
use crate::objects::CLUSTER;

const PROGRAM: &str = "csi-sanity";
const PLUGIN: &str = "/var/lib/kubelet/plugins/csi.holdfast.dev";
/// csi-sanity sends several hundred requests, many of which create or delete a volume.
const LIMIT: Duration = Duration::from_secs(1800);
/// Expected texts in the reasons of skipped tests: capabilities that the driver does not declare, and a limit on the
/// number of volumes that it does not have.
const NOT_DECLARED: [&str; 3] = ["SNAPSHOT_ACCESSIBILITY_CONSTRAINTS", "readonly field", "testnodevolumeattachlimit"];

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    for access in ["mount", "block"] {
        cases.case(&format!("sanity {access}"), async || sanity(environment, access).await).await;
    }
}

async fn sanity(environment: &Environment<'_>, access: &str) -> Result<()> {
    let (node, controller) = controller(environment).await?;
    let path = env::var_os("PATH").unwrap_or_default();
    let program = env::split_paths(&path).map(|directory| directory.join(PROGRAM)).find(|program| program.is_file());
    let program = program.with_context(|| format!("{PROGRAM} is not in PATH"))?;
    let program = program.to_str().context("PATH is not UTF-8")?;
    command("docker", &["cp", program, &format!("{node}:/usr/local/bin/{PROGRAM}")], REQUEST_TIMEOUT).await?;
    // The staging and target directories must be visible to the node plugin, so they are below the kubelet's directory.
    let sanity = format!("{PLUGIN}/sanity-{access}");
    // Use xfs, because it can grow while mounted on every host; see e2e/values.yaml. It needs at least 300 MiB.
    let parameters = format!("{sanity}/parameters.yaml");
    let (mutable, snapshot) = (format!("{sanity}/mutable.yaml"), format!("{sanity}/snapshot.yaml"));
    let write = format!(
        "rm -rf {sanity} && mkdir -p {sanity} && echo 'csi.storage.k8s.io/fstype: xfs' >{parameters} && \
         echo 'holdfast.dev/replicas: \"2\"' >{mutable} && \
         echo 'csi.storage.k8s.io/volumesnapshot/name: sanity' >{snapshot}"
    );
    on_node(&node, &write).await?;
    let script = format!(
        "{PROGRAM} -csi.endpoint=unix://{PLUGIN}/csi.sock -csi.controllerendpoint=unix://{controller} \
         -csi.mountdir={sanity}/target -csi.stagingdir={sanity}/staging -csi.testvolumeaccesstype={access} \
         -csi.testvolumeparameters={parameters} -csi.testvolumemutableparameters={mutable} \
         -csi.testsnapshotparameters={snapshot} -csi.testvolumesize=536870912 -csi.testvolumeexpandsize=805306368 \
         -ginkgo.no-color -ginkgo.v"
    );
    let outcome = command("docker", &["exec", &node, "sh", "-c", &script], LIMIT).await;
    let report = environment.run.artifacts.join(format!("csi-sanity-{access}.txt"));
    std::fs::create_dir_all(&environment.run.artifacts)?;
    let text = match &outcome {
        Ok(text) => text.clone(),
        Err(error) => format!("{error:#}"),
    };
    std::fs::write(&report, &text)?;
    on_node(&node, &format!("rm -rf {sanity}")).await?;
    for line in text.lines().filter(|line| line.contains("Passed") && line.contains("Skipped")) {
        println!("csi-sanity {access}: {}", line.trim());
    }
    if outcome.is_err() {
        let failures: Vec<&str> = text.lines().filter(|line| line.trim_start().starts_with("[FAIL]")).collect();
        bail!("{} lines of failures, see {}\n{}", failures.len(), report.display(), failures.join("\n"));
    }
    let reasons =
        text.lines().filter_map(|line| line.trim().strip_prefix("[SKIPPED] ")).filter(|why| !why.starts_with("in ["));
    let unexpected: Vec<&str> = reasons.filter(|why| !NOT_DECLARED.iter().any(|word| why.contains(word))).collect();
    ensure!(unexpected.is_empty(), "skipped, although the driver declares the capability: {}", unexpected.join("; "));
    environment.no_leftovers().await
}

/// Returns the worker on which the CSI controller runs, and the path of the controller's socket there.
async fn controller(environment: &Environment<'_>) -> Result<(String, String)> {
    let pods: Api<Pod> = environment.system();
    let pods = pods.list(&ListParams::default()).await?;
    let prefix = format!("{CLUSTER}-csi-controller-");
    let pod = pods
        .iter()
        .find(|pod| pod.name_any().starts_with(&prefix) && pod.metadata.deletion_timestamp.is_none())
        .context("no pod of the CSI controller")?;
    let uid = pod.uid().context("a pod without uid")?;
    let spec = pod.spec.as_ref().context("a pod without spec")?;
    let directory = spec.volumes.iter().flatten().find(|volume| volume.empty_dir.is_some()).context("no emptyDir")?;
    let node = spec.node_name.clone().context("the CSI controller is on no node")?;
    let socket = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/{}/csi.sock", directory.name);
    Ok((node, socket))
}
