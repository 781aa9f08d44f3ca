//! Checks and changes the policies of volumes. Runs at the metadata leader.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::{Catalogue, DiskState};
use holdfast_storage_node_metadata::command::{Command, SetVolumePolicy};
use holdfast_storage_node_metadata::spec::{Name, Policy};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::services::Services;
use super::{convert, lookup};

/// The policy of a new volume.
pub(super) fn parse(catalogue: &Catalogue, requested: &v1::VolumePolicy, replicas: u8) -> Result<Policy, Status> {
    let policy = Policy {
        class: available_class(catalogue, &requested.disk_class, replicas)?,
        apart: apart(&requested.apart),
        near: near(catalogue, &requested.near_node)?,
    };
    policy.check().map_err(|error| convert::refused(&error.into()))?;
    Ok(policy)
}

pub(super) async fn set(services: &Services, request: &v1::SetVolumePolicyRequest) -> Result<(), Status> {
    let catalogue = services.catalogue().await?;
    let (id, volume) = lookup::volume(&catalogue, &request.volume)?;
    let class = request.disk_class.as_ref().map(|text| available_class(&catalogue, text, volume.spec.replicas));
    let class = class.transpose()?;
    let near = request.near_node.as_ref().map(|text| near(&catalogue, text)).transpose()?;
    drop(catalogue);
    let changed = |former: Policy| Policy {
        class: class.unwrap_or(former.class),
        apart: request.apart.as_deref().map_or(former.apart, apart),
        near: near.unwrap_or(former.near),
    };
    change(services, id, changed).await
}

pub(super) async fn change(
    services: &Services,
    volume: VolumeId,
    changed: impl FnOnce(Policy) -> Policy,
) -> Result<(), Status> {
    let _editing = services.editing.lock().await;
    let former = lookup::volume(&*services.catalogue().await?, &volume.to_string())?.1.policy.clone();
    let policy = changed(former.clone());
    policy.check().map_err(|error| convert::refused(&error.into()))?;
    if policy != former {
        services.change(Command::SetVolumePolicy(SetVolumePolicy { volume, policy })).await?;
    }
    Ok(())
}

fn apart(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|set| !set.is_empty())
}

fn near(catalogue: &Catalogue, text: &str) -> Result<Option<NodeId>, Status> {
    (!text.is_empty()).then(|| lookup::node(catalogue, text)).transpose()
}

/// A repair stays within the class, so a class with too few nodes would leave the volume without one.
fn available_class(catalogue: &Catalogue, text: &str, replicas: u8) -> Result<Option<Name>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let class = lookup::name(&text.trim().to_ascii_lowercase())?;
    let active = catalogue.disks().iter().filter(|(_, disk)| disk.state == DiskState::Active);
    let offers: BTreeSet<(&Name, NodeId)> =
        active.filter_map(|(id, disk)| Some((catalogue.disk_class(*id)?, disk.node))).collect();
    let nodes = offers.iter().filter(|(offered, _)| **offered == class).count();
    if nodes >= usize::from(replicas) {
        return Ok(Some(class));
    }
    let classes: BTreeSet<&str> = offers.iter().map(|(class, _)| class.as_str()).collect();
    let remedy = if classes.is_empty() && !catalogue.has_balance_settings() {
        "classes are recorded once the balancer has settings; run: holdfast balance set --mode needed".to_owned()
    } else {
        format!("add such disks, or choose another class; the disks have: {}", Vec::from_iter(classes).join(", "))
    };
    let message = format!("{replicas} replicas need as many nodes with disks of class {class}; have {nodes}; {remedy}");
    Err(refuse(Code::FailedPrecondition, Reason::NoPlacement, &message))
}
