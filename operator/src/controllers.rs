//! The controllers of StorageClusters and Volumes, and what triggers them.
//!
//! A StorageCluster is reconciled when the object or a workload that it owns changes. A Volume is reconciled when the
//! object changes or Kubernetes attaches or detaches the volume. Both are also reconciled when a storage node reports
//! a change, and after the time that their last reconcile requested. Reconciles of one object never overlap; those of
//! different objects run concurrently, up to a bound.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_crds::names::CSI_DRIVER;
use holdfast_crds::{StorageCluster, Volume};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::Api;
use kube::runtime::controller::{self, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use tokio::sync::watch;

use crate::backup;
use crate::cluster::context::ClusterContext;
use crate::cluster::reconcile as cluster;
use crate::cluster::subscription::TriggerReceivers;
use crate::context::Context;
use crate::volume::reconcile as volume;

const CLUSTERS_AT_ONCE: u16 = 4;
/// Creating a volume waits for its replicas and occupies one of these places meanwhile.
const VOLUMES_AT_ONCE: u16 = 32;
const MANAGED: &str = "app.kubernetes.io/managed-by=holdfast-operator";

/// Runs until `stop` is set and every running reconcile has finished.
pub async fn run(context: Arc<Context>, receivers: TriggerReceivers, stop: watch::Receiver<bool>) {
    let client = context.client.clone();
    let attachments = watcher::Config::default();
    let TriggerReceivers { clusters: mut cluster_triggers, volumes: mut hints } = receivers;
    let volumes = Controller::new(Api::<Volume>::all(client.clone()), watcher::Config::default());
    let objects = volumes.store();
    context.volumes.get_or_init(|| volumes.store());
    let hinted = stream::poll_fn(move |task| hints.poll_recv(task))
        .flat_map(move |hint| stream::iter(hint.volumes(&objects.state())));
    let volumes = volumes
        .reconcile_on(hinted)
        .with_config(Config::default().concurrency(VOLUMES_AT_ONCE))
        .watches(Api::<VolumeAttachment>::all(client.clone()), attachments, |attachment| attached(&attachment))
        .graceful_shutdown_on(stopped(stop.clone()));
    let clusters = Controller::new(Api::<StorageCluster>::all(client.clone()), watcher::Config::default());
    context.clusters.get_or_init(|| clusters.store());
    let backups = backup::run(Arc::clone(&context), stopped(stop.clone()).boxed().shared());
    let ours = || watcher::Config::default().labels(MANAGED);
    let cluster_context = Arc::new(ClusterContext {
        context: Arc::clone(&context),
        clusters: clusters.store(),
        volumes: volumes.store(),
    });
    let clusters = clusters
        .with_config(Config::default().concurrency(CLUSTERS_AT_ONCE))
        .reconcile_on(stream::poll_fn(move |task| cluster_triggers.poll_recv(task)))
        .owns(Api::<StatefulSet>::all(client.clone()), ours())
        .owns(Api::<DaemonSet>::all(client.clone()), ours())
        .owns(Api::<Deployment>::all(client), ours())
        .graceful_shutdown_on(stopped(stop));
    let clusters = clusters.run(cluster::reconcile, cluster::on_error, cluster_context).for_each(|result| async move {
        if let Err(error) = result {
            log(&error);
        }
    });
    let volumes = volumes.run(volume::reconcile, volume::on_error, context).for_each(|result| async move {
        if let Err(error) = result {
            log(&error);
        }
    });
    futures::join!(clusters, volumes, backups);
}

fn log<E: std::error::Error, Q: std::error::Error>(error: &controller::Error<E, Q>) {
    match error {
        // The first was logged by `on_error`; in the second case the object was deleted.
        controller::Error::ReconcilerFailed(..) | controller::Error::ObjectNotFound(_) => {}
        other => tracing::warn!(error = %other, "a watch failed and is restarted"),
    }
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which happens only when the process ends.
    let _ = stop.wait_for(|stop| *stop).await.map(|_| ());
}

/// The Volume of an attachment: the CSI driver names PersistentVolumes after their Volume.
fn attached(attachment: &VolumeAttachment) -> Option<ObjectRef<Volume>> {
    let spec = &attachment.spec;
    if spec.attacher != CSI_DRIVER {
        return None;
    }
    spec.source.persistent_volume_name.as_deref().map(ObjectRef::new)
}
