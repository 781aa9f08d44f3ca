//! The controllers of Volumes, backups, services and mirrors, run one after the other, with caches that are filled before each round.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};

use holdfast_crds::{BackupStore, BackupStoreStatus, BucketClaim, ClusterRef, Keyspace, S3Store, TableStore};
use holdfast_reasons::Obstacle;
use holdfast_testkit_kubernetes::api_server::ApiServer;
use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::kubernetes::{Kubernetes, Operator, Surroundings};
use holdfast_wire_api::cluster_client::Client;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::Event;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::backup::reconcile::BackupReconciler;
use crate::backup_store::deploy::Movers;
use crate::backup_store::reconcile::StoreReconciler;
use crate::cluster::build::tests::settings;
use crate::cluster::{storage, subscription};
use crate::context::{Context, Running};
use crate::kind::Kind;
use crate::mirror::reconcile::MirrorReconciler;
use crate::reconciler::{self, Reconciler};
use crate::schedule::janitor;
use crate::schedule::reconcile::ScheduleReconciler;
use crate::service::reconcile::ServiceReconciler;
use crate::volume::adopt;
use crate::volume::reconcile::VolumeReconciler;

pub type World = Kubernetes<Controllers>;
/// Fills a cache.
type Refresh = Box<dyn Fn(&ApiServer)>;

pub struct Controllers {
    api: ApiServer,
    cluster: ClusterRef,
    context: Arc<Context>,
    caches: [Refresh; 7],
    stores: StoreReconciler<InMemory>,
    backups: BackupReconciler,
    schedules: ScheduleReconciler,
}

struct InMemory(Channel);

impl Movers for InMemory {
    async fn connect(
        &self,
        _: &Context,
        _: &BackupStore,
        _: (&ClusterRef, &Client),
        _: &mut BackupStoreStatus,
    ) -> Result<Channel, Obstacle> {
        Ok(self.0.clone())
    }
}

fn objects<K: Kind>(api: &ApiServer) -> Vec<K> {
    api.list(&K::plural(&())).into_iter().map(|object| serde_json::from_value(object).unwrap()).collect()
}

fn cache<K: Kind>(place: &OnceLock<Store<K>>) -> Refresh {
    let (store, writer) = reflector::store();
    place.get_or_init(|| store);
    let writer = RefCell::new(writer);
    Box::new(move |api| {
        let events = [Event::Init].into_iter().chain(objects(api).into_iter().map(Event::InitApply));
        events.chain([Event::InitDone]).for_each(|event| writer.borrow_mut().apply_watcher_event(&event));
    })
}

impl Controllers {
    async fn reconcile<R: Reconciler>(&self, reconciler: &R) {
        for object in objects::<R::Object>(&self.api) {
            // The next round repeats a reconcile that failed. Without the box, its callers overflow the stack.
            let _ = Box::pin(reconciler::reconcile(reconciler, &self.context, &object)).await;
        }
    }
}

impl Operator for Controllers {
    fn start(Surroundings { site, api, cluster, client, storage, mover }: &Surroundings) -> Controllers {
        let mut context = Context::new(api.client(), settings(), subscription::channel().0);
        let dice = Mutex::new(Dice(storage.unix_ms() + u64::from(*site)));
        context.random = Box::new(move || dice.lock().below(u64::MAX));
        let storage = storage.clone();
        context.clock = Box::new(move || Timestamp::from_millisecond(storage.unix_ms().cast_signed()).unwrap());
        let running = Running {
            client: client.clone(),
            fingerprint: 0,
            nodes_by_kube_node: BTreeMap::new(),
            default_replicas: 3,
            paused: false,
            subscription: None,
        };
        context.shared().running.insert(cluster.clone(), running);
        let metadata = json!({ "namespace": cluster.namespace, "name": cluster.name });
        let spec = json!({ "storage": { "hostPath": { "path": "/data", "size": "1Gi" } } });
        api.put(
            "storageclusters",
            json!({ "metadata": metadata, "spec": spec, "status": { "clusterId": format!("site-{site}") } }),
        );
        let Context { volumes, clusters, stores, backups, schedules, mirrors, bucket_claims, .. } = &context;
        let caches = [
            cache(volumes),
            cache(clusters),
            cache(stores),
            cache(backups),
            cache(schedules),
            cache(mirrors),
            cache(bucket_claims),
        ];
        Controllers {
            api: api.clone(),
            cluster: cluster.clone(),
            context: Arc::new(context),
            caches,
            stores: StoreReconciler(InMemory(mover.channel())),
            backups: BackupReconciler::default(),
            schedules: ScheduleReconciler::default(),
        }
    }

    async fn reconcile_all(&self) {
        self.caches.iter().for_each(|refresh| refresh(&self.api));
        self.reconcile(&VolumeReconciler).await;
        self.reconcile(&self.stores).await;
        self.reconcile(&self.backups).await;
        self.reconcile(&self.schedules).await;
        self.reconcile(&ServiceReconciler::<Keyspace>(PhantomData)).await;
        self.reconcile(&ServiceReconciler::<S3Store>(PhantomData)).await;
        self.reconcile(&ServiceReconciler::<BucketClaim>(PhantomData)).await;
        self.reconcile(&ServiceReconciler::<TableStore>(PhantomData)).await;
        self.reconcile(&MirrorReconciler).await;
        janitor::sweep(&self.context, &self.schedules.tests).await;
        let client = self.context.running(&self.cluster).unwrap().client;
        let Ok(catalogue) = storage::catalogue(&client).await else { return };
        let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
        let objects = self.api.list("volumes").iter().map(name).collect();
        let missing_volumes = adopt::missing(&objects, &catalogue.volumes);
        let _ = adopt::adopt(&self.context, &self.cluster, &client, &missing_volumes).await;
    }
}
