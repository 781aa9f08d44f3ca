//! Creates, checks and measures file systems.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use holdfast_service_names::SHARE_BYTES_MIN;

use crate::command::{self, CommandError};

/// mkfs writes little, but the storage cluster may be slow.
const MKFS_WITHIN: Duration = Duration::from_secs(600);
/// A check that only replays a journal takes seconds. A full check of a large file system takes much longer.
pub(crate) const FSCK_WITHIN: Duration = Duration::from_secs(1800);
const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);
/// mke2fs and resize2fs do not use the end of a device if a last block group would have no space for data after its own
/// tables. These tables are smaller than this.
const EXT4_REST_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum FileSystemError {
    #[error("unsupported file system {0:?}: use ext4 or xfs")]
    Unknown(String),
    #[error("{0} is empty, although its volume has recorded that it contains data: no file system was created on it")]
    Missing(PathBuf),
    #[error("{device} contains {found}, not {desired}: nothing was changed on it")]
    Other { device: PathBuf, found: &'static str, desired: &'static str },
    #[error("{device} contains {found}: no file system was created on it")]
    Holds { device: PathBuf, found: String },
    #[error(
        "cannot check whether {0} contains data, because blkid is missing, so no file system was created: install \
         util-linux"
    )]
    NoBlkid(PathBuf),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("{kind} needs a device of at least {} MiB, but {device} has {} MiB", least_bytes >> 20, bytes >> 20)]
    TooSmall { kind: &'static str, device: PathBuf, bytes: u64, least_bytes: u64 },
    #[error("cannot read {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "this kernel requires CAP_SYS_RESOURCE to grow a mounted ext4 file system: it grows when {0} is \
         mounted next"
    )]
    NotWhileMounted(PathBuf),
    #[error("the file system on {device} is damaged, and e2fsck does not repair it automatically: {report}")]
    Damaged { device: PathBuf, report: String },
    #[error("cannot check or grow the file system on {device}; the next mount undoes what was begun")]
    Change { device: PathBuf, source: io::Error },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// What the device may contain before a file system is created on it. A wrong value wastes space and is otherwise
/// harmless: tables that must be zero are written either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// Nothing was ever written. mkfs then skips its discards, each of which would be a log entry for every MiB.
    Zeroes,
    /// Remains of an earlier attempt, or other data.
    Anything,
}

impl FileSystemError {
    /// Returns whether the reason is the content of the device. A person has to decide what to do with it then.
    pub fn is_about_content(&self) -> bool {
        matches!(self, FileSystemError::Missing(_) | FileSystemError::Other { .. } | FileSystemError::Holds { .. })
    }
}

impl FileSystem {
    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    /// Size of the smallest device that mkfs accepts, rounded up to whole MiB.
    pub const fn least_bytes(self) -> u64 {
        match self {
            FileSystem::Ext4 => 1 << 20,
            FileSystem::Xfs => 300 << 20,
        }
    }

    /// Options for every mount of this file system.
    pub fn mount_options(self) -> &'static [&'static str] {
        match self {
            FileSystem::Ext4 => &[],
            // A fenced device of the same volume, with the same UUID, may still be mounted until its last user closes
            // it.
            FileSystem::Xfs => &["nouuid"],
        }
    }
}

impl FromStr for FileSystem {
    type Err = FileSystemError;

    fn from_str(text: &str) -> Result<FileSystem, FileSystemError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "ext4" => Ok(FileSystem::Ext4),
            "xfs" => Ok(FileSystem::Xfs),
            _ => Err(FileSystemError::Unknown(text.chars().take(60).collect())),
        }
    }
}

/// The features that Linux 5.10 can mount, because a volume may move to any node. Versions of xfsprogs without this file
/// set no later ones.
const XFS_OF_OLDEST_KERNEL: &str = "/usr/share/xfsprogs/mkfs/lts_5.10.conf";

/// Creates a file system over any existing content. The caller must have checked that no data is lost. `options` are
/// passed to mkfs unchanged.
pub fn make(device: &Path, kind: FileSystem, before: Before, options: &[String]) -> Result<(), FileSystemError> {
    let mut command = match kind {
        FileSystem::Ext4 => Command::new("mkfs.ext4"),
        FileSystem::Xfs => Command::new("mkfs.xfs"),
    };
    match kind {
        // Reserve no blocks for root. After an error, remount read-only: a damaged file system can still be read, but
        // must not be written.
        FileSystem::Ext4 => command.args(["-q", "-F", "-m", "0", "-e", "remount-ro"]),
        FileSystem::Xfs => command.args(["-q", "-f"]),
    };
    // Below 512 MiB the default is 1 KiB, with which a clone could not become a share.
    if kind == FileSystem::Ext4 && size(device)? >= SHARE_BYTES_MIN {
        command.args(["-b", "4096"]);
    }
    if kind == FileSystem::Xfs && has_usable_xfs_options() {
        command.args(["-c", &format!("options={XFS_OF_OLDEST_KERNEL}")]);
    }
    match (kind, before) {
        (FileSystem::Ext4, Before::Zeroes) => command.args(["-E", "nodiscard"]),
        (FileSystem::Xfs, Before::Zeroes) => command.arg("-K"),
        (_, Before::Anything) => &mut command,
    };
    command::run(command.args(options).arg(device), MKFS_WITHIN, &[0])?;
    Ok(())
}

/// In xfsprogs 6.1, `mkfs.xfs` refuses its own file. Its defaults suit that kernel.
fn has_usable_xfs_options() -> bool {
    let is_misplaced =
        |text: String| text.split('[').any(|part| part.starts_with("metadata]") && part.contains("nrext64"));
    std::fs::read_to_string(XFS_OF_OLDEST_KERNEL).is_ok_and(|text| !is_misplaced(text))
}

/// Checks that the device is large enough for the file system, before anything is changed on it.
///
/// # Errors
/// The device is too small. mkfs would refuse it, and print its usage instead of a clear message.
pub fn check_size(device: &Path, kind: FileSystem) -> Result<(), FileSystemError> {
    let (bytes, least_bytes) = (size(device)?, kind.least_bytes());
    if bytes < least_bytes {
        return Err(FileSystemError::TooSmall { kind: kind.name(), device: device.to_owned(), bytes, least_bytes });
    }
    Ok(())
}

/// Removes all known signatures from the device, so that none remains next to those of a new file system.
pub fn wipe(device: &Path) -> Result<(), FileSystemError> {
    command::run(Command::new("wipefs").arg("--all").arg(device), INSPECT_TIMEOUT, &[0])?;
    Ok(())
}

/// Checks all of a file system whose journal is replayed, and changes nothing. Returns the checker's report if it has
/// errors.
pub fn find_errors(device: &Path, kind: FileSystem) -> Result<Option<String>, FileSystemError> {
    let (program, options, has_errors): (_, &[&str], _) = match kind {
        FileSystem::Ext4 => ("e2fsck", &["-f", "-n"], 4),
        FileSystem::Xfs => ("xfs_repair", &["-n"], 1),
    };
    let (code, report) =
        command::run_coded(Command::new(program).args(options).arg(device), FSCK_WITHIN, &[0, has_errors])?;
    Ok((code == has_errors).then(|| format!("{program} finds errors: {report:.600}")))
}

/// Returns the size of a block device in bytes.
pub fn size(device: &Path) -> Result<u64, FileSystemError> {
    let io = |source| FileSystemError::Io { path: device.to_owned(), source };
    // The metadata of a block device contains no size, so seek to its end.
    io::Seek::seek(&mut File::open(device).map_err(io)?, io::SeekFrom::End(0)).map_err(io)
}

/// Returns whether two paths refer to the same block device.
pub fn is_same_device(path: &Path, device: &Path) -> Result<bool, FileSystemError> {
    let device_number = |path: &Path| match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata).filter(|m| m.file_type().is_block_device()).map(|m| m.rdev())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FileSystemError::Io { path: path.to_owned(), source }),
    };
    Ok(device_number(path)?.is_some_and(|number| device_number(device).is_ok_and(|other| other == Some(number))))
}

/// Drops what this host has cached of a device that other hosts write to, as far as it is neither dirty nor mapped.
pub fn drop_cached_pages(device: &Path) -> Result<(), FileSystemError> {
    let advise = |file| Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?);
    fs::File::open(device).and_then(advise).map_err(|source| FileSystemError::Io { path: device.to_owned(), source })
}

/// Total, used and available space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub total_bytes: u64,
    pub available_bytes: u64,
    pub used_bytes: u64,
    /// Zero if the file system creates inodes dynamically, without a limit.
    pub total_inodes: u64,
    pub free_inodes: u64,
}

pub fn usage(path: &Path) -> Result<Usage, FileSystemError> {
    let io = |error: rustix::io::Errno| FileSystemError::Io { path: path.to_owned(), source: error.into() };
    let stat = rustix::fs::statvfs(path).map_err(io)?;
    Ok(Usage {
        total_bytes: stat.f_blocks * stat.f_frsize,
        available_bytes: stat.f_bavail * stat.f_frsize,
        used_bytes: stat.f_blocks.saturating_sub(stat.f_bfree) * stat.f_frsize,
        total_inodes: stat.f_files,
        free_inodes: stat.f_ffree,
    })
}

/// Returns whether a file system of `now` bytes should grow on a device of `device_bytes` bytes.
pub(crate) fn ext4_lacks(now: u64, device_bytes: u64) -> bool {
    device_bytes.saturating_sub(now) > EXT4_REST_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ext4_does_not_grow_for_a_rest_that_it_cannot_use() {
        let gib = 1 << 30;
        assert!(!ext4_lacks(gib, gib));
        assert!(!ext4_lacks(gib - EXT4_REST_BYTES_MAX, gib));
        assert!(ext4_lacks(gib, gib + EXT4_REST_BYTES_MAX + 1));
        assert!(!ext4_lacks(2 * gib, gib), "a device smaller than its file system does not grow it");
    }

    #[test]
    fn a_file_system_is_created_over_another_one_needs_mkfs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let device = file.path();
        for kind in [FileSystem::Ext4, FileSystem::Xfs] {
            file.as_file().set_len(0).unwrap();
            file.as_file().set_len(400 << 20).unwrap();
            make(device, kind, Before::Zeroes, &[]).unwrap();
            make(device, kind, Before::Anything, &["-L".into(), "data".into()]).unwrap();
            if kind == FileSystem::Ext4 {
                assert_eq!(crate::ext4::Superblock::of(device).unwrap().size_bytes(), 400 << 20);
                assert_eq!(find_errors(device, kind).unwrap(), None);
            }
        }
    }

    /// `mkfs.xfs` sets later features by default since xfsprogs 6.5.
    #[test]
    fn a_new_xfs_has_only_features_that_linux_5_10_can_mount_needs_mkfs() {
        // The offset of `sb_features_incompat`, and its bits up to `XFS_SB_FEAT_INCOMPAT_BIGTIME`.
        const FEATURES_AT: u64 = 216;
        const KNOWN_FEATURES: u32 = 0xf;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(400 << 20).unwrap();
        make(file.path(), FileSystem::Xfs, Before::Zeroes, &[]).unwrap();
        let mut features = [0; 4];
        std::os::unix::fs::FileExt::read_exact_at(file.as_file(), &mut features, FEATURES_AT).unwrap();
        assert_eq!(u32::from_be_bytes(features) & !KNOWN_FEATURES, 0);
    }
}
