//! Reconciles one BackupStore: runs its mover, asks it whether the store answers, and has the store checked.

use std::sync::Arc;

use holdfast_crds::names::{LABEL_STORE, STORE_ID, condition};
use holdfast_crds::{BackupStore, BackupStoreStatus};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::mover_client::MoverClient;
use holdfast_wire_api::v1::run_job_request::Work;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use super::deploy::{Deployments, Movers};
use super::{access, mover, plan, workload};
use crate::conditions::Conditions;
use crate::context::{Context, Mover, cached};
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};
use crate::recorded;

const CONCURRENT_RECONCILES_MAX: u16 = 8;

pub struct StoreReconciler<M>(pub M);

impl<M: Movers> Reconciler for StoreReconciler<M> {
    type Object = BackupStore;
    type Error = kube::Error;

    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    async fn apply(&self, context: &Arc<Context>, store: &BackupStore) -> Result<Outcome<BackupStore>, kube::Error> {
        let location = workload::location(&store.spec);
        let location = store.spec.claim.as_ref().map_or(location, |claim| format!("claim {}", claim.name));
        let mut status = BackupStoreStatus { location: Some(location), ..store.last_status() };
        let mut conditions = Conditions::default();
        let mut delay = RETRY_INTERVAL;
        let (mut check_error, mut warning) = (None, None);
        match open(&self.0, context, store, &mut status).await {
            Ok((mover, reported)) => {
                warning = reported;
                context.shared().movers.insert(store.name_any(), mover.clone());
                conditions.ready(Reason::StoreOpen, "the store answers, and the key opens it");
                match check(&mover, &mut status, context.now()).await {
                    Ok(true) => delay = context.settings.resync(),
                    Ok(false) => {}
                    Err(obstacle) => check_error = Some(obstacle.message),
                }
            }
            Err(obstacle) => {
                context.shared().movers.remove(&store.name_any());
                conditions.hindered(Place::Store, obstacle);
            }
        }
        let backups = cached(&context.backups);
        let vanished = backups.iter().filter(|backup| backup.spec.store == store.name_any() && backup.has_vanished());
        let vanished = vanished.filter(|_| store.spec.object_lock.is_some());
        let vanished =
            vanished.map(|backup| format!("{}/{}", backup.namespace().unwrap_or_default(), backup.name_any()));
        let found = plan::Found { check_error, warning, vanished: vanished.collect() };
        if let Some(Obstacle { reason, message }) = plan::degradation(&status, found, context.now()) {
            conditions.set(condition::DEGRADED, true, reason, message);
        }
        Ok(Outcome::WriteStatus(store.complete_status(status, &conditions, context.now()), Action::requeue(delay)))
    }
}

/// Reconciles a BackupStore when it or the Deployment of its mover changes.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let movers = watcher::Config::default().labels(LABEL_STORE);
    let controller = Controller::new(Api::<BackupStore>::all(context.client.clone()), watcher::Config::default())
        .watches(Api::<Deployment>::all(context.client.clone()), movers, |mover| {
            mover.labels().get(LABEL_STORE).map(|store| ObjectRef::new(store))
        })
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    context.stores.get_or_init(|| controller.store());
    reconciler::run(StoreReconciler(Deployments), controller, Arc::clone(context), shutdown)
}

/// Also returns the warning of the mover.
async fn open(
    movers: &impl Movers,
    context: &Context,
    store: &BackupStore,
    status: &mut BackupStoreStatus,
) -> Result<(Mover, Option<String>), Obstacle> {
    let no_cluster = || Obstacle::new(Reason::MoverNotReady, "its StorageCluster does not exist or is not ready yet");
    let cluster = access::cluster_of(context, store).ok_or_else(no_cluster)?;
    let running = context.running(&cluster).ok_or_else(no_cluster)?;
    let channel = movers.connect(context, store, (&cluster, &running.client), status).await?;
    let mut client = MoverClient::new(channel).max_decoding_message_size(64 << 20);
    let known_id = status.store_id.as_deref().or(recorded::recover(store, STORE_ID));
    let store_id = known_id.unwrap_or_default().to_owned();
    let mover = Mover { client: client.clone(), store_id: store_id.clone(), cluster, holder: mover::holder(store) };
    context.shared().running_movers.insert(store.name_any(), mover.clone());
    let request = v1::OpenStoreRequest { store_id };
    let v1::OpenStoreResponse { store_id, warning } =
        client.open_store(request).await.map_err(mover::obstacle)?.into_inner();
    status.store_id = Some(store_id.clone());
    if recorded::get(store, STORE_ID) != Some(&store_id) {
        recorded::set(&context.client, store, STORE_ID, &store_id)
            .await
            .map_err(Obstacle::of(Reason::MoverNotReady))?;
    }
    Ok((Mover { store_id, ..mover }, Some(warning).filter(|warning| !warning.is_empty())))
}

/// Runs the check that is due. Returns whether none is running.
async fn check(mover: &Mover, status: &mut BackupStoreStatus, now: Timestamp) -> Result<bool, Obstacle> {
    let Some((name, job)) = plan::due(status, now) else { return Ok(true) };
    let state = mover.run(&name, async { Ok(Work::Check(job)) }).await?;
    if !state.done {
        return mover::failure(&state).map_or(Ok(false), Err);
    }
    plan::record(status, job, state, now);
    Ok(status.reading.is_none())
}
