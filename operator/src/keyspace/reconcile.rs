//! The controller of Keyspaces, and one reconcile.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use holdfast_crds::names::{CSI_DRIVER, TOPOLOGY_NODE, condition};
use holdfast_crds::{Keyspace, KeyspaceStatus, Volume, quantity};
use holdfast_types::reason::{Place, Reason};
use holdfast_types::service::{keyspace_volume_bytes, port_of};
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::jiff::SignedDuration;
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Resource, ResourceExt as _};
use serde_json::json;
use tonic::Code;

use super::objects::{self, AUTHORITY_KEY, ENDPOINT_KEY};
use super::plan::{self, ClaimStep, SELECTED_NODE};
use crate::conditions::{Conditions, Obstacle};
use crate::context::Context;
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};
use crate::{apply, calls};

const CONCURRENT_RECONCILES_MAX: u16 = 16;
/// Short, because a client is waiting.
const REQUEUE_WHILE_CHANGING: Duration = Duration::from_millis(250);
const CHANGE_DURATION_MAX: SignedDuration = SignedDuration::from_secs(30);

struct KeyspaceReconciler {
    cluster_domain: String,
}

/// Why a reconcile has ended early.
enum Stop {
    Obstacle(Obstacle),
    Kubernetes(kube::Error),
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

    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.keyspace_errors
    }

    async fn apply(&self, context: &Arc<Context>, keyspace: &Keyspace) -> Result<Outcome<Keyspace>, kube::Error> {
        if keyspace.metadata.deletion_timestamp.is_some() {
            return Ok(Outcome::KeepStatus(Action::await_change()));
        }
        let (status, conditions) = (keyspace.last_status(), Conditions::default());
        let mut run = Run { context, keyspace, cluster_domain: &self.cluster_domain, status, conditions };
        match run.reconcile().await {
            Ok(()) => run.conditions.ready(Reason::Serving, "clients can use it"),
            Err(Stop::Obstacle(obstacle)) => run.conditions.hindered(Place::Keyspace, obstacle),
            Err(Stop::Kubernetes(error)) => {
                let (refusal, remedy) = (apply::refusal(&error).ok_or(error)?, plan::remedy(Reason::ObjectRefused));
                run.conditions.stalled(Reason::ObjectRefused, format!("{refusal}: {remedy}"));
            }
        }
        let status = keyspace.complete_status(run.status, &run.conditions, context.now());
        let delay = match condition::holding(&status.conditions, condition::RECONCILING) {
            _ if run.conditions.holds(condition::READY) => context.settings.resync(),
            Some(since) if context.now().duration_since(since.last_transition_time.0) < CHANGE_DURATION_MAX => {
                REQUEUE_WHILE_CHANGING
            }
            _ => RETRY_INTERVAL,
        };
        Ok(Outcome::WriteStatus(status, Action::requeue(delay)))
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<Keyspace>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    let cluster_domain =
        plan::cluster_domain(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).to_owned();
    reconciler::run(KeyspaceReconciler { cluster_domain }, controller, Arc::clone(context), shutdown)
}

impl Run<'_> {
    async fn reconcile(&mut self) -> Result<(), Stop> {
        let size = quantity::bytes(&self.keyspace.spec.size).map_err(Obstacle::of(Reason::InvalidSpec))?;
        let (persistent_volume, growth) = self.provide_claim(keyspace_volume_bytes(size)).await?;
        let (object, client, volume) = self.find_volume(&persistent_volume).await?;
        let address = self.provide_services(&object, &volume).await?;
        let mut served = client.keyspace(&volume).await.map_err(|error| unserved(&volume, &error))?;
        let present = served.settings.clone().unwrap_or_default();
        let settings = plan::settings(self.keyspace, &present, self.cluster_domain, address.as_deref());
        if settings != present {
            served = client.configure_keyspace(&volume, settings).await.map_err(|error| unserved(&volume, &error))?;
        }
        self.provide_secrets(&client, &volume, &served.authority).await?;
        (self.status.endpoint, self.status.address) = (Some(objects::endpoint(self.keyspace)), address);
        self.status.size = Some(quantity::exact(served.quota_bytes));
        self.status.used_percent = Some((served.used_bytes * 100 / served.quota_bytes.max(1)).min(100) as i32);
        growth?;
        plan::obstacle(&served, size).map_or(Ok(()), |obstacle| Err(obstacle.into()))
    }

    /// Returns the name of its PersistentVolume, and the outcome of a request to grow, which delays nothing else.
    async fn provide_claim(&self, volume_bytes: u64) -> Result<(String, Result<(), kube::Error>), Stop> {
        let (claims, name) = (self.api::<PersistentVolumeClaim>(), objects::name_for(&self.keyspace.name_any()));
        let claim = claims.get_opt(&name).await?;
        let version = claim.as_ref().and_then(PersistentVolumeClaim::resource_version);
        let patch = async |mut patch: serde_json::Value| {
            patch["metadata"]["resourceVersion"] = json!(version);
            match claims.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
                Err(error) if !apply::is_conflict(&error) => Err(error),
                _ => Ok(()),
            }
        };
        match plan::claim_step(self.keyspace, volume_bytes, claim.as_ref())? {
            ClaimStep::Create => {
                let mut claim = objects::claim(self.keyspace, volume_bytes).0;
                claim["metadata"]["annotations"] = json!({ SELECTED_NODE: self.some_node().await? });
                claims.create(&PostParams::default(), &serde_json::from_value(claim).expect("it is a claim")).await?;
            }
            ClaimStep::SelectNode => {
                patch(json!({ "metadata": { "annotations": { SELECTED_NODE: self.some_node().await? } } })).await?
            }
            ClaimStep::SetOwners(owners) => patch(json!({ "metadata": { "ownerReferences": owners } })).await?,
            ClaimStep::Wait => {}
            ClaimStep::Use { persistent_volume, is_small } => {
                let larger =
                    json!({ "spec": { "resources": { "requests": { "storage": quantity::exact(volume_bytes) } } } });
                return Ok((persistent_volume, if is_small { patch(larger).await } else { Ok(()) }));
            }
        }
        let namespace = self.keyspace.namespace().unwrap_or_default();
        let message =
            format!("its claim is not ready yet; if it stays, run: kubectl holdfast explain pvc {namespace}/{name}");
        Err(Obstacle::new(Reason::ClaimPending, message).into())
    }

    /// Any Kubernetes node with the CSI plugin will do. It gets a replica if it has a storage node, so keyspaces differ in it.
    async fn some_node(&self) -> Result<String, Stop> {
        let labelled = ListParams::default().labels(TOPOLOGY_NODE).limit(apply::PAGE_OBJECTS);
        let nodes = Api::<Node>::all(self.context.client.clone()).list_metadata(&labelled).await?;
        let turn = format!("{}{}", self.keyspace.uid().unwrap_or_default(), self.context.now());
        let node =
            nodes.iter().map(|node| node.name_any()).min_by_key(|name| apply::fingerprint(&format!("{turn}{name}")));
        Ok(node
            .ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "the CSI plugin runs on no Kubernetes node yet"))?)
    }

    async fn find_volume(&mut self, persistent_volume: &str) -> Result<(Arc<Volume>, Client, v1::Volume), Stop> {
        let disk = Api::<PersistentVolume>::all(self.context.client.clone()).get(persistent_volume).await?;
        let no_keyspace = || {
            let message = "the volume of its claim is no keyspace of Holdfast: delete this object and its claim, and give a \
                           StorageClass of Holdfast";
            Obstacle::new(Reason::InvalidSpec, message)
        };
        let source = disk.spec.and_then(|spec| spec.csi).filter(|source| source.driver == CSI_DRIVER);
        let name = source.ok_or_else(no_keyspace)?.volume_handle;
        let not_ready =
            |cause: &dyn std::fmt::Display| Obstacle::new(Reason::ClusterNotReady, format!("volume {name}: {cause}"));
        let object = self.context.volumes.get().and_then(|volumes| volumes.get(&ObjectRef::new(&name)));
        let object = object.ok_or_else(|| not_ready(&"its Volume object does not exist"))?;
        let running = self.context.running(&object.spec.cluster_ref).filter(|running| !running.paused);
        let client = running.ok_or_else(|| not_ready(&"its StorageCluster is not ready, or is paused"))?.client;
        let id = object.status.as_ref().and_then(|status| status.volume_id.as_deref()).unwrap_or(&name);
        let volume = calls::volume(&client, id).await.map_err(|error| not_ready(&error))?;
        let volume = volume.ok_or_else(|| {
            Obstacle::new(Reason::ClaimLost, format!("the storage cluster no longer has volume {name}"))
        })?;
        if !volume.is_keyspace() {
            return Err(no_keyspace().into());
        }
        if volume.health() == v1::VolumeHealth::Degraded {
            let message = format!("a replica is missing or behind; see: kubectl holdfast explain volume {name}");
            self.conditions.set(condition::DEGRADED, true, Reason::Degraded, message);
        }
        self.status.volume = Some(name);
        Ok((object, client, volume))
    }

    /// Returns the address of the Service of the servers.
    async fn provide_services(&self, object: &Volume, volume: &v1::Volume) -> Result<Option<String>, Stop> {
        let no_port = || Obstacle::new(Reason::ServerFailed, format!("volume {} has no port", volume.name));
        let target = objects::target(object, &volume.volume_id, port_of(&volume.labels).ok_or_else(no_port)?);
        let alias = objects::alias(self.keyspace, &target, self.cluster_domain);
        if let Some(present) = self.api::<Service>().get_opt(alias.name()).await? {
            plan::check_label(self.keyspace, &present)?;
        }
        let targets: Api<Service> = Api::namespaced(self.context.client.clone(), &object.spec.cluster_ref.namespace);
        let applied = targets.patch(target.name(), &apply::params(), &Patch::Apply(&target.0)).await?;
        self.api::<Service>().patch(alias.name(), &apply::params(), &Patch::Apply(&alias.0)).await?;
        Ok(applied.spec.and_then(|spec| spec.cluster_ip))
    }

    async fn provide_secrets(&mut self, client: &Client, volume: &v1::Volume, authority: &str) -> Result<(), Stop> {
        let (secrets, desired) = (self.api::<Secret>(), objects::secrets(self.keyspace));
        let (endpoint, owner) = (objects::endpoint(self.keyspace), objects::owner(self.keyspace));
        for (name, user) in &desired {
            let present = secrets.get_opt(name).await?;
            present.iter().try_for_each(|secret| plan::check_label(self.keyspace, secret))?;
            let is_current = present.is_some_and(|secret| {
                let has = |key, text: &str| {
                    secret.data.as_ref().and_then(|data| data.get(key)) == Some(&ByteString(text.into()))
                };
                has(AUTHORITY_KEY, authority)
                    && has(ENDPOINT_KEY, &endpoint)
                    && secret.owner_references().contains(&owner)
            });
            if !is_current {
                let credentials =
                    client.issue_credentials(volume, user).await.map_err(|error| unserved(volume, &error))?;
                secrets
                    .patch(name, &apply::params(), &Patch::Apply(objects::secret(self.keyspace, name, credentials).0))
                    .await?;
            }
        }
        let names: Vec<String> = desired.into_iter().map(|(name, _)| name).collect();
        for former in self.status.secrets.iter().filter(|former| !names.contains(former)) {
            let is_own = |secret: Secret| plan::check_label(self.keyspace, &secret).is_ok();
            if secrets.get_opt(former).await?.is_some_and(is_own) {
                apply::ignore_missing(secrets.delete(former, &DeleteParams::default()).await.map(drop))?;
            }
        }
        self.status.secrets = names;
        Ok(())
    }

    fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.context.client.clone(), &self.keyspace.namespace().unwrap_or_default())
    }
}

fn unserved(volume: &v1::Volume, error: &CallError) -> Obstacle {
    if error.code() == Code::InvalidArgument {
        return Obstacle::new(Reason::InvalidSpec, error);
    }
    let has_failed = volume.unserved.as_ref().is_some_and(|reason| reason.code == Reason::ServerFailed.code());
    let reason = if has_failed { Reason::ServerFailed } else { Reason::NoServer };
    Obstacle::new(reason, format!("{error}; see: kubectl holdfast explain volume {}", volume.name))
}

impl From<Obstacle> for Stop {
    fn from(obstacle: Obstacle) -> Stop {
        Stop::Obstacle(obstacle)
    }
}

impl From<kube::Error> for Stop {
    fn from(error: kube::Error) -> Stop {
        Stop::Kubernetes(error)
    }
}
