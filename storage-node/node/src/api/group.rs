//! Snapshots of several volumes, taken at one moment.
//!
//! The volumes have nothing in common but that moment. First the writes of all volumes are paused; then each snapshot
//! is taken, which is refused unless its volume is still paused. This preserves the order of writes across volumes: a
//! write in a snapshot began before its volume was paused, and so before any of the snapshots was taken; each write
//! that was answered before it began is therefore in its own volume's snapshot.

use std::time::Duration;

use futures::future::join_all;
use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::VolumeState;
use holdfast_types::id::{SnapshotId, VolumeId};
use holdfast_wire_api::refusal::{pass_on, refuse};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::origin::leader_among;
use super::services::{PEER_CHANGE_WITHIN, Services};
use super::{convert, lookup, replicas, snapshots};

const VOLUMES_MAX: usize = 64;
/// How long writes are paused at most.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A volume, and the node that leads it.
struct Member {
    volume: VolumeId,
    name: String,
    node: NodeClient<Channel>,
    /// The volume's snapshot with the requested name, if it exists already.
    present: Option<v1::Snapshot>,
}

/// Takes the snapshots. Runs at the metadata leader.
pub(super) async fn create(
    services: &Services,
    request: &v1::CreateGroupSnapshotRequest,
) -> Result<v1::CreateGroupSnapshotResponse, Status> {
    convert::given("name", &request.name)?;
    convert::printable("name", &request.name)?;
    let members = members(services, request).await?;
    let present: Vec<&v1::Snapshot> = members.iter().filter_map(|member| member.present.as_ref()).collect();
    if present.len() == members.len() && present.windows(2).all(|two| moment(two[0]) == moment(two[1])) {
        return Ok(v1::CreateGroupSnapshotResponse { snapshots: present.into_iter().cloned().collect() });
    }
    if let Some(other) = present.first() {
        let message = format!(
            "volume {} has a snapshot {} that was not taken together with the others: delete it, or use another name",
            other.volume_name, other.name
        );
        return Err(refuse(Code::AlreadyExists, Reason::SnapshotConflict, &message));
    }
    let snapshot = snapshots::mint()?;
    match take(&members, snapshot, &request.name).await {
        Ok(snapshots) => Ok(v1::CreateGroupSnapshotResponse { snapshots }),
        Err(status) => {
            undo(&members, snapshot).await;
            Err(status)
        }
    }
}

async fn members(services: &Services, request: &v1::CreateGroupSnapshotRequest) -> Result<Vec<Member>, Status> {
    let invalid = |message: &str| refuse(Code::InvalidArgument, Reason::InvalidArgument, message);
    if !(1..=VOLUMES_MAX).contains(&request.volumes.len()) {
        return Err(invalid(&format!("volumes: 1 to {VOLUMES_MAX} are allowed, not {}", request.volumes.len())));
    }
    let catalogue = services.catalogue().await?;
    let mut volumes = Vec::new();
    for requested in &request.volumes {
        let (id, volume) = lookup::volume(&catalogue, requested)?;
        if volumes.iter().any(|(known, _)| *known == id) {
            return Err(invalid(&format!("volumes: {} is named twice", volume.name)));
        }
        if volume.state != VolumeState::Ready {
            let message = format!("volume {} is being created or deleted", volume.name);
            return Err(refuse(Code::FailedPrecondition, Reason::VolumeNotReady, &message));
        }
        volumes.push((id, volume));
    }
    let answers = replicas::ask(services, &catalogue, &volumes, true).await;
    let mut members = Vec::new();
    for (id, volume) in volumes {
        let (leader, node) = leader_among(services, &catalogue, volume, &answers).await?;
        members.push(Member {
            volume: id,
            name: volume.name.to_string(),
            node,
            present: leader.snapshots.iter().find(|snapshot| snapshot.name == request.name).cloned(),
        });
    }
    Ok(members)
}

/// The part of the identifier that snapshots of one group have in common.
fn moment(snapshot: &v1::Snapshot) -> Option<&str> {
    snapshot.snapshot_id.split_once('@').map(|(_, moment)| moment)
}

async fn take(members: &[Member], snapshot: SnapshotId, name: &str) -> Result<Vec<v1::Snapshot>, Status> {
    let within_ms = u32::try_from(PAUSE_MAX.as_millis()).unwrap_or(u32::MAX);
    all(members.iter().map(|member| member.hold_writes(snapshot, within_ms))).await?;
    all(members.iter().map(|member| member.take(snapshot, name))).await
}

/// Undoes what the request did. A leader that does not answer resumes writes when the pause ends; at worst it keeps a
/// snapshot, which the next attempt names in its error.
async fn undo(members: &[Member], snapshot: SnapshotId) {
    if let Err(status) = all(members.iter().map(|member| member.undo(snapshot))).await {
        tracing::warn!(%status, "failed to undo a group snapshot, some of its snapshots may be left");
    }
}

/// Runs all requests in parallel to their end, then returns the first error if there is one.
async fn all<T>(asked: impl Iterator<Item = impl Future<Output = Result<T, Status>>>) -> Result<Vec<T>, Status> {
    join_all(asked).await.into_iter().collect()
}

impl Member {
    async fn hold_writes(&self, snapshot: SnapshotId, within_ms: u32) -> Result<(), Status> {
        let (volume_id, snapshot) = (self.volume.to_string(), snapshot.to_string());
        let request = v1::HoldWritesRequest { volume_id, snapshot, within_ms };
        self.answer(self.node.clone().hold_writes(request)).await.map(drop)
    }

    async fn take(&self, snapshot: SnapshotId, name: &str) -> Result<v1::Snapshot, Status> {
        let (volume_id, name, held_snapshot) = (self.volume.to_string(), name.to_owned(), snapshot.to_string());
        let request = v1::CreateSnapshotRequest { volume_id, name, held_snapshot };
        let response = self.answer(self.node.clone().create_snapshot(request)).await?;
        response.snapshot.ok_or_else(|| Status::internal("the answer contains no snapshot"))
    }

    async fn undo(&self, snapshot: SnapshotId) -> Result<(), Status> {
        self.hold_writes(snapshot, 0).await?;
        let request = v1::DeleteSnapshotRequest { snapshot_id: convert::snapshot_id(self.volume, snapshot) };
        self.answer(self.node.clone().delete_snapshot(request)).await.map(drop)
    }

    /// Waits for the answer for `PEER_CHANGE_WITHIN`. Errors name the volume.
    async fn answer<T>(&self, asked: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        match tokio::time::timeout(PEER_CHANGE_WITHIN, asked).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let message = format!("volume {}: {}", self.name, status.message());
                Err(pass_on(&status, Reason::Refused, &message))
            }
            Err(_) => {
                let message = format!("volume {}: its leader does not answer", self.name);
                Err(refuse(Code::Unavailable, Reason::VolumeUnavailable, &message))
            }
        }
    }
}
