//! The control thread: gRPC over the cluster's mutual TLS, registration with the metadata plane, signals.

mod advice;
mod balancer;
mod cluster;
mod convert;
mod create;
mod credentials;
mod disk_life;
mod doubts;
mod duplicates;
mod explain;
mod group;
mod guards;
mod health;
mod holds;
mod inventory;
mod lookup;
mod metrics;
mod node;
mod nodes;
mod origin;
mod policy;
mod pool_table;
mod pools;
mod promises;
mod quorum;
mod registration;
mod registry;
mod replicas;
mod reports;
mod rights;
mod room;
mod salvage;
mod scanning;
mod services;
mod silent_peers;
mod snapshots;
mod space;
mod subnet;
mod volume_health;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_wire_api::channel;
use holdfast_wire_api::v1::balancer_server::BalancerServer;
use holdfast_wire_api::v1::cluster_server::ClusterServer;
use holdfast_wire_api::v1::node_server::NodeServer;
use holdfast_wire_api::v1::pools_server::PoolsServer;
use holdfast_wire_transport::TlsConfigs;
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot, watch};
use tonic::transport::Server;

use self::services::Services;
use crate::config::Config;
use crate::control::Call;
use crate::event_loop::Control;

/// How long a node that stops waits for its clients to end their calls and connections. One whose host has died never does.
const CLIENTS_LEAVE_WITHIN: Duration = Duration::from_secs(5);

/// Serves until a signal arrives or the data thread has ended. Stops the data thread in any case, also on an error.
pub(crate) fn serve(
    config: &Arc<Config>,
    control: Control,
    listener: std::net::TcpListener,
    http: Option<std::net::TcpListener>,
    ended: oneshot::Receiver<()>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    runtime.block_on(async {
        let result = serve_calls(config, &control, listener, http, ended).await;
        control.call(Call::Stop).await;
        result
    })
}

async fn serve_calls(
    config: &Arc<Config>,
    control: &Control,
    listener: std::net::TcpListener,
    http: Option<std::net::TcpListener>,
    ended: oneshot::Receiver<()>,
) -> Result<()> {
    let (identity, roots) = config.credentials()?;
    let tls = TlsConfigs::new(&identity, &roots).context("build a TLS configuration from the certificates")?;
    let node = config.node()?;
    listener.set_nonblocking(true).context("listen without blocking")?;
    let listener = TcpListener::from_std(listener).context("listen")?;
    let http = http.map(|http| {
        http.set_nonblocking(true)?;
        TcpListener::from_std(http)
    });
    let http = http.transpose().context("listen for probes")?;
    let (tls_changes, tls) = watch::channel(tls);
    let services = Arc::new(Services::new(Arc::clone(config), control.clone(), node, tls.clone()));
    let terminated = holdfast_daemon_process::signals::termination()?;
    let stopped = &Notify::new();
    let stop = async move {
        tokio::select! { () = terminated => {}, _ = ended => {} }
        // Immediately, and not only when the last call has ended: other nodes should take over the groups this node
        // leads.
        control.call(Call::Stop).await;
        stopped.notify_one();
    };
    let patience = async {
        stopped.notified().await;
        tokio::time::sleep(CLIENTS_LEAVE_WITHIN).await;
    };
    let mut tasks = vec![
        tokio::spawn(registration::keep(Arc::clone(&services))),
        tokio::spawn(pools::keep(Arc::clone(&services))),
        tokio::spawn(subnet::keep(Arc::clone(&services))),
        tokio::spawn(scanning::keep(Arc::clone(&services))),
        tokio::spawn(watch_credentials(Arc::clone(&services), tls_changes)),
    ];
    if let Some(http) = http {
        let source = Arc::new(metrics::NodeSource(Arc::clone(&services)));
        tasks.push(tokio::spawn(async move { match holdfast_wire_api::http::serve(http, source).await {} }));
    }
    let serving = Server::builder()
        .layer(tower::layer::layer_fn(rights::Guard::new))
        .add_service(NodeServer::from_arc(Arc::clone(&services)))
        .add_service(PoolsServer::new(pools::PoolsService(Arc::clone(&services))))
        .add_service(BalancerServer::from_arc(Arc::clone(&services)))
        .add_service(ClusterServer::from_arc(services))
        .serve_with_incoming_shutdown(channel::incoming(listener, tls), stop);
    let served = tokio::select! {
        served = serving => served,
        () = patience => Ok(()),
    };
    tasks.iter().for_each(|task| task.abort());
    served.context("the control API failed")
}

async fn watch_credentials(services: Arc<Services>, tls: watch::Sender<TlsConfigs>) {
    if let Err(error) = credentials::keep(services, tls).await {
        tracing::error!(%error, "failed to watch for SIGHUP: replaced certificates are used only after a restart");
    }
}
