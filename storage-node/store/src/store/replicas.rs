//! What replicas of a group exchange: maps that stay readable for a rebuild, slots that are installed or repaired.

use bytes::Bytes;
use holdfast_types::id::GroupId;

use super::Store;
use crate::chunk::{ChangesAnswer, Frozen, FrozenId, Kept, SlotCopy};
use crate::group::{GroupState, InstallError, InstalledSlot, StoreError};

impl Store {
    /// Replaces a slot of this replica's map with another replica's; see
    /// [`Chunks::install`](crate::chunk::Chunks::install).
    pub fn install(&mut self, group: GroupId, towards: u64, slot: InstalledSlot) -> Result<(), StoreError> {
        self.chunks.install(group, towards, slot)?;
        self.process_events();
        Ok(())
    }

    /// Makes the slots installed so far durable; `CheckpointDone` follows. `hard_state` is the newest.
    pub fn commit_install(&mut self, group: GroupId, hard_state: Bytes) -> Result<(), StoreError> {
        let wal_sequence = self.wal.checkpoint_sequence(group);
        self.chunks.commit_install(group, wal_sequence, hard_state)?;
        let index = self.chunks.checkpoint_index(group).expect("the group accepts slots, so it exists");
        self.checkpoints.entry(group).or_default().push_back((index, wal_sequence));
        self.process_events();
        Ok(())
    }

    /// Completes an install: the group then equals the sender's at `index`, snapshots included. Refused if the hash of
    /// the map differs from the sender's; otherwise `CheckpointDone` follows. Records of the WAL up to `index` no
    /// longer count from then on. Whether those above it follow is known only to the caller, which truncates those that
    /// do not after the next open.
    ///
    /// # Panics
    /// If `index` is below the last checkpoint.
    pub fn finish_install(
        &mut self,
        group: GroupId,
        index: u64,
        state: GroupState,
        hash: u128,
        snapshots: &[u64],
    ) -> Result<(), InstallError> {
        let wal_sequence = self.wal.checkpoint_sequence(group);
        self.chunks.finish_install(group, index, wal_sequence, state, hash, snapshots)?;
        self.checkpoints.entry(group).or_default().push_back((index, wal_sequence));
        self.process_events();
        Ok(())
    }

    /// Keeps the group's last checkpoint readable for a rebuild until [`Store::thaw`]; see
    /// [`Chunks::freeze`](crate::chunk::Chunks::freeze).
    pub fn freeze(&mut self, group: GroupId) -> Result<Frozen, StoreError> {
        self.chunks.freeze(group)
    }

    pub fn thaw(&mut self, group: GroupId, id: FrozenId) {
        self.chunks.thaw(group, id);
        self.process_events();
    }

    /// Requests the slots of a kept map, or of the last checkpoint, that changed above an index;
    /// [`Store::take_changes`] returns the answer later.
    pub fn changed_since(&mut self, group: GroupId, kept: Option<Kept>, above: u64, from_slot: u64, token: u64) {
        self.chunks.changed_since(group, kept, above, from_slot, token);
        self.process_events();
    }

    pub fn take_changes(&mut self) -> Vec<ChangesAnswer> {
        self.chunks.take_changes()
    }

    /// As [`Store::read`], from a kept map.
    pub fn read_kept(&mut self, group: GroupId, kept: Kept, first_block: u64, count: u32, token: u64) {
        self.chunks.read_kept(group, kept, first_block, count, token);
        self.process_events();
    }

    /// See [`Chunks::read_below_log`](crate::chunk::Chunks::read_below_log).
    pub fn read_below_log(&mut self, group: GroupId, first_block: u64, count: u32, token: u64) {
        self.chunks.read_below_log(group, first_block, count, token);
        self.process_events();
    }

    /// See [`Chunks::slots_above_map`](crate::chunk::Chunks::slots_above_map).
    pub fn slots_above_map(&self, group: GroupId) -> impl Iterator<Item = u64> {
        self.chunks.slots_above_map(group)
    }

    /// Reads a slot for another replica; see [`Chunks::read_slot`](crate::chunk::Chunks::read_slot).
    pub fn read_slot(&mut self, group: GroupId, snapshot: Option<u64>, slot: u64, applied: u64, token: u64) {
        self.chunks.read_slot(group, snapshot, slot, applied, token);
        self.process_events();
    }

    /// Repairs corrupt blocks of a slot with another replica's; see [`Chunks::repair`](crate::chunk::Chunks::repair).
    pub fn repair(&mut self, group: GroupId, slot: u64, copy: SlotCopy, applied: u64, token: u64) {
        self.chunks.repair(group, slot, copy, applied, token);
        self.process_events();
    }

    /// See [`Chunks::repair_snapshot`](crate::chunk::Chunks::repair_snapshot).
    pub fn repair_snapshot(&mut self, group: GroupId, snapshot: u64, slot: u64, copy: SlotCopy, token: u64) {
        self.chunks.repair_snapshot(group, snapshot, slot, copy, token);
        self.process_events();
    }
}
