//! Snapshots in the types of the API. They are defined by their volume's log alone; nothing is stored here.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_reasons::{Reason, ReasonCode};
use holdfast_storage_node_metadata::catalogue::{Catalogue, Volume, VolumeState};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, SnapshotReport, VolumeReport};
use holdfast_storage_node_store::chunk::Space;
use holdfast_storage_node_volume::volume::SNAPSHOTS_MAX;
use holdfast_types::block::{PHYSICAL_BLOCK_BYTES, REQUEST_BYTES_MAX};
use holdfast_types::id::{SnapshotId, VolumeId};
use holdfast_wire_api::refusal::{self, refuse};
use holdfast_wire_api::v1;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::origin::unavailable;
use super::services::{PEER_WITHIN, POLL_INTERVAL, Services, random_id};
use super::volume_health::leader_of;
use super::{convert, holds, lookup, replicas};

/// The unit in which a volume's map distinguishes changes.
const SLOT_BYTES: u64 = holdfast_storage_node_store::chunk::SLOT_BYTES as u64;
/// The largest page of `list`.
const LIST_MAX: usize = 1000;
/// Volumes whose snapshots are requested in one call: the most they can have takes half of a message of 4 MiB.
const VOLUMES_ASKED: usize = 64;
/// The longest pause of writes; users of the volume would notice a longer one.
const PAUSE_MS_MAX: u32 = 5000;
/// A volume that can have fewer further snapshots than this gets a warning.
const LEFT_FEW: usize = 8;

/// Takes a snapshot. Runs at the volume's leader.
pub(super) async fn create(
    services: &Services,
    request: v1::CreateSnapshotRequest,
) -> Result<v1::CreateSnapshotResponse, Status> {
    let volume: VolumeId = convert::parse("volume_id", &request.volume_id)?;
    convert::printable("name", &request.name)?;
    if let Some(report) = services.volume(volume).await? {
        holds::check_new_snapshot(&report, &request.name)?;
    }
    let held = !request.held_snapshot.is_empty();
    let minted = if held { convert::parse("held_snapshot", &request.held_snapshot)? } else { mint()? };
    let take = AdminRequest::TakeSnapshot { volume, snapshot: minted, name: request.name.clone(), held };
    match services.admin(take).await {
        Ok(_) => {}
        // A repeated request has a new identifier: the snapshot with the requested name is the one that it asks for.
        Err(status) if !held && refusal::reason(&status) == Some(Reason::SnapshotConflict.into()) => {}
        Err(status) => return Err(status),
    }
    let until = Instant::now() + PEER_WITHIN;
    loop {
        let report = services.volume(volume).await?;
        let found = report
            .as_ref()
            .and_then(|report| Some((report, report.snapshots.iter().find(|s| s.name == request.name)?)));
        let Some((report, found)) = found else {
            let message = format!("the snapshot {} was deleted meanwhile; try again to take another", request.name);
            return Err(refuse(Code::Aborted, Reason::SnapshotDeleted, &message));
        };
        if found.held.is_some() || Instant::now() >= until {
            let left = u32::try_from(SNAPSHOTS_MAX.saturating_sub(report.snapshots.len())).unwrap_or(u32::MAX);
            let snapshot = Some(one(report, found));
            return Ok(v1::CreateSnapshotResponse { snapshot, already: found.snapshot != minted, left });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn mint() -> Result<SnapshotId, Status> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(SnapshotId::taken_at(u64::try_from(now.as_millis()).unwrap_or(u64::MAX), random_id()?))
}

/// Pauses the volume's writes, or resumes them if the time is 0. Runs at the volume's leader.
pub(super) async fn pause_writes(services: &Services, request: &v1::HoldWritesRequest) -> Result<(), Status> {
    if request.within_ms > PAUSE_MS_MAX {
        let message =
            format!("within_ms: writes can be paused for at most {PAUSE_MS_MAX} ms, not {}", request.within_ms);
        return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message));
    }
    let volume = convert::parse("volume_id", &request.volume_id)?;
    let snapshot = convert::parse("snapshot", &request.snapshot)?;
    let within = Duration::from_millis(request.within_ms.into());
    services.admin(AdminRequest::PauseWrites { volume, snapshot, within }).await.map(drop)
}

/// Deletes a snapshot. Runs at the volume's leader.
pub(super) async fn delete(services: &Services, id: &str) -> Result<v1::DeleteSnapshotResponse, Status> {
    let (volume, snapshot) = parse("snapshot_id", id)?;
    if let Some(report) = services.volume(volume).await? {
        holds::check_deletion(&report, snapshot)?;
    }
    match services.admin(AdminRequest::DeleteSnapshot { volume, snapshot }).await? {
        AdminReply::SnapshotDeleted => Ok(v1::DeleteSnapshotResponse {}),
        reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
    }
}

/// Lists what a snapshot contains, or what changed since the base. Runs at any replica that has the snapshots.
pub(super) async fn blocks(
    services: &Services,
    request: &v1::ListSnapshotBlocksRequest,
) -> Result<v1::ListSnapshotBlocksResponse, Status> {
    let (volume, snapshot) = parse("snapshot_id", &request.snapshot_id)?;
    let base = match request.base_snapshot_id.as_str() {
        "" => None,
        base => match parse("base_snapshot_id", base)? {
            (of, base) if of == volume => Some(base),
            _ => {
                let message = "base_snapshot_id: must be a snapshot of the same volume";
                return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message));
            }
        },
    };
    let from_slot = request.offset / SLOT_BYTES;
    let ask = AdminRequest::SnapshotBlocks { volume, snapshot, base, from_slot };
    let AdminReply::SnapshotBlocks { changes, size_bytes } = services.admin(ask).await? else {
        return Err(Status::internal("unexpected answer"));
    };
    if request.offset > size_bytes {
        let message = format!("offset: {} is beyond the end of the snapshot at {size_bytes}", request.offset);
        return Err(refuse(Code::OutOfRange, Reason::InvalidArgument, &message));
    }
    let listed = changes.slots.iter().filter(|slot| base.is_some() || slot.present != 0);
    let mut ranges = ranges(listed.map(|slot| slot.slot), size_bytes);
    let mut next_offset = changes.next_slot.map_or(0, |slot| slot * SLOT_BYTES);
    if request.limit != 0 && ranges.len() > request.limit as usize {
        next_offset = ranges[request.limit as usize].offset;
        ranges.truncate(request.limit as usize);
    }
    Ok(v1::ListSnapshotBlocksResponse { ranges, next_offset, size_bytes })
}

/// Reads data of a snapshot. Runs at any replica that has it.
pub(super) async fn read(
    services: &Services,
    request: &v1::ReadSnapshotRequest,
) -> Result<v1::ReadSnapshotResponse, Status> {
    let (volume, snapshot) = parse("snapshot_id", &request.snapshot_id)?;
    let &v1::ReadSnapshotRequest { offset, length, .. } = request;
    let block = PHYSICAL_BLOCK_BYTES;
    if !offset.is_multiple_of(block.into()) || !length.is_multiple_of(block) || length > REQUEST_BYTES_MAX {
        let message =
            format!("offset and length: must be multiples of {block}, the length at most {REQUEST_BYTES_MAX}");
        return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message));
    }
    let (first_block, count) = (offset / u64::from(block), length / block);
    match services.admin(AdminRequest::ReadSnapshot { volume, snapshot, first_block, count }).await? {
        AdminReply::SnapshotData(data) => Ok(v1::ReadSnapshotResponse { data }),
        reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
    }
}

/// Measures the space of a volume and of its snapshots. Runs at any replica that has the snapshots.
pub(super) async fn usage(services: &Services, volume_id: &str) -> Result<v1::GetVolumeUsageResponse, Status> {
    let volume: VolumeId = convert::parse("volume_id", volume_id)?;
    let own = measure(services, volume, None).await?;
    let report = services.volume(volume).await?;
    let mut snapshots = Vec::new();
    for snapshot in report.iter().flat_map(|report| &report.snapshots) {
        let usage = match measure(services, volume, Some(snapshot.snapshot)).await {
            Ok(usage) => usage,
            Err(status) => match refusal::reason(&status) {
                // The snapshot was deleted meanwhile, or is not on this disk yet.
                Some(ReasonCode::Known(Reason::UnknownSnapshot | Reason::SnapshotNotReady)) => continue,
                _ => return Err(status),
            },
        };
        let snapshot_id = convert::snapshot_id(volume, snapshot.snapshot);
        snapshots.push(v1::SnapshotUsage { snapshot_id, name: snapshot.name.clone(), usage: Some(usage) });
    }
    Ok(v1::GetVolumeUsageResponse { volume: Some(own), snapshots })
}

async fn measure(
    services: &Services,
    volume: VolumeId,
    snapshot: Option<SnapshotId>,
) -> Result<v1::SpaceUsage, Status> {
    let AdminReply::Measured(space) = services.admin(AdminRequest::Measure { volume, snapshot }).await? else {
        return Err(Status::internal("unexpected answer"));
    };
    let Space { allocated_bytes, exclusive_bytes } = space;
    Ok(v1::SpaceUsage { allocated_bytes: allocated_bytes.unwrap_or(0), exclusive_bytes })
}

/// The byte ranges of slots, which are in rising order; adjacent slots become one range.
fn ranges(slots: impl Iterator<Item = u64>, size_bytes: u64) -> Vec<v1::ByteRange> {
    let mut ranges: Vec<v1::ByteRange> = Vec::new();
    for offset in slots.map(|slot| slot * SLOT_BYTES) {
        let length = SLOT_BYTES.min(size_bytes - offset);
        match ranges.last_mut().filter(|last| last.offset + last.length == offset) {
            Some(last) => last.length += length,
            None => ranges.push(v1::ByteRange { offset, length }),
        }
    }
    ranges
}

fn parse(field: &'static str, id: &str) -> Result<(VolumeId, SnapshotId), Status> {
    let Some((volume, snapshot)) = id.split_once('@') else {
        let message = format!("{field}: {id:.80} is not of the form VOLUME@SNAPSHOT");
        return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message));
    };
    Ok((convert::parse(field, volume)?, convert::parse(field, snapshot)?))
}

/// Lists snapshots. Runs at the metadata leader, which knows the volumes and asks their leaders.
pub(super) async fn list(
    services: &Services,
    request: &v1::ListSnapshotsRequest,
) -> Result<v1::ListSnapshotsResponse, Status> {
    let after = if request.after.is_empty() { None } else { Some(parse("after", &request.after)?) };
    let catalogue = services.catalogue().await?;
    let one = if request.volume.is_empty() { None } else { Some(lookup::volume(&catalogue, &request.volume)?) };
    let volumes = match one {
        Some(one) => vec![one],
        None => from(&catalogue, after.map(|(volume, _)| volume)),
    };
    let limit = if request.limit == 0 { LIST_MAX } else { LIST_MAX.min(request.limit as usize) };
    let mut response = v1::ListSnapshotsResponse::default();
    let snapshots = &mut response.snapshots;
    for asked in volumes.chunks(VOLUMES_ASKED) {
        let mut answers = replicas::ask(services, &catalogue, asked, true).await;
        for (_, volume) in asked {
            let Some(leader) = leader_of(volume, &answers).map(|leader| leader.replica_id.clone()) else {
                response.unavailable_volumes.push(volume.name.to_string());
                continue;
            };
            let found = answers.remove(&leader).map(|leader| leader.snapshots).unwrap_or_default().into_iter();
            let has_name = |snapshot: &v1::Snapshot| request.name.is_empty() || snapshot.name == request.name;
            snapshots.extend(found.filter(|snapshot| snapshot.snapshot_id > request.after && has_name(snapshot)));
        }
        if snapshots.len() > limit {
            snapshots.truncate(limit);
            response.next = snapshots.last().map(|last| last.snapshot_id.clone()).unwrap_or_default();
            break;
        }
    }
    if let Some((_, volume)) = one.filter(|_| !response.unavailable_volumes.is_empty()) {
        return Err(unavailable(volume));
    }
    Ok(response)
}

/// The volumes that can have snapshots, from `first` on.
fn from(catalogue: &Catalogue, first: Option<VolumeId>) -> Vec<(VolumeId, &Volume)> {
    let volumes = catalogue
        .volumes()
        .iter()
        .filter(|(id, volume)| volume.state == VolumeState::Ready && first.is_none_or(|first| **id >= first));
    volumes.map(|(id, volume)| (*id, volume)).collect()
}

/// The snapshots that one replica knows, ordered by identifier.
pub(super) fn all(volume: &VolumeReport) -> Vec<v1::Snapshot> {
    let mut snapshots: Vec<v1::Snapshot> = volume.snapshots.iter().map(|snapshot| one(volume, snapshot)).collect();
    snapshots.sort_by(|a, b| a.snapshot_id.cmp(&b.snapshot_id));
    snapshots
}

fn one(volume: &VolumeReport, snapshot: &SnapshotReport) -> v1::Snapshot {
    v1::Snapshot {
        snapshot_id: convert::snapshot_id(volume.volume, snapshot.snapshot),
        name: snapshot.name.clone(),
        volume_id: volume.volume.to_string(),
        volume_name: volume.name.clone(),
        size_bytes: snapshot.size_bytes,
        created_unix_ms: snapshot.snapshot.unix_ms().unwrap_or(0),
        allocated_bytes: snapshot.held.and_then(|held| held.allocated_bytes).unwrap_or(0),
        ready: snapshot.held.is_some(),
    }
}

/// Warns before a volume has as many snapshots as it can have.
pub(super) fn few_left(volume: &v1::Volume) -> Option<v1::Reason> {
    let count = volume.snapshots.len();
    (count + LEFT_FEW > SNAPSHOTS_MAX).then(|| {
        let message = format!("volume {} has {count} snapshots of the {SNAPSHOTS_MAX} it can have", volume.name);
        let action = format!("delete those that are not needed: holdfast snapshot delete {} SNAPSHOT", volume.name);
        convert::reason(Reason::ManySnapshots, message, &action, format!("volume/{}", volume.name))
    })
}
