//! System calls of the agent and the keeper, most of which have no safe wrapper.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};

use memmap2::{MmapMut, MmapOptions};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

fn checked(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Maps the whole file; writes to the memory are writes to the file. The file must not become shorter, and no other
/// process may write to it meanwhile.
pub(crate) fn map_shared(file: &File) -> io::Result<MmapMut> {
    // SAFETY: the file is a memory file that only the agent that serves its device maps. Its keeper does not map it, and
    // the next agent gets it after the end of this process. Nothing changes its length.
    unsafe { MmapMut::map_mut(file) }
}

/// Like [`map_shared`], for the first bytes of a file that stays at least as long.
pub(crate) fn map_start(file: &File, length: usize) -> io::Result<MmapMut> {
    // SAFETY: as above.
    unsafe { MmapOptions::new().len(length).map_mut(file) }
}

/// Brings a request buffer into memory before the first read: if the process were killed in a page fault while the kernel
/// copies a request, that request would fail.
pub(crate) fn make_resident(buffer: &mut [u8]) {
    for page in buffer.chunks_mut(4096) {
        let last = page.len() - 1;
        page[last] = std::hint::black_box(page[last]);
    }
    if let Err(error) = lock_memory(buffer) {
        tracing::debug!(%error, "the agent cannot lock a request buffer in memory; continuing without");
    }
}

/// Locks the memory, so that the kernel never has a page fault while it copies a request there.
pub(crate) fn lock_memory(memory: &[u8]) -> io::Result<()> {
    // SAFETY: the call changes no byte; the range is one allocation of this process.
    checked(unsafe { libc::mlock(memory.as_ptr().cast(), memory.len()) })
}

/// Writes these bytes, and then `unreadable_bytes` from an address that is not mapped.
pub(crate) fn write_with_unreadable_end(
    file: impl AsFd,
    bytes: &[u8],
    unreadable_bytes: usize,
) -> rustix::io::Result<()> {
    let parts = [
        libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() },
        libc::iovec { iov_base: std::ptr::null_mut(), iov_len: unreadable_bytes },
    ];
    // SAFETY: the kernel only reads the two parts, and fails the call at an address that is not mapped.
    let written = unsafe { libc::writev(file.as_fd().as_raw_fd(), parts.as_ptr(), 2) };
    checked(written as libc::c_int).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

/// The default limit is too low for the devices and connections of many volumes. It stays if it cannot be raised.
pub(crate) fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}
