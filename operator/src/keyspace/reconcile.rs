//! The controller of Keyspaces, and one reconcile.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_crds::names::{KEYSPACE_FINALIZER, condition};
use holdfast_crds::{DataPolicy, Keyspace, KeyspaceStatus, quantity};
use holdfast_reasons::{Meaning, Reason};
use holdfast_service_names::keyspace_volume_bytes;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret, Service};
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::api::{Api, DeleteParams, Patch};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::watcher;
use kube::{Resource, ResourceExt as _};

use super::objects::{self, AUTHORITY_KEY, ENDPOINT_KEY};
use super::plan;
use crate::apply;
use crate::conditions::{Conditions, Obstacle};
use crate::context::Context;
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};
use crate::service::owner::{
    CONCURRENT_RECONCILES_MAX, Owner as _, REQUEUE_WHILE_CHANGING, Stop, cluster_domain, reference_to,
};
use crate::service::volume::ServiceVolume;

struct KeyspaceReconciler {
    cluster_domain: String,
}

/// One reconcile.
struct Run<'a> {
    context: &'a Context,
    keyspace: &'a Keyspace,
    cluster_domain: &'a str,
    status: KeyspaceStatus,
    conditions: Conditions,
}

impl Reconciler for KeyspaceReconciler {
    type Object = Keyspace;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(KEYSPACE_FINALIZER);
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.keyspace_errors
    }

    async fn apply(&self, context: &Arc<Context>, keyspace: &Keyspace) -> Result<Outcome<Keyspace>, kube::Error> {
        let (status, conditions) = (keyspace.last_status(), Conditions::default());
        let mut run = Run { context, keyspace, cluster_domain: &self.cluster_domain, status, conditions };
        let result = run.reconcile().await;
        keyspace.conclude(context, result, run.status, run.conditions)
    }

    async fn clean_up(&self, context: &Arc<Context>, keyspace: &Keyspace) -> Result<Outcome<Keyspace>, kube::Error> {
        let namespace = keyspace.namespace().unwrap_or_default();
        let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &namespace);
        let name = objects::name_for(&keyspace.name_any());
        let Some(claim) = claims.get_opt(&name).await? else { return Ok(Outcome::Release) };
        if apply::has_finalizer(&claim, KEYSPACE_FINALIZER) {
            apply::finalize(&claims, &claim, KEYSPACE_FINALIZER, false).await?;
            return Ok(Outcome::KeepStatus(Action::requeue(REQUEUE_WHILE_CHANGING)));
        }
        // A keyspace that never had a volume has not taken over a claim that it may have found.
        let is_own = keyspace.last_status().volume.is_some() && keyspace.check_label(&claim).is_ok();
        if is_own && keyspace.spec.deletion_policy == DataPolicy::Delete {
            apply::ignore_missing(claims.delete(&name, &DeleteParams::default()).await.map(drop))?;
        }
        Ok(Outcome::Release)
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<Keyspace>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    reconciler::run(KeyspaceReconciler { cluster_domain: cluster_domain() }, controller, Arc::clone(context), shutdown)
}

impl Run<'_> {
    async fn reconcile(&mut self) -> Result<(), Stop> {
        let size = quantity::bytes(&self.keyspace.spec.size).map_err(Obstacle::of(Reason::InvalidSpec))?;
        let claim = objects::claim(self.keyspace, keyspace_volume_bytes(size)).provide(self.context).await?;
        let found =
            ServiceVolume::of_disk(self.context, &claim.persistent_volume, holdfast_crds::Service::Keyspace).await?;
        found.record_for(self.context, self.keyspace).await?;
        found.note_health(&mut self.conditions);
        if claim.is_deleted {
            let Meaning { text, action, .. } = Reason::ClaimTerminating.meanings()[0];
            self.conditions.set(condition::DEGRADED, true, Reason::ClaimTerminating, format!("{text}: {action}"));
        }
        self.status.volume = Some(found.object.name_any());
        let (ServiceVolume { client, volume, .. }, address) = (&found, self.provide_services(&found).await?);
        let mut served = client.keyspace(volume).await.map_err(|error| found.unserved(&error))?;
        let present = served.settings.clone().unwrap_or_default();
        let settings = plan::settings(self.keyspace, &present, self.cluster_domain, address.as_deref());
        if settings != present {
            served = client.configure_keyspace(volume, settings).await.map_err(|error| found.unserved(&error))?;
        }
        self.provide_secrets(&found, &served.authority).await?;
        (self.status.endpoint, self.status.address) = (Some(objects::endpoint(self.keyspace)), address);
        self.status.size = Some(quantity::exact(served.quota_bytes));
        self.status.used_percent = Some(served.used_percent().into());
        claim.growth?;
        plan::obstacle(&served, size).map_or(Ok(()), |obstacle| Err(obstacle.into()))
    }

    /// Returns the address of the Service of the servers.
    async fn provide_services(&self, found: &ServiceVolume) -> Result<Option<String>, Stop> {
        let (object, target) = (&found.object, objects::target(&found.object, &found.volume.volume_id, found.port()?));
        let alias = objects::alias(self.keyspace, &target, self.cluster_domain);
        if let Some(present) = self.api::<Service>().get_opt(alias.name()).await? {
            self.keyspace.check_label(&present)?;
        }
        let targets: Api<Service> = Api::namespaced(self.context.client.clone(), &object.spec.cluster_ref.namespace);
        let applied = targets.patch(target.name(), &apply::params(), &Patch::Apply(&target.0)).await?;
        self.api::<Service>().patch(alias.name(), &apply::params(), &Patch::Apply(&alias.0)).await?;
        Ok(applied.spec.and_then(|spec| spec.cluster_ip))
    }

    async fn provide_secrets(&mut self, found: &ServiceVolume, authority: &str) -> Result<(), Stop> {
        let (secrets, desired) = (self.api::<Secret>(), objects::secrets(self.keyspace));
        let (endpoint, owner) = (objects::endpoint(self.keyspace), reference_to(self.keyspace));
        for (name, user) in &desired {
            let present = secrets.get_opt(name).await?;
            present.iter().try_for_each(|secret| self.keyspace.check_label(secret))?;
            let is_current = present.is_some_and(|secret| {
                let has = |key, text: &str| {
                    secret.data.as_ref().and_then(|data| data.get(key)) == Some(&ByteString(text.into()))
                };
                has(AUTHORITY_KEY, authority)
                    && has(ENDPOINT_KEY, &endpoint)
                    && secret.owner_references().contains(&owner)
            });
            if !is_current {
                let credentials = found
                    .client
                    .issue_credentials(&found.volume, user)
                    .await
                    .map_err(|error| found.unserved(&error))?;
                secrets
                    .patch(name, &apply::params(), &Patch::Apply(objects::secret(self.keyspace, name, credentials).0))
                    .await?;
            }
        }
        let names = desired.into_iter().map(|(name, _)| name).collect();
        Ok(self.keyspace.replace_secrets(&secrets, &mut self.status.secrets, names).await?)
    }

    fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.context.client.clone(), &self.keyspace.namespace().unwrap_or_default())
    }
}
