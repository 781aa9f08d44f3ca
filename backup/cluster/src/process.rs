//! The priority and the clock of a process that copies backups.

use std::time::{SystemTime, UNIX_EPOCH};

/// With this variable set, a busy host cannot starve a backup.
const KEEP_PRIORITY: &str = "HOLDFAST_BACKUP_KEEP_PRIORITY";

/// Lets this thread, and those that it starts, have only the processor time that storage nodes and workloads leave.
pub fn yield_to_volumes() {
    if std::env::var_os(KEEP_PRIORITY).is_some() {
        return;
    }
    // SAFETY: nice(2) takes only a number. Lowering the priority needs no permission.
    unsafe { libc::nice(19) };
}

pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
