//! Facts of a status that guard data are also kept in an annotation, since programs such as Velero restore objects
//! without their status. The value begins with the name of the object, so that a copy under another name is a new object.

use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::bugs;
use crate::kind::Kind;

/// The users of the object can write it too, so it gives them no right that the spec would not give.
pub fn get<'a>(object: &'a impl Kind, annotation: &str) -> Option<&'a str> {
    let (name, fact) = object.annotations().get(annotation)?.split_once('/')?;
    (name == object.name_any()).then_some(fact)
}

/// As [`get`], for an object whose status lacks the fact.
pub fn recover<'a>(object: &'a impl Kind, annotation: &str) -> Option<&'a str> {
    get(object, annotation).filter(|_| !bugs::FACT_ONLY_IN_STATUS.is_planted())
}

pub async fn set(client: &kube::Client, object: &impl Kind, annotation: &str, fact: &str) -> Result<(), kube::Error> {
    let patch = Patch::Merge(patch(object, annotation, fact));
    object.api(client).patch(&object.name_any(), &PatchParams::default(), &patch).await.map(drop)
}

pub fn patch(object: &impl Kind, annotation: &str, fact: &str) -> Value {
    let value = format!("{}/{fact}", object.name_any());
    json!({ "metadata": { "uid": object.uid(), "annotations": { annotation: value } } })
}
