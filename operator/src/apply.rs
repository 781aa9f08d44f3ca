//! Server-side apply with one field manager. Objects that did not change are applied again only after a while.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use holdfast_crds::names::LABEL_CLUSTER;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use kube::core::DynamicObject;
use kube::{Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cluster::layout::Layout;
use crate::context::{Context, FIELD_MANAGER};
use crate::object::{LABEL_CLUSTER_NAMESPACE, Object};

/// Changes that others make to our objects are reverted after at most this time.
const REAPPLY_INTERVAL: Duration = Duration::from_secs(30);
pub const PAGE_OBJECTS: u32 = 200;

/// Applies the object if it differs from what was applied last, or if that was more than `REAPPLY_INTERVAL` ago.
///
/// # Errors
/// The API server refused the request.
pub async fn apply(context: &Context, object: &Object) -> Result<(), kube::Error> {
    let key = key(object);
    let fingerprint = fingerprint(&object.0.to_string());
    let known = context.shared().applied.get(&key).copied();
    if known.is_some_and(|(known, at)| known == fingerprint && at.elapsed() < REAPPLY_INTERVAL) {
        return Ok(());
    }
    api(context, object).patch(object.name(), &params(), &Patch::Apply(object.dynamic())).await?;
    context.shared().applied.insert(key, (fingerprint, Instant::now()));
    Ok(())
}

/// Deletes the object if it exists.
///
/// # Errors
/// The API server refused the request.
pub async fn delete(context: &Context, object: &Object) -> Result<(), kube::Error> {
    context.shared().applied.remove(&key(object));
    ignore_missing(api(context, object).delete(object.name(), &DeleteParams::background()).await.map(|_| ()))
}

/// Whether an object without an owner belongs to this cluster. False if Kubernetes does not know its kind.
///
/// # Errors
/// The API server refused the request.
pub async fn is_ours(context: &Context, object: &Object, layout: &Layout) -> Result<bool, kube::Error> {
    let stored_object = match api(context, object).get(object.name()).await {
        Ok(stored_object) => stored_object,
        Err(error) if is_not_found(&error) => return Ok(false),
        Err(error) => return Err(error),
    };
    let label = |key: &str| stored_object.labels().get(key).map(String::as_str);
    Ok(label(LABEL_CLUSTER) == Some(layout.name.as_str())
        && object.namespace().or(label(LABEL_CLUSTER_NAMESPACE)) == Some(layout.namespace.as_str()))
}

/// Lists objects, and keeps only what `convert` makes of each: a whole pod or node takes tens of KiB.
///
/// # Errors
/// The API server refused a request.
pub async fn list_in_pages<K, T>(
    api: &Api<K>,
    selection: &ListParams,
    convert: impl Fn(K) -> T,
) -> Result<Vec<T>, kube::Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let (mut page, mut converted) = (selection.clone().limit(PAGE_OBJECTS), Vec::new());
    loop {
        let listed = api.list(&page).await?;
        converted.extend(listed.items.into_iter().map(&convert));
        page.continue_token = listed.metadata.continue_.filter(|token| !token.is_empty());
        if page.continue_token.is_none() {
            return Ok(converted);
        }
    }
}

fn key(object: &Object) -> String {
    format!("{}/{}/{}", object.kind(), object.namespace().unwrap_or_default(), object.name())
}

pub fn api(context: &Context, object: &Object) -> Api<DynamicObject> {
    match object.namespace() {
        Some(namespace) => Api::namespaced_with(context.client.clone(), namespace, &object.resource()),
        None => Api::all_with(context.client.clone(), &object.resource()),
    }
}

/// Forces conflicts: the operator owns every field that it sets.
pub fn params() -> PatchParams {
    PatchParams::apply(FIELD_MANAGER).force()
}

pub fn fingerprint(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

/// Treats an object that does not exist as deleted.
///
/// # Errors
/// Any other error.
pub fn ignore_missing(result: Result<(), kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(error) if !is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}

pub fn has_finalizer(object: &impl Resource, finalizer: &str) -> bool {
    object.finalizers().iter().any(|name| name == finalizer)
}

/// Adds the finalizer to the object, or removes it. Does nothing if the object was deleted or changed since it was
/// read: the next reconcile starts from its new state.
///
/// # Errors
/// The API server refused the request.
pub async fn finalize<K>(api: &Api<K>, object: &K, finalizer: &str, add: bool) -> Result<(), kube::Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let patch = finalizer_patch(object, finalizer, add);
    match api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(&patch)).await {
        Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

pub fn finalizer_patch(object: &impl Resource, finalizer: &str, add: bool) -> Value {
    let mut finalizers: Vec<String> = object.finalizers().to_vec();
    finalizers.retain(|known| known != finalizer);
    if add {
        finalizers.push(finalizer.to_owned());
    }
    // With the version, the API server rejects the patch if somebody changed the list since it was read.
    json!({ "metadata": { "finalizers": finalizers, "resourceVersion": object.resource_version() } })
}

/// Applies the status of an object with its UID, if the object still exists. Then records the events of the conditions
/// that changed.
///
/// # Errors
/// The API server refused the request.
pub async fn status<K>(
    context: &Context,
    api: &Api<K>,
    object: &K,
    status: &impl serde::Serialize,
    changed_conditions: &[&Condition],
) -> Result<(), kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let metadata = json!({ "name": object.name_any(), "uid": object.uid() });
    let patch =
        json!({ "apiVersion": K::api_version(&()), "kind": K::kind(&()), "metadata": metadata, "status": status });
    if let Err(error) = api.patch_status(&object.name_any(), &params(), &Patch::Apply(&patch)).await {
        return ignore_missing(Err(error));
    }
    context.record_changes(&object.object_ref(&()), changed_conditions).await;
    Ok(())
}

/// Message of an error that a retry cannot resolve: the request is invalid, or the operator has no permission for it.
pub fn refusal(error: &kube::Error) -> Option<String> {
    match error {
        kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => Some(status.message.clone()),
        _ => None,
    }
}

pub fn is_not_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

pub fn is_conflict(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409)
}
