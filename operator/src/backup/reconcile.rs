//! The controller of VolumeBackups, and one reconcile: observe, plan, act, status.

use std::sync::Arc;

use holdfast_crds::VolumeBackup;
use kube::Api;
use kube::runtime::controller::{Config, Controller};
use kube::runtime::watcher;

use super::act::Making;
use super::observe::observe;
use super::plan::plan;
use super::snapshot::Locks;
use super::status;
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};

/// A reconcile waits up to two seconds for its job.
const CONCURRENT_RECONCILES_MAX: u16 = 32;

#[derive(Default)]
pub struct BackupReconciler {
    locks: Locks,
}

impl Reconciler for BackupReconciler {
    type Object = VolumeBackup;
    type Error = kube::Error;

    /// The cache may lack the identifier that the last reconcile has written.
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    async fn apply(&self, context: &Arc<Context>, backup: &VolumeBackup) -> Result<Outcome<VolumeBackup>, kube::Error> {
        let mut status = backup.last_status();
        let result = match observe(context, backup) {
            Ok((mover, sources)) => {
                let step = plan(backup, || cached(&context.backups));
                Making { backup, sources, mover, status: &mut status }.act(step, &self.locks).await
            }
            Err(obstacle) => Err(obstacle),
        };
        Ok(status::outcome(backup, status, result, context.now()))
    }
}

/// Reconciles a VolumeBackup when it changes.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<VolumeBackup>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    context.backups.get_or_init(|| controller.store());
    reconciler::run(BackupReconciler::default(), controller, Arc::clone(context), shutdown)
}
