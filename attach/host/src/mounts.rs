//! Reads the mount table of the kernel, and mounts and unmounts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::command::{self, CommandError};

const MOUNT_WITHIN: Duration = Duration::from_secs(120);
/// A mount replays the journal, which takes minutes under a limit of IOPS, and begins again if it is cut off.
const REPLAY_WITHIN: Duration = Duration::from_secs(1800);
/// Unmounting can take long, because it writes all cached data.
const UMOUNT_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub enum MountsError {
    #[error("cannot read the mount table of this host")]
    Read(#[source] io::Error),
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// A mount in the mount namespace of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// `major:minor`, which only the mounts of one file system have in common.
    pub number: String,
    /// The part of the file system that is mounted: `/`, a directory or a file.
    pub root: PathBuf,
    pub target: PathBuf,
    pub file_system: String,
    /// The device, if the file system is on one.
    pub source: PathBuf,
    /// This mount is read-only.
    pub read_only: bool,
    /// The file system itself is read-only, for example after an error.
    pub file_system_read_only: bool,
}

/// Returns all mounts, in the order of their creation. If there are several at one directory, the last one is visible.
pub fn all() -> Result<Vec<Mount>, MountsError> {
    let table = fs::read_to_string("/proc/self/mountinfo").map_err(MountsError::Read)?;
    Ok(table.lines().filter_map(parse).collect())
}

/// Returns the visible mount at `target`.
pub fn at(target: &Path) -> Result<Option<Mount>, MountsError> {
    Ok(all()?.into_iter().rfind(|mount| mount.target == target))
}

/// Returns the directories at which the device is mounted.
pub fn of_device(device: &Path) -> Result<Vec<PathBuf>, MountsError> {
    Ok(all()?.into_iter().filter(|mount| mount.source == device).map(|mount| mount.target).collect())
}

/// Mounts a file system. `options` are those of `mount -o`.
pub fn mount(file_system: &str, device: &Path, target: &Path, options: &[String]) -> Result<(), MountsError> {
    let mut command = Command::new("mount");
    command.args(["-t", file_system]);
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    command::run(command.arg("--").arg(device).arg(target), REPLAY_WITHIN, &[0])?;
    Ok(())
}

/// Bind-mounts `source`, a directory or a file, at `target`, which must be of the same kind.
pub fn bind(source: &Path, target: &Path, read_only: bool) -> Result<(), MountsError> {
    let options = if read_only { "bind,ro" } else { "bind" };
    command::run(Command::new("mount").args(["-o", options, "--"]).arg(source).arg(target), MOUNT_WITHIN, &[0])?;
    Ok(())
}

/// Makes the bind mount at `target` read-only.
pub fn make_read_only(target: &Path) -> Result<(), MountsError> {
    command::run(Command::new("mount").args(["-o", "remount,bind,ro", "--"]).arg(target), MOUNT_WITHIN, &[0])?;
    Ok(())
}

/// Unmounts all mounts at `target`, including stacked ones.
pub fn unmount(target: &Path) -> Result<(), MountsError> {
    let present = all()?.into_iter().filter(|mount| mount.target == target).count();
    for _ in 0..present {
        unmount_topmost(target, false)?;
    }
    Ok(())
}

/// Detaches the mounts at `target` immediately (`umount -l`). They end when their last user closes them. Use it for a
/// device that is permanently lost, to which no data can be written any more.
pub fn unmount_lazily(target: &Path) -> Result<(), MountsError> {
    let present = all()?.into_iter().filter(|mount| mount.target == target).count();
    for _ in 0..present {
        unmount_topmost(target, true)?;
    }
    Ok(())
}

/// Unmounts only the visible mount at `target`; `lazily` as [`unmount_lazily`] does.
pub fn unmount_topmost(target: &Path, lazily: bool) -> Result<(), MountsError> {
    let (options, within): (&[&str], _) = if lazily { (&["-l", "--"], MOUNT_WITHIN) } else { (&["--"], UMOUNT_WITHIN) };
    command::run(Command::new("umount").args(options).arg(target), within, &[0])?;
    Ok(())
}

/// Parses a line of the form `id parent major:minor ROOT TARGET OPTIONS [fields] - TYPE SOURCE SUPEROPTIONS`.
fn parse(line: &str) -> Option<Mount> {
    let (left, right) = line.split_once(" - ")?;
    let mut left = left.split(' ').skip(2);
    let (number, root, target, options) = (left.next()?, left.next()?, left.next()?, left.next()?);
    let mut right = right.split(' ');
    let (file_system, source, super_options) = (right.next()?, right.next()?, right.next().unwrap_or_default());
    let is_read_only = |options: &str| options.split(',').any(|option| option == "ro");
    Some(Mount {
        number: number.to_owned(),
        root: unescape(root),
        target: unescape(target),
        file_system: file_system.to_owned(),
        source: unescape(source),
        read_only: is_read_only(options),
        file_system_read_only: super_options.split(',').any(|option| matches!(option, "ro" | "emergency_ro")),
    })
}

/// The kernel escapes space, tab, line feed and backslash as three octal digits.
fn unescape(text: &str) -> PathBuf {
    let plain = text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\");
    PathBuf::from(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_mountinfo_are_parsed() {
        let line = r"36 35 7:1 / /mnt/a\040b rw,noatime shared:1 - ext4 /dev/loop1 rw,errors=remount-ro";
        let mount = parse(line).unwrap();
        assert_eq!((mount.target.as_path(), mount.source.as_path()), (Path::new("/mnt/a b"), Path::new("/dev/loop1")));
        assert_eq!((mount.file_system.as_str(), mount.root.as_path()), ("ext4", Path::new("/")));
        assert!(!mount.read_only && !mount.file_system_read_only, "errors=remount-ro does not mean ro");
        let mount = parse("36 35 0:6 /loop1 /target ro,nosuid - devtmpfs udev rw,size=10k").unwrap();
        assert_eq!(mount.root, Path::new("/loop1"));
        assert!(mount.read_only && !mount.file_system_read_only);
        assert!(parse("36 35 7:1 / /a rw - ext4 /dev/loop1 ro").unwrap().file_system_read_only);
        assert_eq!(parse("36 35 7:1 / /mnt"), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn the_root_of_this_process_is_found() {
        assert!(at(Path::new("/")).unwrap().is_some());
        assert_eq!(at(Path::new("/no/such/target")).unwrap(), None);
    }
}
