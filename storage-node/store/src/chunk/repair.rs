//! Repair: replaces blocks that this disk has lost with another replica's.
//!
//! This module does not decide which replica to ask, or when; the owner of the store does. Corrupt slots are reported
//! as [`RepairEvent::Corrupt`], whether a read, a checkpoint that copies a slot, or the scrub found them.
//!
//! # Why another replica's copy is correct
//!
//! A copy shows the contents of a slot after the log up to `copy.index`, read at one moment. Let P be this replica's
//! checkpoint and C the last entry applied here. A block that the overlay does not contain was changed by no entry of
//! (P, C]. So for P <= `copy.index` <= C, its contents here at C are its contents there at `copy.index`. Blocks that
//! the overlay contains are not taken from the copy. The copy has to agree with what the map still knows of a block
//! (whether it is present, its checksum). If the page with this information is lost, the copy decides, which is exact
//! for the same reason. The last-changed index of a lost slot was at most P, so the slot gets P: a later delta may then
//! send one slot too many, never one too few.
//!
//! # How a repair becomes durable
//!
//! Repaired blocks are stored below the overlay's layers and above the map, so reads see them immediately. The next
//! checkpoint merges them below the changes of its layer, and writes them to a *new* slot: nothing that the durable map
//! references is overwritten. A crash at any point leaves either the map before the checkpoint, where the damage is
//! found again, or the one after.
//!
//! # Snapshots
//!
//! Nothing that a snapshot references changes, so a copy of its slot is correct if it matches the checksums here. It is
//! written in place, which repairs the slot for every other map that references it, too. A crash leaves either the
//! corrupt or the correct contents. A page of a snapshot's map is not repaired, because other replicas do not know
//! where its slots are stored here. They have the snapshot themselves.

use std::ops::Range;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::chunk::layout::SLOT_BLOCKS;
use crate::chunk::overlay::{Content, Layer, Piece};
use crate::chunk::page::{LEAF_BLOCKS, LEAF_SLOTS, Root, SlotEntry};
use crate::chunk::read::{Map, Purpose};
use crate::chunk::slot_copy::{RepairEvent, RepairResult, SlotCopy};
use crate::chunk::walk::{Found, Waiter, Walk};
use crate::chunk::{Chunks, Kept, Pending};
use crate::device::BLOCK_BYTES;
use crate::group::{Mutation, ReadError};
use crate::ops::{DeviceError, DeviceOp, WriteBytes};

/// Bytes taken from other replicas that are not in a checkpoint yet, of all groups together. Further repairs wait.
pub const REPAIRED_BYTES_MAX: u64 = 16 << 20;

/// A copy to be taken, while the leaf that it has to agree with is read.
#[derive(Debug)]
pub struct SlotRepair {
    pub group: GroupId,
    slot: u64,
    copy: SlotCopy,
    token: u64,
    /// The caller has applied all entries up to this index here.
    applied: u64,
    /// The root that the walk began with.
    root: Root,
}

/// A copy of a snapshot's slot, while the slot here is read.
#[derive(Debug)]
pub struct Rewrite {
    slot: u64,
    copy: SlotCopy,
    blocks: u32,
    differs: bool,
}

impl Chunks {
    pub fn take_repair_events(&mut self) -> Vec<RepairEvent> {
        std::mem::take(&mut self.repair_events)
    }

    /// Reads a slot for another replica, from the group or from a snapshot; [`RepairEvent::SlotRead`] with the token
    /// follows. `applied`: all entries up to this index have been applied, including those that change no block.
    pub fn read_slot(&mut self, group: GroupId, snapshot: Option<u64>, slot: u64, applied: u64, token: u64) {
        let started = match snapshot {
            None => self.start_slot_read(group, slot, applied, token),
            Some(index) => self.start_snapshot_read(group, index, slot, Purpose::Copy { token, index }),
        };
        match started {
            Ok(()) => self.advance(),
            Err(error) => self.repair_events.push(RepairEvent::SlotRead { token, result: Err(error) }),
        }
    }

    /// Repairs the damaged blocks of a slot with another replica's copy; [`RepairEvent::Repaired`] with the token
    /// follows. `applied`: as for [`Chunks::read_slot`].
    pub fn repair(&mut self, group: GroupId, slot: u64, copy: SlotCopy, applied: u64, token: u64) {
        let serial = self.next_read;
        self.next_read += 1;
        self.pending_repairs.insert(serial, SlotRepair { group, slot, copy, token, applied, root: Root::default() });
        self.start_repair(serial);
        self.advance();
    }

    /// Repairs a slot of a snapshot. The result is `Stale` if the snapshot does not exist.
    pub fn repair_snapshot(&mut self, group: GroupId, snapshot: u64, slot: u64, copy: SlotCopy, token: u64) {
        let serial = self.next_read;
        self.rewrites.insert(serial, Rewrite { slot, copy, blocks: 0, differs: false });
        if self.start_snapshot_read(group, snapshot, slot, Purpose::Rewrite { token }).is_err() {
            self.rewrites.remove(&serial);
            self.repair_events.push(RepairEvent::Repaired { token, result: RepairResult::Stale });
        }
        self.advance();
    }

    fn start_snapshot_read(
        &mut self,
        group: GroupId,
        snapshot: u64,
        slot: u64,
        purpose: Purpose,
    ) -> Result<(), ReadError> {
        let (_, root) = self.kept_root(group, Some(Kept::Snapshot(snapshot)))?;
        let map = Map { group, snapshot: Some(snapshot), root };
        self.start_map_read(map, slot * SLOT_BLOCKS, SLOT_BLOCKS, &[], purpose);
        Ok(())
    }

    /// Handles a block that does not match: if its read belongs to a [`Rewrite`] and the copy has the block, it is
    /// written.
    pub(super) fn rewrite(&mut self, read: u64, block: u64, offset: u64, checksum: u32) {
        let Some(rewrite) = self.rewrites.get_mut(&read) else { return };
        let Some(data) = rewrite.copy.block(block - rewrite.slot * SLOT_BLOCKS) else { return };
        if holdfast_types::block::checksum(&data) != checksum {
            rewrite.differs = true;
            return;
        }
        rewrite.blocks += 1;
        self.reads.get_mut(&read).expect("it has just met the block").await_rewrite(block);
        let id = self.ids.take();
        self.pending.insert(id, Pending::Rewrite { read });
        self.ops.push(DeviceOp::Write { id, offset, data: WriteBytes::aligned(data), durable: false });
    }

    pub(super) fn on_rewritten(&mut self, read: u64, result: Result<Bytes, DeviceError>) {
        match result {
            Ok(_) => self.finish_step(read),
            Err(error) => self.fail(error.to_string()),
        }
    }

    pub(super) fn finish_rewrite(&mut self, read: u64, token: u64, missing: u16) {
        let Rewrite { blocks, differs, .. } = self.rewrites.remove(&read).expect("it lasts as long as its read");
        self.counters.repaired_blocks += u64::from(blocks);
        let result = if differs { RepairResult::Mismatch } else { RepairResult::Repaired { blocks, missing } };
        self.repair_events.push(RepairEvent::Repaired { token, result });
    }

    fn start_repair(&mut self, serial: u64) {
        let repair = self.pending_repairs.get_mut(&serial).expect("a copy is kept until its repair is decided");
        let Some(found) = self.groups.get(&repair.group).filter(|found| !found.deleting) else {
            return self.finish_repair(serial, &Found::Absent);
        };
        repair.root = found.header.root;
        match Walk::new(found, repair.root, 0, repair.slot / LEAF_SLOTS as u64) {
            Some(walk) => self.walk_for_repair(serial, walk),
            None => self.finish_repair(serial, &Found::Absent),
        }
    }

    pub(super) fn walk_for_repair(&mut self, serial: u64, walk: Walk) {
        let repair = &self.pending_repairs[&serial];
        let root = self.groups.get(&repair.group).map(|found| found.header.root);
        if root != Some(repair.root) {
            // A checkpoint was completed in between.
            return self.start_repair(serial);
        }
        if let Some(found) = self.find(walk, |walk| Waiter::SlotRepair { serial, walk }) {
            self.finish_repair(serial, &found);
        }
    }

    fn finish_repair(&mut self, serial: u64, found: &Found) {
        let repair = self.pending_repairs.remove(&serial).expect("a copy is taken once");
        let result = self.take_copy(&repair, found);
        if let RepairResult::Repaired { blocks, .. } = result {
            self.counters.repaired_blocks += u64::from(blocks);
        }
        self.repair_events.push(RepairEvent::Repaired { token: repair.token, result });
    }

    fn take_copy(&mut self, repair: &SlotRepair, at: &Found) -> RepairResult {
        let SlotRepair { group, slot, copy, .. } = repair;
        let Some(found) = self.groups.get(group).filter(|found| !found.deleting) else { return RepairResult::Stale };
        let header = &found.header;
        if found.installing {
            // The corrupt slots have no common index, and may be replaced anyway.
            return RepairResult::Behind;
        }
        if copy.index < header.index {
            return RepairResult::Stale;
        }
        if found.applied.max(repair.applied) < copy.index || found.applied < header.write_back_to {
            return RepairResult::Behind;
        }
        assert!(copy.is_consistent(), "the receiver of a copy checks its length");

        let n = (slot % LEAF_SLOTS as u64) as usize;
        let lost = SlotEntry { lost: u16::MAX, ..SlotEntry::default() };
        let (entry, checksums) = match at {
            Found::Page { page, .. } => {
                let leaf = page.leaf();
                (leaf.slots[n], &leaf.checksums[n * SLOT_BLOCKS as usize..][..SLOT_BLOCKS as usize])
            }
            Found::Absent => (SlotEntry::default(), &[][..]),
            Found::Lost { .. } => (lost, &[][..]),
        };
        let first = slot * SLOT_BLOCKS;
        let blocks = first..first + SLOT_BLOCKS;
        let overlay = found.layers().flat_map(|layer| layer.range(blocks.clone()));
        let hidden = overlay.fold(0, |mask, piece| mask | mask_of(&piece, first));

        let comparable = !(hidden | entry.lost | copy.bad);
        if (entry.present ^ copy.present) & comparable != 0 {
            return RepairResult::Mismatch;
        }
        let requested = (entry.present | entry.lost) & !hidden;
        let index = if entry.lost == 0 { entry.index } else { header.index };
        let taken = requested & !copy.bad;
        let mut layer = Layer::default();
        for run in runs_of(taken & !copy.present) {
            let count = run.end - run.start;
            layer.apply(index, Mutation::Zero { first_block: first + run.start, count, discard: true }, None);
        }
        let held = copy.present & !copy.bad;
        let data =
            (0..SLOT_BLOCKS).filter(|block| held & (1 << block) != 0).zip(copy.data.as_chunks::<BLOCK_BYTES>().0);
        for (block, data) in data.filter(|(block, _)| taken & (1 << block) != 0) {
            let checksum = holdfast_types::block::checksum(data);
            if entry.lost & (1 << block) == 0 && checksum != checksums[block as usize] {
                return RepairResult::Mismatch;
            }
            let data = copy.data.slice_ref(data);
            layer.apply(
                index,
                Mutation::Write { first_block: first + block, data, checksums: [checksum][..].into() },
                None,
            );
        }
        // A checkpoint makes the repair durable, or frees the space for it. It also replaces lost blocks that the overlay
        // has. An idle group would take none.
        let needs_checkpoint = !layer.is_empty() || entry.lost & hidden != 0;
        let kept = layer.is_empty() || self.keep_repaired(*group, layer);
        if needs_checkpoint {
            self.request_checkpoint_for_repairs(*group);
        }
        let result = RepairResult::Repaired { blocks: taken.count_ones(), missing: requested & copy.bad };
        if kept { result } else { RepairResult::Full }
    }

    /// Stores repaired blocks below the overlay; false if there is no space for them.
    fn keep_repaired(&mut self, group: GroupId, layer: Layer) -> bool {
        let needed = layer.blocks_needed();
        if self.available_blocks() < needed + self.kept(1) || self.repaired_bytes + layer.bytes() > REPAIRED_BYTES_MAX {
            return false;
        }
        let found = self.groups.get_mut(&group).expect("it was found by the caller");
        let (blocks, bytes) = (found.repaired.blocks_needed(), found.repaired.bytes());
        found.repaired.overlay(layer);
        self.reserved_blocks += found.repaired.blocks_needed() - blocks;
        self.repaired_bytes += found.repaired.bytes() - bytes;
        true
    }

    pub(super) fn request_checkpoint_for_repairs(&mut self, group: GroupId) {
        let found = &self.groups[&group];
        if !found.requested && !found.is_committing() {
            self.request_checkpoint(group);
        }
    }

    /// Merges repaired blocks into the layer that a checkpoint writes, below the layer's own changes.
    pub(super) fn with_repaired(&mut self, group: GroupId, mut layer: Layer) -> Layer {
        let repaired = std::mem::take(&mut self.groups.get_mut(&group).expect("it was found by the caller").repaired);
        if !repaired.is_empty() {
            self.repaired_bytes -= repaired.bytes();
            self.reserved_blocks -= repaired.blocks_needed() + layer.blocks_needed();
            layer.underlay(repaired);
            self.reserved_blocks += layer.blocks_needed();
        }
        layer
    }

    /// Reports corrupt slots of a group or snapshot.
    pub(super) fn report_corrupt(&mut self, group: GroupId, snapshot: Option<u64>, slots: Vec<u64>) {
        if !slots.is_empty() {
            self.repair_events.push(RepairEvent::Corrupt { group, snapshot, slots });
        }
    }

    /// Reports a whole leaf as lost.
    pub(super) fn report_leaf_lost(&mut self, group: GroupId, leaf: u64) {
        let first = leaf * LEAF_BLOCKS / SLOT_BLOCKS;
        self.report_corrupt(group, None, (first..first + LEAF_SLOTS as u64).collect());
    }
}

/// The blocks of a slot that a piece covers. The piece must lie within the slot.
fn mask_of(piece: &Piece, first: u64) -> u16 {
    let start = piece.first - first;
    (start..start + piece.count).fold(0, |mask, block| mask | 1 << block)
}

/// The runs of consecutive set bits.
pub fn runs_of(mask: u16) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    for block in (0..SLOT_BLOCKS).filter(|block| mask & (1 << block) != 0) {
        match runs.last_mut() {
            Some(run) if run.end == block => run.end += 1,
            _ => runs.push(block..block + 1),
        }
    }
    runs
}

impl Layer {
    /// Applies the pieces of another layer on top of this one.
    fn overlay(&mut self, above: Layer) {
        for piece in above.into_pieces() {
            let first_block = piece.first;
            let mutation = match piece.content {
                Content::Data { data, checksums } => Mutation::Write { first_block, data, checksums },
                Content::Zero => Mutation::Zero { first_block, count: piece.count, discard: true },
            };
            self.apply(piece.index, mutation, None);
        }
    }
}
