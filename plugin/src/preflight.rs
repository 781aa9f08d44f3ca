//! `kubectl holdfast preflight`: runs a privileged pod on each node, and prints what would stop Holdfast or make it slow.

pub mod facts;
mod findings;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, NodeSystemInfo, Pod};
use kube::api::{DeleteParams, ListParams, LogParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

use self::facts::Facts;
use self::findings::Finding;
use crate::kubernetes::{
    CONTAINER, Outcome, POLL_INTERVAL, PROGRAM, delete, dry_run, image_or_operators, object, parse_timeout,
};

/// The label of the pods.
const PREFLIGHT: &str = "holdfast.dev/preflight";
const NODES_AT_ONCE: usize = 32;

#[derive(clap::Args)]
pub struct Arguments {
    /// The image of Holdfast (default: that of the operator, if it is installed)
    #[arg(long)]
    image: Option<String>,
    /// A Secret of the namespace with which the image is pulled
    #[arg(long, value_name = "NAME")]
    image_pull_secret: Option<String>,
    /// The namespace in which Holdfast is to be installed
    #[arg(long, short, default_value = "holdfast-system")]
    namespace: String,
    /// Check only the nodes with these labels
    #[arg(long, short = 'l', value_name = "LABELS")]
    selector: Option<String>,
    /// A directory of the nodes on the disk whose flushes are measured
    #[arg(long, default_value = "/var/lib")]
    directory: String,
    /// How long a node may take to pull the image and to answer
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = parse_timeout)]
    timeout: Duration,
}

pub async fn run(client: Client, arguments: Arguments) -> Result<()> {
    ensure!(arguments.directory.starts_with('/'), "--directory must be an absolute path");
    let version = client.apiserver_version().await.context("reach the API server")?.git_version;
    let image = image_or_operators(&client, arguments.image.as_deref()).await?;
    let selection = ListParams::default().labels(arguments.selector.as_deref().unwrap_or_default());
    let mut nodes = Api::<Node>::all(client.clone()).list(&selection).await.context("list the nodes")?.items;
    nodes.retain(|node| system_of(node).operating_system == "linux");
    let first_node = nodes.first().context("no node with Linux is selected")?;
    let pods = Api::namespaced(client, &arguments.namespace);
    check_admission(&pods, &pod_for(first_node, &image, &arguments), &arguments.namespace).await?;
    // An interrupted run leaves its pods.
    pods.delete_collection(&DeleteParams::default(), &ListParams::default().labels(PREFLIGHT)).await?;

    eprintln!("Starting a pod on each of {} nodes. To pull the image may take some minutes.", nodes.len());
    let inspections = nodes.iter().map(|node| inspect(&pods, pod_for(node, &image, &arguments), arguments.timeout));
    let all_facts: Vec<_> = futures::stream::iter(inspections).buffered(NODES_AT_ONCE).collect().await;
    let name_width = nodes.iter().map(|node| node.name_any().len()).max().unwrap_or_default().max("NODE".len());
    println!("{:name_width$}  {:8}  {:>8}  KERNEL", "NODE", "RESULT", "FLUSH");
    let mut all_findings = Vec::new();
    let mut usable_nodes = 0;
    for (node, facts) in nodes.iter().zip(all_facts) {
        let facts = facts.map_err(|error| format!("{error:#}"));
        let kernel = system_of(node).kernel_version;
        let findings = findings::of_node(&kernel, &facts);
        let has_problem = findings.iter().any(|finding| matches!(finding, Finding::Problem(_)));
        let result = if has_problem {
            "problem"
        } else if findings.is_empty() {
            "ok"
        } else {
            "warning"
        };
        let flush = facts.and_then(|facts| facts.flush_time).map_or("-".into(), |time| format!("{time:.1?}"));
        println!("{:name_width$}  {result:8}  {flush:>8}  {kernel}", node.name_any());
        usable_nodes += usize::from(!has_problem && !is_tainted(node));
        all_findings.extend(findings.into_iter().map(|finding| (node.name_any(), finding)));
    }
    let of_cluster = findings::of_cluster(&version, usable_nodes);
    all_findings.extend(of_cluster.into_iter().map(|finding| ("the cluster".to_owned(), finding)));
    print_findings(&all_findings)
}

async fn check_admission(pods: &Api<Pod>, pod: &Pod, namespace: &str) -> Result<()> {
    match pods.create(&dry_run(), pod).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => {
            bail!("the namespace {namespace} does not exist; run: kubectl create namespace {namespace}")
        }
        Err(kube::Error::Api(status)) if status.message.contains("PodSecurity") => bail!(
            "Holdfast needs privileged pods, which its namespace forbids; run: kubectl label --overwrite namespace \
             {namespace} pod-security.kubernetes.io/enforce=privileged"
        ),
        Err(kube::Error::Api(status)) => {
            bail!("Holdfast needs privileged pods, and one is refused: {}", status.message)
        }
        Err(error) => Err(error.into()),
    }
}

async fn inspect(pods: &Api<Pod>, pod: Pod, timeout: Duration) -> Result<Facts> {
    let pod = pods.create(&PostParams::default(), &pod).await?;
    let facts = wait_for_facts(pods, &pod.name_any(), timeout).await;
    delete(pods, &pod).await?;
    facts
}

async fn wait_for_facts(pods: &Api<Pod>, name: &str, timeout: Duration) -> Result<Facts> {
    let started = Instant::now();
    loop {
        match Outcome::of(&pods.get(name).await?) {
            Outcome::Succeeded => break,
            Outcome::Failed(cause) => bail!(cause),
            Outcome::Pending(cause) => ensure!(started.elapsed() < timeout, "its pod has not started ({cause})"),
            Outcome::Running => ensure!(started.elapsed() < timeout, "its pod has not ended"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let log = pods.logs(name, &LogParams { container: Some(CONTAINER.into()), ..LogParams::default() }).await?;
    serde_json::from_str(&log).context("its pod has another version than this program")
}

fn pod_for(node: &Node, image: &str, arguments: &Arguments) -> Pod {
    object(json!({
        "metadata": { "generateName": "holdfast-preflight-", "labels": { PREFLIGHT: "true" } },
        "spec": {
            "nodeName": node.name_any(),
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "tolerations": [{ "operator": "Exists" }],
            "imagePullSecrets": arguments.image_pull_secret.as_ref().map(|name| [json!({ "name": name })]),
            "containers": [{
                "name": CONTAINER,
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": [PROGRAM, "inspect-node", "/disk"],
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": { "privileged": true, "runAsUser": 0 },
                "volumeMounts": [{ "name": "disk", "mountPath": "/disk" }],
            }],
            "volumes": [{ "name": "disk", "hostPath": { "path": arguments.directory, "type": "Directory" } }],
        },
    }))
}

/// Nodes with the same finding share its paragraph.
fn print_findings(findings: &[(String, Finding)]) -> Result<()> {
    let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
    for (subject, finding) in findings {
        match groups.iter_mut().find(|(known, _)| *known == finding) {
            Some((_, subjects)) => subjects.push(subject),
            None => groups.push((finding, vec![subject])),
        }
    }
    for (finding, subjects) in &groups {
        match finding {
            Finding::Problem(text) => println!("\nproblem of {}:\n  {text}", subjects.join(", ")),
            Finding::Warning(text) => println!("\nwarning for {}:\n  {text}", subjects.join(", ")),
        }
    }
    ensure!(groups.iter().all(|(finding, _)| matches!(finding, Finding::Warning(_))), "solve the problems above first");
    Ok(())
}

fn system_of(node: &Node) -> NodeSystemInfo {
    node.status.as_ref().and_then(|status| status.node_info.clone()).unwrap_or_default()
}

fn is_tainted(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.effect != "PreferNoSchedule")
}
