//! Writes that the layer below the disk refused for lack of space. This happens if the disk is a sparse file, or if its
//! file system writes changed data to a new place, and that file system is full or at its quota.
//!
//! Such a write was refused before it was accepted. The content of its own range is undefined, as after every failed
//! write. Earlier writes are not affected, and the next flush reports on them as usual. So no data is in doubt, and the
//! same write is repeated when there may be space. To its requester the write is merely slow.
//!
//! A *flush* that fails for lack of space is a failed flush: a file system that allocates space late had accepted the
//! data, and has dropped it by then.

use std::collections::BTreeMap;

use holdfast_types::memory::QueueMap;

use crate::ops::{DeviceOp, OpId};

#[derive(Default)]
pub(super) struct RefusedWrites {
    /// Writes in flight, kept so that they can be repeated.
    writes: QueueMap<OpId, DeviceOp>,
    /// Writes that were refused and have not succeeded since. `None`: the write is in flight again.
    refused: BTreeMap<OpId, Option<DeviceOp>>,
}

impl RefusedWrites {
    /// Remembers the writes among operations that are being submitted.
    pub fn note(&mut self, operations: &[DeviceOp]) {
        let writes = operations.iter().filter(|operation| matches!(operation, DeviceOp::Write { .. }));
        self.writes.extend(writes.map(|write| (write.id(), write.clone())));
    }

    pub fn on_done(&mut self, id: OpId) {
        self.writes.remove(&id);
        self.refused.remove(&id);
    }

    pub fn on_refused(&mut self, id: OpId) {
        let write = self.writes.remove(&id).expect("only writes are refused for lack of space");
        self.refused.insert(id, Some(write));
    }

    pub fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Whether a refused write belongs to the log, which then delays all groups.
    pub fn blocks_log(&self) -> bool {
        self.refused.keys().any(|id| id.is_wal())
    }

    /// Returns the refused writes that are to be repeated.
    pub fn take_refused(&mut self) -> Vec<DeviceOp> {
        self.refused.values_mut().filter_map(Option::take).collect()
    }
}
