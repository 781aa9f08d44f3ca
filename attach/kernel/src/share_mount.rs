//! The FUSE mount of a share. Nothing here waits for a request of its file system.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::mount::{FsMountFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags};

use crate::loop_device::{self, DeviceError, step};

/// The source of every such mount in the table of mounts.
pub const SOURCE: &str = "holdfast-share";

/// Each read of the kernel is a round trip, and by default it reads only 128 KiB ahead.
const READ_AHEAD_KIB: &str = "2048";

/// Creates the file system of `fuse`, at no path yet. All users may use it, and the kernel checks their permissions.
pub fn create(fuse: impl AsFd, read_bytes_max: u32, selinux_context: Option<&str>) -> Result<OwnedFd, DeviceError> {
    let fs = loop_device::create_file_system(
        fuse,
        SOURCE,
        read_bytes_max,
        &["allow_other", "default_permissions"],
        selinux_context,
    )?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOSUID;
    rustix::mount::fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, attributes).map_err(step("fsmount"))
}

pub fn attach(mount: &OwnedFd, directory: &Path) -> Result<(), DeviceError> {
    rustix::mount::move_mount(mount, "", CWD, directory, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .map_err(step("mounting the share at its directory"))
}

/// Fails every request, also those for which a process waits in the kernel, and detaches the mount.
pub fn abort(directory: &Path) -> Result<(), DeviceError> {
    rustix::mount::unmount(directory, UnmountFlags::FORCE | UnmountFlags::DETACH).map_err(step("unmounting the share"))
}

/// Unlike the program `umount`, this does not inspect the file system first.
pub fn unmount(directory: &Path) -> Result<(), DeviceError> {
    // A call that waits for the server, such as one for the usage, would keep the mount busy, and its pod with it.
    rustix::mount::unmount(directory, UnmountFlags::DETACH).map_err(step("unmounting the share"))
}

/// To be called once the agent has answered a request: its first answer sets the read-ahead too.
pub fn read_further_ahead(directory: &Path) {
    let changed = rustix::fs::statx(CWD, directory, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())
        .map_err(Into::into)
        .and_then(|mount| {
            let (major, minor) = (mount.stx_dev_major, mount.stx_dev_minor);
            std::fs::write(format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb"), READ_AHEAD_KIB)
        });
    if let Err(error) = changed {
        tracing::debug!(%error, "the share keeps the kernel's read-ahead");
    }
}

/// Sets the options of one mount of a share, which its bind mounts get too.
pub fn restrict(directory: &Path, is_read_only: bool, may_execute: bool) -> Result<(), DeviceError> {
    let mut flags = MountFlags::BIND | MountFlags::NODEV | MountFlags::NOSUID;
    flags.set(MountFlags::RDONLY, is_read_only);
    flags.set(MountFlags::NOEXEC, !may_execute);
    rustix::mount::mount_remount(directory, flags, "").map_err(step("setting the options of the mount"))
}
