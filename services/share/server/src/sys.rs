//! System calls of the server that have no safe wrapper.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};

use rustix::fs::OFlags;
use rustix::io::{Errno, Result};

/// `FILEID_INO32_GEN` of Linux `include/linux/exportfs.h`.
const INODE_AND_GENERATION: libc::c_int = 1;
/// `SECBIT_NO_SETUID_FIXUP` of Linux `include/uapi/linux/securebits.h`.
const KEEP_CAPABILITIES: libc::c_ulong = 1 << 2;

/// `struct file_handle` with the fields of ext4.
#[repr(C)]
struct FileHandle {
    bytes: libc::c_uint,
    kind: libc::c_int,
    inode: u32,
    generation: u32,
}

fn checked(result: libc::c_long) -> Result<libc::c_long> {
    if result < 0 {
        Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO))
    } else {
        Ok(result)
    }
}

/// The generation of the file's inode.
pub(crate) fn generation(file: impl AsFd) -> Result<u32> {
    let (mut handle, mut mount) = (FileHandle { bytes: 8, kind: 0, inode: 0, generation: 0 }, 0 as libc::c_int);
    let (file, path) = (file.as_fd().as_raw_fd(), c"".as_ptr());
    // SAFETY: the kernel reads the path, and writes one integer and a handle of at most the stated length.
    checked(unsafe {
        libc::syscall(libc::SYS_name_to_handle_at, file, path, &raw mut handle, &raw mut mount, libc::AT_EMPTY_PATH)
    })?;
    Ok(handle.generation)
}

/// Opens an inode of the file system that `mount` is on.
pub(crate) fn open_inode(mount: impl AsFd, inode: u32, generation: u32, flags: OFlags) -> Result<OwnedFd> {
    let handle = FileHandle { bytes: 8, kind: INODE_AND_GENERATION, inode, generation };
    let (mount, flags) = (mount.as_fd().as_raw_fd(), (flags | OFlags::CLOEXEC).bits());
    // SAFETY: the kernel reads one handle of the stated length.
    let file = checked(unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount, &raw const handle, flags) })?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(file as libc::c_int) })
}

/// Lets this thread keep its capabilities while it creates files [`as_user`].
pub(crate) fn keep_capabilities() -> Result<()> {
    // SAFETY: the call touches no memory of this process.
    checked(unsafe { libc::prctl(libc::PR_SET_SECUREBITS, KEEP_CAPABILITIES) }.into()).map(drop)
}

/// Files that `create` creates have this owner from their first moment.
pub(crate) fn as_user<T>(user: u32, group: u32, create: impl FnOnce() -> T) -> T {
    // SAFETY: the calls touch no memory of this process, and concern this thread only.
    let set = |user, group| unsafe { (libc::setfsgid(group), libc::setfsuid(user)) };
    set(user, group);
    let result = create();
    set(0, 0);
    result
}

/// Starts to write the dirty pages of a file, and does not wait. The sync that follows reports an error.
pub(crate) fn start_writeback(file: impl AsFd) {
    // SAFETY: the call touches no memory of this process.
    unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Grows the mounted ext4 file system that `file` is on.
pub(crate) fn resize(file: impl AsFd, blocks: u64) -> Result<()> {
    /// `EXT4_IOC_RESIZE_FS` of Linux `include/uapi/linux/ext4.h`.
    const RESIZE: libc::Ioctl = libc::_IOW::<u64>(b'f' as u32, 16);
    // SAFETY: the kernel reads one integer.
    checked(unsafe { libc::ioctl(file.as_fd().as_raw_fd(), RESIZE, &raw const blocks) }.into()).map(drop)
}

/// Discards the free blocks of the file system that `file` is on.
pub(crate) fn trim(file: impl AsFd) -> Result<()> {
    /// `FITRIM` of Linux `include/uapi/linux/fs.h`.
    const TRIM: libc::Ioctl = libc::_IOWR::<[u64; 3]>(b'X' as u32, 121);
    // `struct fstrim_range`: the start, the length, and the shortest extent to discard.
    let mut range = [0, u64::MAX, 0];
    // SAFETY: the kernel reads and writes these three integers.
    checked(unsafe { libc::ioctl(file.as_fd().as_raw_fd(), TRIM, &raw mut range) }.into()).map(drop)
}
