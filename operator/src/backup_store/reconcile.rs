//! Reconciles one BackupStore: runs its mover, asks it whether the store answers, and has the store checked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use holdfast_crds::names::{LABEL_STORE, condition};
use holdfast_crds::{BackupStore, BackupStoreStatus};
use holdfast_encryption_keyring::{CURRENT, Keys};
use holdfast_types::reason::{Place, Reason};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::mover_client::MoverClient;
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_transport::PeerRole;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use serde_json::json;

use super::mover::{self, HOLDER_PREFIX};
use super::{access, checks, workload};
use crate::cluster::layout::{Layout, MOVER_API_PORT};
use crate::cluster::{certificates, files};
use crate::conditions::{Conditions, Obstacle};
use crate::context::{Context, Mover, cached};
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};
use crate::{apply, hosts};

const CONCURRENT_RECONCILES_MAX: u16 = 8;
/// Longer than a mover waits for one answer of the store.
const MOVER_TIMEOUT: Duration = Duration::from_secs(45);

struct StoreReconciler;

impl Reconciler for StoreReconciler {
    type Object = BackupStore;
    type Error = kube::Error;

    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.backup_errors
    }

    async fn apply(&self, context: &Arc<Context>, store: &BackupStore) -> Result<Outcome<BackupStore>, kube::Error> {
        let location = workload::location(&store.spec);
        let location = store.spec.claim.as_ref().map_or(location, |claim| format!("claim {}", claim.name));
        let mut status = BackupStoreStatus { location: Some(location), ..store.last_status() };
        let mut conditions = Conditions::default();
        let mut delay = RETRY_INTERVAL;
        let (mut check_error, mut warning) = (None, None);
        match open(context, store, &mut status).await {
            Ok((mover, reported)) => {
                warning = reported;
                context.shared().movers.insert(store.name_any(), mover.clone());
                conditions.ready(Reason::StoreOpen, "the store answers, and the key opens it");
                match check(&mover, &mut status, Timestamp::now()).await {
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
        let found = checks::Found { check_error, warning, vanished: vanished.collect() };
        if let Some(Obstacle { reason, message }) = checks::degradation(&status, found, Timestamp::now()) {
            conditions.set(condition::DEGRADED, true, reason, message);
        }
        Ok(Outcome::WriteStatus(store.complete_status(status, &conditions, Timestamp::now()), Action::requeue(delay)))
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
    reconciler::run(StoreReconciler, controller, Arc::clone(context), shutdown)
}

/// Also returns the warning of the mover.
async fn open(
    context: &Context,
    store: &BackupStore,
    status: &mut BackupStoreStatus,
) -> Result<(Mover, Option<String>), Obstacle> {
    let no_cluster = || Obstacle::new(Reason::MoverNotReady, "its StorageCluster does not exist or is not ready yet");
    let cluster = access::cluster_of(context, store).ok_or_else(no_cluster)?;
    let running = context.running(&cluster).ok_or_else(no_cluster)?;
    let layout = Layout::new(&cluster);
    let holder = format!("{HOLDER_PREFIX}{}", store.name_any());
    let inputs = inputs(context, store, &layout.namespace).await?;
    let deployment =
        workload::deployment(store, &layout, &context.settings, &inputs).map_err(Obstacle::of(Reason::InvalidStore))?;
    certify(context, store, &layout, &holder).await?;
    apply::apply(context, &deployment).await.map_err(Obstacle::of(Reason::MoverNotReady))?;
    status.mover = Some(format!("{}/{}", layout.namespace, deployment.name()));

    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &layout.namespace);
    let ours = ListParams::default().labels(&format!("{LABEL_STORE}={}", store.name_any()));
    let pods = pods.list(&ours).await.map_err(Obstacle::of(Reason::MoverNotReady))?.items;
    let address = pods.iter().find_map(|pod| hosts::address(pod, MOVER_API_PORT));
    let Some(address) = address else {
        let refusal = replica_failure(context, &layout.namespace, deployment.name()).await;
        return Err(not_running(&layout, deployment.name(), pods.first(), refusal));
    };
    let channel = running.client.process(&address, PeerRole::Mover, MOVER_TIMEOUT).await;
    let mut client =
        MoverClient::new(channel.map_err(Obstacle::of(Reason::MoverNotReady))?).max_decoding_message_size(64 << 20);
    let request = v1::OpenStoreRequest { store_id: status.store_id.clone().unwrap_or_default() };
    let v1::OpenStoreResponse { store_id, warning } =
        client.open_store(request).await.map_err(mover::obstacle)?.into_inner();
    status.store_id = Some(store_id.clone());
    Ok((Mover { client, store_id, cluster, holder }, Some(warning).filter(|warning| !warning.is_empty())))
}

/// Checks the objects that the spec names, and returns their versions.
async fn inputs(context: &Context, store: &BackupStore, namespace: &str) -> Result<String, Obstacle> {
    let invalid = |message: String| Obstacle::new(Reason::InvalidStore, message);
    let missing =
        |kind: &str, name: &str| invalid(format!("the {kind} {name} does not exist in the namespace {namespace}"));
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), namespace);
    let mut versions = String::new();
    for name in [&store.spec.key_secret].into_iter().chain(&store.spec.credentials_secret) {
        let secret = secrets.get_opt(name).await.map_err(Obstacle::of(Reason::MoverNotReady))?;
        let secret = secret.ok_or_else(|| missing("Secret", name))?;
        if versions.is_empty() {
            let entries =
                secret.data.clone().unwrap_or_default().into_iter().map(|(entry, content)| (entry, content.0));
            let key = Keys::from_entries(entries).map_err(|error| invalid(format!("the Secret {name}: {error}")))?;
            key.current().map_err(|_| invalid(format!("the Secret {name} has no entry `{CURRENT}`")))?;
        }
        versions += &format!("{} ", secret.resource_version().unwrap_or_default());
    }
    if let Some(name) = &store.spec.ca_config_map {
        let config = Api::<ConfigMap>::namespaced(context.client.clone(), namespace).get_opt(name).await;
        let config = config.map_err(Obstacle::of(Reason::MoverNotReady))?.ok_or_else(|| missing("ConfigMap", name))?;
        if !config.data.as_ref().is_some_and(|data| data.contains_key("ca.crt")) {
            return Err(invalid(format!("the ConfigMap {name} has no entry `ca.crt`")));
        }
        versions += &config.resource_version().unwrap_or_default();
    }
    Ok(versions)
}

async fn certify(context: &Context, store: &BackupStore, layout: &Layout, holder: &str) -> Result<(), Obstacle> {
    let read = async |name: String| {
        let files = files::read_secret(context, &layout.namespace, &name).await;
        files.map(Option::unwrap_or_default).map_err(Obstacle::of(Reason::MoverNotReady))
    };
    let authority = read(layout.authority()).await?;
    let stored = read(workload::name(store)).await?;
    let days = context
        .cluster(&layout.cluster_ref())
        .map_or(1, |cluster| cluster.spec.security.certificate_days.unsigned_abs());
    let issued = certificates::of_mover(&authority, &stored, holder, days, SystemTime::now());
    let issued = issued.map_err(Obstacle::of(Reason::MoverNotReady))?;
    let data: BTreeMap<String, ByteString> =
        issued.into_iter().map(|(file, text)| (file, ByteString(text.into()))).collect();
    let secret = workload::owned(store, layout, "v1", "Secret").with("data", json!(data));
    apply::apply(context, &secret).await.map_err(Obstacle::of(Reason::MoverNotReady))
}

fn not_running(layout: &Layout, deployment: &str, pod: Option<&Pod>, refusal: Option<String>) -> Obstacle {
    let status = pod.and_then(|pod| pod.status.as_ref());
    let container = status.and_then(|status| status.container_statuses.as_ref()?.first());
    let ended = container.and_then(|container| container.last_state.as_ref()?.terminated.as_ref()?.message.clone());
    let waits = container.and_then(|container| container.state.as_ref()?.waiting.as_ref()?.reason.clone());
    let unscheduled =
        status.and_then(|status| status.conditions.as_ref()?.iter().find_map(|condition| condition.message.clone()));
    let last_line = ended.and_then(|log| log.lines().last().map(str::to_owned));
    let why = last_line.or(waits).or(unscheduled).or(refusal).map(|why| format!(": {why}")).unwrap_or_default();
    Obstacle::new(
        Reason::MoverNotReady,
        format!("the pod of the Deployment {}/{deployment} does not run{why}", layout.namespace),
    )
}

/// Runs the check that is due. Returns whether none is running.
async fn check(mover: &Mover, status: &mut BackupStoreStatus, now: Timestamp) -> Result<bool, Obstacle> {
    let Some((name, job)) = checks::due(status, now) else { return Ok(true) };
    let state = mover.run(&name, async { Ok(Work::Check(job)) }).await?;
    if !state.done {
        return mover::failure(&state).map_or(Ok(false), Err);
    }
    checks::record(status, job, state, now);
    Ok(status.reading.is_none())
}

/// Why the Deployment has no pod, such as a refusal by a policy of the namespace.
async fn replica_failure(context: &Context, namespace: &str, name: &str) -> Option<String> {
    let deployment = Api::<Deployment>::namespaced(context.client.clone(), namespace).get_opt(name).await.ok()??;
    deployment
        .status?
        .conditions?
        .into_iter()
        .find(|condition| condition.type_.as_deref() == Some("ReplicaFailure"))?
        .message
}
