//! [`WhenFullNotes`]: the [`WhenFull`] of each device, for the next agent.
//!
//! The file `<volume>.when-full` in the state directory is written before the device is created, and at each change. It is
//! not flushed: no device outlives the kernel. It is no part of the keeper's note, because an agent of a former version
//! drops a device whose note has an unknown field.

use std::path::{Path, PathBuf};
use std::{fs, io};

use holdfast_attach_control::WhenFull;
use holdfast_types::id::VolumeId;

pub(crate) struct WhenFullNotes(pub PathBuf);

impl WhenFullNotes {
    /// An agent of a former version has left no file. Writes then wait if the device is mounted, in whichever namespace.
    pub fn read(&self, volume: VolumeId, device: &Path) -> WhenFull {
        if let Ok(bytes) = fs::read(self.path(volume))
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
        let beside = self.path(volume).with_extension("when-full-new");
        let replace = || -> io::Result<()> {
            fs::write(&beside, serde_json::to_vec(&when_full)?)?;
            fs::rename(&beside, self.path(volume))
        };
        if let Err(error) = replace() {
            tracing::warn!(%volume, %error, "failed to record for the next agent whether writes wait for space");
            self.remove(volume);
        }
    }

    /// If this fails, the next device of the volume replaces the file.
    pub fn remove(&self, volume: VolumeId) {
        let _ = fs::remove_file(self.path(volume));
    }

    fn path(&self, volume: VolumeId) -> PathBuf {
        self.0.join(format!("{volume}.when-full"))
    }
}
