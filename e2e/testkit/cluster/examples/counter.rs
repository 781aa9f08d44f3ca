//! A library for `LD_PRELOAD` that counts the allocations and copies of `holdfast` processes, all in one shared file.
//!
//! `Counter` of this crate compiles it with `rustc` alone, so it uses no other crate.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Shorter copies move structures and headers, not data.
const COPY_BYTES_MIN: usize = 2048;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 1;

/// The content of the file.
#[repr(C)]
struct Counts {
    allocations: AtomicU64,
    copied_bytes: AtomicU64,
}

static COUNTS: OnceLock<&Counts> = OnceLock::new();

/// The loader calls it before the program begins.
#[used]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn() = map_counts;

unsafe extern "C" {
    /// `memmove` under a name that this library does not replace.
    fn bcopy(from: *const c_void, to: *mut c_void, bytes: usize);
    fn mmap(at: *mut c_void, bytes: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) -> *mut c_void;
}

extern "C" fn map_counts() {
    let path = std::env::var_os("HOLDFAST_COUNTS").expect("HOLDFAST_COUNTS names a file");
    let file = File::options().read(true).write(true).open(path).expect("the file of the counts exists");
    // SAFETY: a new mapping changes no memory that is in use.
    let start =
        unsafe { mmap(std::ptr::null_mut(), size_of::<Counts>(), PROT_READ_WRITE, MAP_SHARED, file.as_raw_fd(), 0) };
    assert_ne!(start.addr(), usize::MAX, "the file of the counts can be mapped");
    // SAFETY: the mapping is aligned and stays for ever, and all processes change it atomically.
    COUNTS.get_or_init(|| unsafe { &*start.cast() });
}

/// The allocator of `holdfast` calls this function if it exists.
#[unsafe(no_mangle)]
pub extern "C" fn holdfast_allocation_counter() -> &'static AtomicU64 {
    &COUNTS.get().expect("the loader has started this library").allocations
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void {
    if bytes >= COPY_BYTES_MIN
        && let Some(counts) = COUNTS.get()
    {
        counts.copied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    // Called by its name, the compiler would turn it into a call of this function.
    let copy = std::hint::black_box(bcopy as unsafe extern "C" fn(_, _, _));
    // SAFETY: the caller has promised it.
    unsafe { copy(from, to, bytes) };
    to
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void {
    // SAFETY: the caller has promised more than this function needs.
    unsafe { std::hint::black_box(memmove as unsafe extern "C" fn(_, _, _) -> _)(to, from, bytes) }
}
