//! The controller of VolumeMirrors, and one reconcile.

use std::sync::Arc;
use std::time::Duration;

use holdfast_backup_mirror::{Dissolved, Report};
use holdfast_backup_site::ClusterSite;
use holdfast_crds::names::{CREATED_BY_MIRROR, LABEL_DRILL_OF, MIRROR_FINALIZER, condition};
use holdfast_crds::{MirrorStanding, VolumeMirror, VolumeMirrorStatus, quantity};
use holdfast_reasons::{Obstacle, Place, Reason};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::core::Selector;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Resource as _, ResourceExt as _};
use tokio::time::Instant;

use super::claims::Claims;
use super::platform::Kubernetes;
use super::{drill, plan};
use crate::backup::source::{Sources, not_ready};
use crate::backup_store::access;
use crate::cluster::observe;
use crate::conditions::Conditions;
use crate::context::{Context, MirrorMemory, cached, wait_until_filled};
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};

/// A reconcile waits up to two seconds for its jobs.
const CONCURRENT_RECONCILES_MAX: u16 = 32;
/// While a job runs, or a person waits for a change of the role.
const REQUEUE_WHILE_CHANGING: Duration = Duration::from_secs(1);

type Site<'a> = ClusterSite<Kubernetes<'a>>;

pub struct MirrorReconciler;

impl Reconciler for MirrorReconciler {
    type Object = VolumeMirror;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(MIRROR_FINALIZER);
    /// An outdated role must not undo what the last reconcile has done.
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    async fn apply(&self, context: &Arc<Context>, mirror: &VolumeMirror) -> Result<Outcome<VolumeMirror>, kube::Error> {
        let (mut status, mut drill_obstacle) = (mirror.last_status(), None);
        let advanced = async {
            let interval = plan::interval(mirror)?;
            let mut site = site(context, mirror, plan::selector(mirror)?).await?;
            drill_obstacle = tend_drill(&site, &mut status).await.err();
            let unready = status.drill.iter().filter(|drill| !drill.ready).flat_map(|drill| &drill.claims);
            site.platform.needed_snapshots = unready.map(|claim| claim.snapshot.clone()).collect();
            let failing = memory(context, mirror).failing;
            let intent = plan::intent(mirror, interval, failing.map(|(reason, since)| (reason, since.elapsed())));
            let advanced = holdfast_backup_mirror::advance(&site, intent).await;
            let reason = advanced.1.as_ref().err().map(|failure| failure.reason);
            let failing = failing.filter(|(former, _)| Some(*former) == reason).or(reason.zip(Some(Instant::now())));
            let memory = MirrorMemory { record_number: site.record_number(), failing };
            context.shared().mirrors.insert(mirror.uid().unwrap_or_default(), memory);
            let (sent_bytes, _) = site.moved_bytes();
            if sent_bytes > 0 && advanced.1.is_ok() {
                status.point_size = Some(quantity::exact(sent_bytes));
            }
            Ok(advanced)
        };
        let (report, result) = advanced.await.unwrap_or_else(|obstacle: Obstacle| (Report::default(), Err(obstacle)));
        if let Some(fallback) = &report.fallback {
            context.warn(&mirror.object_ref(&()), Reason::NoPoint, "TakeOver", fallback).await;
        }
        plan::learn(&mut status, &report);
        status.resynced_after = plan::resynced_after(mirror, &status, result.is_ok());
        let (now, delay) = (context.now(), delay(mirror, &status, &report, &result, context));
        let mut conditions = plan::judge(mirror, &status, (&report, result), now);
        if let Some(obstacle) = drill_obstacle.filter(|_| !conditions.holds(condition::DEGRADED)) {
            conditions.set(condition::DEGRADED, true, Reason::DrillFailed, obstacle.message);
        }
        Ok(Outcome::WriteStatus(mirror.complete_status(status, &conditions, now), Action::requeue(delay)))
    }

    async fn clean_up(
        &self,
        context: &Arc<Context>,
        mirror: &VolumeMirror,
    ) -> Result<Outcome<VolumeMirror>, kube::Error> {
        let dissolved = async {
            if context.has_no_cluster().await {
                return Ok(());
            }
            let selector = plan::selector(mirror).unwrap_or_default();
            let site = site(context, mirror, selector).await?;
            drill::end_others(&site.platform.claims, None).await.map_err(not_ready)?;
            let Dissolved { incomplete, mut warnings } = holdfast_backup_mirror::dissolve(&site).await?;
            for claim in incomplete {
                warnings.push(format!("the claim {claim} never got all its data, so no pod can use it; delete it"));
            }
            for message in warnings {
                context.warn(&mirror.object_ref(&()), Reason::NoPoint, "Delete", &message).await;
            }
            Ok(())
        };
        let Err(Obstacle { reason, message }) = dissolved.await else {
            context.shared().mirrors.remove(&mirror.uid().unwrap_or_default());
            return Ok(Outcome::Release);
        };
        let mut conditions = Conditions::default();
        conditions.hindered(Place::Mirror, Obstacle::new(reason, format!("its volumes are being released: {message}")));
        let status = mirror.complete_status(mirror.last_status(), &conditions, context.now());
        Ok(Outcome::WriteStatus(status, Action::requeue(RETRY_INTERVAL)))
    }
}

/// Reconciles a VolumeMirror when it or a claim that it has created changes, and every few seconds, because the store reports no changes.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<VolumeMirror>::all(context.client.clone()), watcher::Config::default())
        .watches(Api::<PersistentVolumeClaim>::all(context.client.clone()), watcher::Config::default(), |claim| {
            let mirror = claim.labels().get(LABEL_DRILL_OF).or(claim.annotations().get(CREATED_BY_MIRROR))?;
            Some(ObjectRef::new(mirror).within(&claim.namespace()?))
        })
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    context.mirrors.get_or_init(|| controller.store());
    reconciler::run(MirrorReconciler, controller, Arc::clone(context), shutdown)
}

fn memory(context: &Context, mirror: &VolumeMirror) -> MirrorMemory {
    context.shared().mirrors.get(&mirror.uid().unwrap_or_default()).copied().unwrap_or_default()
}

async fn site<'a>(context: &'a Context, mirror: &'a VolumeMirror, selector: Selector) -> Result<Site<'a>, Obstacle> {
    // With an empty cache, a member that is no longer selected would not be found.
    if let Some((volumes, stores)) = context.volumes.get().zip(context.stores.get()) {
        wait_until_filled(volumes).await;
        wait_until_filled(stores).await;
    }
    let cluster = match context.store(&mirror.spec.store) {
        Some(store) => access::cluster_of(context, &store),
        None => observe::chosen(context, &cached(&context.clusters)),
    };
    let found = cluster.and_then(|cluster| {
        let id = context.cluster(&cluster)?.status.as_ref()?.cluster_id.clone()?;
        Some((context.running(&cluster).filter(|running| !running.paused)?.client, cluster, id))
    });
    let (client, cluster, cluster_id) =
        found.ok_or_else(|| not_ready("the StorageCluster is not ready, or is paused"))?;
    let namespace = mirror.metadata.namespace.as_deref().unwrap_or_default();
    let claims = Claims { sources: Sources { context, namespace, cluster, client: client.clone() }, mirror, selector };
    let number = memory(context, mirror).record_number;
    let (platform, name) =
        (Kubernetes { claims, needed_snapshots: Vec::new() }, format!("{namespace}/{}", mirror.name_any()));
    Ok(ClusterSite::new(platform, client, cluster_id, name, number))
}

async fn tend_drill(site: &Site<'_>, status: &mut VolumeMirrorStatus) -> Result<(), Obstacle> {
    let claims = &site.platform.claims;
    let requested = claims.mirror.spec.drill.as_deref();
    if status.drill.as_ref().map(|drill| drill.name.as_str()) != requested {
        drill::end_others(claims, requested).await.map_err(Obstacle::of(Reason::DrillFailed))?;
        status.drill = None;
        if let Some(name) = requested {
            let held = holdfast_backup_mirror::held_snapshots(site).await.map_err(Obstacle::of(Reason::DrillFailed))?;
            status.drill = Some(drill::begin(name, held));
        }
    } else if let Some(drill) = status.drill.as_mut().filter(|drill| !drill.ready) {
        drill.ready = drill::create(claims, drill).await?;
    }
    Ok(())
}

fn delay(
    mirror: &VolumeMirror,
    status: &VolumeMirrorStatus,
    report: &Report,
    result: &Result<(), Obstacle>,
    context: &Context,
) -> Duration {
    use Reason::{ClaimPending, Copying, MembersInUse, WaitingForRelease};
    let is_changing =
        |failure: &Obstacle| matches!(failure.reason, Copying | ClaimPending | MembersInUse | WaitingForRelease);
    if result.as_ref().is_err_and(is_changing) || status.drill.as_ref().is_some_and(|drill| !drill.ready) {
        return REQUEUE_WHILE_CHANGING;
    }
    let committed = report.point.filter(|_| result.is_ok() && status.role == Some(MirrorStanding::Primary));
    let age = committed.map(|point| Duration::from_millis(point.age_ms(context.now().as_millisecond().unsigned_abs())));
    let until_due = plan::interval(mirror).ok().zip(age).map(|(interval, age)| interval.saturating_sub(age));
    until_due.unwrap_or(RETRY_INTERVAL).min(RETRY_INTERVAL)
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use futures::FutureExt as _;
    use holdfast_testkit_kubernetes::api_server::ApiServer;
    use kube::runtime::reflector::{self, Store};
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::subscription;
    use crate::kind::Kind;

    /// Returns a function that fills the cache, after it has waited for that as its controller does.
    #[expect(clippy::disallowed_methods, reason = "controllers call it")]
    fn unfilled<K: Kind>(place: &OnceLock<Store<K>>) -> impl FnOnce() + use<K> {
        let (cache, mut writer) = reflector::store();
        place.get_or_init(|| cache.clone());
        move || {
            assert!(cache.wait_until_ready().now_or_never().is_none());
            writer.apply_watcher_event(&watcher::Event::InitDone);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reconcile_that_begins_before_the_caches_are_filled_waits_for_them_and_then_ends() {
        for is_deleted in [false, true] {
            let server = ApiServer::default();
            let metadata = json!({ "namespace": "shop", "name": "db", "uid": "1", "finalizers": [MIRROR_FINALIZER] });
            server.put("volumemirrors", json!({ "metadata": metadata, "spec": { "store": "s3", "role": "Primary" } }));
            if is_deleted {
                server.delete("volumemirrors", "shop/db");
            }
            let mirror: VolumeMirror = serde_json::from_value(server.get("volumemirrors", "shop/db").unwrap()).unwrap();
            let context = Arc::new(Context::new(server.client(), settings(), subscription::channel().0));
            let fill_volumes = unfilled(&context.volumes);
            let fill_stores = unfilled(&context.stores);
            let fill_clusters = unfilled(&context.clusters);
            let mut task =
                tokio::spawn(async move { reconciler::reconcile(&MirrorReconciler, &context, &mirror).await });
            let mut end = async || tokio::time::timeout(RETRY_INTERVAL, &mut task).await;
            end().await.expect_err("it waits for the caches");
            fill_volumes();
            fill_stores();
            fill_clusters();
            end().await.expect("it continues").unwrap().unwrap();
        }
    }
}
