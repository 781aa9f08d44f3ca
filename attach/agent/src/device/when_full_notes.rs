//! [`WhenFullNotes`]: the [`WhenFull`] of each device, for the next agent.
//!
//! The file `<volume>.when-full` in the state directory is written before the device is created, and at each change. It is
//! no part of the keeper's note, because an agent of a former version drops a device whose note has an unknown field.

use std::path::{Path, PathBuf};

use holdfast_attach_control::WhenFull;
use holdfast_types::id::VolumeId;

use super::notes::Notes;

pub(crate) struct WhenFullNotes(Notes);

impl WhenFullNotes {
    pub fn new(directory: PathBuf) -> WhenFullNotes {
        WhenFullNotes(Notes { directory, suffix: ".when-full" })
    }

    /// An agent of a former version has left no file. Writes then wait if the device is mounted, in whichever namespace.
    pub fn read(&self, volume: VolumeId, device: &Path) -> WhenFull {
        if let Ok(bytes) = self.0.read(&volume.to_string())
            && let Ok(when_full) = serde_json::from_slice(&bytes)
        {
            return when_full;
        }
        let name = device.file_name().unwrap_or_default();
        let is_mounted = ["/sys/fs/ext4", "/sys/fs/xfs"].iter().any(|mounts| Path::new(mounts).join(name).exists());
        if is_mounted { WhenFull::Wait } else { WhenFull::Fail }
    }

    /// After a failure there is no file rather than an outdated one.
    pub fn write(&self, volume: VolumeId, when_full: WhenFull) {
        if let Err(error) = self.0.write(&volume.to_string(), &when_full) {
            tracing::warn!(%volume, %error, "failed to record for the next agent whether writes wait for space");
            self.remove(volume);
        }
    }

    pub fn remove(&self, volume: VolumeId) {
        self.0.remove(&volume.to_string());
    }
}
