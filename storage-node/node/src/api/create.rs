//! Creates volumes, empty or from a snapshot, and changes what their replicas record. Runs at the metadata leader.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::VolumeState;
use holdfast_storage_node_metadata::command::{Command, UpdateVolume};
use holdfast_storage_node_metadata::planner::{Wishes, plan_volume_with};
use holdfast_storage_node_metadata::spec::{
    LABELS_BYTES_MAX, Name, Policy, SpecError, VolumeSpec, WrappedKey, check_labels,
};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, NewOrigin, NewVolume};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::services::{POLL_INTERVAL, Services, new_replica_id, new_volume_id};
use super::{convert, lookup, nodes, origin, policy};

/// How long a request waits at most until the volume is ready.
const READY_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn create(
    services: &Services,
    request: &v1::CreateVolumeRequest,
) -> Result<v1::CreateVolumeResponse, Status> {
    // Checked first, because a snapshot that is taken for this volume gets the volume's name.
    let name = lookup::name(&request.name)?;
    // No version of the catalogue is kept while it changes: the data thread would have to copy it.
    let (origin, block) = origin::of(services, &*services.catalogue().await?, request).await?.unzip();
    let temporary = origin.as_ref().map(|new| new.origin).filter(|origin| origin.temporary);
    let already = match record(services, &name, request, origin, block).await {
        Ok(recorded) => recorded,
        Err(status) => {
            if let Some(origin) = temporary.filter(|_| is_final(status.code())) {
                origin::forget(services, origin).await;
            }
            return Err(status);
        }
    };
    let until = Instant::now() + READY_WITHIN;
    loop {
        let catalogue = services.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, name.as_str())?;
        // Another client may have deleted the volume meanwhile.
        convert::must_stay(volume)?;
        let is_made = volume.state != VolumeState::Creating;
        // Nothing should be written before the key would survive the loss of the catalogue.
        let lacks_key = volume.key.is_some() && volume.noted.is_none();
        let waits = (request.wait_ready || temporary.is_some()) && (!is_made || volume.is_resizing() || lacks_key);
        if !waits || Instant::now() >= until {
            if let Some(origin) = temporary.filter(|_| is_made) {
                origin::forget(services, origin).await;
            }
            let volume = Some(convert::volume(&catalogue, id, volume));
            return Ok(v1::CreateVolumeResponse { volume, already });
        }
        drop(catalogue);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn update(services: &Services, request: v1::UpdateVolumeRequest) -> Result<v1::Volume, Status> {
    let (id, _) = lookup::volume(&*services.catalogue().await?, &request.volume)?;
    let update = UpdateVolume {
        volume: id,
        key: wrapped_key(&request.wrapped_key)?,
        remove_label: Some(request.remove_label).filter(|label| (1..=LABELS_BYTES_MAX).contains(&label.len())),
        expected_generation: Some(request.expected_generation).filter(|generation| *generation != 0),
    };
    services.change(Command::UpdateVolume(update)).await?;
    let until = Instant::now() + READY_WITHIN;
    loop {
        let catalogue = services.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, &id.to_string())?;
        if volume.noted.is_some() || Instant::now() >= until {
            return Ok(convert::volume(&catalogue, id, volume));
        }
        drop(catalogue);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn wrapped_key(text: &str) -> Result<Option<WrappedKey>, Status> {
    let key = (!text.is_empty()).then(|| WrappedKey::try_from(text.to_owned())).transpose();
    key.map_err(|error| refuse(Code::InvalidArgument, Reason::InvalidSpec, &error.to_string()))
}

/// Whether a refusal is final: no command that is still on its way can create the volume afterwards.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::ResourceExhausted
            | Code::NotFound
    )
}

/// Records a new volume in the catalogue. Returns whether it existed before.
async fn record(
    services: &Services,
    name: &Name,
    request: &v1::CreateVolumeRequest,
    origin: Option<NewOrigin>,
    block: Option<u32>,
) -> Result<bool, Status> {
    let began = origin.as_ref().map(|new| new.origin);
    let replicas = if request.replicas == 0 { 3 } else { request.replicas };
    let spec = VolumeSpec {
        size_bytes: began.filter(|_| request.size_bytes == 0).map_or(request.size_bytes, |began| began.size_bytes),
        logical_block_bytes: match request.logical_block_bytes {
            0 => block.unwrap_or(512),
            requested => requested,
        },
        replicas: lookup::replica_count(replicas)?,
        spread: convert::spread(&request.spread)?,
    };
    let labels = request.labels.clone().into_iter().collect();
    // Checked before identifiers are generated for the volume.
    let invalid = |message: &str| refuse(Code::InvalidArgument, Reason::InvalidSpec, message);
    spec.check().and_then(|()| check_labels(&labels)).map_err(|error| invalid(&error.to_string()))?;
    if block.is_some_and(|block| block != spec.logical_block_bytes) {
        return Err(invalid("a volume must have the logical block size of the snapshot it is created from"));
    }
    let mut key = wrapped_key(&request.wrapped_key)?;
    if let Some(began) = began {
        let catalogue = services.catalogue().await?;
        // In a repeated request the origin may be deleted already.
        let made = catalogue.volume_named(name.as_str()).map(|(_, made)| made);
        let Some(source) = made.or(catalogue.volumes().get(&began.volume)) else {
            return Err(refuse(Code::NotFound, Reason::UnknownVolume, "the source of the volume was deleted"));
        };
        convert::must_stay(source)?;
        if key.is_some() && source.key.is_none() {
            return Err(invalid(&format!(
                "cannot create an encrypted clone of {}: {}",
                source.name,
                SpecError::NotEncrypted
            )));
        }
        key.clone_from(&source.key);
    }
    let mut preferred = request.preferred_nodes.clone();
    if preferred.len() > usize::from(spec.replicas) {
        return Err(invalid("more nodes are preferred than there are replicas"));
    }
    let replicas = (0..spec.replicas).map(|_| new_replica_id()).collect::<Result<Vec<_>, Status>>()?;
    let policy = Box::new(match &request.policy {
        Some(requested) => policy::parse(&*services.catalogue().await?, requested, spec.replicas)?,
        None => Policy::default(),
    });
    if spec.replicas <= 2 && origin.is_none() {
        preferred = prefer_running(services, &spec, &policy, preferred, &replicas).await?;
    }
    let new = NewVolume {
        volume: new_volume_id()?,
        replicas,
        name: name.clone(),
        spec,
        preferred,
        policy,
        labels,
        key,
        origin,
    };
    match services.admin(AdminRequest::CreateVolume(new)).await? {
        AdminReply::Exists { same: true, .. } => Ok(true),
        AdminReply::Exists { same: false, .. } => {
            let message = format!(
                "a volume {name} exists with another size, block size, origin, encryption, number or spread of replicas"
            );
            Err(refuse(Code::AlreadyExists, Reason::VolumeDiffers, &message))
        }
        reply => Ok(!convert::changed(reply)?),
    }
}

/// The nodes to prefer for a volume that cannot start without any one of its replicas. The planner avoids a node only some
/// seconds after its end, so the nodes that it would choose are asked first.
async fn prefer_running(
    services: &Services,
    spec: &VolumeSpec,
    policy: &Policy,
    preferred: Vec<String>,
    replicas: &[ReplicaId],
) -> Result<Vec<String>, Status> {
    let loads = &services.loads().await?;
    let mut silent = BTreeSet::new();
    loop {
        let catalogue = services.catalogue().await?;
        let wishes = Wishes { policy, preferred: &preferred, disconnected: &silent, loads };
        let Ok(members) = plan_volume_with(&catalogue, spec, wishes, replicas) else {
            return Ok(preferred);
        };
        let planned: Vec<_> =
            members.iter().map(|member| (member.node, catalogue.nodes()[&member.node].clone())).collect();
        drop(catalogue);
        let silent_before = silent.len();
        for (id, node) in &planned {
            if *id != services.node && !silent.contains(id) && !serves(services, *id, &node.api_address).await {
                silent.insert(*id);
            }
        }
        if silent.is_empty() {
            return Ok(preferred);
        }
        if silent.len() == silent_before {
            return Ok(planned.iter().map(|(_, node)| node.name.to_string()).collect());
        }
    }
}

async fn serves(services: &Services, node: NodeId, address: &str) -> bool {
    nodes::probe(services, node, address).await.is_some_and(|probe| probe.disk_state() == v1::DiskState::Formatted)
}
