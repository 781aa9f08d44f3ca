//! A Prometheus server on the host scrapes all processes of Holdfast while a pod writes. Each query of the dashboard
//! must then have an answer.
//!
//! Debian's Prometheus cannot discover pods, and the host has no route to them. So the lane lists the pods that the
//! chart's ServiceMonitor and PodMonitor select, and the server scrapes them through `kubectl proxy`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::loopback_address;
use holdfast_e2e::dashboard::{self, Server};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::wait::{Seen, until};

const CLAIM: &str = "monitoring";
const FURTHER: u64 = 200;
const SCRAPED_EVERY: Duration = Duration::from_secs(5);
/// Duration of the load: long enough for pictures with lines.
const LOAD: Duration = Duration::from_secs(180);
/// Selects what the chart's objects for the Prometheus operator select.
const SCRAPED: &str = "app.kubernetes.io/name=holdfast";
const PORT: &str = "http";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if !cases.case("monitoring begin", async || environment.begin_writing(CLAIM, FURTHER).await).await {
        return;
    }
    cases.case("monitoring dashboard", async || queries(environment).await).await;
    cases.case("monitoring end", async || environment.end_writing(CLAIM).await).await;
}

async fn queries(environment: &Environment<'_>) -> Result<()> {
    let programs = environment.run.prometheus.as_deref().context("--prometheus")?;
    let directory = environment.run.artifacts.join(CLAIM);
    fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    let mut proxy = Command::new("kubectl");
    proxy.args(["proxy", "--address=127.0.0.1", "--port=0"]);
    let (_proxy, proxy) = serve(&mut proxy, &directory.join("proxy.log"), "Starting to serve on").await?;

    let targets = targets(environment, &proxy).await?;
    println!("{} processes are scraped", targets.len());
    let config = json!({
        "global": {"scrape_interval": format!("{}s", SCRAPED_EVERY.as_secs())},
        "scrape_configs": [{"job_name": "holdfast", "static_configs": targets}],
    });
    let file = directory.join("prometheus.yaml");
    fs::write(&file, serde_json::to_string_pretty(&config)?).with_context(|| file.display().to_string())?;
    let data = tempfile::tempdir().context("a directory for Prometheus")?;
    let mut server = Command::new(programs.join("prometheus"));
    server.arg("--config.file").arg(file).arg("--storage.tsdb.path").arg(data.path());
    server.args(["--web.listen-address", "127.0.0.1:0"]);
    let (_server, address) = serve(&mut server, &directory.join("prometheus.log"), "Listening on").await?;

    sleep(LOAD).await;
    let server =
        Server { promtool: programs.join("promtool"), url: format!("http://{address}"), interval: SCRAPED_EVERY };
    let mut dashboard = dashboard::read(&environment.run.chart.join("dashboards/holdfast.json"))?;
    let answers = directory.join("answers.json");
    until("each query of the dashboard has an answer", STEP_TIMEOUT, async || {
        server.answer(&mut dashboard, LOAD).await?;
        dashboard::write(&answers, &dashboard)?;
        let problems = dashboard::problems(&dashboard)?;
        Ok(if problems.is_empty() { Seen::Done(()) } else { Seen::Not(problems.join("; ")) })
    })
    .await?;
    println!("to see the answers: e2e/monitoring/draw {} dashboard.png", answers.display());
    Ok(())
}

/// Starts a server that selects a free port itself, and returns its address. The line of its output that has the
/// address contains `announcement`. The server is killed when the returned process is dropped.
async fn serve(server: &mut Command, log: &Path, announcement: &str) -> Result<(Child, String)> {
    let output = File::create(log).with_context(|| log.display().to_string())?;
    let server = server.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).kill_on_drop(true);
    let mut child = server.spawn().with_context(|| format!("start {server:?}"))?;
    let address = until(&format!("{} serves", log.display()), STEP_TIMEOUT, async || {
        let text = fs::read_to_string(log)?;
        let address = text.lines().filter(|line| line.contains(announcement)).find_map(loopback_address);
        if address.is_none()
            && let Some(status) = child.try_wait()?
        {
            // There is nothing to wait for.
            return Ok(Seen::Done(Err(anyhow::anyhow!("{status}: {text}"))));
        }
        Ok(address.map_or_else(|| Seen::Not(text), |address| Seen::Done(Ok(address))))
    })
    .await??;
    Ok((child, address))
}

/// The configuration of Prometheus for each process, with the labels that the Prometheus operator would add.
async fn targets(environment: &Environment<'_>, proxy: &str) -> Result<Vec<Value>> {
    let pods: Api<Pod> = Api::all(environment.client.clone());
    let pods = pods.list(&ListParams::default().labels(SCRAPED)).await?;
    let mut targets = Vec::new();
    for pod in &pods {
        let (name, namespace) = (pod.name_any(), pod.namespace().context("a pod has a namespace")?);
        let ip = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
        let ip = ip.with_context(|| format!("{name} has no address"))?;
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let ports = containers.flat_map(|container| container.ports.iter().flatten());
        for port in ports.filter(|port| port.name.as_deref() == Some(PORT)).map(|port| port.container_port) {
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}:{port}/proxy/metrics");
            let instance = format!("{ip}:{port}");
            let labels = json!({"__metrics_path__": path, "instance": instance, "namespace": namespace, "pod": name});
            targets.push(json!({"targets": [proxy], "labels": labels}));
        }
    }
    ensure!(!targets.is_empty(), "no pod has the label {SCRAPED} and a port {PORT}");
    Ok(targets)
}
