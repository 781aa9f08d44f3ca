//! What all controllers share: the API client, cached observations, and clients of the running storage clusters.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_crds::names::condition;
use holdfast_crds::{
    BackupStore, BucketClaim, ClusterRef, KeyProvider, StorageCluster, Volume, VolumeBackup, VolumeBackupSchedule,
    VolumeMirror,
};
use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::Client as ClusterClient;
use holdfast_wire_api::v1::mover_client::MoverClient;
use holdfast_wire_transport::pki::Identity;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::runtime::reflector::{Lookup, ObjectRef, Store};
use kube::{Api, Resource};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::cluster::subscription::{Subscription, Triggers};
use crate::metrics::Metrics;
use crate::service::owner::cluster_domain;
use crate::settings::Settings;

/// Field manager of everything that it applies.
pub const FIELD_MANAGER: &str = "holdfast-operator";
const CACHE_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Context {
    /// Start of this process. Outages are counted from here at the earliest, because the process did not observe
    /// earlier ones.
    pub started: Timestamp,
    /// The time for backups and their schedules, which a simulation sets.
    pub clock: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// For the names of the points of mirrors, which a simulation sets too.
    pub random: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The domain of Services.
    pub cluster_domain: String,
    pub client: kube::Client,
    pub settings: Settings,
    pub metrics: Metrics,
    /// Every Volume as last reported by the API server. Set once this process leads.
    pub volumes: OnceLock<Store<Volume>>,
    /// Like `volumes`.
    pub clusters: OnceLock<Store<StorageCluster>>,
    pub stores: OnceLock<Store<BackupStore>>,
    pub backups: OnceLock<Store<VolumeBackup>>,
    pub schedules: OnceLock<Store<VolumeBackupSchedule>>,
    pub mirrors: OnceLock<Store<VolumeMirror>>,
    pub bucket_claims: OnceLock<Store<BucketClaim>>,
    /// Receives the hints of storage nodes, which trigger reconciles.
    pub triggers: Triggers,
    recorder: Recorder,
    shared: Mutex<Shared>,
}

/// Caches only: all of it can be observed again, so nothing has to survive a restart.
#[derive(Default)]
pub struct Shared {
    /// Storage clusters that have been bootstrapped and whose certificates are complete.
    pub running: BTreeMap<ClusterRef, Running>,
    /// Fingerprint and time of the last apply, by kind, namespace and name of the object.
    pub applied: HashMap<String, (u64, Instant)>,
    /// The operator's own client certificates.
    pub admins: BTreeMap<ClusterRef, Identity>,
    /// The certificates of the authorities that it trusts, PEM.
    pub authorities: BTreeMap<ClusterRef, String>,
    /// Version of each storage node, by pod, with the identifier of the pod's life that reported it.
    pub versions: BTreeMap<(ClusterRef, String), (String, String)>,
    /// The last list of pods, by namespace.
    pub claim_users: BTreeMap<String, ClaimUsers>,
    /// The last answer about the key that wraps now.
    pub wrapping_keys: BTreeMap<(ClusterRef, KeyProvider), (Instant, Result<String, String>)>,
    /// The Kubernetes node and the address of the CSI plugin that last reached the KMS.
    pub kms_hosts: BTreeMap<ClusterRef, (String, String)>,
    /// The movers of the BackupStores that are ready, by the name of the store.
    pub movers: BTreeMap<String, Mover>,
    /// The movers that run, also while their stores are away. They can still copy between a volume and its snapshots.
    pub running_movers: BTreeMap<String, Mover>,
    /// By the UID of the VolumeMirror.
    pub mirrors: BTreeMap<String, MirrorMemory>,
    /// The ports that were given to new keyspaces, by the name of their Volume.
    pub ports: BTreeMap<ClusterRef, BTreeMap<String, u16>>,
}

/// Access to a BackupStore.
#[derive(Clone)]
pub struct Mover {
    pub client: MoverClient<Channel>,
    pub store_id: String,
    pub cluster: ClusterRef,
    /// Its name as the holder of volumes that it restores.
    pub holder: String,
}

#[derive(Clone, Copy, Default)]
pub struct MirrorMemory {
    /// Of the last record that was read.
    pub record_number: u64,
    /// Why the last reconciles have failed, and since when.
    pub failing: Option<(Reason, Instant)>,
}

pub struct ClaimUsers {
    pub read_at: Instant,
    /// Sorted names, by claim.
    pub pods: BTreeMap<String, Vec<String>>,
}

/// Access to a storage cluster that has been bootstrapped.
#[derive(Clone)]
pub struct Running {
    pub client: ClusterClient,
    /// Hash of the parameters of `client`; a new client is created when it changes.
    pub fingerprint: u64,
    /// Storage nodes by the Kubernetes node they run on.
    pub nodes_by_kube_node: BTreeMap<String, String>,
    pub default_replicas: i32,
    /// `spec.paused` is set: the operator changes none of its Volumes.
    pub paused: bool,
    /// The subscription to changes; starts after the cluster has answered for the first time.
    pub subscription: Option<Arc<Subscription>>,
}

impl Context {
    pub fn new(client: kube::Client, settings: Settings, triggers: Triggers) -> Context {
        let reporter = Reporter { controller: "holdfast-operator".into(), instance: Some(settings.pod_name.clone()) };
        let recorder = Recorder::new(client.clone(), reporter);
        let started = Timestamp::now();
        Context {
            started,
            clock: Box::new(Timestamp::now),
            random: Box::new(|| u64::from_le_bytes(holdfast_encryption_cipher::seal::random())),
            cluster_domain: cluster_domain(),
            client,
            settings,
            metrics: Metrics::default(),
            volumes: OnceLock::new(),
            clusters: OnceLock::new(),
            stores: OnceLock::new(),
            backups: OnceLock::new(),
            schedules: OnceLock::new(),
            mirrors: OnceLock::new(),
            bucket_claims: OnceLock::new(),
            triggers,
            recorder,
            shared: Mutex::default(),
        }
    }

    /// Lock this only for short accesses, never across an await.
    pub fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    pub fn now(&self) -> Timestamp {
        (self.clock)()
    }

    pub fn running(&self, cluster: &ClusterRef) -> Option<Running> {
        self.shared().running.get(cluster).cloned()
    }

    pub fn cluster(&self, cluster: &ClusterRef) -> Option<Arc<StorageCluster>> {
        self.clusters.get()?.get(&ObjectRef::new(&cluster.name).within(&cluster.namespace))
    }

    /// Reads an object from the API server.
    pub async fn get<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        if !is_object_name(name) {
            return Ok(None);
        }
        Api::namespaced(self.client.clone(), namespace).get_opt(name).await
    }

    /// Then no volume is left that a finalizer could wait for.
    pub async fn has_no_cluster(&self) -> bool {
        let Some(clusters) = self.clusters.get() else { return false };
        wait_until_filled(clusters).await;
        clusters.is_empty()
    }

    pub fn store(&self, name: &str) -> Option<Arc<BackupStore>> {
        self.stores.get()?.get(&ObjectRef::new(name))
    }

    /// Records an event for each changed condition that deserves one, with the condition's message.
    pub async fn record_changes(&self, about: &ObjectReference, changed: &[&Condition]) {
        for condition in changed {
            if let Some(kind) = event_type(condition) {
                self.record(about, kind, &condition.reason, &condition.type_, &condition.message).await;
            }
        }
    }

    /// Records a warning that no condition expresses. `action`: what was done to the object.
    pub async fn warn(&self, about: &ObjectReference, reason: Reason, action: &str, message: &str) {
        self.record(about, EventType::Warning, reason.code(), action, message).await;
    }

    async fn record(&self, about: &ObjectReference, type_: EventType, reason: &str, action: &str, message: &str) {
        let reason = reason.to_owned();
        let action = action.to_owned();
        let event = Event { type_, reason, note: Some(message.chars().take(1000).collect()), action, secondary: None };
        if let Err(error) = self.recorder.publish(&event, about).await {
            tracing::warn!(%error, reason = event.reason, "failed to record an event");
        }
    }
}

/// All objects of a cache; none before this process leads.
pub fn cached<K: Lookup<DynamicType = ()> + Clone>(cache: &OnceLock<Store<K>>) -> Vec<Arc<K>> {
    cache.get().map(Store::state).unwrap_or_default()
}

/// Whether a cache has received the first list of its objects.
#[expect(clippy::disallowed_methods, reason = "it is polled once, so nothing waits to be woken")]
pub fn is_filled<K: Lookup<DynamicType = ()> + Clone>(cache: &Store<K>) -> bool {
    matches!(cache.wait_until_ready().now_or_never(), Some(Ok(())))
}

/// Polls, because [`Store::wait_until_ready`] wakes only the task that has polled it last, which is the cache's controller.
pub async fn wait_until_filled<K: Lookup<DynamicType = ()> + Clone>(cache: &Store<K>) {
    while !is_filled(cache) {
        tokio::time::sleep(CACHE_POLL_INTERVAL).await;
    }
}

/// The type of the event about a changed condition. `None`: progress, and what another condition reports at the same
/// time, deserves no event.
fn event_type(condition: &Condition) -> Option<EventType> {
    let is_bad = matches!(
        condition.type_.as_str(),
        condition::STALLED
            | condition::DEGRADED
            | condition::DELETION_BLOCKED
            | condition::NO_REDUNDANCY
            | condition::DISK_PRESSURE
    );
    match (condition.type_.as_str(), condition.status.as_str()) {
        (condition::READY, "True") => Some(EventType::Normal),
        (condition::PROTECTED | condition::RESTORE_TESTED, "False") => Some(EventType::Warning),
        // Before the bootstrap, this is normal.
        (condition::AVAILABLE, "False") if condition.reason != Reason::NotBootstrapped.code() => {
            Some(EventType::Warning)
        }
        (_, "True") if is_bad => Some(EventType::Warning),
        _ => None,
    }
}

/// A name from a spec becomes a part of a URL, in which other characters could lead out of its namespace.
pub fn is_object_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}
