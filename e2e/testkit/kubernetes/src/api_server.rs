//! A simulated API server: objects of any kind in memory, with namespaces, labels, versions, finalizers, preconditions
//! and watches. It has no schemas and no field managers: a server-side apply is merged like any other patch.
//!
//! Its functions name a kind by its plural, and an object as `NAME` or `NAMESPACE/NAME`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Method, Request, Response};

use crate::faults::{Fault, Faults};

/// Plural name of the kind, and name of the object.
type Key = (String, String);
pub type Objects = BTreeMap<Key, Value>;

#[derive(Clone, Default)]
pub struct ApiServer {
    state: Arc<Mutex<State>>,
    /// Notifies the watches of new versions.
    version: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    version: u64,
    objects: Objects,
    changes: Vec<Change>,
    event_reasons: Vec<String>,
    /// The kind of each request that asked for a change, also if it changed nothing.
    written_resources: Vec<String>,
    forbidden_names: Vec<String>,
    faults: Faults,
}

struct Change {
    version: u64,
    kind: &'static str,
    resource: String,
    object: Value,
}

/// What a request refers to.
struct Target {
    resource: String,
    namespace: Option<String>,
    name: Option<String>,
    is_status: bool,
    /// The request is a server-side apply, which creates an object that does not exist.
    is_apply: bool,
    is_watch: bool,
    /// From the query: only the object of this name, only those with these labels, and only later changes.
    selected_name: Option<String>,
    label_selector: String,
    after_version: u64,
}

impl Target {
    fn of(request: &Parts) -> Target {
        let parts: Vec<&str> = request.uri.path().trim_matches('/').split('/').collect();
        // `/api/v1/...` or `/apis/GROUP/VERSION/...`.
        let parts = if parts[0] == "api" { &parts[2..] } else { &parts[3..] };
        let is_namespaced = parts[0] == "namespaces" && parts.len() > 2;
        let namespace = is_namespaced.then(|| parts[1].to_owned());
        let parts = if is_namespaced { &parts[2..] } else { parts };
        let query: BTreeMap<&str, &str> =
            request.uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('=')).collect();
        let selected_name = query.get("fieldSelector").and_then(|selector| selector.strip_prefix("metadata.name%3D"));
        let labels = query.get("labelSelector").copied().unwrap_or_default();
        let label_selector = labels.replace("%2F", "/").replace("%3D", "=").replace("%2C", ",");
        assert!(!label_selector.contains('%'), "the simulated API server does not support the selector {labels}");
        Target {
            resource: parts[0].to_owned(),
            namespace,
            name: parts.get(1).map(|name| (*name).to_owned()),
            is_status: parts.get(2) == Some(&"status"),
            is_apply: request.headers.get("content-type").is_some_and(|value| value == "application/apply-patch+yaml"),
            is_watch: query.contains_key("watch"),
            selected_name: selected_name.map(str::to_owned),
            label_selector,
            after_version: query.get("resourceVersion").and_then(|version| version.parse().ok()).unwrap_or_default(),
        }
    }

    fn selects(&self, resource: &str, object: &Value) -> bool {
        let metadata = &object["metadata"];
        let has_label = |requirement: &str| match requirement.split_once('=') {
            Some((label, value)) => metadata["labels"][label] == value,
            None => !metadata["labels"][requirement].is_null(),
        };
        self.resource == resource
            && self.namespace.as_ref().is_none_or(|namespace| metadata["namespace"] == **namespace)
            && self.selected_name.as_ref().is_none_or(|name| metadata["name"] == **name)
            && self.label_selector.split_terminator(',').all(has_label)
    }
}

/// An HTTP status code, and the reason that the API gives for it.
type Refusal = (u16, &'static str);
const NOT_FOUND: Refusal = (404, "NotFound");
const ALREADY_EXISTS: Refusal = (409, "AlreadyExists");
const CONFLICT: Refusal = (409, "Conflict");
const FAILED: Refusal = (500, "InternalError");
const FORBIDDEN: Refusal = (403, "Forbidden");

impl ApiServer {
    pub fn client(&self) -> kube::Client {
        let server = self.clone();
        let answer = move |request| {
            let server = server.clone();
            async move { Ok::<_, !>(server.answer(request).await) }
        };
        kube::Client::new(tower::service_fn(answer), "default")
    }

    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// From now on, requests for an object with this name are refused.
    pub fn forbid(&self, name: &str) {
        self.lock().forbidden_names.push(name.into());
    }

    pub fn get(&self, resource: &str, name: &str) -> Option<Value> {
        self.lock().objects.get(&key(resource, name)).cloned()
    }

    pub fn list(&self, resource: &str) -> Vec<Value> {
        let state = self.lock();
        state.objects.iter().filter(|((kind, _), _)| kind == resource).map(|(_, object)| object.clone()).collect()
    }

    /// The reasons of all events that were recorded, in their order.
    pub fn event_reasons(&self) -> Vec<String> {
        self.lock().event_reasons.clone()
    }

    pub fn take_written_resources(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().written_resources)
    }

    /// Deletes the objects whose owners are gone.
    pub fn collect_garbage(&self) {
        let objects = self.save();
        let exists = |owner: &Value| objects.values().any(|object| object["metadata"]["uid"] == owner["uid"]);
        for ((resource, name), object) in &objects {
            let owners = object["metadata"]["ownerReferences"].as_array();
            if owners.is_some_and(|owners| !owners.is_empty() && !owners.iter().any(exists)) {
                self.delete(resource, name);
            }
        }
    }

    /// As after a restore by a program such as Velero.
    pub fn drop_statuses(&self, resources: &[&str]) {
        for resource in resources {
            for mut object in self.list(resource) {
                object.as_object_mut().unwrap().remove("status");
                self.put(resource, object);
            }
        }
    }

    /// Creates the object, or replaces it.
    pub fn put(&self, resource: &str, object: Value) {
        self.lock().store(resource, object, "MODIFIED");
        self.publish();
    }

    /// Creates the object with these fields, or merges them into it, as `kubectl apply` does.
    pub fn apply(&self, resource: &str, name: &str, mut fields: Value) {
        let mut state = self.lock();
        if state.objects.contains_key(&key(resource, name)) {
            state.patch(resource, name, false, &fields).unwrap();
        } else {
            fields["metadata"]["name"] = name.rsplit('/').next().into();
            state.create(resource, name.split_once('/').map(|(namespace, _)| namespace), &fields).unwrap();
        }
        drop(state);
        self.publish();
    }

    /// Deletes as `kubectl delete` does, without waiting for finalizers.
    pub fn delete(&self, resource: &str, name: &str) {
        // An object that does not exist needs no deletion.
        let _ = self.lock().delete(resource, name, &Value::Null);
        self.publish();
    }

    pub fn save(&self) -> Objects {
        self.lock().objects.clone()
    }

    /// Restores the objects from a backup. Versions continue to increase.
    pub fn restore(&self, saved: &Objects) {
        let mut state = self.lock();
        let gone: Vec<Key> = state.objects.keys().filter(|key| !saved.contains_key(*key)).cloned().collect();
        gone.iter().for_each(|(resource, name)| state.remove(resource, name));
        for ((resource, _), object) in saved {
            state.store(resource, object.clone(), "MODIFIED");
        }
        drop(state);
        self.publish();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn publish(&self) {
        let version = self.lock().version;
        self.version.send_replace(version);
    }

    async fn answer(&self, request: Request<Body>) -> Response<String> {
        let (head, body) = request.into_parts();
        let target = Target::of(&head);
        let body = body.collect_bytes().await.unwrap();
        let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).unwrap() };
        if target.is_watch {
            return self.watch(&target).await;
        }
        if target.name.as_ref().is_some_and(|name| self.lock().forbidden_names.contains(name)) {
            return refuse(FORBIDDEN, &target);
        }
        let fault = self.lock().faults.draw();
        let result = match fault {
            Some(Fault::Refused) => Err(FAILED),
            _ => self.lock().run(&head.method, &target, &body),
        };
        self.publish();
        match (result, fault) {
            (Ok(_), Some(Fault::AnswerLost)) => refuse(FAILED, &target),
            (Ok(object), _) => Response::new(object.to_string()),
            (Err(refusal), _) => refuse(refusal, &target),
        }
    }

    /// Answers with the next changes; the client then sends a new request.
    async fn watch(&self, target: &Target) -> Response<String> {
        let mut version = self.version.subscribe();
        loop {
            let changes = self.lock().changes_for(target);
            if !changes.is_empty() {
                return Response::new(changes);
            }
            version.changed().await.unwrap();
        }
    }
}

impl State {
    fn run(&mut self, method: &Method, target: &Target, body: &Value) -> Result<Value, Refusal> {
        let resource = target.resource.as_str();
        let name = target.name.as_deref().map(|name| qualified_name(target.namespace.as_deref(), name));
        self.written_resources.extend((method != Method::GET).then(|| resource.to_owned()));
        match (method.as_str(), name.as_deref()) {
            // Events are kept apart from the objects, so that they change no version.
            ("POST" | "PATCH", _) if resource == "events" => {
                self.event_reasons.extend(body["reason"].as_str().map(str::to_owned));
                Ok(body.clone())
            }
            ("GET", Some(name)) => self.objects.get(&key(resource, name)).cloned().ok_or(NOT_FOUND),
            ("GET", None) => {
                let selected = self.objects.iter().filter(|((kind, _), object)| target.selects(kind, object));
                let items: Vec<&Value> = selected.map(|(_, object)| object).collect();
                Ok(json!({ "metadata": { "resourceVersion": self.version.to_string() }, "items": items }))
            }
            ("POST", None) => self.create(resource, target.namespace.as_deref(), body),
            ("PATCH", Some(name)) => match self.patch(resource, name, target.is_status, body) {
                Err(NOT_FOUND) if target.is_apply && !target.is_status => {
                    self.create(resource, target.namespace.as_deref(), body)
                }
                result => result,
            },
            ("DELETE", Some(name)) => self.delete(resource, name, body),
            (method, name) => panic!("the simulated API server does not support {method} of {resource} {name:?}"),
        }
    }

    fn create(&mut self, resource: &str, namespace: Option<&str>, body: &Value) -> Result<Value, Refusal> {
        let mut object = body.clone();
        if let Some(namespace) = namespace {
            object["metadata"]["namespace"] = namespace.into();
        }
        if self.objects.contains_key(&key(resource, &name_of(&object))) {
            return Err(ALREADY_EXISTS);
        }
        object["metadata"]["uid"] = format!("uid-{}", self.version).into();
        object["metadata"]["generation"] = 1.into();
        Ok(self.store(resource, object, "ADDED"))
    }

    fn patch(&mut self, resource: &str, name: &str, is_status: bool, body: &Value) -> Result<Value, Refusal> {
        let before = self.objects.get(&key(resource, name)).ok_or(NOT_FOUND)?.clone();
        let expected = &body["metadata"]["resourceVersion"];
        if !expected.is_null() && *expected != before["metadata"]["resourceVersion"] {
            return Err(CONFLICT);
        }
        let mut object = before.clone();
        if is_status {
            object["status"] = body["status"].clone();
        } else {
            merge(&mut object, body);
        }
        if object == before {
            return Ok(object);
        }
        if object["spec"] != before["spec"] {
            object["metadata"]["generation"] =
                (before["metadata"]["generation"].as_i64().unwrap_or_default() + 1).into();
        }
        let object = self.store(resource, object, "MODIFIED");
        if !object["metadata"]["deletionTimestamp"].is_null() && !has_finalizers(&object) {
            self.remove(resource, name);
        }
        Ok(object)
    }

    fn delete(&mut self, resource: &str, name: &str, options: &Value) -> Result<Value, Refusal> {
        let mut object = self.objects.get(&key(resource, name)).ok_or(NOT_FOUND)?.clone();
        let expected = &options["preconditions"]["uid"];
        if !expected.is_null() && *expected != object["metadata"]["uid"] {
            return Err(CONFLICT);
        }
        if !has_finalizers(&object) {
            self.remove(resource, name);
        } else if object["metadata"]["deletionTimestamp"].is_null() {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            object = self.store(resource, object, "MODIFIED");
        }
        Ok(object)
    }

    fn store(&mut self, resource: &str, mut object: Value, kind: &'static str) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.objects.insert(key(resource, &name_of(&object)), object.clone());
        self.changes.push(Change {
            version: self.version,
            kind,
            resource: resource.to_owned(),
            object: object.clone(),
        });
        object
    }

    fn remove(&mut self, resource: &str, name: &str) {
        let mut object = self.objects.remove(&key(resource, name)).unwrap();
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.changes.push(Change { version: self.version, kind: "DELETED", resource: resource.to_owned(), object });
    }

    fn changes_for(&self, target: &Target) -> String {
        let new = self.changes.iter().filter(|change| change.version > target.after_version);
        let ours = new.filter(|change| target.selects(&change.resource, &change.object));
        ours.map(|change| format!("{}\n", json!({ "type": change.kind, "object": change.object }))).collect()
    }
}

fn key(resource: &str, name: &str) -> Key {
    (resource.to_owned(), name.to_owned())
}

fn name_of(object: &Value) -> String {
    qualified_name(object["metadata"]["namespace"].as_str(), object["metadata"]["name"].as_str().unwrap())
}

fn qualified_name(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"))
}

fn has_finalizers(object: &Value) -> bool {
    object["metadata"]["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty())
}

/// JSON merge patch, RFC 7396.
fn merge(target: &mut Value, patch: &Value) {
    let Some(patch) = patch.as_object() else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in patch {
        if value.is_null() {
            target.as_object_mut().unwrap().remove(key);
        } else {
            merge(&mut target[key], value);
        }
    }
}

fn refuse((code, reason): Refusal, target: &Target) -> Response<String> {
    let message = format!("{} {:?}: {reason}", target.resource, target.name);
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code,
    });
    Response::builder().status(code).body(status.to_string()).unwrap()
}

#[cfg(test)]
mod tests;
