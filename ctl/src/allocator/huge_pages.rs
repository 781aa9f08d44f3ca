//! Transparent huge pages for the heap of a storage node, while it reads or writes long buffers.
//!
//! Direct I/O passes each contiguous piece of a buffer to the device as a segment of its own. In small pages, a request of
//! 1 MiB has up to 256 segments, which fill the whole queue of some devices. In huge pages it has one or two. At other times
//! the heap grows in small pages, because an idle storage node would keep many huge pages that it hardly uses.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fs, io};

use anyhow::{Context, Result, ensure};

/// Kernels with pages of 64 KiB have huge pages of 512 MiB, which is more than a storage node needs in all.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// A new allocation above this length counts as a long buffer.
const SHORT_BYTES_MAX: usize = 256 << 10;
/// With so many long buffers between two checks, huge pages are turned on. A checkpoint of the catalogue needs fewer.
const LONG_BUFFERS_MIN: usize = 8;

static IS_PREPARED: AtomicBool = AtomicBool::new(false);
/// Since the last call of [`turn_off_if_unused`].
static LONG_BUFFERS: AtomicUsize = AtomicUsize::new(0);

/// Asks for huge pages in the first GiB of the heap. They stay off for the whole process, as mimalloc has set it, until long
/// buffers are allocated.
///
/// # Errors
/// The kernel has no huge pages of a suitable size.
pub fn prepare() -> Result<()> {
    let page_bytes = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size")
        .context("the kernel has no transparent huge pages")?;
    let page_bytes = page_bytes.trim();
    ensure!(
        page_bytes.parse() == Ok(HUGE_PAGE_BYTES),
        "the huge pages of the kernel have {page_bytes} bytes, not 2 MiB"
    );
    let mappings = fs::read_to_string("/proc/self/maps").context("read the mappings of this process")?;
    // The text itself is in the heap.
    let heap = mappings.lines().filter_map(addresses_of).find(|range| range.contains(&mappings.as_ptr().addr()));
    let heap = heap.context("find the heap among the mappings of this process")?;
    // SAFETY: advice about the size of pages changes neither the content of memory nor its addresses.
    if unsafe { libc::madvise(heap.start as *mut libc::c_void, heap.len(), libc::MADV_HUGEPAGE) } != 0 {
        return Err(io::Error::last_os_error()).context("ask for huge pages");
    }
    IS_PREPARED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Runs within the allocator, so it must not allocate.
pub(super) fn on_allocation(bytes: usize) {
    if bytes > SHORT_BYTES_MAX && LONG_BUFFERS.fetch_add(1, Ordering::Relaxed) + 1 == LONG_BUFFERS_MIN {
        set_enabled(true);
    }
}

/// Huge pages that exist stay until their memory goes back to the kernel.
pub(super) fn turn_off_if_unused() {
    if LONG_BUFFERS.swap(0, Ordering::Relaxed) < LONG_BUFFERS_MIN {
        set_enabled(false);
    }
}

fn set_enabled(is_enabled: bool) {
    if IS_PREPARED.load(Ordering::Relaxed) {
        let (disable, unused): (libc::c_ulong, libc::c_ulong) = ((!is_enabled).into(), 0);
        // SAFETY: the call passes no memory. If it fails, only the speed differs.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) };
    }
}

/// The addresses in a line of `/proc/self/maps`.
fn addresses_of(line: &str) -> Option<Range<usize>> {
    let (start, end) = line.split_once(' ')?.0.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}
