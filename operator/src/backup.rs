//! Reconciles BackupStores, VolumeBackups and VolumeBackupSchedules.
//!
//! The operator takes snapshots and decides. The mover of a store copies, and only it has the store's key and credentials.
//!
//! Invariants:
//! 1. No object has a finalizer, and deleting one deletes nothing in a store. Only the retention of a schedule does.
//! 2. A backup's identifier is stored in its status together with its snapshot, before the first byte is copied.
//! 3. Every call of a mover has a time limit, and these controllers share no queue with the others.

mod cron;
mod janitor;
mod making;
pub mod metrics;
pub mod mover;
mod protection;
mod restore_test;
mod retention;
mod schedule;
mod snapshot;
mod source;
mod store;
mod workload;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{Stream, StreamExt as _};
use holdfast_crds::names::{LABEL_SCHEDULE, LABEL_STORE};
use holdfast_crds::{BackupStore, VolumeBackup, VolumeBackupSchedule};
use k8s_openapi::api::apps::v1::Deployment;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Resource, ResourceExt as _};

use self::restore_test::Tests;
use crate::context::Context;
use crate::metrics::Metrics;

/// A reconcile waits up to two seconds for its job.
const BACKUPS_AT_ONCE: u16 = 32;
const OTHERS_AT_ONCE: u16 = 8;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until `stop` is ready and every running reconcile has finished.
pub async fn run(context: Arc<Context>, stop: Shared<BoxFuture<'static, ()>>) {
    let (client, all) = (context.client.clone(), watcher::Config::default);
    let stores = Controller::new(Api::<BackupStore>::all(client.clone()), all())
        .watches(Api::<Deployment>::all(client.clone()), all().labels(LABEL_STORE), |mover| {
            mover.labels().get(LABEL_STORE).map(|store| ObjectRef::new(store))
        })
        .with_config(Config::default().concurrency(OTHERS_AT_ONCE))
        .graceful_shutdown_on(stop.clone());
    let backups = Controller::new(Api::<VolumeBackup>::all(client.clone()), all())
        .with_config(Config::default().concurrency(BACKUPS_AT_ONCE))
        .graceful_shutdown_on(stop.clone());
    let schedules = Controller::new(Api::<VolumeBackupSchedule>::all(client.clone()), all())
        .watches(Api::<VolumeBackup>::all(client), all().labels(LABEL_SCHEDULE), |backup| {
            let schedule = backup.labels().get(LABEL_SCHEDULE).filter(|_| !backup.is_under_way())?;
            Some(ObjectRef::new(schedule).within(&backup.namespace()?))
        })
        .with_config(Config::default().concurrency(OTHERS_AT_ONCE).debounce(Duration::from_millis(500)))
        .graceful_shutdown_on(stop.clone());
    context.stores.get_or_init(|| stores.store());
    context.backups.get_or_init(|| backups.store());
    context.schedules.get_or_init(|| schedules.store());
    let (tests, snapshots) = (Arc::new(Tests::default()), snapshot::Locks::default());
    let reconcile_backup = |backup, context| making::reconcile(backup, context, snapshots.clone());
    let reconcile_schedule = |schedule, context| schedule::reconcile(schedule, context, Arc::clone(&tests));
    futures::join!(
        drive(stores.run(store::reconcile, on_error, Arc::clone(&context))),
        drive(backups.run(reconcile_backup, on_error, Arc::clone(&context))),
        drive(schedules.run(reconcile_schedule, on_error, Arc::clone(&context))),
        async {
            tokio::select! { () = stop => {}, never = janitor::run(&context, &tests) => match never {} }
        },
    );
}

async fn drive<T, E: 'static>(
    results: impl Stream<Item = Result<T, kube::runtime::controller::Error<E, watcher::Error>>>,
) {
    let log = |result| async move {
        if let Err(kube::runtime::controller::Error::QueueError(error)) = result {
            tracing::warn!(%error, "a watch failed and is restarted");
        }
    };
    results.for_each(log).await;
}

fn on_error<K: Resource<DynamicType = ()>>(object: Arc<K>, error: &kube::Error, context: Arc<Context>) -> Action {
    Metrics::count(&context.metrics.backup_errors);
    tracing::warn!(%error, name = object.name_any(), "failed to reconcile the {}, retrying", K::kind(&()));
    Action::requeue(RETRY_INTERVAL)
}
