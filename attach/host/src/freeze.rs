//! Flushes, freezes and thaws mounted file systems.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::command::{self, CommandError};

/// A volume that does not accept what is cached for it in this time is backed up as it is.
const FLUSH_WITHIN: Duration = Duration::from_secs(60);
/// The kernel cannot be interrupted while it freezes. A shorter limit would only hide that it still does.
const FREEZE_WITHIN: Duration = Duration::from_secs(3600);

pub fn flush_file_system(mount: &Path) -> Result<(), CommandError> {
    command::run(Command::new("sync").args(["--file-system", "--"]).arg(mount), FLUSH_WITHIN, &[0]).map(drop)
}

pub fn flush_device(device: &Path) -> Result<(), CommandError> {
    command::run(Command::new("sync").arg("--").arg(device), FLUSH_WITHIN, &[0]).map(drop)
}

/// Writers wait from the beginning of this call until [`thaw`]. It fails if the file system is frozen already.
pub fn freeze(mount: &Path) -> Result<(), CommandError> {
    command::run(Command::new("fsfreeze").args(["--freeze", "--"]).arg(mount), FREEZE_WITHIN, &[0]).map(drop)
}

/// Succeeds if the file system is not frozen.
pub fn thaw(mount: &Path) -> Result<(), CommandError> {
    let mut command = Command::new("fsfreeze");
    match command::run(command.env("LC_ALL", "C").args(["--unfreeze", "--"]).arg(mount), FREEZE_WITHIN, &[0]) {
        Err(CommandError::Failed { message, .. }) if message.contains("Invalid argument") => Ok(()),
        result => result.map(drop),
    }
}
