//! [`Resources`]: how a server divides its memory.

use holdfast_service_index::Cache;

use crate::budget::Budget;

/// With less, a server could not replay the journal of one keyspace.
pub const MEMORY_BYTES_MIN: usize = 256 << 20;
/// Its code, its threads, and its buffers for the storage nodes.
const PROGRAM_BYTES: usize = 48 << 20;
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub(crate) struct Resources {
    pub cache: Cache,
    pub memory: Budget,
    /// Only for the renewals of leases, so that nothing else can keep them out.
    pub renewal_memory: Budget,
    pub response_bytes_max: usize,
}

impl Resources {
    /// A sixteenth is left for what the allocator wastes.
    pub fn new(memory_bytes: usize) -> Resources {
        if memory_bytes < MEMORY_BYTES_MIN {
            tracing::warn!(memory_bytes, "the server may use {} MiB; give it that much memory", MEMORY_BYTES_MIN >> 20);
        }
        let memory_bytes = memory_bytes.max(MEMORY_BYTES_MIN);
        let budget_bytes = memory_bytes / 4 * 3 - PROGRAM_BYTES;
        Resources {
            cache: Cache::new(memory_bytes as u64 / 8),
            memory: Budget::new(budget_bytes),
            renewal_memory: Budget::new(memory_bytes / 16),
            // It is there twice while it is encoded.
            response_bytes_max: RESPONSE_BYTES_MAX.min(budget_bytes / 8 * 3),
        }
    }

    pub fn for_keyspace(&self) -> Resources {
        Resources {
            memory: self.memory.for_keyspace(),
            renewal_memory: self.renewal_memory.for_keyspace(),
            ..self.clone()
        }
    }
}
