//! Changes and writes as system calls. The kernel of the agent's host has checked the permissions.

use std::fs::File;
use std::os::fd::OwnedFd;

use holdfast_wire_share::Name;
use holdfast_wire_share::file::{Change, NewAttributes, NewFile, NewTime, Node, RenameTarget, file_type};
use rustix::fs::{
    self, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, UTIME_NOW,
    UTIME_OMIT, Uid, XattrFlags,
};
use rustix::io::{Errno, Result};

use super::files::{Files, path_of};
use crate::sys;

const UNCHANGED: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
pub(super) const NOW: Timestamps =
    Timestamps { last_access: UNCHANGED, last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_NOW } };

pub(super) fn make(files: &Files, change: &Change) -> Result<()> {
    match change {
        Change::Create { parent, name, file } => create(&files.parent(*parent, name)?, name, file),
        Change::Link { node, parent, name } => {
            fs::linkat(files.find(*node)?.0, "", files.parent(*parent, name)?, &name[..], AtFlags::EMPTY_PATH)
        }
        Change::Remove { parent, name, is_directory } => {
            let flags = if *is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            fs::unlinkat(files.parent(*parent, name)?, &name[..], flags)
        }
        Change::Rename { parent, name, new_parent, new_name, target } => {
            let flags = match target {
                RenameTarget::Replace => RenameFlags::empty(),
                RenameTarget::Refuse => RenameFlags::NOREPLACE,
                RenameTarget::Exchange => RenameFlags::EXCHANGE,
            };
            fs::renameat_with(
                files.parent(*parent, name)?,
                &name[..],
                files.parent(*new_parent, new_name)?,
                &new_name[..],
                flags,
            )
        }
        Change::SetAttributes { node, new } => set_attributes(files, *node, new),
        Change::SetXattr { node, name, value, .. } => {
            let file = files.find_for_xattrs(*node, Errno::PERM)?;
            match value {
                Some(value) => fs::setxattr(path_of(&file), &name[..], value, XattrFlags::empty()),
                None => fs::removexattr(path_of(&file), &name[..])
                    .or_else(|error| if error == Errno::NODATA { Ok(()) } else { Err(error) }),
            }
        }
        Change::Allocate { node, offset, length, mode } => {
            // The other modes move data, so they cannot be repeated.
            let repeatable = FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
            let mode =
                FallocateFlags::from_bits(*mode).filter(|mode| repeatable.contains(*mode)).ok_or(Errno::OPNOTSUPP)?;
            let file = files.open_regular(*node, OFlags::WRONLY)?;
            with_new_time(&file, || fs::fallocate(&file, mode, *offset, *length))?;
            // The zeroes in a part of a block are data, which the journal does not have.
            fs::fdatasync(&file).map_err(|_| Errno::IO)
        }
        Change::Append { .. } | Change::CreateUnnamed { .. } => unreachable!("these have functions"),
    }
}

pub(super) fn write(file: &File, mut offset: u64, mut data: &[u8]) -> Result<()> {
    if data.is_empty() {
        return Ok(());
    }
    with_new_time(file, || {
        while !data.is_empty() {
            let written = rustix::io::pwrite(file, data, offset)?;
            data = &data[written..];
            offset += written as u64;
        }
        Ok(())
    })
}

/// The clock of ext4 moves once in some milliseconds, and other hosts notice a change of the data by the time alone.
fn with_new_time(file: &File, change: impl FnOnce() -> Result<()>) -> Result<()> {
    #[allow(clippy::unnecessary_cast, reason = "the types of the fields differ between architectures")]
    let time =
        || fs::fstat(file).map(|status| Timespec { tv_sec: status.st_mtime, tv_nsec: status.st_mtime_nsec as i64 });
    let before = time()?;
    change()?;
    let after = time()?;
    if after > before || after.tv_sec < before.tv_sec - 1 {
        return Ok(());
    }
    let last_modification = before + Timespec { tv_sec: 0, tv_nsec: 1 };
    fs::futimens(file, &Timestamps { last_access: UNCHANGED, last_modification })
}

/// One system call, so that a crash leaves no file with another owner.
fn create(parent: &OwnedFd, name: &Name, file: &NewFile) -> Result<()> {
    let name = &name[..];
    as_creator(file, |permissions| match file.mode & file_type::MASK {
        file_type::DIRECTORY => fs::mkdirat(parent, name, permissions),
        file_type::SYMLINK => fs::symlinkat(&file.target[..], parent, name),
        _ => fs::mknodat(parent, name, FileType::from_raw_mode(file.mode), permissions, file.device.into()),
    })
}

pub(super) fn create_unnamed(files: &Files, parent: Node, file: &NewFile) -> Result<OwnedFd> {
    let (parent, _) = files.find(parent)?;
    as_creator(file, |permissions| {
        fs::openat(parent, ".", OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, permissions)
    })
}

/// Calls `create` with the owner, the umask and the permissions of the process that creates the file. ext4 decides between
/// that umask and a default ACL. No other thread creates files.
fn as_creator<T>(file: &NewFile, create: impl FnOnce(Mode) -> T) -> T {
    rustix::process::umask(Mode::from_raw_mode(file.masked_permissions()));
    let permissions = Mode::from_raw_mode(file.type_and_permissions() | file.masked_permissions());
    sys::as_user(file.user, file.group, || create(permissions))
}

fn set_attributes(files: &Files, node: Node, new: &NewAttributes) -> Result<()> {
    let (path, attributes) = files.find(node)?;
    if let Some(size_bytes) = new.size_bytes {
        let file = files.open_regular(node, OFlags::WRONLY)?;
        with_new_time(&file, || fs::ftruncate(&file, size_bytes))?;
    }
    // A change of nothing still sets the time of the last change.
    if new.user.is_some() || new.group.is_some() || *new == NewAttributes::default() {
        let (user, group) = (new.user.filter(|id| *id != u32::MAX), new.group.filter(|id| *id != u32::MAX));
        fs::chownat(&path, "", user.map(Uid::from_raw), group.map(Gid::from_raw), AtFlags::EMPTY_PATH)?;
    }
    if let Some(mode) = new.mode {
        if attributes.mode & file_type::MASK == file_type::SYMLINK {
            return Err(Errno::OPNOTSUPP);
        }
        fs::chmod(path_of(&path), Mode::from_raw_mode(mode))?;
    }
    // A change of the size has set a later time than `Now` would.
    let modified = new.modified.filter(|time| *time != NewTime::Now || new.size_bytes.is_none());
    if new.accessed.is_some() || modified.is_some() {
        let times = Timestamps { last_access: timespec(new.accessed), last_modification: timespec(modified) };
        fs::utimensat(&path, "", &times, AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

fn timespec(time: Option<NewTime>) -> Timespec {
    match time {
        None => UNCHANGED,
        Some(NewTime::Now) => NOW.last_modification,
        Some(NewTime::At(time)) => Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() },
    }
}
