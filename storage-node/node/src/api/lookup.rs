//! Finds the objects that requests name, and converts their simple values.

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::{Catalogue, Disk, DiskState, Volume};
use holdfast_storage_node_metadata::spec::Name;
use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use tonic::{Code, Status};

use super::convert;

pub(super) fn name(text: &str) -> Result<Name, Status> {
    Name::new(text).map_err(|error| refuse(Code::InvalidArgument, Reason::InvalidSpec, &error.to_string()))
}

/// Finds a volume by name or identifier.
pub(super) fn volume<'a>(catalogue: &'a Catalogue, requested: &str) -> Result<(VolumeId, &'a Volume), Status> {
    convert::given("volume", requested)?;
    if let Some(found) = catalogue.volume_named(requested) {
        return Ok(found);
    }
    let by_id = requested.parse().ok().and_then(|id| catalogue.volumes().get(&id).map(|volume| (id, volume)));
    by_id.ok_or_else(|| {
        let message = format!("there is no volume {requested:.80}; list the existing ones");
        refuse(Code::NotFound, Reason::UnknownVolume, &message)
    })
}

/// Finds a node by name or identifier.
pub(super) fn node(catalogue: &Catalogue, requested: &str) -> Result<NodeId, Status> {
    convert::given("node", requested)?;
    let by_id = requested.parse().ok().filter(|id| catalogue.nodes().contains_key(id));
    catalogue.node_named(requested).map(|(id, _)| id).or(by_id).ok_or_else(|| unknown_node(requested))
}

pub(super) fn unknown_node(requested: &str) -> Status {
    let message = format!("there is no node {requested:.80}; list the existing ones");
    refuse(Code::NotFound, Reason::UnknownNode, &message)
}

/// Finds a disk by its identifier, or by the name of a node that has exactly one disk which is neither removed nor
/// lost.
pub(super) fn disk(catalogue: &Catalogue, requested: &str) -> Result<DiskId, Status> {
    convert::given("disk", requested)?;
    if let Some(disk) = requested.parse().ok().filter(|disk| catalogue.disks().contains_key(disk)) {
        return Ok(disk);
    }
    // The name of its StorageDisk object: that of its node, and the first digits of its identifier.
    let named = |(id, disk): &(&DiskId, &Disk)| {
        format!("{}-{:.8}", catalogue.node_label(disk.node), id.to_string()) == requested
    };
    if let [(disk, _)] = catalogue.disks().iter().filter(named).collect::<Vec<_>>()[..] {
        return Ok(*disk);
    }
    let unknown = || {
        let message = format!("there is no disk {requested:.80}; list the existing ones with: holdfast disk list");
        refuse(Code::NotFound, Reason::UnknownDisk, &message)
    };
    let (node, _) = catalogue.node_named(requested).ok_or_else(unknown)?;
    let mut disks = catalogue.disks().iter().filter(|(_, disk)| disk.node == node && !disk.state.is_gone());
    match (disks.next(), disks.next()) {
        (Some((disk, _)), None) => Ok(*disk),
        (None, _) => Err(unknown()),
        (Some(_), Some(_)) => {
            let message = format!("node {requested} has several disks; give the identifier of one");
            Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message))
        }
    }
}

/// Finds the disk of a node that has only lost ones, by the node's name.
pub(super) fn lost_disk(catalogue: &Catalogue, requested: &str) -> Option<DiskId> {
    let (node, _) = catalogue.node_named(requested)?;
    let disks = || catalogue.disks().iter().filter(|(_, disk)| disk.node == node);
    let lost = disks().find(|(_, disk)| disk.state == DiskState::Failed);
    lost.filter(|_| disks().all(|(_, disk)| disk.state.is_gone())).map(|(id, _)| *id)
}

/// Numbers that fit are checked later by the rules for volumes. A larger one is refused here, so that the message shows
/// the number that was given.
pub(super) fn replica_count(number: u32) -> Result<u8, Status> {
    u8::try_from(number).map_err(|_| {
        let message = format!("{number} replicas are not supported; use 1 to 5");
        refuse(Code::InvalidArgument, Reason::InvalidSpec, &message)
    })
}

/// The generation that a change expects, if it expects one.
pub(super) fn generation(expected: u64) -> Option<u64> {
    (expected != 0).then_some(expected)
}
