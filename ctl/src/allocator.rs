//! The allocator of the program.

use std::time::Duration;

/// Seldom, since a busy process has to fault some of the pages in again.
const RETURNED_EVERY: Duration = Duration::from_secs(5);

/// The data path allocates buffers at page boundaries and frees them in another order, which glibc's allocator is slow at.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// By itself, mimalloc gives free memory to the kernel only while more is being freed. So a process that has become idle would
/// keep what it needed at its peak.
pub fn return_free_memory_regularly() {
    let returning = std::thread::Builder::new().name("allocator".into()).spawn(|| {
        loop {
            std::thread::sleep(RETURNED_EVERY);
            mimalloc::collect(true);
        }
    });
    if let Err(error) = returning {
        tracing::warn!(%error, "cannot start the thread that returns free memory");
    }
}
