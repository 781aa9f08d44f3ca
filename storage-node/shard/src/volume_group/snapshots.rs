//! Snapshots: taken and deleted by log entries, while writes are paused if several volumes belong together; and their
//! contents for the control API.

use std::time::Duration;

use holdfast_storage_node_store::chunk::{Kept, READ_BLOCKS_MAX};
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_volume::{Command, Name, Snapshot};
use holdfast_types::id::SnapshotId;

use crate::admin::{AdminError, AdminReply};
use crate::attaching::Order;
use crate::core::{Core, ReadPurpose};
use crate::volume_group::{VolumeGroup, fail};
use crate::waiting::{PausedWrite, WritePause};

impl VolumeGroup {
    pub(crate) fn on_take_snapshot(
        &mut self,
        core: &mut Core,
        token: u64,
        snapshot: SnapshotId,
        name: String,
        held: bool,
    ) {
        let is_held = self
            .write_pause
            .as_ref()
            .is_some_and(|write_pause| write_pause.snapshot == snapshot && core.now < write_pause.until());
        if held && !is_held && self.serving.is_some() {
            return fail(core, token, AdminError::NotPaused);
        }
        match Name::new(name) {
            Ok(name) => self.on_snapshot_order(core, token, &Command::TakeSnapshot { snapshot, name }),
            Err(error) => fail(core, token, AdminError::SnapshotName { reason: error.to_string() }),
        }
        if is_held {
            // The paused writes follow the snapshot in the log.
            self.release_writes(core);
        }
        self.assert_invariants(core);
    }

    pub(crate) fn on_delete_snapshot(&mut self, core: &mut Core, token: u64, snapshot: SnapshotId) {
        self.on_snapshot_order(core, token, &Command::DeleteSnapshot { snapshot });
        self.assert_invariants(core);
    }

    fn on_snapshot_order(&mut self, core: &mut Core, token: u64, command: &Command) {
        if self.serving.is_none() {
            return fail(core, token, self.led_elsewhere());
        }
        self.propose_order(core, token, command, Order::Snapshot);
    }

    /// Pauses writes for a snapshot. Writes that arrived before are in the log before it, or are not answered until
    /// after it.
    pub(crate) fn on_pause_writes(&mut self, core: &mut Core, token: u64, snapshot: SnapshotId, within: Duration) {
        if self.serving.is_none() {
            return fail(core, token, self.led_elsewhere());
        }
        if let Some(write_pause) = self.write_pause.as_ref().filter(|write_pause| write_pause.snapshot != snapshot) {
            return fail(core, token, AdminError::PausedForOther { snapshot: write_pause.snapshot });
        }
        match &mut self.write_pause {
            _ if within.is_zero() => self.release_writes(core),
            Some(write_pause) => write_pause.extend(core.now, within),
            None if self.lapsed == Some(snapshot) => return fail(core, token, AdminError::NotPaused),
            None => self.write_pause = Some(WritePause::new(snapshot, core.now, within)),
        }
        core.effects.admin.push((token, AdminReply::WritesPaused));
        self.assert_invariants(core);
    }

    /// Handles the deadline of paused writes. The replica's own deadlines are handled separately.
    pub(crate) fn on_deadline(&mut self, core: &mut Core) {
        if let Some(write_pause) = self.write_pause.as_ref().filter(|write_pause| write_pause.until() <= core.now) {
            self.lapsed = Some(write_pause.snapshot);
            self.release_writes(core);
        }
        self.assert_invariants(core);
    }

    /// Ends the pause, and handles the paused writes as if they arrived now.
    fn release_writes(&mut self, core: &mut Core) {
        let released = self.write_pause.take();
        self.count_waiting(core);
        for PausedWrite { client, stamp, seen, operation } in released.into_iter().flat_map(WritePause::into_writes) {
            self.on_io(core, client, stamp, seen, operation);
        }
    }

    pub(crate) fn on_snapshot_blocks(
        &mut self,
        core: &mut Core,
        token: u64,
        snapshot: SnapshotId,
        base: Option<SnapshotId>,
        from_slot: u64,
    ) {
        let group = self.replica.group();
        let of = |id: SnapshotId| self.snapshot_on_disk(core, id);
        let both = of(snapshot).and_then(|found| match base.map(of).transpose()? {
            Some(base) if base.index > found.index => Err(AdminError::NotOlder { base: base.id, snapshot }),
            base => Ok((found.index, found.size_bytes, base.map_or(0, |base| base.index))),
        });
        match both {
            Ok((index, size_bytes, above)) => {
                let purpose = ReadPurpose::Admin { token, size_bytes };
                core.request_changes(group, Some(Kept::Snapshot(index)), above, from_slot, purpose);
            }
            // The leader may know the snapshot.
            Err(_) if self.serving.is_none() => fail(core, token, self.led_elsewhere()),
            Err(error) => fail(core, token, error),
        }
    }

    pub(crate) fn on_read_snapshot(
        &mut self,
        core: &mut Core,
        token: u64,
        snapshot: SnapshotId,
        first_block: u64,
        count: u32,
    ) {
        match self.snapshot_on_disk(core, snapshot) {
            Ok(&Snapshot { index, size_bytes, .. }) => {
                let end = first_block.saturating_add(count.into());
                if !(1..=READ_BLOCKS_MAX).contains(&count) || end > size_bytes / BLOCK_BYTES as u64 {
                    return fail(core, token, AdminError::OutsideSnapshot { size_bytes });
                }
                let purpose = ReadPurpose::Admin { token, size_bytes };
                core.read_kept(self.replica.group(), Kept::Snapshot(index), first_block, count, purpose);
            }
            // The leader may know the snapshot.
            Err(_) if self.serving.is_none() => fail(core, token, self.led_elsewhere()),
            Err(error) => fail(core, token, error),
        }
    }

    pub(crate) fn on_measure(&mut self, core: &mut Core, token: u64, snapshot: Option<SnapshotId>) {
        match snapshot.map(|snapshot| self.snapshot_on_disk(core, snapshot)).transpose() {
            Ok(found) => core.store.measure(self.replica.group(), found.map(|found| found.index), token),
            // The leader may know the snapshot.
            Err(_) if self.serving.is_none() => fail(core, token, self.led_elsewhere()),
            Err(error) => fail(core, token, error),
        }
    }

    fn snapshot_on_disk(&self, core: &Core, id: SnapshotId) -> Result<&Snapshot, AdminError> {
        let taken = self.state().snapshots();
        let found = taken.iter().find(|taken| taken.id == id).ok_or(AdminError::UnknownSnapshot { snapshot: id })?;
        let is_held = core.store.snapshots(self.replica.group()).iter().any(|held| held.index == found.index);
        if is_held { Ok(found) } else { Err(AdminError::SnapshotNotReady { snapshot: id }) }
    }
}
