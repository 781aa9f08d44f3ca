//! The ways out for a volume without a quorum that need only this node: reading a replica, and reviving a disk.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::spec::Spread;
use holdfast_storage_node_shard::survivor::{Blocks, Piece, SalvageStep, Survivor};
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest};
use holdfast_storage_node_store::chunk::{Changes, Kept};
use holdfast_types::id::{DiskId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::convert;
use super::services::Services;
use crate::control::{Answer, Call, DiskState};
use crate::event_loop::Control;
use crate::{disks, revival};

/// A disk may try a bad sector for a long time.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) type Pieces = BoxStream<'static, Result<v1::ReadReplicaResponse, Status>>;

/// A replica on a disk of this node.
struct Source {
    control: Control,
    disk_index: usize,
    volume: VolumeId,
    snapshot: Option<String>,
}

pub(super) async fn read_replica(services: &Services, request: v1::ReadReplicaRequest) -> Result<Pieces, Status> {
    let volume = convert::parse("volume_id", &request.volume_id)?;
    let disk: DiskId = convert::parse("disk_id", &request.disk_id)?;
    let views = services.disks().await?;
    let found = views.iter().position(|view| matches!(&view.state, DiskState::Formatted(found) if found.disk == disk));
    let Some(disk_index) = found else {
        return Err(refuse(Code::NotFound, Reason::NoReplica, "the node does not serve from the disk of the replica"));
    };
    let snapshot = Some(request.snapshot).filter(|name| !name.is_empty());
    let source = Source { control: services.control.clone(), disk_index, volume, snapshot };
    let survivor = source.inspect().await?;
    let first =
        stream::iter([Ok(v1::ReadReplicaResponse { replica: Some(describe(&survivor)), ..Default::default() })]);
    if !request.with_data {
        return Ok(first.boxed());
    }
    let pieces = stream::try_unfold((source, survivor), |(mut source, mut survivor)| async move {
        let piece = source.next(&mut survivor).await?;
        Ok::<_, Status>(piece.map(|piece| (piece, (source, survivor))))
    });
    Ok(first.chain(pieces).boxed())
}

fn describe(survivor: &Survivor) -> v1::SurvivingReplica {
    let spread = match survivor.description.as_ref().map(|description| description.spread) {
        Some(Spread::Zone) => "zone",
        Some(Spread::Node) | None => "node",
    };
    v1::SurvivingReplica {
        last_term: survivor.last.term.0,
        index: survivor.index.0,
        size_bytes: survivor.size_bytes,
        complete: survivor.is_complete,
        spread: spread.to_owned(),
    }
}

impl Source {
    async fn next(&mut self, survivor: &mut Survivor) -> Result<Option<v1::ReadReplicaResponse>, Status> {
        let piece = survivor.next_piece(self).await?;
        // Blocks also fail to be read if the disk has failed meanwhile, or a rebuild has begun.
        let must_check = piece.as_ref().is_none_or(|piece| !piece.damaged_offsets.is_empty());
        if must_check && !survivor.is_unchanged_in(&self.inspect().await?) {
            let message = "the replica has changed while it was read, so its volume may work again; if not, try again";
            return Err(refuse(Code::Aborted, Reason::Refused, message));
        }
        let Some(Piece { offset, data, damaged_offsets }) = piece else { return Ok(None) };
        Ok(Some(v1::ReadReplicaResponse { replica: None, offset, data, damaged_offsets }))
    }

    async fn inspect(&self) -> Result<Survivor, Status> {
        match self.ask(SalvageStep::Inspect { snapshot: self.snapshot.clone() }).await? {
            AdminReply::Survivor(Ok(survivor)) => Ok(*survivor),
            AdminReply::Survivor(Err(error)) => {
                Err(refuse(Code::FailedPrecondition, Reason::Refused, &error.to_string()))
            }
            reply => Err(failure(&reply)),
        }
    }

    async fn ask(&self, step: SalvageStep) -> Result<AdminReply, Status> {
        let call = Call::Disk(self.disk_index, AdminRequest::Salvage { volume: self.volume, step });
        match tokio::time::timeout(READ_TIMEOUT, self.control.call(call)).await {
            Ok(Answer::Shard(reply)) => Ok(reply),
            Ok(Answer::Refused(reason)) => Err(refuse(Code::FailedPrecondition, Reason::NotReady, &reason)),
            Ok(answer) => Err(Status::internal(format!("unexpected answer: {answer:?}"))),
            Err(_) => Err(refuse(Code::DeadlineExceeded, Reason::NoAnswer, "the disk of the replica hangs")),
        }
    }
}

impl Blocks for Source {
    type Error = Status;

    async fn list(&mut self, kept: Option<Kept>, from_slot: u64) -> Result<Option<Changes>, Status> {
        match self.ask(SalvageStep::List { kept, from_slot }).await? {
            AdminReply::SnapshotBlocks { changes, .. } => Ok(Some(changes)),
            AdminReply::Failed(AdminError::SnapshotDamaged { .. }) => Ok(None),
            reply => Err(failure(&reply)),
        }
    }

    async fn read(&mut self, kept: Option<Kept>, first_block: u64, count: u32) -> Result<Option<Bytes>, Status> {
        match self.ask(SalvageStep::Read { kept, first_block, count }).await? {
            AdminReply::SnapshotData(data) => Ok(Some(data)),
            AdminReply::Failed(AdminError::SnapshotDamaged { .. }) => Ok(None),
            reply => Err(failure(&reply)),
        }
    }
}

fn failure(reply: &AdminReply) -> Status {
    match reply {
        AdminReply::Failed(error) => convert::failed(error),
        reply => Status::internal(format!("unexpected answer: {reply:?}")),
    }
}

pub(super) async fn revive_disk(services: &Services, request: &v1::ReviveDiskRequest) -> Result<(), Status> {
    let disk: DiskId = convert::parse("disk_id", &request.disk_id)?;
    let views = services.disks().await?;
    let named = views.iter().find(|view| disks::identify(view) == Some(disk));
    let Some(named) = named.filter(|view| matches!(view.state, DiskState::Failed(_) | DiskState::Unopened(_))) else {
        let message = format!("{} has no failed disk {disk}; see: holdfast disk list", services.config.name);
        return Err(refuse(Code::FailedPrecondition, Reason::Refused, &message));
    };
    for view in views.iter().filter(|view| view.place.device == named.place.device) {
        let Some(part) = disks::identify(view) else { continue };
        revival::request(&services.config.dir, view.number, part).map_err(|error| {
            let message = format!("the directory of the storage node must be writable: {error:#}");
            refuse(Code::FailedPrecondition, Reason::Refused, &message)
        })?;
    }
    tracing::warn!(%disk, "stopping, so that the next start tests the failed disk and uses it again");
    services.control.call(Call::Stop).await;
    Ok(())
}
