//! The Kubernetes operator of Holdfast.
//!
//! It brings StorageClusters and Volumes into the state that their specs request: workloads, certificates and the
//! bootstrap of a storage cluster (`cluster`), requests to the metadata plane (`volume`), keyspaces (`keyspace`), buckets
//! (`s3`), tables (`tables`), backups (`backup_store`, `backup`, `schedule`), mirrors (`mirror`), reverts (`revert`) and snapshots
//! (`snapshot_schedule`). Each of these kinds has one module, and `reconciler` has what
//! their controllers share. Beside them, it moves pods away from dead Kubernetes nodes (`failover`), and issues the
//! certificates of agents and storage nodes (`enroll`).
//!
//! It is not in the data path and is not the source of any truth: it reads all
//! state from the API server and from the storage clusters, and keeps what must survive in Secrets and a ConfigMap.
//! Volumes serve without it.
//!
//! It has permission to change objects of its own API group; Services, ServiceAccounts, Secrets, ConfigMaps,
//! StatefulSets, DaemonSets, Deployments, PodDisruptionBudgets, bindings to the ClusterRoles of the chart, and one
//! CSIDriver; to delete pods and claims of its clusters; to create and grow the claims of keyspaces, stores and mirrors;
//! to create and delete VolumeSnapshots; and to create TokenReviews, Leases and Events.

#![forbid(unsafe_code)]

mod apply;
mod backup;
mod backup_store;
pub mod bugs;
mod claims;
mod client;
mod cluster;
mod conditions;
mod context;
mod default_cluster;
mod enroll;
mod failover;
mod former_hosts;
mod hosts;
mod http;
mod keys;
mod keyspace;
mod kind;
mod lease;
mod metrics;
mod mirror;
mod object;
mod persistent_volumes;
mod pods;
mod reconciler;
mod recorded;
#[cfg(test)]
mod remedies;
mod revert;
mod s3;
mod schedule;
mod service;
mod settings;
#[cfg(test)]
mod simulation;
mod snapshot_schedule;
mod tables;
mod volume;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use futures::FutureExt as _;
use holdfast_crds::{Keyspace, S3Store, TableStore};
use tokio::sync::oneshot;

use crate::cluster::subscription::{self, TriggerReceivers};
use crate::context::Context;
use crate::reconciler::Shutdown;
pub use crate::settings::Settings;

/// Runs the operator until `termination` is ready and the running reconciles have finished.
///
/// # Errors
/// The operator cannot start, has lost the leader lease, or one of its services has ended. The process must then exit,
/// because tasks that were spawned here continue to run.
pub async fn run(settings: Settings, termination: impl Future<Output = ()>) -> anyhow::Result<()> {
    let namespace = settings.namespace.clone();
    let pod_name = settings.pod_name.clone();
    let config = kube::Config::infer().await.context("configure the Kubernetes client")?;
    let client = client::create(config).context("create the Kubernetes client")?;
    let (triggers, receivers) = subscription::channel();
    let context = Arc::new(Context::new(client.clone(), settings, triggers));
    let http = context.settings.http;
    let listener = holdfast_wire_api::http::listen(http).with_context(|| format!("listen on {http}"))?;
    tokio::spawn(holdfast_wire_api::http::serve(listener, Arc::clone(&context)));
    let enrollment = tokio::spawn(enroll::serve(Arc::clone(&context)));
    // Without the lease: the operator that has it may have died with its Kubernetes node.
    tokio::spawn(failover::run::run(Arc::clone(&context)));
    tokio::pin!(termination);
    tokio::select! {
        () = lease::acquire(client.clone(), &namespace, &pod_name) => {}
        () = &mut termination => return Ok(()),
    }
    tracing::info!("acquired the leader lease");
    context.metrics.leading.store(1, Ordering::Relaxed);
    let (stop_controllers, shutdown) = oneshot::channel::<()>();
    let controllers = run_controllers(Arc::clone(&context), receivers, shutdown.map(drop).boxed().shared());
    tokio::pin!(controllers);
    tokio::spawn(async move { default_cluster::make(&context).await });
    tokio::select! {
        // Another operator may lead from now on, so this process must not write any more.
        () = lease::keep(client.clone(), &namespace, &pod_name) => anyhow::bail!("lost the leader lease"),
        () = &mut controllers => anyhow::bail!("the controllers ended unexpectedly"),
        result = enrollment => result.context("enrollment service")?.context("enrollment service")?,
        () = &mut termination => {}
    }
    tracing::info!("shutting down after running reconciles have finished");
    drop(stop_controllers);
    controllers.await;
    lease::release(client, &namespace, &pod_name).await;
    Ok(())
}

/// Each controller puts its cache into the context when it is created, so all caches exist before the first reconcile.
async fn run_controllers(context: Arc<Context>, receivers: TriggerReceivers, shutdown: Shutdown) {
    let volumes = volume::reconcile::controller(&context, receivers.volumes, shutdown.clone());
    let clusters = cluster::reconcile::controller(&context, receivers.clusters, shutdown.clone());
    let stores = backup_store::reconcile::controller(&context, shutdown.clone());
    let backups = backup::reconcile::controller(&context, shutdown.clone());
    let keyspaces = service::reconcile::run_with_claims::<Keyspace>(&context, shutdown.clone());
    let s3_stores = service::reconcile::run_with_claims::<S3Store>(&context, shutdown.clone());
    let buckets = s3::bucket::controller(&context, shutdown.clone());
    let tables = service::reconcile::run_with_claims::<TableStore>(&context, shutdown.clone());
    let reverts = revert::reconcile::controller(&context, shutdown.clone());
    let snapshots = snapshot_schedule::reconcile::controller(&context, shutdown.clone());
    let mirrors = mirror::reconcile::controller(&context, shutdown.clone());
    let schedules = schedule::reconcile::controller(&context, shutdown);
    futures::join!(
        clusters, volumes, stores, backups, schedules, mirrors, keyspaces, s3_stores, buckets, tables, reverts,
        snapshots
    );
}
