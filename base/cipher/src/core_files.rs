//! Keeps the keys and the plaintext in the memory of a process from reaching a disk when it crashes.

use std::sync::Once;

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

/// A process with this variable writes core files and can be debugged, although it has keys.
const ALLOW: &str = "HOLDFAST_CORE_FILES";

/// Called whenever a key is made or read. A process that handles keys as plain bytes calls it itself.
pub fn forbid_core_files() {
    static FORBIDDEN: Once = Once::new();
    FORBIDDEN.call_once(|| {
        if std::env::var_os(ALLOW).is_none() {
            // Only a filter of system calls can refuse it, and the volumes must work in spite of one.
            _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_the_key_of_a_volume_writes_no_core_file() {
        crate::VolumeKey::from_bytes(&[1; 32]).unwrap();
        assert_eq!(rustix::process::dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
    }
}
