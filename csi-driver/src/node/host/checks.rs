//! [`Checks`]: checks the file system of a volume that was restored for a test.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_attach_control::WhenFull;
use holdfast_attach_peers::NodeAddress;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_host::command::CommandError;
use holdfast_host::content::{Content, Note, Plan};
use holdfast_host::ext4;
use holdfast_host::file_system::{self, FileSystem};
use holdfast_host::mounts::{self, MountsError};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use tonic::Status;

use super::super::error::NodeError;
use super::super::volumes::Volumes;
use super::notes::Notes;
use crate::rpc;

/// The agent may start after the plugin.
const RELEASE_AGAIN_AFTER: Duration = Duration::from_secs(5);

pub struct Checks {
    volumes: Arc<Volumes>,
    /// The volumes that the agent may have for a check.
    notes: Notes,
}

impl Checks {
    pub fn open(volumes: Arc<Volumes>, notes: Notes) -> Arc<Checks> {
        let checks = Arc::new(Checks { volumes, notes });
        for volume in checks.notes.names().iter().filter_map(|name| name.parse::<VolumeId>().ok()) {
            let (lock, checks) = (checks.volumes.locks.lock(&volume.to_string()), Arc::clone(&checks));
            std::thread::spawn(move || {
                while !checks.release(volume) {
                    std::thread::sleep(RELEASE_AGAIN_AFTER);
                }
                drop(lock);
            });
        }
        checks
    }

    /// Returns the file system that was checked, if the volume has one.
    pub fn run(&self, grant: &v1::VolumeGrant) -> Result<Option<FileSystem>, Status> {
        let invalid = || Status::invalid_argument("the attachment of the volume is invalid");
        let volume: VolumeId = grant.volume_id.parse().map_err(|_| invalid())?;
        let node = |of: &v1::NodeAddress| {
            Some(NodeAddress { node: of.node_id.parse().ok()?, address: of.peer_address.parse().ok()? })
        };
        let nodes = grant.replicas.iter().map(node).collect::<Option<_>>().ok_or_else(invalid)?;
        let key = VolumeKey::from_field(&grant.volume_key).map_err(|_| invalid())?;
        let _lock = self.volumes.locks.lock(&volume.to_string()).map_err(NodeError::from)?;
        self.notes.add(&volume.to_string())?;
        let attached = self.volumes.agent.attach(volume, grant.epoch, nodes, key, false).map_err(NodeError::from);
        let device = attached.and_then(|status| {
            // A mount that fails for lack of space would count as lost data.
            self.volumes.agent.set_when_full(volume, WhenFull::Wait)?;
            status.device.ok_or(NodeError::DeviceChanging)
        });
        let checked = device.map_err(Status::from).and_then(|device| check(&device));
        self.release(volume);
        checked
    }

    fn release(&self, volume: VolumeId) -> bool {
        match self.volumes.agent.release(volume, true) {
            Ok(()) => self.notes.remove(&volume.to_string()),
            Err(error) => {
                tracing::warn!(%volume, error = rpc::text(&error), "failed to release the volume of a restore test");
                return false;
            }
        }
        true
    }
}

/// `None`: the device seems to be empty. Content that a mount would refuse is lost data.
fn check(device: &Path) -> Result<Option<FileSystem>, Status> {
    ext4::undo_interrupted(device).map_err(NodeError::from)?;
    let plan = Content::of(device).map_err(NodeError::from)?.plan(device, Note::Nothing, None);
    let Plan::Use(kind) = plan.map_err(|refusal| Status::data_loss(rpc::text(&refusal)))? else { return Ok(None) };
    // A backup of a mounted file system has a journal and open files that were deleted. A mount resolves both. The
    // directory is not removed with its content, in case it is still mounted.
    let target =
        tempfile::tempdir().map_err(|error| Status::internal(format!("cannot create a directory: {error}")))?.keep();
    let options: Vec<String> = kind.mount_options().iter().map(|option| (*option).to_owned()).collect();
    let replayed = mounts::mount(kind.name(), device, &target, &options).and_then(|()| mounts::unmount(&target));
    _ = std::fs::remove_dir(&target);
    match replayed {
        Err(MountsError::Command(error @ CommandError::Failed { .. })) => {
            return Err(Status::data_loss(rpc::text(&error)));
        }
        replayed => replayed.map_err(NodeError::from)?,
    }
    match file_system::find_errors(device, kind).map_err(NodeError::from)? {
        Some(report) => Err(Status::data_loss(report)),
        None => Ok(Some(kind)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_without_a_file_system_fail_the_check() {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(16 << 20).unwrap();
        assert_eq!(check(image.path()).unwrap(), None);
        std::os::unix::fs::FileExt::write_all_at(image.as_file(), b"data", 70_000).unwrap();
        assert_eq!(check(image.path()).unwrap_err().code(), tonic::Code::DataLoss);
    }
}
