//! Snapshots, as CSI represents them. Only the cluster stores them: neither this driver nor Kubernetes does, and an
//! identifier names the volume whose replicas to ask.

use std::collections::BTreeMap;

use holdfast_types::id::{SnapshotId, VolumeId};
use holdfast_wire_api::v1;

use super::error::ControllerError;
use super::spec::{DesiredVolume, PREFIX};
use super::{Inner, bytes_of, handle, page, present, signed};
use crate::csi::{self, list_snapshots_response};

/// The parameter of a VolumeSnapshotClass whose snapshots are backups.
const STORE: &str = "holdfast.dev/store";

impl Inner {
    pub(super) async fn create_snapshot(
        &self,
        request: csi::CreateSnapshotRequest,
    ) -> Result<csi::CreateSnapshotResponse, ControllerError> {
        let (name, source, mut parameters) = (request.name, request.source_volume_id, request.parameters);
        let store = parameters.remove(STORE);
        check_class(&parameters)?;
        let volume = self.objects.volume(&source).await?;
        let volume = volume.ok_or_else(|| ControllerError::UnknownVolume(source.clone()))?;
        let cluster_volume =
            self.of_cluster(&volume).await?.ok_or_else(|| ControllerError::NotCreated(source.clone()))?;
        let answer = |snapshot| Ok(csi::CreateSnapshotResponse { snapshot: Some(csi_snapshot(snapshot)) });
        if let Some(store) = store {
            return answer(self.back_up(&name, &volume, &store).await?);
        }
        if let Some(taken) = cluster_volume.snapshots.iter().find(|snapshot| snapshot.name == name) {
            return answer(taken.clone());
        }
        if cluster_volume.is_held_by_mirror() {
            return Err(ControllerError::HeldByMirror(source));
        }
        if volume.metadata.deletion_timestamp.is_some() {
            return Err(ControllerError::UnknownVolume(source));
        }
        // To a CO, snapshot names are unique among all volumes; to the cluster, among those of one volume.
        let of_name = v1::ListSnapshotsRequest { name: name.clone(), ..v1::ListSnapshotsRequest::default() };
        if let Some(other) = self.cluster.snapshots(of_name).await?.snapshots.into_iter().next() {
            return Err(ControllerError::OtherSource { name, volume: other.volume_name });
        }
        answer(self.cluster.create_snapshot(&cluster_volume.volume_id, &name).await?)
    }

    pub(super) async fn delete_snapshot(&self, id: &str) -> Result<(), ControllerError> {
        if let Some(backup) = handle::parse(id) {
            return self.forget_backup(&backup).await;
        }
        // An identifier that is not one of this driver's cannot belong to an existing snapshot.
        let Some(volume) = volume_of(id) else { return Ok(()) };
        if let Some(volume) = self.cluster.created_from(id).await? {
            return Err(ControllerError::SnapshotUsed { snapshot: id.to_owned(), volume });
        }
        Ok(self.cluster.delete_snapshot(volume, id).await?)
    }

    /// The list of all snapshots omits those of volumes without a leader, so that one volume does not block it. A
    /// request for that volume or snapshot gets the error.
    pub(super) async fn list_snapshots(
        &self,
        request: csi::ListSnapshotsRequest,
    ) -> Result<csi::ListSnapshotsResponse, ControllerError> {
        let limit = u32::try_from(request.max_entries).map_err(|_| page::PageError::Negative)?;
        let after = page::after(&request.starting_token)?.unwrap_or_default();
        if !after.is_empty() && volume_of(after).is_none() {
            return Err(page::PageError::Token(request.starting_token).into());
        }
        let source = request.source_volume_id;
        let (snapshots, next) = if request.snapshot_id.is_empty() {
            let (volume, after) = (source, after.to_owned());
            let request = v1::ListSnapshotsRequest { volume, after, limit, ..v1::ListSnapshotsRequest::default() };
            let page = self.cluster.snapshots(request).await?;
            (page.snapshots, page.next)
        } else {
            let found = self.snapshot(&request.snapshot_id).await?;
            let found = found.filter(|snapshot| source.is_empty() || source == snapshot.volume_name);
            (found.into_iter().collect(), String::new())
        };
        let entry = |snapshot| list_snapshots_response::Entry { snapshot: Some(csi_snapshot(snapshot)) };
        Ok(csi::ListSnapshotsResponse {
            entries: snapshots.into_iter().map(entry).collect(),
            next_token: if next.is_empty() { next } else { page::token(&next) },
        })
    }

    pub(super) async fn get_snapshot(&self, id: &str) -> Result<csi::GetSnapshotResponse, ControllerError> {
        present("snapshot_id", id)?;
        let snapshot = self.snapshot(id).await?.ok_or_else(|| ControllerError::UnknownSnapshot(id.to_owned()))?;
        Ok(csi::GetSnapshotResponse { snapshot: Some(csi_snapshot(snapshot)) })
    }

    /// Checks that the volume's source exists and fits into it, and that there are enough nodes or zones for its
    /// replicas: those that are not created on the disks of the source are added later, when a failure would not be
    /// reported to the user any more.
    pub(super) async fn check_source(&self, desired: &mut DesiredVolume) -> Result<(), ControllerError> {
        let Some(source) = desired.spec.source.clone() else { return Ok(()) };
        let snapshot = source.snapshot.or(source.backup.as_ref().map(handle::of));
        let bytes = match (&snapshot, &source.volume) {
            _ if let Some(bytes) = desired.source_bytes => bytes,
            (Some(id), _) => {
                let snapshot = self.snapshot(id).await?;
                snapshot.ok_or_else(|| ControllerError::UnknownSnapshot(id.clone()))?.size_bytes
            }
            (None, name) => bytes_of(&self.must_volume(name.as_deref().unwrap_or_default()).await?),
        };
        desired.fit_source(bytes)?;
        match desired.spec.replicas {
            Some(replicas) => self.check_replica_count(&desired.object, replicas, &desired.spec.placement).await,
            None => Ok(()),
        }
    }

    /// `None`: the snapshot does not exist.
    pub(super) async fn snapshot(&self, id: &str) -> Result<Option<v1::Snapshot>, ControllerError> {
        if let Some(backup) = handle::parse(id) {
            return self.backup(&backup).await;
        }
        let Some(volume) = volume_of(id) else { return Ok(None) };
        let request = v1::ListSnapshotsRequest { volume: volume.to_owned(), ..v1::ListSnapshotsRequest::default() };
        let snapshots = self.cluster.snapshots(request).await?.snapshots;
        Ok(snapshots.into_iter().find(|snapshot| snapshot.snapshot_id == id))
    }
}

/// The volume's part of `VOLUME@SNAPSHOT`; `None` for other identifiers.
pub(super) fn volume_of(id: &str) -> Option<&str> {
    let (volume, snapshot) = id.split_once('@')?;
    let is_ours = volume.parse::<VolumeId>().is_ok() && snapshot.parse::<SnapshotId>().is_ok();
    is_ours.then_some(volume)
}

/// Any further parameter with the prefix of this driver is a mistake.
pub(super) fn check_class(parameters: &BTreeMap<String, String>) -> Result<(), ControllerError> {
    match parameters.keys().find(|key| key.starts_with(PREFIX)) {
        Some(key) => Err(ControllerError::SnapshotParameter(key.clone())),
        None => Ok(()),
    }
}

pub(super) fn csi_snapshot(snapshot: v1::Snapshot) -> csi::Snapshot {
    let (seconds, millis) = (snapshot.created_unix_ms / 1000, snapshot.created_unix_ms % 1000);
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    let nanos = i32::try_from(millis * 1_000_000).expect("less than a second");
    csi::Snapshot {
        size_bytes: signed(snapshot.size_bytes),
        snapshot_id: snapshot.snapshot_id,
        source_volume_id: snapshot.volume_name,
        creation_time: Some(prost_types::Timestamp { seconds, nanos }),
        ready_to_use: snapshot.ready,
        group_snapshot_id: String::new(),
        accessible_topology: vec![],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: &str = "00112233-4455-6677-8899-aabbccddeeff";
    const SNAPSHOT: &str = "40112233-4455-6677-8899-aabbccddeeff";

    #[test]
    fn a_snapshot_identifier_contains_its_volume() {
        assert_eq!(volume_of(&format!("{VOLUME}@{SNAPSHOT}")), Some(VOLUME));
        for id in ["", "@", "fake", VOLUME, &format!("{VOLUME}@"), &format!("data@{SNAPSHOT}"), &format!("{VOLUME}@x")]
        {
            assert_eq!(volume_of(id), None, "{id}");
        }
    }

    #[test]
    fn a_parameter_with_our_prefix_is_refused() {
        let of = |key: &str| check_class(&BTreeMap::from([(key.to_owned(), "x".to_owned())]));
        assert!(of("csi.storage.k8s.io/volumesnapshot/name").is_ok());
        assert!(of("holdfast.dev/replicas").expect_err("refused").to_string().contains("holdfast.dev/replicas"));
    }

    #[test]
    fn the_time_of_a_snapshot_has_milliseconds() {
        let snapshot = csi_snapshot(v1::Snapshot { created_unix_ms: 1_700_000_000_042, ..v1::Snapshot::default() });
        let time = snapshot.creation_time.unwrap();
        assert_eq!((time.seconds, time.nanos), (1_700_000_000, 42_000_000));
    }
}
