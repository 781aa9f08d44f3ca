//! [`Change`]: one write to Kubernetes, as a value that a plan can return.

use holdfast_reasons::Obstacle;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde_json::{Value, json};

use crate::context::Context;
use crate::object::Object;
use crate::persistent_volumes::{SELECTED_NODE, some_node};
use crate::{apply, bugs};

#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Create(Object),
    /// It also gets a Kubernetes node, since no pod will give it one.
    CreateClaim(Object),
    /// Gives a claim that exists such a node.
    SelectNode(Object),
    Apply(Object),
    Merge(Object),
    Delete(Object),
}

/// Why a read or a step has failed.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("{}", .0.message)]
    Obstacle(Obstacle),
    #[error(transparent)]
    Kubernetes(#[from] kube::Error),
}

impl Change {
    pub fn create(object: &impl Serialize) -> Change {
        Change::Create(Object(json!(object)))
    }

    /// `None`: the object has all that `desired` has.
    pub fn apply(desired: Object, present: Option<&impl Serialize>) -> Option<Change> {
        (!contains(&json!(present), &desired.0) || bugs::ALWAYS_APPLIED.is_planted()).then_some(Change::Apply(desired))
    }

    /// `fields`: a JSON merge patch.
    pub fn merge(object: &impl Resource<DynamicType = ()>, fields: Value) -> Change {
        Change::Merge(addressed(object, fields))
    }

    /// The same, unless the object has changed since it was read.
    pub fn merge_unchanged(object: &impl Resource<DynamicType = ()>, mut fields: Value) -> Change {
        fields["metadata"]["resourceVersion"] = json!(object.resource_version());
        Change::merge(object, fields)
    }

    pub fn select_node(claim: &impl Resource<DynamicType = ()>) -> Change {
        Change::SelectNode(addressed(claim, json!({ "metadata": { "resourceVersion": claim.resource_version() } })))
    }

    /// It leaves a later object of the same name alone.
    pub fn delete(object: &impl Resource<DynamicType = ()>) -> Change {
        Change::Delete(addressed(object, json!({ "metadata": { "uid": object.uid() } })))
    }

    pub async fn carry_out(&self, context: &Context) -> Result<(), StepError> {
        let object = match self {
            Change::CreateClaim(claim) | Change::SelectNode(claim) => &with_node(context, claim.clone()).await?,
            Change::Create(object) | Change::Apply(object) | Change::Merge(object) | Change::Delete(object) => object,
        };
        let api = apply::api(context, object);
        let name = object.name();
        match self {
            Change::Create(_) | Change::CreateClaim(_) => {
                _ = api.create(&PostParams::default(), &object.dynamic()).await?
            }
            Change::Apply(_) => _ = api.patch(name, &apply::params(), &Patch::Apply(&object.0)).await?,
            Change::Merge(_) | Change::SelectNode(_) => {
                _ = api.patch(name, &PatchParams::default(), &Patch::Merge(&object.0)).await?
            }
            Change::Delete(_) => {
                let same = Preconditions { uid: object.dynamic().uid(), resource_version: None };
                apply::ignore_missing(api.delete(name, &DeleteParams::default().preconditions(same)).await.map(drop))?;
            }
        }
        Ok(())
    }
}

impl StepError {
    /// The plan was made for an object that has changed since.
    pub fn is_outdated(&self) -> bool {
        matches!(self, StepError::Kubernetes(error) if apply::is_conflict(error))
    }
}

impl From<Obstacle> for StepError {
    fn from(obstacle: Obstacle) -> StepError {
        StepError::Obstacle(obstacle)
    }
}

async fn with_node(context: &Context, mut claim: Object) -> Result<Object, StepError> {
    let name = format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name());
    claim.0["metadata"]["annotations"][SELECTED_NODE] = json!(some_node(context, &name).await??);
    Ok(claim)
}

fn addressed<K: Resource<DynamicType = ()>>(object: &K, mut fields: Value) -> Object {
    fields["metadata"]["name"] = json!(object.name_any());
    fields["metadata"]["namespace"] = json!(object.namespace());
    Object(fields).with("apiVersion", json!(K::api_version(&()))).with("kind", json!(K::kind(&())))
}

/// The API server and other programs add fields and items of their own.
fn contains(present: &Value, desired: &Value) -> bool {
    match (present, desired) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| contains(&present[name], value)),
        (Value::Array(present), Value::Array(items)) => {
            items.iter().all(|item| present.iter().any(|other| contains(other, item)))
        }
        _ => present == desired,
    }
}
