//! Decides what an S3Store needs next, and what its status is. Pure.

use std::collections::BTreeMap;

use holdfast_crds::names::SERVED;
use holdfast_crds::{ClusterRef, DataPolicy, S3Store, Spread, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use holdfast_service_names::s3::{DATA_VOLUMES_MAX, size_of_store};
use holdfast_service_names::s3_layout::{Layout, Volume};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use serde_json::json;

use super::objects::{self, PREFER_OWN_NODE};
use super::observe::Observed;
use super::sizes::{ClaimSizes, claim_sizes};
use crate::claims::requested_bytes;
use crate::persistent_volumes::{capacity_bytes, freeing_patch};
use crate::recorded;
use crate::service::certificate::Certificate;
use crate::service::change::Change;
use crate::service::owner::Owner as _;
use crate::service::parts::{part_of_claim, without_gaps};
use crate::service::plan::{Plan, Planned, Stop};
use crate::service::sources::Source;
use crate::service::volume::ServiceVolume;

#[derive(Clone, PartialEq)]
pub enum Call {
    Configure(v1::S3Settings),
    DeleteKey(String),
}

/// The retained PersistentVolumes that no claim has, by the names of their former claims.
type FormerDisks<'a> = BTreeMap<&'a str, &'a PersistentVolume>;

struct Parts<'a> {
    /// What the claims request.
    sizes: Vec<u64>,
    /// Up to the first claim that cannot be used.
    volumes: Vec<&'a ServiceVolume>,
    /// Why that one cannot, or why there are too few.
    rest: Result<(), Obstacle>,
}

pub fn serve(plan: &mut Plan<'_, S3Store>, observed: &Observed) -> Planned<S3Store> {
    let store = plan.owner;
    let cluster = observed
        .cluster
        .as_ref()
        .ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "there is no StorageCluster yet"))?;
    plan.status.cluster_ref = Some(cluster.clone());
    let sources = observed.sources.as_ref()?;
    let Parts { sizes, volumes, rest } = parts(plan, observed, cluster, sources)?;
    // A restore waits for all its volumes, since the sources are forgotten once it is served.
    if volumes.len() < plan.status.volumes.len().max(sources.len()).max(2) {
        return Ok(rest?);
    }
    let index = volumes[0];
    plan.change(index.record_for(store)?)?;
    plan.status.volumes = volumes.iter().map(|volume| volume.object.name_any()).collect();
    volumes.iter().for_each(|volume| volume.note_health(&mut plan.conditions));
    let served = observed.served.as_ref()?;
    if served.lacks_volume(sizes.len()) {
        let cause =
            format!("its index has {} data volumes, and there are claims for {}", served.data_volumes, sizes.len() - 1);
        return Err(S3Store::obstacle(Reason::ClaimLost, cause).into());
    }
    // First, so that it still grows while its settings are refused.
    plan.status.size = Some(quantity::exact(served.size_bytes));
    plan.status.buckets = Some(served.buckets as i32);
    plan.status.used_percent = Some(served.used_percent().into());
    service(plan, observed, cluster, index.port()?)?;
    settings(plan, observed, &cluster.namespace, served)?;
    plan.call(observed.keys_without_claims.iter().cloned().map(Call::DeleteKey))?;
    plan.status.endpoint = Some(objects::endpoint(store, &cluster.namespace));
    rest?;
    for volume in volumes {
        volume.volume.server().map_err(|error| volume.unserved(&error))?;
    }
    Ok(check_ready(served, quantity::bytes(&store.spec.size).unwrap_or(0).max(size_of_store(&sizes[1..])))?)
}

pub fn delete(plan: &Plan<'_, S3Store>, observed: &Observed) -> Planned<S3Store> {
    let store = plan.owner;
    let mut claims: BTreeMap<_, _> = observed.claims.iter().collect();
    claims.retain(|_, claim| {
        store.check_label(&claim.object).is_ok() && claim.object.metadata.deletion_timestamp.is_none()
    });
    if store.spec.deletion_policy == DataPolicy::Retain || plan.status.cluster_ref.is_none() || claims.is_empty() {
        return Ok(());
    }
    let blocked = |cause: &str| Obstacle::new(Reason::BucketsExist, cause);
    let index = claims.get(&0).ok_or_else(|| {
        blocked(
            "the claim with its index was deleted, so no server can list its buckets, and only `Retain` lets it end",
        )
    })?;
    // Not by the status: the claims may be those of a former object.
    if index.object.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some()) {
        // Only the primary can say whether it has buckets, so the claims stay with the mirror.
        if index.volume.as_ref().map_err(|obstacle| blocked(&obstacle.message))?.volume.is_held_by_mirror() {
            return Ok(());
        }
        let &v1::S3StoreStatus { buckets, data_volumes, .. } =
            observed.served.as_ref().map_err(|obstacle| blocked(&obstacle.message))?;
        if buckets > 0 {
            return Err(blocked(&format!("the store has {buckets} buckets")).into());
        }
        let lacks_volume =
            |part| part <= data_volumes as usize && claims.get(&part).is_none_or(|claim| claim.disk.is_none());
        let namespace = index.object.namespace();
        plan.change(
            observed.disks.iter().filter_map(|disk| delete_former_disk(store, disk, namespace.as_ref(), lacks_volume)),
        )?;
    }
    // The index is last: without it, a later attempt could not ask for buckets.
    plan.change(claims.values().rev().flat_map(|claim| {
        let policy = claim.disk.as_ref().and_then(|disk| set_policy(store, disk, DataPolicy::Delete));
        policy.into_iter().chain([Change::delete(&claim.object)])
    }))
}

/// The volume of a claim that a person has deleted would stay, and the next store of this name would take it for its own.
fn delete_former_disk(
    store: &S3Store,
    disk: &PersistentVolume,
    namespace: Option<&String>,
    lacks_volume: impl Fn(usize) -> bool,
) -> Option<Change> {
    let claim = disk.spec.as_ref()?.claim_ref.as_ref()?;
    let (_, part) = part_of_claim(Kind::S3Store, claim.name.as_deref()?)?;
    if claim.namespace.as_ref() != namespace || !lacks_volume(part) || !has_policy(disk, DataPolicy::Retain) {
        return None;
    }
    // Kubernetes deletes it only if it names a UID that no claim has.
    let uid = claim.uid.clone().or_else(|| store.uid());
    Some(Change::merge_unchanged(
        disk,
        json!({ "spec": { "persistentVolumeReclaimPolicy": DataPolicy::Delete, "claimRef": { "uid": uid } } }),
    ))
}

fn parts<'a>(
    plan: &mut Plan<'_, S3Store>,
    observed: &'a Observed,
    cluster: &ClusterRef,
    sources: &[Source],
) -> Result<Parts<'a>, Stop<Call>> {
    let store = plan.owner;
    let not_ready =
        || Obstacle::new(Reason::ClusterNotReady, format!("the StorageCluster {} is not ready yet", cluster.name));
    let storage_nodes = observed.storage_nodes.as_ref().ok_or_else(not_ready)?;
    let former_disks = former_disks(plan, observed, cluster)?;
    if let Some(disk) = former_disks.values().next().filter(|_| !sources.is_empty()) {
        let cause = format!(
            "the PersistentVolume {} is left from a former store, and has other data than spec.source",
            disk.name_any()
        );
        return Err(S3Store::obstacle(Reason::NameTaken, cause).into());
    }
    let layout = layout(store, observed, storage_nodes, &present_sizes(plan, observed, sources, &former_disks)?);
    let ClaimSizes { sizes, shortfall } = claim_sizes(store, layout, observed.served.as_ref().ok())?;
    let mut volumes = Vec::new();
    let mut rest = Ok(());
    let mut retentions = Vec::new();
    for (part, bytes) in sizes.iter().enumerate() {
        let mut claim = objects::claim(store, &cluster.namespace, part, *bytes);
        claim.source = sources.get(part).map(|source| source.reference.clone());
        claim.former_disk = former_disks.get(&*claim.name).map(|disk| disk.name_any());
        let bound = claim.plan(plan, observed.claims.get(&part));
        retentions.extend(bound.iter().filter_map(|claim| set_policy(store, claim.disk.as_ref()?, DataPolicy::Retain)));
        match bound.and_then(|claim| claim.volume.as_ref().map_err(Obstacle::clone)) {
            Ok(volume) => volumes.extend(rest.is_ok().then_some(volume)),
            Err(obstacle) if obstacle.reason == Reason::ClaimPending && !sources.is_empty() => {
                rest = rest.and(Err(obstacle))
            }
            // No later claim is created: this one ends with the store unless it is bound, which would leave a gap.
            Err(obstacle) => {
                rest = Err(obstacle);
                break;
            }
        }
    }
    plan.change(retentions)?;
    if let Some(shortfall) = shortfall {
        rest = rest.and(Err(shortfall));
    }
    Ok(Parts { sizes, volumes, rest })
}

/// A new data volume will be like the last volume of its StorageClass. Without one, any disk may do.
fn layout(store: &S3Store, observed: &Observed, nodes: &v1::ListNodesResponse, sizes: &[u64]) -> Layout {
    let volume_of = |part| observed.claims.get(&part)?.volume.as_ref().ok();
    let planned = |(part, &bytes)| {
        volume_of(part).map_or(Volume { bytes, ..Volume::default() }, |own| own.volume.in_s3_layout(bytes))
    };
    let volumes = sizes.iter().enumerate().map(planned).collect();
    // A mirror gives a standby the volumes of its primary, so the standby must plan no others.
    if observed.index().is_some_and(|index| index.volume.is_held_by_mirror()) {
        return Layout { volumes, ..Layout::default() };
    }
    let first_of_class = usize::from(store.spec.index_storage_class_name.is_some());
    let Some(model) = (first_of_class..sizes.len()).rev().find_map(volume_of) else {
        return nodes.s3_layout(volumes, 1, "");
    };
    let mut nodes = nodes.clone();
    if model.object.spec.placement.spread == Spread::Zone {
        nodes.nodes.retain(|node| !node.zone.is_empty());
        nodes.nodes.iter_mut().for_each(|node| node.node_id.clone_from(&node.zone));
    }
    let class = model.volume.policy.as_ref().map_or("", |policy| &policy.disk_class);
    nodes.s3_layout(volumes, model.volume.replicas_wanted, class)
}

/// Also lets new claims of the same names bind them.
fn former_disks<'a>(
    plan: &Plan<'_, S3Store>,
    observed: &'a Observed,
    cluster: &ClusterRef,
) -> Result<FormerDisks<'a>, Stop<Call>> {
    let mut former = FormerDisks::new();
    let mut changes = Vec::new();
    for disk in observed.disks.iter().filter(|disk| has_policy(disk, DataPolicy::Retain)) {
        let Some(claim) = disk.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { continue };
        let phase = disk.status.as_ref().and_then(|status| status.phase.as_deref());
        if phase == Some("Bound") || claim.namespace.as_ref() != Some(&cluster.namespace) {
            continue;
        }
        if phase == Some("Released") && claim.uid.is_some() {
            changes.push(Change::merge_unchanged(disk, freeing_patch()));
        }
        former.insert(claim.name.as_deref().unwrap_or_default(), disk);
    }
    plan.change(changes)?;
    Ok(former)
}

/// Of its claims, or else of what they will begin with.
fn present_sizes(
    plan: &Plan<'_, S3Store>,
    observed: &Observed,
    sources: &[Source],
    former_disks: &FormerDisks<'_>,
) -> Result<Vec<u64>, Obstacle> {
    let store = plan.owner;
    let of_claim = |part| {
        observed
            .claims
            .get(&part)
            .map(|claim| &claim.object)
            .filter(|claim| store.check_label(*claim).is_ok())
            .and_then(requested_bytes)
    };
    let of_former_disk = |part| capacity_bytes(former_disks.get(&*objects::claim_name(store, part))?);
    let size =
        |part: usize| of_claim(part).or(sources.get(part).map(|source| source.bytes)).or_else(|| of_former_disk(part));
    let sizes = (0..=DATA_VOLUMES_MAX).filter_map(|part| Some((part, size(part)?))).collect();
    let known_parts = plan.status.volumes.len().max(recorded::recover(store, SERVED).map_or(0, |_| 1));
    without_gaps(store, Kind::S3Store, &sizes, known_parts)
}

fn has_policy(disk: &PersistentVolume, policy: DataPolicy) -> bool {
    disk.spec.as_ref().is_some_and(|spec| json!(spec.persistent_volume_reclaim_policy) == json!(policy))
}

/// `None`: it has the policy, and the label of the store.
fn set_policy(store: &S3Store, disk: &PersistentVolume, policy: DataPolicy) -> Option<Change> {
    if has_policy(disk, policy) && store.check_label(disk).is_ok() {
        return None;
    }
    let metadata = json!({ "labels": { S3Store::LABEL: store.name_any() } });
    Some(Change::merge(disk, json!({ "metadata": metadata, "spec": { "persistentVolumeReclaimPolicy": policy } })))
}

fn service(plan: &Plan<'_, S3Store>, observed: &Observed, cluster: &ClusterRef, port: u16) -> Planned<S3Store> {
    observed.service.iter().try_for_each(|present| plan.owner.check_label(present))?;
    let desired = objects::service(plan.owner, cluster, port, observed.has_gateway_on_each_node);
    let distribution =
        observed.service.as_ref().and_then(|present| present.spec.as_ref()?.traffic_distribution.as_deref());
    let has_field_too_many = distribution == Some(PREFER_OWN_NODE) && !observed.has_gateway_on_each_node;
    plan.change(Change::apply(desired, observed.service.as_ref().filter(|_| !has_field_too_many)))
}

fn settings(
    plan: &mut Plan<'_, S3Store>,
    observed: &Observed,
    namespace: &str,
    served: &v1::S3StoreStatus,
) -> Planned<S3Store> {
    let store = plan.owner;
    let limits = Some(objects::limits(store)?);
    // First and alone, so that a missing certificate keeps no bucket public.
    if let Some(present) =
        served.settings.as_ref().filter(|present| present.limits.is_some() && present.limits != limits)
    {
        plan.call([Call::Configure(v1::S3Settings { limits, ..present.clone() })])?;
    }
    let secret = observed.tls_secret.as_ref()?;
    let certificate = Certificate::read(namespace, store.spec.tls_secret.as_ref(), secret.as_ref())?;
    let address = observed.service.as_ref().and_then(|service| service.spec.as_ref()?.cluster_ip.clone());
    let settings = v1::S3Settings {
        certificate: certificate.chain.clone(),
        limits,
        ..objects::settings(store, namespace, &observed.cluster_domain, address)
    };
    if served.settings.as_ref() != Some(&settings) {
        plan.call([Call::Configure(v1::S3Settings { certificate_key: certificate.key.clone(), ..settings })])?;
    }
    plan.status.ca_certificate = certificate.authority(&served.authority);
    Ok(())
}

/// `size`: what its claims request for objects.
fn check_ready(served: &v1::S3StoreStatus, size: u64) -> Result<(), Obstacle> {
    let in_force = format_size(served.size_bytes);
    if served.size_bytes < size {
        let message = format!("it has {in_force} while its claims begin or grow; their events say why if it stays");
        return Err(Obstacle::new(Reason::ClaimPending, message));
    }
    if served.used_percent() == 100 {
        let part =
            if served.used_bytes >= served.size_bytes { format!("its {in_force} are") } else { "its index is".into() };
        return Err(S3Store::obstacle(Reason::StoreFull, format_args!("{part} full, so it refuses uploads")));
    }
    Ok(())
}
