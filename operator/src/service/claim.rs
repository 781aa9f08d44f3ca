//! [`Claim`]: one claim of a service. What it needs next is decided purely.

use holdfast_crds::quantity;
use holdfast_reasons::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::owner::{Owner, Stop, reference_to};
use crate::apply;
use crate::claims::{is_ending, requested_bytes};
use crate::conditions::Obstacle;
use crate::context::Context;
use crate::object::Object;
use crate::persistent_volumes::{SELECTED_NODE, some_node};

pub struct Claim<'a, K> {
    pub owner: &'a K,
    pub namespace: String,
    pub name: String,
    /// A label beside that of the owner.
    pub label: Option<(&'static str, String)>,
    pub class: &'a str,
    pub bytes: u64,
    /// Its `dataSourceRef`.
    pub source: Option<Value>,
    /// The PersistentVolume that a deleted claim of this name has left.
    pub former_disk: Option<String>,
    pub had_volume: bool,
    /// Keeps it while its owner exists, as a pod would.
    pub finalizer: Option<&'static str>,
}

/// A claim that can be used.
pub struct BoundClaim {
    pub persistent_volume: String,
    /// The outcome of a request to grow, which delays nothing else.
    pub growth: Result<(), kube::Error>,
    /// Only its finalizer keeps it.
    pub is_deleted: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum ClaimStep {
    Create,
    SelectNode,
    Wait,
    SetOwners(Vec<OwnerReference>),
    AddFinalizer(&'static str),
    /// The claim is bound to this PersistentVolume, and `is_small` if it has to grow.
    Use {
        persistent_volume: String,
        is_small: bool,
    },
}

impl<K: Owner> Claim<'_, K> {
    pub async fn provide(&self, context: &Context) -> Result<BoundClaim, Stop> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &self.namespace);
        let name = &self.name;
        let claim = claims.get_opt(name).await?;
        let version = claim.as_ref().and_then(PersistentVolumeClaim::resource_version);
        let patch = async |mut patch: Value| {
            patch["metadata"]["resourceVersion"] = json!(version);
            match claims.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                Err(error) if !apply::is_conflict(&error) => Err(error),
                _ => Ok(()),
            }
        };
        match self.next_step(claim.as_ref())? {
            ClaimStep::Create => {
                let mut claim = self.object().0;
                claim["metadata"]["annotations"] = json!({ SELECTED_NODE: self.some_node(context).await? });
                claims.create(&PostParams::default(), &serde_json::from_value(claim).expect("it is a claim")).await?;
            }
            ClaimStep::SelectNode => {
                patch(json!({ "metadata": { "annotations": { SELECTED_NODE: self.some_node(context).await? } } }))
                    .await?
            }
            ClaimStep::SetOwners(owners) => patch(json!({ "metadata": { "ownerReferences": owners } })).await?,
            ClaimStep::AddFinalizer(finalizer) => {
                apply::finalize(&claims, &claim.expect("only a claim that exists gets one"), finalizer, true).await?;
            }
            ClaimStep::Wait => {}
            ClaimStep::Use { persistent_volume, is_small } => {
                let larger =
                    json!({ "spec": { "resources": { "requests": { "storage": quantity::exact(self.bytes) } } } });
                let growth = if is_small { patch(larger).await } else { Ok(()) };
                let is_deleted = claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_some());
                return Ok(BoundClaim { persistent_volume, growth, is_deleted });
            }
        }
        let namespace = &self.namespace;
        let message =
            format!("its claim is not ready yet; if it stays, run: kubectl holdfast explain pvc {namespace}/{name}");
        Err(Obstacle::new(Reason::ClaimPending, message).into())
    }

    fn object(&self) -> Object {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "volumeMode": "Block",
            "storageClassName": self.class,
            "resources": { "requests": { "storage": quantity::exact(self.bytes) } },
            "dataSourceRef": self.source,
        });
        let mut claim = self.owner.owned("PersistentVolumeClaim", &self.namespace, &self.name).with("spec", spec);
        if let Some(disk) = &self.former_disk {
            (claim.0["spec"]["volumeName"], claim.0["metadata"]["ownerReferences"]) = (json!(disk), json!([]));
        }
        self.label.iter().for_each(|(label, value)| claim.0["metadata"]["labels"][label] = json!(value));
        claim
    }

    fn next_step(&self, claim: Option<&PersistentVolumeClaim>) -> Result<ClaimStep, Obstacle> {
        let lost = || {
            K::obstacle(Reason::ClaimLost, format_args!("its claim {} or the volume of that was deleted", self.name))
        };
        let Some(claim) = claim else {
            return if self.had_volume && self.former_disk.is_none() { Err(lost()) } else { Ok(ClaimStep::Create) };
        };
        self.owner.check_label(claim)?;
        let (spec, phase) =
            (claim.spec.clone().unwrap_or_default(), claim.status.as_ref().and_then(|it| it.phase.as_deref()));
        let persistent_volume = spec.volume_name.filter(|name| !name.is_empty());
        // A claim without data ends with the object, so that a service that could not be created can be made anew.
        // One with data has no owner: the garbage collector would follow a policy that was changed a moment ago.
        let is_owned = persistent_volume.is_none();
        let (owner, mut owners) = (reference_to(self.owner), claim.owner_references().to_vec());
        let is_of_predecessor = owners.iter().any(|other| other.kind == owner.kind && other.uid != owner.uid);
        if is_of_predecessor || is_ending(claim) {
            // It is being deleted with a former object of this name, whose data must not seem to be kept.
            return Ok(ClaimStep::Wait);
        }
        let source_name = spec.data_source_ref.map(|source| json!(source.name));
        if self.source.as_ref().is_some_and(|source| !self.had_volume && Some(&source["name"]) != source_name.as_ref())
        {
            let cause = format_args!(
                "the claim {} is left from a former object, and has other data than spec.source",
                self.name
            );
            return Err(K::obstacle(Reason::NameTaken, cause));
        }
        if is_owned != owners.contains(&owner) {
            owners.retain(|other| other.uid != owner.uid);
            owners.extend(is_owned.then_some(owner));
            return Ok(ClaimStep::SetOwners(owners));
        }
        if let Some(finalizer) = self.finalizer.filter(|name| !is_owned && !apply::has_finalizer(claim, name)) {
            return Ok(ClaimStep::AddFinalizer(finalizer));
        }
        let is_small = requested_bytes(claim) < Some(self.bytes);
        Ok(match (persistent_volume, phase) {
            (_, Some("Lost")) => return Err(lost()),
            (Some(persistent_volume), Some("Bound")) => ClaimStep::Use { persistent_volume, is_small },
            (None, _) if !claim.annotations().contains_key(SELECTED_NODE) => ClaimStep::SelectNode,
            _ => ClaimStep::Wait,
        })
    }

    async fn some_node(&self, context: &Context) -> Result<String, Stop> {
        Ok(some_node(context, &format!("{}{}", self.owner.uid().unwrap_or_default(), self.name)).await??)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_crds::Keyspace;
    use holdfast_crds::names::KEYSPACE_FINALIZER;
    use serde_json::Value;

    use super::*;
    use crate::keyspace::objects::claim;

    const SIZE: u64 = 1 << 30;

    fn keyspace(policy: &str, status: &Value) -> Keyspace {
        let metadata = json!({ "name": "config", "namespace": "shop", "uid": "new" });
        let spec = json!({ "size": "208Mi", "deletionPolicy": policy });
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
    }

    /// The claim as the operator creates it, and then as Kubernetes binds it.
    fn claims(keyspace: &Keyspace) -> [PersistentVolumeClaim; 2] {
        let pending = claim(keyspace, SIZE).object().0;
        let mut bound = pending.clone();
        (bound["spec"]["volumeName"], bound["status"]) = (json!("pv"), json!({ "phase": "Bound" }));
        [pending, bound].map(|claim| serde_json::from_value(claim).unwrap())
    }

    fn using(is_small: bool) -> Result<ClaimStep, Obstacle> {
        Ok(ClaimStep::Use { persistent_volume: "pv".into(), is_small })
    }

    #[test]
    fn a_claim_with_data_loses_its_owner_before_it_is_used() {
        let keyspace = keyspace("Retain", &json!({}));
        let [pending, mut bound] = claims(&keyspace);
        assert_eq!(claim(&keyspace, SIZE).next_step(None), Ok(ClaimStep::Create));
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&pending)), Ok(ClaimStep::SelectNode));
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&bound)), Ok(ClaimStep::SetOwners(Vec::new())));
        bound.metadata.owner_references = None;
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&bound)), Ok(ClaimStep::AddFinalizer(KEYSPACE_FINALIZER)));
        bound.finalizers_mut().push(KEYSPACE_FINALIZER.into());
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&bound)), using(false));
        assert_eq!(claim(&keyspace, SIZE + 1).next_step(Some(&bound)), using(true));
    }

    #[test]
    fn a_claim_that_is_deleted_with_a_former_object_is_not_taken_over() {
        let keyspace = keyspace("Delete", &json!({}));
        let [_, mut bound] = claims(&keyspace);
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&bound)), Ok(ClaimStep::SetOwners(Vec::new())));
        bound.owner_references_mut()[0].uid = "former".into();
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&bound)), Ok(ClaimStep::Wait));
    }

    #[test]
    fn a_foreign_claim_is_not_used_and_a_lost_one_is_not_replaced() {
        let keyspace = keyspace("Delete", &json!({ "volume": "pv" }));
        let [_, mut foreign] = claims(&keyspace);
        foreign.metadata.labels = None;
        assert_eq!(claim(&keyspace, SIZE).next_step(Some(&foreign)).unwrap_err().reason, Reason::NameTaken);
        assert_eq!(claim(&keyspace, SIZE).next_step(None).unwrap_err().reason, Reason::ClaimLost);
    }

    #[test]
    fn a_claim_of_a_former_object_does_not_pass_for_a_restore() {
        let keyspace = keyspace("Retain", &json!({}));
        let ([_, former], restore) = (
            claims(&keyspace),
            Claim { source: Some(json!({ "kind": "VolumeBackup", "name": "monday" })), ..claim(&keyspace, SIZE) },
        );
        assert_eq!(restore.next_step(Some(&former)).unwrap_err().reason, Reason::NameTaken);
        let own = serde_json::from_value(restore.object().0).unwrap();
        assert_eq!(restore.next_step(Some(&own)), Ok(ClaimStep::SelectNode));
    }
}
