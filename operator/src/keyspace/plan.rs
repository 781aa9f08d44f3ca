//! Decides what the claim and the settings of a Keyspace need, and what its conditions are. Pure.

use holdfast_crds::names::{LABEL_KEYSPACE, condition};
use holdfast_crds::{Keyspace, KeyspaceDeletionPolicy, KeyspaceTls, quantity};
use holdfast_types::reason::{Place, Reason};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt as _};

use super::objects;
use crate::conditions::Obstacle;

/// The scheduler sets this annotation when the first pod of a claim has a node. A keyspace has no pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

#[derive(Clone, Debug, PartialEq)]
pub enum ClaimStep {
    Create,
    SelectNode,
    Wait,
    SetOwners(Vec<OwnerReference>),
    /// The claim is bound to this PersistentVolume, and `is_small` if it has to grow.
    Use {
        persistent_volume: String,
        is_small: bool,
    },
}

pub fn claim_step(
    keyspace: &Keyspace,
    volume_bytes: u64,
    claim: Option<&PersistentVolumeClaim>,
) -> Result<ClaimStep, Obstacle> {
    let lost = || {
        let name = objects::name_for(&keyspace.name_any());
        let remedy = remedy(Reason::ClaimLost);
        Obstacle::new(Reason::ClaimLost, format!("its claim {name} or the volume of that was deleted: {remedy}"))
    };
    let Some(claim) = claim else {
        let had_volume = keyspace.status.as_ref().is_some_and(|status| status.volume.is_some());
        return if had_volume { Err(lost()) } else { Ok(ClaimStep::Create) };
    };
    check_label(keyspace, claim)?;
    let (spec, phase) =
        (claim.spec.clone().unwrap_or_default(), claim.status.as_ref().and_then(|it| it.phase.as_deref()));
    let persistent_volume = spec.volume_name.filter(|name| !name.is_empty());
    // A claim without data ends with the object, so that a keyspace that could not be created can be made anew.
    let is_owned = persistent_volume.is_none() || keyspace.spec.deletion_policy == KeyspaceDeletionPolicy::Delete;
    let (owner, mut owners) = (objects::owner(keyspace), claim.owner_references().to_vec());
    let is_of_predecessor = owners.iter().any(|other| other.kind == owner.kind && other.uid != owner.uid);
    if is_of_predecessor || claim.metadata.deletion_timestamp.is_some() {
        // It is being deleted with a former Keyspace of this name, whose data must not seem to be kept.
        return Ok(ClaimStep::Wait);
    }
    if is_owned != owners.contains(&owner) {
        owners.retain(|other| other.uid != owner.uid);
        owners.extend(is_owned.then_some(owner));
        return Ok(ClaimStep::SetOwners(owners));
    }
    let requests = spec.resources.and_then(|resources| resources.requests).unwrap_or_default();
    let is_small = requests.get("storage").and_then(|size| quantity::bytes(size).ok()) < Some(volume_bytes);
    Ok(match (persistent_volume, phase) {
        (_, Some("Lost")) => return Err(lost()),
        (Some(persistent_volume), Some("Bound")) => ClaimStep::Use { persistent_volume, is_small },
        (None, _) if !claim.annotations().contains_key(SELECTED_NODE) => ClaimStep::SelectNode,
        _ => ClaimStep::Wait,
    })
}

/// Checks that an object with a name that the keyspace needs belongs to it.
pub fn check_label<K: Resource<DynamicType = ()>>(keyspace: &Keyspace, object: &K) -> Result<(), Obstacle> {
    if object.labels().get(LABEL_KEYSPACE) == keyspace.metadata.name.as_ref() {
        return Ok(());
    }
    let (kind, name, remedy) = (K::kind(&()), object.name_any(), remedy(Reason::NameTaken));
    Err(Obstacle::new(Reason::NameTaken, format!("the {kind} {name} does not belong to this keyspace: {remedy}")))
}

/// `address`: that of the Service of the servers.
pub fn settings(
    keyspace: &Keyspace,
    present: &v1::KeyspaceSettings,
    cluster_domain: &str,
    address: Option<&str>,
) -> v1::KeyspaceSettings {
    let spec = &keyspace.spec;
    let tls = match spec.tls {
        KeyspaceTls::Mutual => v1::KeyspaceTls::Mutual,
        KeyspaceTls::Server => v1::KeyspaceTls::Server,
        KeyspaceTls::None => v1::KeyspaceTls::None,
    };
    let further = address.into_iter().chain(spec.server_names.iter().map(|name| name.trim())).map(str::to_owned);
    v1::KeyspaceSettings {
        tls: tls.into(),
        names: objects::host_names(keyspace, cluster_domain).into_iter().chain(further).collect(),
        url: objects::endpoint(keyspace),
        authority_generation: spec.credentials_generation.unwrap_or(0).unsigned_abs(),
        history_seconds: spec.history_seconds.unwrap_or(0).unsigned_abs().into(),
        progress_interval_ms: present.progress_interval_ms,
    }
}

/// What keeps a keyspace that is served from being ready. `size`: that of its spec.
pub fn obstacle(served: &v1::KeyspaceStatus, size: u64) -> Option<Obstacle> {
    let quota = format_size(served.quota_bytes);
    if served.is_importing {
        let meaning = Reason::Importing.meanings()[0];
        Some(Obstacle::new(Reason::Importing, format!("{}: {}", meaning.text, meaning.action)))
    } else if served.quota_bytes < size {
        Some(Obstacle::new(
            Reason::ClaimPending,
            format!("it serves with {quota} while its claim grows; the events of the claim say why if it stays"),
        ))
    } else if served.used_bytes >= served.quota_bytes {
        let remedy = remedy(Reason::KeyspaceFull);
        Some(Obstacle::new(
            Reason::KeyspaceFull,
            format!("its keys, values and history have reached {quota}, so it refuses puts: {remedy}"),
        ))
    } else {
        None
    }
}

pub fn remedy(reason: Reason) -> &'static str {
    reason.meaning_at(Place::Keyspace(condition::STALLED)).action
}

/// The domain of Services, from the search list that the kubelet gives a pod.
pub fn cluster_domain(resolv_conf: &str) -> &str {
    let domains = resolv_conf.lines().filter_map(|line| line.strip_prefix("search")).flat_map(str::split_whitespace);
    // A namespace may be named `svc` too, and its entry comes first.
    domains
        .filter_map(|domain| domain.strip_prefix("svc."))
        .next_back()
        .unwrap_or("cluster.local")
        .trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SIZE: u64 = 1 << 30;

    fn keyspace(policy: &str, status: &Value) -> Keyspace {
        let metadata = json!({ "name": "config", "namespace": "shop", "uid": "new" });
        let spec = json!({ "size": "208Mi", "deletionPolicy": policy });
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
    }

    /// The claim as the operator creates it, and then as Kubernetes binds it.
    fn claims(keyspace: &Keyspace) -> [PersistentVolumeClaim; 2] {
        let pending = objects::claim(keyspace, SIZE).0;
        let mut bound = pending.clone();
        (bound["spec"]["volumeName"], bound["status"]) = (json!("pv"), json!({ "phase": "Bound" }));
        [pending, bound].map(|claim| serde_json::from_value(claim).unwrap())
    }

    fn using(is_small: bool) -> Result<ClaimStep, Obstacle> {
        Ok(ClaimStep::Use { persistent_volume: "pv".into(), is_small })
    }

    #[test]
    fn a_claim_that_is_retained_loses_its_owner_before_it_is_used() {
        let keyspace = keyspace("Retain", &json!({}));
        let [pending, mut bound] = claims(&keyspace);
        assert_eq!(claim_step(&keyspace, SIZE, None), Ok(ClaimStep::Create));
        assert_eq!(claim_step(&keyspace, SIZE, Some(&pending)), Ok(ClaimStep::SelectNode));
        assert_eq!(claim_step(&keyspace, SIZE, Some(&bound)), Ok(ClaimStep::SetOwners(Vec::new())));
        bound.metadata.owner_references = None;
        assert_eq!(claim_step(&keyspace, SIZE, Some(&bound)), using(false));
        assert_eq!(claim_step(&keyspace, SIZE + 1, Some(&bound)), using(true));
    }

    #[test]
    fn a_claim_that_is_deleted_with_a_former_object_is_not_taken_over() {
        let keyspace = keyspace("Delete", &json!({}));
        let [_, mut bound] = claims(&keyspace);
        assert_eq!(claim_step(&keyspace, SIZE, Some(&bound)), using(false));
        bound.owner_references_mut()[0].uid = "former".into();
        assert_eq!(claim_step(&keyspace, SIZE, Some(&bound)), Ok(ClaimStep::Wait));
    }

    #[test]
    fn a_foreign_claim_is_not_used_and_a_lost_one_is_not_replaced() {
        let keyspace = keyspace("Delete", &json!({ "volume": "pv" }));
        let [_, mut foreign] = claims(&keyspace);
        foreign.metadata.labels = None;
        assert_eq!(claim_step(&keyspace, SIZE, Some(&foreign)).unwrap_err().reason, Reason::NameTaken);
        assert_eq!(claim_step(&keyspace, SIZE, None).unwrap_err().reason, Reason::ClaimLost);
    }

    #[test]
    fn the_cluster_domain_is_that_of_the_search_list() {
        assert_eq!(cluster_domain("search a.svc.k8s.test svc.k8s.test k8s.test\nnameserver 10.0.0.10\n"), "k8s.test");
        assert_eq!(cluster_domain("search svc.svc.k8s.test svc.k8s.test. k8s.test\n"), "k8s.test");
        assert_eq!(cluster_domain(""), "cluster.local");
    }
}
