//! [`Request`]: a change of one object, which is sent to the API server or shown as a command of kubectl.

use holdfast_console_server::{Refusal, shell};
use kube::api::{ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client};
use serde_json::{Value, json};

/// The manager of the fields that the console sets.
const MANAGER: &str = "holdfast-console";

pub struct Request {
    pub resource: ApiResource,
    pub namespace: Option<String>,
    pub name: String,
    pub verb: Verb,
}

/// `uid`: the request concerns only that object, and no later one of its name.
pub enum Verb {
    Create { spec: Value },
    Patch { spec: Value, uid: Option<String> },
    Delete { uid: String },
}

impl Request {
    pub fn command(&self) -> String {
        let resource = match &*self.resource.group {
            "" => self.resource.plural.clone(),
            group => format!("{}.{group}", self.resource.plural),
        };
        let namespace = self.namespace.iter().flat_map(|namespace| ["--namespace", namespace]);
        let kubectl = shell::join(["kubectl"].into_iter().chain(namespace));
        match &self.verb {
            Verb::Create { spec } => {
                let object = serde_saphyr::to_string(&self.object(spec)).expect("JSON is YAML");
                format!("kubectl create --filename - <<'END'\n{}\nEND", object.trim_end())
            }
            Verb::Patch { spec, .. } => {
                let patch = json!({ "spec": spec }).to_string();
                format!(
                    "{kubectl} {}",
                    shell::join(["patch", &resource, &self.name, "--type=merge", "--patch", &patch])
                )
            }
            Verb::Delete { .. } => format!("{kubectl} {}", shell::join(["delete", &resource, &self.name])),
        }
    }

    /// With `dry_run` the API server checks everything, and stores nothing.
    pub async fn send(&self, client: Client, dry_run: bool) -> Result<(), Refusal> {
        let api: Api<DynamicObject> = match &self.namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &self.resource),
            None => Api::all_with(client, &self.resource),
        };
        let field_manager = Some(MANAGER.to_owned());
        let sent = match &self.verb {
            Verb::Create { spec } => {
                let object = serde_json::from_value(self.object(spec)).expect("it has a kind and a name");
                api.create(&PostParams { dry_run, field_manager }, &object).await.map(drop)
            }
            Verb::Patch { spec, uid } => {
                let patch = uid
                    .as_ref()
                    .map_or(json!({ "spec": spec }), |uid| json!({ "metadata": { "uid": uid }, "spec": spec }));
                api.patch(
                    &self.name,
                    &PatchParams { dry_run, field_manager, ..PatchParams::default() },
                    &Patch::Merge(patch),
                )
                .await
                .map(drop)
            }
            Verb::Delete { uid } => {
                let preconditions = Some(Preconditions { uid: Some(uid.clone()), resource_version: None });
                api.delete(&self.name, &DeleteParams { dry_run, preconditions, ..DeleteParams::default() })
                    .await
                    .map(drop)
            }
        };
        sent.map_err(refusal)
    }

    fn object(&self, spec: &Value) -> Value {
        let metadata = json!({ "name": self.name, "namespace": self.namespace });
        json!({ "apiVersion": self.resource.api_version, "kind": self.resource.kind, "metadata": metadata, "spec": spec })
    }
}

/// With the reason of the API server.
pub fn refusal(error: kube::Error) -> Refusal {
    match error {
        kube::Error::Api(status) if status.reason == "AlreadyExists" => Refusal::of_field("name", &status.message),
        kube::Error::Api(status) => Refusal::new(&status.message),
        error => Refusal::new(format!("the API server did not answer, so it is not known what it has done: {error}")),
    }
}
