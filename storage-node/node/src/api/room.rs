//! Makes room for volumes that grow, and refuses removals for whose data there is none. Runs at the metadata leader.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::balance::requests::{check_removal, first_startable, room_for_growth};
use holdfast_storage_node_metadata::command::{Command, ResizeVolume};
use holdfast_storage_node_metadata::lint::Finding;
use holdfast_storage_node_metadata::load::Loads;
use holdfast_storage_node_metadata::spec::Goal;
use holdfast_storage_node_metadata::{Catalogue, Outcome, Refusal};
use holdfast_storage_node_shard::{AdminReply, AdminRequest};
use holdfast_types::id::{DiskId, ReplicaId};
use holdfast_types::units::format_size;
use holdfast_wire_api::refusal::{self, refuse};
use tonic::{Code, Status};

use super::convert;
use super::services::{Services, new_replica_id};

/// How the room for a growth comes about.
struct Room {
    /// `None` while the moves in progress have to end first.
    next_move: Option<Command>,
    progress: String,
}

/// Records the new size. If that needs moves, each call starts one, and is refused with `MakingRoom`.
pub(super) async fn resize(services: &Services, resize: ResizeVolume) -> Result<(), Status> {
    let reply = services.admin(AdminRequest::Change(Command::ResizeVolume(resize.clone()))).await?;
    let lack = match &reply {
        AdminReply::Changed(Outcome::Refused(refusal)) if lacks_only_space(refusal) => convert::refused(refusal),
        _ => return convert::changed(reply).map(drop),
    };
    let fresh_replica = new_replica_id()?;
    let room = services.plan(move |catalogue, loads| find_room(catalogue, loads, &resize, fresh_replica)).await?;
    let Some(Room { next_move, progress }) = room else { return Err(lack) };
    if let Some(command) = next_move
        && let Err(status) = services.change(command).await
    {
        if refusal::reason(&status) == Some(Reason::NodeOutdated.into()) {
            return Err(lack);
        }
        tracing::debug!(%status, "cannot start a move for a growth yet");
    }
    Err(refuse(Code::FailedPrecondition, Reason::MakingRoom, &progress))
}

/// Refuses to empty disks if the data of a replica on them, with its snapshots, fits on no other.
pub(super) async fn must_allow_removal(services: &Services, disks: BTreeSet<DiskId>) -> Result<(), Status> {
    let checked = services.plan(move |catalogue, loads| check_removal(catalogue, loads, &disks)).await?;
    checked.map_err(|finding| convert::refused(&Refusal::Unsafe { findings: vec![finding] }))
}

fn lacks_only_space(refusal: &Refusal) -> bool {
    let Refusal::Unsafe { findings } = refusal else { return false };
    findings.iter().all(|finding| matches!(finding, Finding::NotEnoughSpace { .. }))
}

fn find_room(catalogue: &Catalogue, loads: &Loads, resize: &ResizeVolume, fresh_replica: ReplicaId) -> Option<Room> {
    let running = catalogue.moves().filter(|placement| placement.goal() == Some(Goal::Room)).count();
    // The loads of a volume that has just moved do not show yet that it is whole.
    let moves = room_for_growth(catalogue, loads, resize.volume, resize.size_bytes);
    let moves = moves.or_else(|| loads.is_making_room.then(Vec::new))?;
    if moves.is_empty() && catalogue.moves().next().is_none() && !loads.is_making_room {
        return None;
    }
    let next = first_startable(catalogue, loads, &moves);
    let progress = format!(
        "replicas move to make room for the growth of {}: {running} in progress, {} with {} to follow",
        catalogue.volume_label(resize.volume),
        moves.len(),
        format_size(moves.iter().map(|planned| planned.bytes).sum())
    );
    Some(Room { next_move: next.map(|planned| planned.command(catalogue, fresh_replica)), progress })
}
