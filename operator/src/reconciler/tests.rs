use std::sync::Mutex;

use holdfast_crds::VolumeBackup;
use holdfast_reasons::Reason;
use holdfast_testkit_kubernetes::api_server::ApiServer;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::cluster::build::tests::settings;
use crate::cluster::subscription;
use crate::conditions::Conditions;

const RESOURCE: &str = "volumebackups";
const NAME: &str = "shop/data";

/// Reports its objects as ready, and records which of its functions are called.
#[derive(Default)]
struct Recorder {
    is_paused: bool,
    message: &'static str,
    calls: Mutex<Vec<&'static str>>,
}

impl Reconciler for Recorder {
    type Object = VolumeBackup;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some("holdfast.dev/test");
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn is_paused(&self, _: &Context, _: &VolumeBackup) -> bool {
        self.is_paused
    }

    async fn apply(&self, _: &Arc<Context>, backup: &VolumeBackup) -> Result<Outcome<VolumeBackup>, kube::Error> {
        self.calls.lock().unwrap().push("apply");
        let mut conditions = Conditions::default();
        conditions.ready(Reason::Complete, self.message);
        let status = backup.complete_status(backup.last_status(), &conditions, Timestamp::UNIX_EPOCH);
        Ok(Outcome::WriteStatus(status, Action::await_change()))
    }

    async fn clean_up(&self, _: &Arc<Context>, _: &VolumeBackup) -> Result<Outcome<VolumeBackup>, kube::Error> {
        self.calls.lock().unwrap().push("clean_up");
        Ok(Outcome::Release)
    }
}

fn server_with_object(finalizers: &[&str]) -> ApiServer {
    let server = ApiServer::default();
    let metadata =
        json!({ "namespace": "shop", "name": "data", "uid": "1", "generation": 2, "finalizers": finalizers });
    server.put(RESOURCE, json!({ "metadata": metadata, "spec": { "store": "s3", "claim": "data" } }));
    server
}

fn stored_object(server: &ApiServer) -> Value {
    server.get(RESOURCE, NAME).unwrap()
}

/// Returns the functions of the reconciler that were called.
async fn reconcile_once(server: &ApiServer, recorder: Recorder, object: Value) -> Vec<&'static str> {
    let context = Arc::new(Context::new(server.client(), settings(), subscription::channel().0));
    reconcile(&recorder, &context, &serde_json::from_value(object).unwrap()).await.unwrap();
    recorder.calls.into_inner().unwrap()
}

#[tokio::test]
async fn deletion_comes_before_a_pause_and_a_pause_before_the_finalizer() {
    let server = server_with_object(&[]);
    let run = async |is_paused| {
        reconcile_once(&server, Recorder { is_paused, ..Recorder::default() }, stored_object(&server)).await
    };
    assert!(run(true).await.is_empty());
    assert_eq!(stored_object(&server)["metadata"]["finalizers"], json!([]));
    assert!(run(false).await.is_empty());
    assert_eq!(stored_object(&server)["metadata"]["finalizers"], json!(["holdfast.dev/test"]));
    assert!(run(true).await.is_empty());
    assert_eq!(run(false).await, ["apply"]);
    server.delete(RESOURCE, NAME);
    assert_eq!(run(true).await, ["clean_up"]);
    assert_eq!(server.get(RESOURCE, NAME), None);
}

#[test]
fn a_deleted_object_is_active_only_if_its_kind_has_no_finalizer() {
    let server = server_with_object(&["somebody.else/test"]);
    server.delete(RESOURCE, NAME);
    let metadata = serde_json::from_value(stored_object(&server)["metadata"].take()).unwrap();
    assert_eq!(Stage::of(&metadata, Recorder::FINALIZER, false), Stage::Released);
    assert_eq!(Stage::of(&metadata, None, false), Stage::Active);
}

#[tokio::test]
async fn only_a_changed_status_is_written_and_only_a_changed_condition_has_an_event() {
    let server = server_with_object(&["holdfast.dev/test"]);
    let report = async |message| {
        reconcile_once(&server, Recorder { message, ..Recorder::default() }, stored_object(&server)).await;
        stored_object(&server)["status"]["conditions"][0]["message"].take()
    };
    assert_eq!(report("request 1 succeeded").await, "request 1 succeeded");
    assert_eq!(stored_object(&server)["status"]["observedGeneration"], 2);
    assert_eq!(report("request 2 succeeded").await, "request 1 succeeded");
    assert_eq!(report("it is complete").await, "it is complete");
    assert_eq!(server.event_reasons(), ["Complete"]);
}

#[tokio::test]
async fn an_object_that_is_gone_gets_no_event() {
    let object = stored_object(&server_with_object(&["holdfast.dev/test"]));
    let empty_server = ApiServer::default();
    assert_eq!(reconcile_once(&empty_server, Recorder::default(), object).await, ["apply"]);
    assert!(empty_server.event_reasons().is_empty());
}
