//! The allocator of the program, and when it gives free memory to the kernel.
//!
//! Free memory that the allocator keeps is the pool from which the buffers of the data path come. If it went to the kernel
//! after a few seconds, a busy process would fault it in again and again, which costs a tenth of the rate of writes.

pub mod huge_pages;

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};

/// How long a busy process keeps memory that it does not use.
const KEPT_WHILE_BUSY: Duration = Duration::from_secs(60);
/// How often the process checks whether it is idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An idle process uses less processor time than this between two checks. A follower that waits for a slow disk uses more.
const IDLE_PROCESSOR_TIME_MAX: Duration = Duration::from_millis(100);
/// How often a process with a limit checks its memory: below half of the limit, and above.
const LIMIT_CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(20)];

/// The data path allocates buffers at page boundaries and frees them in another order, which glibc's allocator is slow at.
#[global_allocator]
static ALLOCATOR: Counted = Counted;
/// Set only while tests or benchmarks measure this process.
static ALLOCATIONS: OnceLock<&AtomicU64> = OnceLock::new();

/// mimalloc, with a count of its allocations.
struct Counted;

// SAFETY: every call is passed to mimalloc as it is.
unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        huge_pages::on_allocation(layout.size());
        // SAFETY: the caller keeps the contract of this method.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        huge_pages::on_allocation(layout.size());
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

/// Counts allocations if the library of `e2e/testkit/cluster/examples/counter.rs` is preloaded. Unlike `memcpy`, the allocator is
/// a part of this program, where a library cannot observe it.
pub fn count_if_measured() {
    // SAFETY: the name ends with a zero byte. Only that library defines it, as a function of this type.
    let counter: Option<extern "C" fn() -> &'static AtomicU64> =
        unsafe { std::mem::transmute(libc::dlsym(libc::RTLD_DEFAULT, c"holdfast_allocation_counter".as_ptr())) };
    if let Some(counter) = counter {
        ALLOCATIONS.get_or_init(|| counter());
    }
}

/// By itself, mimalloc gives free memory to the kernel only while more is being freed. So a process that has become idle would
/// keep what it needed at its peak.
pub fn return_free_memory_when_idle() {
    let delay_ms = KEPT_WHILE_BUSY.as_millis() as libc::c_long;
    mimalloc::option_set(mi_option_purge_delay, delay_ms / mimalloc::option_get(mi_option_arena_purge_mult).max(1));
    start_returning(|| {
        let used_before = processor_time();
        std::thread::sleep(CHECK_INTERVAL);
        huge_pages::turn_off_if_unused();
        let is_idle = processor_time() - used_before < IDLE_PROCESSOR_TIME_MAX;
        // A busy process returns only what has been free for `KEPT_WHILE_BUSY`.
        mimalloc::collect(is_idle);
    });
}

/// Free memory that the allocator keeps is in no budget, and cannot always be used for a buffer of another length. So above half
/// of this limit it keeps none.
pub fn return_free_memory_near(limit_bytes: u64) {
    start_returning(move || {
        let is_near = resident_bytes().is_some_and(|bytes| bytes > limit_bytes / 2);
        if is_near {
            mimalloc::collect(true);
        }
        std::thread::sleep(LIMIT_CHECK_INTERVALS[usize::from(is_near)]);
    });
}

fn start_returning(step: impl Fn() + Send + 'static) {
    let returning = std::thread::Builder::new().name("allocator".into()).spawn(move || {
        loop {
            step();
        }
    });
    if let Err(error) = returning {
        tracing::warn!(%error, "cannot start the thread that returns free memory");
    }
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes: u64 = status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

fn count() {
    if let Some(allocations) = ALLOCATIONS.get() {
        allocations.fetch_add(1, Ordering::Relaxed);
    }
}

/// Of all threads of this process.
fn processor_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec to write to. If the call fails, it stays zero, and the process counts as idle.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
