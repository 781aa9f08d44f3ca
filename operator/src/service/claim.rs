//! [`Claim`]: one claim of a service. What it needs next is decided purely.

use holdfast_crds::names::condition;
use holdfast_crds::{Service, quantity};
use holdfast_reasons::{Meaning, Obstacle, Reason};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::change::Change;
use super::owner::reference_to;
use super::plan::{Plan, Reconciled};
use super::volume::ServiceVolume;
use crate::apply;
use crate::claims::{is_ending, requested_bytes};
use crate::context::Context;
use crate::object::Object;
use crate::persistent_volumes::SELECTED_NODE;

/// What a service asks for.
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
    /// Its servers move data to its volume before Kubernetes has bound it, so it is protected from the beginning.
    pub is_used_unbound: bool,
    /// Keeps it while its owner exists, as a pod would.
    pub finalizer: Option<&'static str>,
}

/// A claim that exists, with what it names. Only [`Claim::plan`] says whether that is the service's own.
pub struct ObservedClaim {
    pub object: PersistentVolumeClaim,
    pub disk: Option<PersistentVolume>,
    pub volume: Result<ServiceVolume, Obstacle>,
}

#[derive(Clone, Debug, PartialEq)]
enum ClaimStep {
    SelectNode,
    Wait,
    SetOwners(Vec<OwnerReference>),
    AddFinalizer(&'static str),
    /// The claim is bound, and `is_small` if it has to grow.
    Use {
        is_small: bool,
    },
}

impl ObservedClaim {
    pub async fn read(
        context: &Context,
        object: PersistentVolumeClaim,
        service: Service,
    ) -> Result<ObservedClaim, kube::Error> {
        let disk = match object.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()).filter(|name| !name.is_empty())
        {
            Some(name) => Api::all(context.client.clone()).get_opt(name).await?,
            None => None,
        };
        let volume = match &disk {
            Some(disk) => ServiceVolume::of_disk(context, disk, service).await,
            None => Err(Obstacle::new(
                Reason::ClaimPending,
                format!("its claim {} has no PersistentVolume", object.name_any()),
            )),
        };
        Ok(ObservedClaim { object, disk, volume })
    }

    /// Reports it if only the finalizer of its owner keeps it.
    pub fn note_deletion<K: Reconciled>(&self, plan: &mut Plan<'_, K>) {
        if self.object.metadata.deletion_timestamp.is_some() {
            let Meaning { text, action, .. } = Reason::ClaimTerminating.meaning_at(K::PLACE(condition::DEGRADED));
            plan.conditions.set(condition::DEGRADED, true, Reason::ClaimTerminating, format!("{text}: {action}"));
        }
    }

    /// Removes the finalizer. `None`: it does not have it.
    pub fn release(&self, finalizer: &str) -> Option<Change> {
        let claim = &self.object;
        apply::has_finalizer(claim, finalizer)
            .then(|| Change::merge(claim, apply::finalizer_patch(claim, finalizer, false)))
    }
}

impl<K: Reconciled> Claim<'_, K> {
    /// Adds the next change of the claim to the plan. Returns the claim if it can be used.
    pub fn plan<'a>(
        &self,
        plan: &mut Plan<'_, K>,
        observed: Option<&'a ObservedClaim>,
    ) -> Result<&'a ObservedClaim, Obstacle> {
        let Some(observed) = observed else {
            plan.claim_changes.push(self.creation()?);
            return Err(self.pending(plan));
        };
        let claim = &observed.object;
        let step = self.next_step(claim)?;
        let merge = |fields| Some(Change::merge_unchanged(claim, fields));
        plan.claim_changes.extend(match &step {
            ClaimStep::SelectNode => Some(Change::select_node(claim)),
            ClaimStep::SetOwners(owners) => merge(json!({ "metadata": { "ownerReferences": owners } })),
            ClaimStep::AddFinalizer(finalizer) => merge(apply::finalizer_patch(claim, finalizer, true)),
            ClaimStep::Use { is_small: true } => {
                merge(json!({ "spec": { "resources": { "requests": { "storage": quantity::exact(self.bytes) } } } }))
            }
            ClaimStep::Use { is_small: false } | ClaimStep::Wait => None,
        });
        if matches!(step, ClaimStep::Use { .. }) { Ok(observed) } else { Err(self.pending(plan)) }
    }

    /// Creates it, also if it has had a volume.
    pub fn replacement(&self) -> Change {
        Change::CreateClaim(self.object())
    }

    fn creation(&self) -> Result<Change, Obstacle> {
        if self.had_volume && self.former_disk.is_none() {
            return Err(self.lost());
        }
        Ok(Change::CreateClaim(self.object()))
    }

    fn pending(&self, plan: &mut Plan<'_, K>) -> Obstacle {
        plan.awaits_watch = true;
        let Claim { namespace, name, .. } = self;
        let message =
            format!("its claim is not ready yet; if it stays, run: kubectl holdfast explain pvc {namespace}/{name}");
        Obstacle::new(Reason::ClaimPending, message)
    }

    fn lost(&self) -> Obstacle {
        K::obstacle(Reason::ClaimLost, format_args!("its claim {} or the volume of that was deleted", self.name))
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
            claim.0["spec"]["volumeName"] = json!(disk);
            claim.0["metadata"]["ownerReferences"] = json!([]);
        }
        if self.is_used_unbound {
            claim.0["metadata"]["ownerReferences"] = json!([]);
            claim.0["metadata"]["finalizers"] = json!(self.finalizer.as_slice());
        }
        self.label.iter().for_each(|(label, value)| claim.0["metadata"]["labels"][label] = json!(value));
        claim
    }

    fn next_step(&self, claim: &PersistentVolumeClaim) -> Result<ClaimStep, Obstacle> {
        self.owner.check_label(claim)?;
        let spec = claim.spec.clone().unwrap_or_default();
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        let persistent_volume = spec.volume_name.filter(|name| !name.is_empty());
        // A claim without data ends with the object, so that a service that could not be created can be made anew.
        // One with data has no owner: the garbage collector would follow a policy that was changed a moment ago.
        let is_owned = persistent_volume.is_none() && !self.is_used_unbound;
        let owner = reference_to(self.owner);
        let mut owners = claim.owner_references().to_vec();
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
            (_, Some("Lost")) => return Err(self.lost()),
            (Some(_), Some("Bound")) => ClaimStep::Use { is_small },
            (None, _) if !claim.annotations().contains_key(SELECTED_NODE) => ClaimStep::SelectNode,
            _ => ClaimStep::Wait,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        Ok(ClaimStep::Use { is_small })
    }

    #[test]
    fn a_claim_with_data_loses_its_owner_before_it_is_used() {
        let keyspace = keyspace("Retain", &json!({}));
        let [pending, mut bound] = claims(&keyspace);
        assert_matches!(claim(&keyspace, SIZE).creation(), Ok(Change::CreateClaim(_)));
        assert_eq!(claim(&keyspace, SIZE).next_step(&pending), Ok(ClaimStep::SelectNode));
        assert_eq!(claim(&keyspace, SIZE).next_step(&bound), Ok(ClaimStep::SetOwners(Vec::new())));
        bound.metadata.owner_references = None;
        assert_eq!(claim(&keyspace, SIZE).next_step(&bound), Ok(ClaimStep::AddFinalizer(KEYSPACE_FINALIZER)));
        bound.finalizers_mut().push(KEYSPACE_FINALIZER.into());
        assert_eq!(claim(&keyspace, SIZE).next_step(&bound), using(false));
        assert_eq!(claim(&keyspace, SIZE + 1).next_step(&bound), using(true));
    }

    #[test]
    fn a_claim_that_is_deleted_with_a_former_object_is_not_taken_over() {
        let keyspace = keyspace("Delete", &json!({}));
        let [_, mut bound] = claims(&keyspace);
        assert_eq!(claim(&keyspace, SIZE).next_step(&bound), Ok(ClaimStep::SetOwners(Vec::new())));
        bound.owner_references_mut()[0].uid = "former".into();
        assert_eq!(claim(&keyspace, SIZE).next_step(&bound), Ok(ClaimStep::Wait));
    }

    #[test]
    fn a_foreign_claim_is_not_used_and_a_lost_one_is_not_replaced() {
        let keyspace = keyspace("Delete", &json!({ "volume": "pv" }));
        let [_, mut foreign] = claims(&keyspace);
        foreign.metadata.labels = None;
        assert_eq!(claim(&keyspace, SIZE).next_step(&foreign).unwrap_err().reason, Reason::NameTaken);
        assert_eq!(claim(&keyspace, SIZE).creation().unwrap_err().reason, Reason::ClaimLost);
    }

    #[test]
    fn a_claim_of_a_former_object_does_not_pass_for_a_restore() {
        let keyspace = keyspace("Retain", &json!({}));
        let ([_, former], restore) = (
            claims(&keyspace),
            Claim { source: Some(json!({ "kind": "VolumeBackup", "name": "monday" })), ..claim(&keyspace, SIZE) },
        );
        assert_eq!(restore.next_step(&former).unwrap_err().reason, Reason::NameTaken);
        let own = serde_json::from_value(restore.object().0).unwrap();
        assert_eq!(restore.next_step(&own), Ok(ClaimStep::SelectNode));
    }
}
