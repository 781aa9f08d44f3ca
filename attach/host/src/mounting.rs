//! Mounts a device: inspects it, creates a file system if it is empty, checks and grows an existing one, and mounts it.

use std::path::Path;

use holdfast_attach_kernel::reclaim;

use crate::command::CommandError;
use crate::content::{Content, Note, Plan};
use crate::ext4::{self, Superblock};
use crate::file_system::{self, Before, FileSystem, FileSystemError};
use crate::growth::grow_mounted;
use crate::mounts::{self, MountsError};

pub struct Mounting<'a> {
    pub device: &'a Path,
    /// Directory to mount at. The device must not be mounted there yet.
    pub target: &'a Path,
    /// The requested file system. `None`: the existing one, or ext4 for a new one.
    pub desired: Option<FileSystem>,
    /// Create a new file system, whatever the device contains.
    pub overwrite: bool,
    pub mkfs_options: &'a [String],
    pub mount_options: &'a [String],
    pub read_only: bool,
}

impl Mounting<'_> {
    /// `noted` is what the volume has recorded so far. `note` records the next step in the volume, and returns once
    /// that is durable.
    ///
    /// # Errors
    /// If [`FileSystemError::is_about_content`] is true for an error, nothing was changed on the device.
    pub fn run<E>(&self, noted: Note, note: impl Fn(Note) -> Result<(), E>) -> Result<(), E>
    where
        E: From<FileSystemError> + From<MountsError>,
    {
        let plan = if self.overwrite {
            file_system::check_size(self.device, self.desired.unwrap_or(FileSystem::Ext4))?;
            file_system::wipe(self.device)?;
            Plan::Make(Before::Anything)
        } else {
            ext4::undo_interrupted(self.device)?;
            Content::of(self.device)?.plan(self.device, noted, self.desired)?
        };
        // Records the steps in their order, and never goes back.
        let advance = |to: Note| {
            let steps = [Note::Begun, Note::Carries].into_iter();
            steps.filter(|step| *step > noted && *step <= to).try_for_each(&note)
        };
        let (kind, is_new) = match plan {
            Plan::Make(before) => {
                let kind = self.desired.unwrap_or(FileSystem::Ext4);
                file_system::check_size(self.device, kind)?;
                advance(Note::Begun)?;
                file_system::make(self.device, kind, before, self.mkfs_options)?;
                (kind, true)
            }
            Plan::Use(kind) => (kind, false),
        };
        advance(Note::Carries)?;
        // If the device is already mounted elsewhere, it is in use, and must neither be checked nor changed.
        if kind == FileSystem::Ext4 && !is_new && mounts::of_device(self.device)?.is_empty() {
            return self.mount_used_ext4();
        }
        // Mounting XFS replays its log. No other repair is safe to do automatically, and it grows only while mounted.
        self.mount(kind, self.read_only)?;
        if kind == FileSystem::Xfs && !is_new && !self.read_only {
            grow_mounted(self.device, self.target, kind)?;
        }
        Ok(())
    }

    /// The kernel replays the journal and grows the file system if it can. It keeps the journal if a write fails meanwhile,
    /// whereas e2fsck empties it.
    fn mount_used_ext4<E: From<FileSystemError> + From<MountsError>>(&self) -> Result<(), E> {
        let before = Superblock::of(self.device)?;
        // Both need the capability CAP_SYS_RESOURCE.
        let can_grow_mounted = !self.read_only && reclaim::check().is_ok();
        let needs_tools = before.needs_check() || (before.needs_growth() && !can_grow_mounted);
        if !needs_tools || before.needs_replay() {
            match self.mount(FileSystem::Ext4, self.read_only || before.needs_check()) {
                Ok(()) if !needs_tools && self.finish_mounted_ext4()? => return Ok(()),
                Ok(()) => mounts::unmount_topmost(self.target, false)?,
                // If the check does not remove the cause, the mount after it reports that.
                Err(MountsError::Command(CommandError::Failed { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        ext4::check_and_grow(self.device)?;
        Ok(self.mount(FileSystem::Ext4, self.read_only)?)
    }

    /// Returns whether it can stay mounted. An error that only the journal had recorded is in the superblock now.
    fn finish_mounted_ext4(&self) -> Result<bool, FileSystemError> {
        let superblock = Superblock::of(self.device)?;
        if superblock.has_errors() {
            return Ok(false);
        }
        if !superblock.needs_growth() {
            return Ok(true);
        }
        match grow_mounted(self.device, self.target, FileSystem::Ext4) {
            Ok(()) => Ok(true),
            Err(FileSystemError::NotWhileMounted(_) | FileSystemError::Command(CommandError::Failed { .. })) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn mount(&self, kind: FileSystem, read_only: bool) -> Result<(), MountsError> {
        let mut options: Vec<String> = kind.mount_options().iter().map(|option| (*option).to_owned()).collect();
        options.extend(self.mount_options.iter().cloned());
        if read_only {
            options.push("ro".into());
        }
        mounts::mount(kind.name(), self.device, self.target, &options)
    }
}

/// The directory in which the server of a share keeps its own files.
pub const SHARE_RECORDS: &str = ".holdfast-share";

/// Removes those files from the clone of a share that is mounted for one host. They would be out of date if that became a
/// share again, whose server would then take back what was written meanwhile.
///
/// # Errors
/// They exist, and cannot be removed.
pub fn forget_share(target: &Path) -> Result<(), FileSystemError> {
    let path = target.join(SHARE_RECORDS);
    if path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) && path.join("sessions").exists() {
        std::fs::remove_dir_all(&path).map_err(|source| FileSystemError::Io { path, source })?;
    }
    Ok(())
}
