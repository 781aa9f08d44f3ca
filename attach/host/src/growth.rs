//! Grows file systems that are mounted.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::command::{self, CommandError};
use crate::ext4::Superblock;
use crate::file_system::{FileSystem, FileSystemError};

const GROW_WITHIN: Duration = Duration::from_secs(600);

/// Grows a mounted file system to the size of its device.
pub fn grow_mounted(device: &Path, target: &Path, kind: FileSystem) -> Result<(), FileSystemError> {
    match kind {
        FileSystem::Ext4 => grow_ext4(device),
        // xfs_growfs does nothing if the file system already has the size of the device.
        FileSystem::Xfs => {
            command::run(Command::new("xfs_growfs").arg("-d").arg(target), GROW_WITHIN, &[0])?;
            Ok(())
        }
    }
}

fn grow_ext4(device: &Path) -> Result<(), FileSystemError> {
    let superblock = Superblock::of(device)?;
    if superblock.size_bytes() >= superblock.device_bytes {
        return Ok(());
    }
    match command::run(Command::new("resize2fs").arg(device), GROW_WITHIN, &[0]) {
        Ok(_) => Ok(()),
        Err(CommandError::Failed { .. }) if !superblock.needs_growth() => Ok(()),
        Err(CommandError::Failed { message, .. }) if message.contains("Permission denied") => {
            Err(FileSystemError::NotWhileMounted(device.to_owned()))
        }
        Err(error) => Err(error.into()),
    }
}
