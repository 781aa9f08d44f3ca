//! The FUSE mount of a share. Nothing here waits for a request of its file system.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{FsMountFlags, MountAttrFlags, MoveMountFlags, UnmountFlags};

use crate::loop_device::{self, DeviceError, step};

/// The source of every such mount in the table of mounts.
pub const SOURCE: &str = "holdfast-share";

/// Creates the file system of `fuse`, at no path yet. All users may use it, and the kernel checks their permissions.
pub fn create(fuse: impl AsFd, read_bytes_max: u32) -> Result<OwnedFd, DeviceError> {
    let fs = loop_device::create_file_system(fuse, SOURCE, read_bytes_max, &["allow_other", "default_permissions"])?;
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
