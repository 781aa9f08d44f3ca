//! [`World`]: a cluster of processes, and the controllers that run beside a test.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use holdfast_crds::names::{CSI_DRIVER, TOPOLOGY_NODE};
use holdfast_crds::{ClusterRef, Keyspace, S3Store, TableStore};
use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_kubernetes::api_server::ApiServer;
use holdfast_testkit_kubernetes::provisioner;
use holdfast_wire_api::cluster_client::{Client, tls_from_files};
use k8s_openapi::ByteString;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::runtime::{reflector, watcher};
use serde_json::{Value, json};
use tokio::runtime::{self, Runtime};

use super::kubelet;
use crate::cluster::build::tests::settings;
use crate::cluster::{storage, subscription};
use crate::context::{Context, Running};
use crate::{Settings, backup, backup_store, mirror, s3, schedule, service, volume};

/// Of all objects that have one.
const NAMESPACE: &str = "storage";
const WITHOUT_NAMESPACE: [&str; 7] =
    ["backupstores", "nodes", "persistentvolumes", "s3stores", "storageclasses", "volumeattachments", "volumes"];

/// Its functions name an object as kubectl does: `PLURAL/NAME`.
pub struct World {
    /// It is dropped first, so that nothing starts a process after the cluster has ended.
    pub runtime: Runtime,
    pub cluster: Cluster,
    pub client: Client,
    pub api: ApiServer,
    hours_ahead: Arc<AtomicI64>,
}

impl World {
    /// Volumes have a replica on each node. `options` are further ones of `dev up`.
    pub fn start(nodes: u8, options: &str) -> World {
        // Cargo gives unit tests no path of the programs, but builds the tests below their directory.
        let own = std::env::current_exe().unwrap();
        let program = own.ancestors().map(|directory| directory.join("holdfast")).find(|path| path.is_file());
        let program = program.expect("holdfast is missing: cargo build -p holdfast-ctl");
        let options = format!("--nodes {nodes} --sparse {options}");
        let cluster = Cluster::start(program, &Vec::from_iter(options.split_whitespace())).unwrap();
        let file = cluster.file().unwrap();
        let endpoints: Vec<String> = file["nodes"].as_array().unwrap().iter().map(|node| text(&node["api"])).collect();
        let address = endpoints[0].rsplit_once(':').unwrap().0.to_owned();
        let pki = cluster.dir().join("pki");
        let tls = tls_from_files(&pki.join("admin.pem"), &pki.join("admin.key"), &pki.join("ca.pem")).unwrap();
        let world = World {
            runtime: runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
            cluster,
            client: storage::client(endpoints, tls),
            api: ApiServer::default(),
            hours_ahead: Arc::default(),
        };
        world.run("cluster set --overcommit 1000");
        let authority = ["ca.pem", "ca.key"].map(|name| (name, fs::read_to_string(pki.join(name)).unwrap()));
        world.put_secret("main-ca", &authority);
        world.apply("nodes/worker", json!({ "metadata": { "labels": { TOPOLOGY_NODE: "worker" } } }));
        world.apply("storageclasses/holdfast", json!({ "provisioner": CSI_DRIVER, "reclaimPolicy": "Delete" }));
        let spec = json!({ "storage": { "hostPath": { "path": "/data", "size": "1Gi" } } });
        world.apply("storageclusters/main", json!({ "spec": spec, "status": { "clusterId": file["cluster"] } }));
        world.start_controllers(nodes);
        let program = world.cluster.program.clone();
        world.runtime.spawn(kubelet::run(world.api.clone(), program, world.cluster.dir().to_owned(), address));
        world
    }

    /// Null if the object does not exist.
    pub fn get(&self, object: &str) -> Value {
        let (resource, name) = locate(object);
        self.api.get(resource, &name).unwrap_or_default()
    }

    /// Runs a command of `holdfast` that must succeed.
    #[track_caller]
    pub fn run(&self, command: &str) -> String {
        self.cluster.run(&Vec::from_iter(command.split_whitespace())).unwrap()
    }

    /// Creates the object with these fields, or changes them.
    pub fn apply(&self, object: &str, fields: Value) {
        let (resource, name) = locate(object);
        self.api.apply(resource, &name, fields);
    }

    pub fn apply_spec(&self, object: &str, spec: Value) {
        self.apply(object, json!({ "spec": spec }));
    }

    pub fn put_secret(&self, name: &str, entries: &[(&str, String)]) {
        let data = BTreeMap::from_iter(entries.iter().map(|(key, text)| (key, ByteString(text.clone().into()))));
        self.apply(&format!("secrets/{name}"), json!({ "data": data }));
    }

    #[track_caller]
    pub fn delete(&self, object: &str) {
        let (resource, name) = locate(object);
        self.api.delete(resource, &name);
        self.wait(object, "is deleted", Value::is_null);
    }

    /// As after a restore of the object by Velero, which drops its status.
    pub fn create_again(&self, object: &str, former: &Value) {
        self.apply(
            object,
            json!({ "metadata": { "annotations": former["metadata"]["annotations"] }, "spec": former["spec"] }),
        );
    }

    /// Only the clock of the operator advances.
    pub fn pass_hours(&self, hours: i64) {
        self.hours_ahead.fetch_add(hours, Ordering::Relaxed);
    }

    #[track_caller]
    pub fn wait(&self, object: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.try_wait(object, what, holds).unwrap()
    }

    pub fn try_wait(&self, object: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        println!("waiting until {object} {what}");
        let result = wait_for(&format!("{object} {what}"), || {
            let present = self.get(object);
            ensure!(holds(&present), "{present}");
            Ok(present)
        });
        result.with_context(|| format!("volumes: {}", Value::from(self.api.list("volumes"))))
    }

    /// Waits until the object is ready with its present spec, and not degraded.
    #[track_caller]
    pub fn wait_healthy(&self, object: &str) -> Value {
        self.wait(object, "is healthy", |present| {
            let holds = |kind| condition(present, "type", kind)["status"] == "True";
            let is_current = present["status"]["observedGeneration"] == present["metadata"]["generation"];
            is_current && holds("Ready") && !holds("Degraded")
        })
    }

    /// Waits until a condition has the reason, and returns its message. That or the reference must contain `step`. The
    /// test then takes that step.
    #[track_caller]
    pub fn advice_for(&self, reason: Reason, place: Place, object: &str, step: &str) -> String {
        let meaning = reason.meaning_at(place);
        assert!(meaning.places.contains(&place), "the reference must have {reason} at {place:?}");
        let present = self.wait(object, &format!("has {reason}"), |present| has_reason(present, reason));
        let message = text(&condition(&present, "reason", reason.code())["message"]);
        println!("{reason}: {message}");
        assert!(message.contains(step) || meaning.action.contains(step), "{}", meaning.action);
        message
    }

    fn start_controllers(&self, replicas: u8) {
        let _entered = self.runtime.enter();
        let (triggers, receivers) = subscription::channel();
        let mut context = Context::new(self.api.client(), Settings { resync: 1, ..settings() }, triggers);
        let hours = Arc::clone(&self.hours_ahead);
        context.clock = Box::new(move || Timestamp::now() + SignedDuration::from_hours(hours.load(Ordering::Relaxed)));
        let running = Running {
            client: self.client.clone(),
            fingerprint: 0,
            nodes_by_kube_node: BTreeMap::new(),
            default_replicas: replicas.into(),
            paused: false,
            subscription: None,
        };
        let cluster = ClusterRef { namespace: NAMESPACE.into(), name: "main".into() };
        context.shared().running.insert(cluster.clone(), running);
        let (clusters, mut writer) = reflector::store();
        let object = serde_json::from_value(self.get("storageclusters/main")).unwrap();
        writer.apply_watcher_event(&watcher::Event::InitApply(object));
        writer.apply_watcher_event(&watcher::Event::InitDone);
        context.clusters.get_or_init(|| clusters);
        let context = &Arc::new(context);
        let never = || std::future::pending().boxed().shared();
        tokio::spawn(volume::reconcile::controller(context, receivers.volumes, never()));
        tokio::spawn(backup_store::reconcile::controller(context, never()));
        tokio::spawn(backup::reconcile::controller(context, never()));
        tokio::spawn(schedule::reconcile::controller(context, never()));
        tokio::spawn(mirror::reconcile::controller(context, never()));
        tokio::spawn(service::reconcile::run_with_claims::<Keyspace>(context, never()));
        tokio::spawn(service::reconcile::run_with_claims::<S3Store>(context, never()));
        tokio::spawn(service::reconcile::run_with_claims::<TableStore>(context, never()));
        tokio::spawn(s3::bucket::controller(context, never()));
        tokio::spawn(provisioner::run(self.api.clone(), cluster, self.client.clone(), replicas));
    }
}

pub fn has_reason(object: &Value, reason: Reason) -> bool {
    !condition(object, "reason", reason.code()).is_null()
}

#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// The first one whose field has this value, or null.
fn condition<'a>(object: &'a Value, field: &str, value: &str) -> &'a Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition[field] == value).unwrap_or(&Value::Null)
}

/// The kind and the name, as the API server in memory takes them.
fn locate(object: &str) -> (&str, String) {
    let (resource, name) = object.split_once('/').unwrap();
    if WITHOUT_NAMESPACE.contains(&resource) {
        (resource, name.to_owned())
    } else {
        (resource, format!("{NAMESPACE}/{name}"))
    }
}
