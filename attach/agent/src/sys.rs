//! System calls for the memory of requests that have no safe wrapper.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;

use memmap2::{MmapMut, MmapOptions};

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
