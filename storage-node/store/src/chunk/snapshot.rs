//! Snapshots: maps of a group that are kept until they are deleted. Each shows the group as of one log index, which
//! identifies it.
//!
//! A snapshot is the root of the map that a checkpoint at its index made. The group's header references a table of
//! snapshots. The table has a slot of its own and is written to a new slot with every change, so a snapshot is created
//! and deleted with the durable write of a header, like everything else.
//!
//! # Which maps reference a place
//!
//! Maps of one group share pages and slots. There are no reference counts: references follow from when a place was
//! allocated. The group's *era* rises with every snapshot, and each place records the era it is *born* in: beside the
//! reference in a leaf, and in the page itself. A snapshot of era e references everything that the group's map
//! referenced when the snapshot was made, all of it born in e or before. A place that leaves the map never returns to
//! it. So at any time:
//!
//! - A snapshot also references a place of the group's map if and only if a snapshot of an era at or above its birth
//!   exists. The place is then neither overwritten nor freed with the map.
//! - A place is freed with a snapshot if neither the next older nor the next newer snapshot references it (for the
//!   newest: the group's map). Such a place was born after the older one's era, and is not at the same position of the
//!   newer one's map. Walking the two maps side by side finds these places and skips everything shared; see
//!   `difference`.
//!
//! Memory use does not grow with the amount of shared data, and open derives the same from the maps alone: a place born
//! after the older neighbour's era must have no other owner, and any other place must be at the same position in the
//! older neighbour.
//!
//! # Consistent at one index, without pausing writes
//!
//! [`Chunks::take_snapshot`] cuts the overlay: the active layer, with everything up to the index, waits as a *cut*
//! until the checkpoint under way is done, and is then written back by a checkpoint of its own. Entries applied
//! meanwhile go to a new layer. Reads search all layers. A crash before that checkpoint loses nothing: the log contains
//! the entry and all before it, and replaying it cuts at the same index again.
//!
//! A deletion takes effect with the next checkpoint at or above its index; a crash before it replays the deletion.
//!
//! Places below a page that cannot be read are not freed. The next open finds them free, because nothing references
//! them.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::chunk::commit::{Commit, Job};
use crate::chunk::difference::Born;
use crate::chunk::group::Cut;
use crate::chunk::header::{SNAPSHOTS_MAX, TableHome};
use crate::chunk::layout::{BlockNumber, Named, SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::overlay::Layer;
use crate::chunk::page::Root;
use crate::chunk::snapshot_table::{Snapshot, encode_table};
use crate::chunk::{Chunks, Group, check_state};
use crate::group::{GroupState, StoreError};

/// A snapshot as the store's owner sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub index: u64,
    /// See [`Chunks::map_hash`].
    pub hash: Option<u128>,
    /// Size of the slots that it references, shared or not.
    pub allocated_bytes: Option<u64>,
}

impl Group {
    /// A snapshot references the places of the map that were born in the eras up to this one.
    pub fn shared_to(&self) -> Option<u32> {
        self.snapshots.last().map(|snapshot| snapshot.era)
    }

    /// Indices of all snapshots that were taken and whose deletion is not durable, whether they are on the disk yet or
    /// not.
    pub fn live_snapshots(&self) -> impl Iterator<Item = u64> {
        let cuts = self.cuts.iter().map(|cut| cut.index);
        self.snapshots.iter().map(|snapshot| snapshot.index).chain(self.snapshot_under_way).chain(cuts)
    }

    /// The maps that the group's header references, the oldest first.
    pub fn maps(&self) -> impl Iterator<Item = Root> {
        self.snapshots.iter().map(|snapshot| snapshot.root).chain([self.header.root])
    }

    /// Whether the snapshot is deleted as of an index.
    fn is_snapshot_deleted(&self, snapshot: u64, index: u64) -> bool {
        self.deletions.get(&snapshot).is_some_and(|deleted| *deleted <= index)
    }

    /// The layers above the map that reads search, the newest first, without `repaired`.
    pub fn layers(&self) -> impl Iterator<Item = &Layer> {
        let cuts = self.cuts.iter().rev().map(|cut| &cut.layer);
        std::iter::once(&self.active).chain(cuts).chain(self.frozen.as_deref())
    }
}

impl Chunks {
    /// Keeps the group's blocks as of `index`, the last applied entry, until [`Chunks::delete_snapshot`]. A checkpoint
    /// with `state`, the caller's state at `index`, makes it durable, and may have to wait for one under way:
    /// [`CheckpointDone`](crate::group::StoreEvent::CheckpointDone) at the index follows. Other checkpoints are refused
    /// as `Busy` until then.
    ///
    /// # Panics
    /// If entries above `index` were applied.
    pub fn take_snapshot(
        &mut self,
        group: GroupId,
        index: u64,
        wal_sequence: u64,
        state: GroupState,
    ) -> Result<(), StoreError> {
        self.check_running()?;
        check_state(&state)?;
        if state.state.len() > SLOT_BYTES {
            return Err(StoreError::TooLarge { what: "state with a snapshot", limit: SLOT_BYTES });
        }
        let found = self.groups.get_mut(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if found.damaged {
            return Err(StoreError::Damaged);
        }
        if found.installing {
            return Err(StoreError::Installing);
        }
        if found.live_snapshots().filter(|held| !found.is_snapshot_deleted(*held, index)).count() >= SNAPSHOTS_MAX {
            return Err(StoreError::TooManySnapshots);
        }
        assert!(found.live_snapshots().all(|held| held < index), "{group} has a snapshot at {index} already");
        assert!(index >= found.applied, "a snapshot of {group} at {index} is behind {}", found.applied);
        // The index of an interrupted write-back is from before an earlier cut, so it is never above this one.
        assert!(found.header.write_back_to <= index, "{group} at {index} contains newer blocks");
        if !found.requested {
            self.unrequested_bytes -= found.active.bytes();
        }
        found.applied = index;
        let layer = std::mem::take(&mut found.active);
        found.cuts.push_back(Cut { index, wal_sequence, state, layer });
        if !found.is_committing() {
            found.begin_commit();
            self.waiting_cuts.insert(group);
        }
        self.end_reservations(group, index);
        self.advance();
        Ok(())
    }

    /// Deletes the snapshot as of the entry at `index`. The next checkpoint that passes the entry makes this durable,
    /// and is requested here; then the places that only the snapshot references are freed. Does nothing if the snapshot
    /// does not exist.
    pub fn delete_snapshot(&mut self, group: GroupId, snapshot: u64, index: u64) {
        let Some(found) = self.groups.get_mut(&group).filter(|found| !found.deleting && !found.damaged) else { return };
        if found.live_snapshots().any(|held| held == snapshot) {
            found.deletions.entry(snapshot).or_insert(index);
            self.request_checkpoint_for_deletions(group);
        }
    }

    /// The snapshots on the disk, the oldest first.
    pub fn snapshots(&self, group: GroupId) -> Vec<SnapshotInfo> {
        let info = |snapshot: &Snapshot| SnapshotInfo {
            index: snapshot.index,
            hash: snapshot.counts.map(|counts| counts.hash),
            allocated_bytes: snapshot.counts.map(|counts| counts.slots * SLOT_BYTES as u64),
        };
        self.groups.get(&group).map_or(Vec::new(), |found| found.snapshots.iter().map(info).collect())
    }

    /// The position and state that the snapshot was taken with.
    pub fn snapshot_state(&self, group: GroupId, snapshot: u64) -> Option<(Bytes, Bytes)> {
        let held = self.groups.get(&group)?.snapshots.iter().find(|held| held.index == snapshot)?;
        Some((held.position.clone(), held.state.clone()))
    }

    pub(super) fn request_checkpoint_for_deletions(&mut self, group: GroupId) {
        let found = &self.groups[&group];
        if !found.deletions.is_empty() && !found.requested && !found.is_committing() {
            self.request_checkpoint(group);
        }
    }

    /// Makes the group's next cut ready to start, after its checkpoint is done.
    pub(super) fn start_next_cut(&mut self, group: GroupId) {
        let found = self.groups.get_mut(&group).expect("a commit belongs to a group");
        if !found.cuts.is_empty() {
            found.begin_commit();
            self.waiting_cuts.insert(group);
        }
    }

    /// Begins the checkpoints of cuts whose turn has come and for which there is space. If the disk is full, they wait
    /// until other work frees space.
    pub(super) fn start_cuts(&mut self) {
        let waiting = std::mem::take(&mut self.waiting_cuts);
        self.waiting_cuts = waiting.into_iter().filter(|group| !self.start_cut(*group)).collect();
    }

    fn start_cut(&mut self, group: GroupId) -> bool {
        let found = &self.groups[&group];
        let cut = found.cuts.front().expect("its turn has come");
        let GroupState { state, position, .. } = cut.state.clone();
        let blocks_max = self.free_beside(cut.layer.blocks_needed() + found.repaired.blocks_needed());
        let Ok((home, jobs)) = self.place_state(&state, blocks_max) else { return false };
        let snapshot_state = state;
        let found = self.groups.get_mut(&group).expect("it was found above");
        let cut = found.cuts.pop_front().expect("it was first above");
        let mut header = found.header.clone();
        header.index = cut.index;
        header.wal_sequence = cut.wal_sequence;
        header.hard_state = cut.state.hard_state.clone();
        header.position = cut.state.position.clone();
        header.state = home;
        let Cut { index, wal_sequence, state, layer } = cut;
        if let Err(refused) = self.queue_layer(group, header, jobs, layer, Some((position, snapshot_state))) {
            let (layer, error) = *refused;
            assert_eq!(error, StoreError::Full, "the group was checked above");
            let found = self.groups.get_mut(&group).expect("it was found above");
            found.cuts.push_front(Cut { index, wal_sequence, state, layer });
            return false;
        }
        true
    }

    /// Number of slots that a checkpoint at `index` needs for snapshots: for the table, and for the state of a new
    /// snapshot.
    pub(super) fn table_slots(&self, group: GroupId, index: u64, adds: bool) -> u64 {
        let found = &self.groups[&group];
        let kept = found.snapshots.iter().filter(|snapshot| !found.is_snapshot_deleted(snapshot.index, index)).count();
        if adds { 2 } else { u64::from(kept != found.snapshots.len() && kept != 0) }
    }

    /// Allocates those slots, if `blocks_max` blocks suffice.
    pub(super) fn place_table(
        &mut self,
        group: GroupId,
        index: u64,
        adds: bool,
        blocks_max: u64,
    ) -> Result<Vec<BlockNumber>, StoreError> {
        let slots = self.table_slots(group, index, adds);
        if blocks_max < slots * SLOT_BLOCKS {
            return Err(StoreError::Full);
        }
        Ok((0..slots).map(|_| self.allocator.take_slot().expect("the free slots were counted above")).collect())
    }

    /// Plans the table of snapshots for the new header, once the map is planned.
    pub(super) fn plan_table(&mut self, commit: &mut Commit) {
        let found = &self.groups[&commit.header.group];
        let index = commit.header.index;
        let kept = found.snapshots.iter().filter(|snapshot| !found.is_snapshot_deleted(snapshot.index, index));
        let mut snapshots: Vec<Snapshot> = kept.cloned().collect();
        let changed = snapshots.len() != found.snapshots.len() || commit.snapshot.is_some();
        if let Some((position, state)) = commit.snapshot.take() {
            let (era, root, counts) = (commit.header.era, commit.header.root, commit.header.counts);
            let state_block = commit.table.pop().expect("its state has a slot");
            commit.jobs.push_back(Job { block_number: state_block, data: state.clone() });
            snapshots.push(Snapshot { index, era, root, counts, position, state, state_block });
            commit.header.era += 1;
        }
        if !changed {
            return;
        }
        commit.header.table = (!snapshots.is_empty()).then(|| {
            let block_number = commit.table.pop().expect("the table has a slot");
            let data = encode_table(&snapshots);
            let home = TableHome { block_number, snapshots: snapshots.len() as u32, crc: crc32c::crc32c(&data) };
            commit.jobs.push_back(Job { block_number, data });
            home
        });
        commit.snapshots = Some(snapshots);
    }

    /// Applies the new table after the header is durable: frees the places that only deleted snapshots reference. The
    /// commit itself did not free places that the snapshots of that time reference.
    pub(super) fn put_snapshots(&mut self, group: GroupId, snapshots: Vec<Snapshot>) {
        let found = self.groups.get_mut(&group).expect("a commit belongs to a group");
        let (family, root, index) = (found.header.family, found.header.root, found.header.index);
        found.deletions.retain(|_, deleted| *deleted > index);
        let kept: BTreeSet<u64> = snapshots.iter().map(|snapshot| snapshot.index).collect();
        let mut former = std::mem::replace(&mut found.snapshots, snapshots);
        while let Some(at) = former.iter().position(|old| !kept.contains(&old.index)) {
            let removed = former.remove(at);
            let above = at.checked_sub(1).map_or(0, |older| former[older].era);
            let younger = former.get(at).map_or(root, |younger| younger.root);
            self.drop_snapshot(group, family, removed.root, younger, Born { above, up_to: u32::MAX });
            self.free_later(family, vec![Named::Slot(removed.state_block)]);
        }
    }

    /// Frees everything that the maps of a deleted group reference: for each map, what the next newer one does not
    /// reference.
    pub(super) fn drop_maps(&mut self, group: &Group) {
        let (id, family) = (group.header.group, group.header.family);
        self.free_later(family, group.snapshots.iter().map(|held| Named::Slot(held.state_block)).collect());
        let roots: Vec<Root> = group.maps().collect();
        for (at, root) in roots.iter().enumerate() {
            self.drop_map(id, family, *root, roots.get(at + 1).copied(), Born { above: 0, up_to: u32::MAX });
        }
    }
}
