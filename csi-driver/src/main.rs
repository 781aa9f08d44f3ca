//! `holdfast-csi`: the CSI driver as a process, in one of its two modes.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use holdfast_crds::ClusterRef;
use holdfast_csi_driver::controller::cluster::Cluster;
use holdfast_csi_driver::controller::{AlwaysReady, Controller, Inner, attachments, capacity_objects, restores, trash};
use holdfast_csi_driver::identity::Identity;
use holdfast_csi_driver::metrics::Metrics;
use holdfast_csi_driver::node::host::Host;
use holdfast_csi_driver::node::volumes::Paths;
use holdfast_csi_driver::node::{self, AgentReady, Node};
use holdfast_csi_driver::registration;
use holdfast_csi_driver::server;
use holdfast_daemon_process::logging::{self, Format};
use holdfast_encryption_keyring::KeySources;

#[derive(Parser)]
#[command(name = "holdfast-csi", version, about = "The CSI driver of Holdfast")]
struct Arguments {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Subcommand)]
enum Mode {
    /// Serve the sidecars of one StorageCluster: provisioner, attacher, resizer
    Controller(ControllerOptions),
    /// Serve the volumes of this node to its kubelet
    Node(NodeOptions),
    /// Check whether this node can serve devices
    CheckHost(CheckOptions),
}

#[derive(Args)]
struct ControllerOptions {
    /// Unix socket on which the sidecars reach the driver
    #[arg(long, value_name = "PATH", default_value = "/csi/csi.sock")]
    endpoint: PathBuf,
    /// The StorageCluster whose volumes it serves
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = cluster_ref)]
    cluster: ClusterRef,
    /// Replicas of a volume whose class does not set them: defaults.replicas of the StorageCluster
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    default_replicas: u8,
    /// Control APIs of storage nodes of that cluster, HOST:PORT; one that answers is enough
    #[arg(long, value_name = "ADDRESS", required = true, value_delimiter = ',')]
    api: Vec<String>,
    /// Directory with ca.pem, and with tls.pem and tls.key of role admin
    #[arg(long, value_name = "DIR")]
    pki: PathBuf,
    /// Publish the free capacity for the scheduler; without this, the provisioner has to do it
    #[arg(long)]
    publish_capacity: bool,
    /// Name of this pod, whose Deployment then owns the objects with the free capacity
    #[arg(long, env = "POD_NAME", default_value = "")]
    pod_name: String,
    /// Serve /healthz and /metrics here
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
}

#[derive(Args)]
struct NodeOptions {
    /// Name of this node in Kubernetes
    #[arg(long, env = "NODE_NAME")]
    node_name: String,
    /// Kubelet's directory, mounted here under the same path as on the host
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    kubelet_dir: PathBuf,
    /// The attach agent's control socket
    #[arg(long, value_name = "PATH")]
    agent_socket: PathBuf,
    /// Address on which the operator asks to flush and check volumes for backups
    #[arg(long, value_name = "ADDRESS", requires = "agent_pki")]
    host_api: Option<SocketAddr>,
    /// Directory with the certificate of the agent, for --host-api
    #[arg(long, value_name = "DIR")]
    agent_pki: Option<PathBuf>,
    /// Directory with the keys that unwrap those of encrypted volumes
    #[arg(long, value_name = "DIR")]
    wrapping_keys: Option<PathBuf>,
    /// Unix socket of a plugin with the KMS v2 API of Kubernetes; of several, the first wraps and each one unwraps
    #[arg(long, value_name = "PATH")]
    kms_socket: Vec<PathBuf>,
    /// Serve /healthz and /metrics here
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
}

#[derive(Args)]
struct CheckOptions {
    /// Answer for an agent that prefers the kernel's nbd driver
    #[arg(long, env = "HOLDFAST_PREFER_NBD")]
    prefer_nbd: bool,
    /// Existing file for the result: the kind of devices, or why there are none
    #[arg(long, value_name = "FILE")]
    report: PathBuf,
}

fn main() -> Result<()> {
    logging::init(Format::Json, "info", &[]);
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        // Readiness probes of the agent do not count as workers.
        .max_blocking_threads(node::WORKERS_MAX + 8)
        .enable_all()
        .build()
        .context("start the runtime")?;
    runtime.block_on(async {
        match arguments.mode {
            Mode::Controller(options) => serve_controller(options).await,
            Mode::Node(options) => serve_node(options).await,
            Mode::CheckHost(options) => {
                report_host(&options.report, holdfast_attach_kernel::check_host(options.prefer_nbd))
            }
        }
    })
}

/// Serves health and metrics as long as the process runs.
async fn serve_metrics(address: Option<SocketAddr>, metrics: &Arc<Metrics>) -> Result<()> {
    if let Some(address) = address {
        let listener = holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"))?;
        tokio::spawn(holdfast_wire_api::http::serve(listener, Arc::clone(metrics)));
    }
    Ok(())
}

fn cluster_ref(text: &str) -> Result<ClusterRef, String> {
    match text.split_once('/') {
        Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() && !name.contains('/') => {
            Ok(ClusterRef { namespace: namespace.to_owned(), name: name.to_owned() })
        }
        _ => Err(format!("{text:?} is not NAMESPACE/NAME")),
    }
}

/// An unfit node is not an error: the plugin runs there too, and reports it to Kubernetes.
fn report_host(report: &Path, checked: Result<holdfast_attach_kernel::Recovery, String>) -> Result<()> {
    let text = checked.map_or_else(|reason| reason, |way| format!("{}{way}", holdfast_crds::names::HOST_SERVES));
    fs::write(report, text).with_context(|| format!("write {}", report.display()))
}

async fn serve_controller(options: ControllerOptions) -> Result<()> {
    let shutdown = server::shutdown()?;
    let metrics = Arc::new(Metrics::default());
    serve_metrics(options.http, &metrics).await?;
    let kubernetes = kube::Client::try_default().await.context("find the Kubernetes API")?;
    let inner = Inner::new(
        options.cluster,
        options.default_replicas.into(),
        kubernetes,
        Cluster::new(options.api, options.pki),
    );
    tokio::spawn(attachments::keep(Arc::clone(&inner)));
    tokio::spawn(restores::keep(Arc::clone(&inner)));
    tokio::spawn(trash::keep(Arc::clone(&inner)));
    if options.publish_capacity {
        tokio::spawn(capacity_objects::keep(Arc::clone(&inner), options.pod_name));
    }
    let identity = Identity::service(Arc::new(AlwaysReady));
    let routes = Controller::add_to(tonic::service::Routes::new(identity), inner, metrics);
    tracing::info!(endpoint = %options.endpoint.display(), "starting the controller service");
    Ok(server::serve(routes, &options.endpoint, shutdown).await?)
}

async fn serve_node(options: NodeOptions) -> Result<()> {
    let shutdown = server::shutdown()?;
    let metrics = Arc::new(Metrics::default());
    serve_metrics(options.http, &metrics).await?;
    let paths = Paths::below(&options.kubelet_dir);
    let keys = KeySources { paths: options.wrapping_keys.into_iter().collect(), kms_sockets: options.kms_socket };
    let volumes = node::open(&options.agent_socket, &paths, keys)?;
    volumes.start_trims().context("start the thread that trims staged volumes")?;
    let host =
        Host::open(Arc::clone(&volumes), &paths.notes).with_context(|| format!("use {}", paths.notes.display()))?;
    if let Some((address, pki)) = options.host_api.zip(options.agent_pki) {
        let listener = holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"))?;
        tokio::spawn(Arc::clone(&host).serve(listener, pki, options.node_name.clone()));
    }
    let routes = tonic::service::Routes::new(Identity::service(Arc::new(AgentReady(volumes.clone()))))
        .add_service(Node::service(options.node_name, volumes, metrics));
    tracing::info!(endpoint = %paths.endpoint.display(), "starting the node service");
    // Kubelet calls the driver immediately after the registration: both sockets are served together, and early calls
    // wait.
    let served = tokio::try_join!(
        server::serve(routes, &paths.endpoint, shutdown.clone()),
        registration::serve(&paths.registration, &paths.endpoint, shutdown),
    );
    host.thaw_all();
    Ok(served.map(drop)?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_reason_why_a_node_is_unfit_is_reported() {
        let report = tempfile::NamedTempFile::new().unwrap();
        let text = || fs::read_to_string(report.path()).unwrap();
        report_host(report.path(), Ok(holdfast_attach_kernel::Recovery::Nbd)).unwrap();
        assert_eq!(text(), "this node serves volumes as devices of the kernel's nbd driver");
        report_host(report.path(), Err("cannot open /dev/fuse".into())).unwrap();
        assert_eq!(text(), "cannot open /dev/fuse");
    }

    #[test]
    fn arguments_of_released_versions_remain() {
        let today = holdfast_testkit_released::command_line(&Arguments::command());
        holdfast_testkit_released::assert_kept("holdfast-csi", &today);
    }
}
