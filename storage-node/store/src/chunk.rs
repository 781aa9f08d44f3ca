//! The chunk area of one disk: the slots that store the blocks of groups, their maps and checkpoints, and the
//! allocator.
//!
//! The log is not part of this module. Chunks store the state of each group at its last checkpoint; the WAL stores the
//! entries after it. This module relies on two things: the WAL keeps the records above a group's checkpoint until
//! [`StoreEvent::CheckpointDone`], and entries are applied here only once they are committed and flushed on this disk.
//!
//! The store's facade drives this module: it passes in calls and completions, and takes out device operations and
//! events. Only formatting and opening a disk block. The same calls in the same order give the same operations.
//!
//! # How a checkpoint works, and why it survives a crash at any point
//!
//! Let P be the checkpoint that the durable header describes, and N the one being made. Everything applied in (P, N] is
//! in the frozen layer of the overlay; entries applied meanwhile go to the active layer.
//!
//! 1. *Intent*: the header of P is written again, durably, to the other copy, with `write_back_to` = W, the index of
//!    the last change in the frozen layer.
//! 2. *Write-back*: each changed block is written to its slot. A slot that P does not reference is newly allocated. In
//!    a slot that P does reference, the block is overwritten in place. Map pages and a long state are always written to
//!    newly allocated places. Where an append has already written all data of a slot to a disk slot of its own, nothing
//!    is written: N's map adopts that disk slot, which is referenced by records in (P, N] and not by P; see `payload`.
//! 3. *Flush*: data and pages may share it, because nothing durable references the pages yet.
//! 4. *Header*: the header of N is written, durably, to the copy that does not contain the intent, and only then to the
//!    other copy. With both writes in flight a power cut could tear both, and no valid copy would be left.
//! 5. Places that only P referenced are freed, the frozen layer is dropped, and the log may release its records. Both
//!    copies of the header are N's by then. If one of them rots, the other one references no place that has a new
//!    owner, and contains every vote that the log no longer has.
//!
//! A crash before 4 is durable leaves P's header, from before 1 or from 1 (a torn write of one copy leaves the other).
//! P's pages and slots all still exist, since nothing is freed before 5. Only blocks that are present in P's map and
//! changed by records in (P, W] may have other contents: the old bytes, the new ones, or a mixture. Those records are
//! in the WAL, flushed before they were applied, and not released before `CheckpointDone`. Replaying them puts every
//! such block into the overlay, which hides the slot. So the state after a replay up to any index >= W is exact.
//! Between P and W it is not. `write_back_to` records this: reads are refused with
//! [`ReadError::Behind`](crate::group::ReadError::Behind) until W is applied again. Every record up to W was committed
//! before the crash, so the caller may take W as a lower bound of the group's commit index and replay up to it without
//! asking other replicas. A checkpoint between P and W after such a restart keeps W in its header. Where the WAL has
//! lost a record of (P, W], a delta from P repairs the replica, because the sender's map lists each of the slots in
//! doubt as changed above P.
//!
//! A crash after 4 leaves N. Its blocks and pages were flushed in 3, adopted slots before their entries were applied.
//! Places that only P referenced are free after the next open, because open treats as allocated only what the headers
//! in force reference, and the records of the WAL above them. Where the other copy is still P's header, open has it
//! replaced before it allocates any of these places; see `table`.
//!
//! A block that is absent in P's map (zero, discarded) can be written in place without harm, because no read through
//! P's map reaches it.
//!
//! In-place writes cost one more 4 KiB write per checkpoint (the intent). The alternative, a new slot for every changed
//! slot, costs up to fifteen times the bytes for random 4 KiB writes.
//!
//! # Readers
//!
//! A read collects the overlay's pieces and the durable root when it is called, so it sees one point in time. Two rules
//! keep the blocks that it then fetches from changing:
//!
//! - Blocks are overwritten only after every read of the group that began before the layer was frozen has finished.
//!   Later reads find those blocks in the layer.
//! - Places that a checkpoint frees are reused only after every read of the family that began before the checkpoint's
//!   header was durable has finished.
//!
//! Neither rule waits for reads of unrelated groups. Places that a frozen map references are never overwritten, and
//! after a thaw the first rule covers reads of the frozen map too.
//!
//! # Corruption
//!
//! Every page, state and block is checked against a checksum that is stored elsewhere. A page that fails is lost:
//! blocks below it read as [`ReadError::Corrupt`](crate::group::ReadError::Corrupt) until they are overwritten. This
//! also holds across later checkpoints, which write *lost* marks into the new pages. The page's place is not used again
//! while the disk is open. The next open does not find the slots that the page referenced; they may be reused then,
//! which is harmless because nothing references them any more.

mod allocator;
mod cache;
mod clone;
mod commit;
mod difference;
mod frozen;
mod group;
mod header;
mod homes;
mod install;
mod layout;
mod open;
mod overlay;
mod owners;
mod page;
mod payload;
mod promises;
mod read;
mod repair;
mod scrub;
mod shortage;
mod slot_copy;
mod snapshot;
mod snapshot_table;
mod space;
mod table;
mod walk;

pub use install::SLOT_NUMBERS_MAX;

pub use frozen::{CHANGES_MAX, Changes, ChangesAnswer, FREEZES_MAX, Kept, SlotChange};
pub use group::{Frozen, FrozenId};
pub use header::SNAPSHOTS_MAX;
pub use owners::Conflict;
pub use repair::REPAIRED_BYTES_MAX;
pub use slot_copy::{RepairEvent, RepairResult, SlotCopy};
pub use snapshot::SnapshotInfo;
pub use space::Need;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_types::memory::QueueMap;

use crate::chunk::allocator::Allocator;
use crate::chunk::cache::PageCache;
use crate::chunk::commit::{Commit, CommitIo, Kind};
use crate::chunk::difference::Difference;
pub use crate::chunk::difference::{Measured, Space};
use crate::chunk::frozen::Query;
use crate::chunk::group::Group;
use crate::chunk::header::{Family, Header};
pub(crate) use crate::chunk::layout::BlockNumber;
pub use crate::chunk::layout::{GROUPS_MAX, SLOT_BYTES};
use crate::chunk::layout::{Layout, Named};
use crate::chunk::page::BLOCKS_MAX;
pub use crate::chunk::page::INDEX_MAX;
use crate::chunk::promises::Promises;
use crate::chunk::read::ReadState;
use crate::chunk::repair::{Rewrite, SlotRepair};
use crate::chunk::scrub::{Scrub, ScrubIo};
use crate::chunk::shortage::Shortage;
use crate::chunk::space::slots_for_state;
use crate::chunk::table::{Repairs, Table};
use crate::chunk::walk::PageRead;
use crate::device::BLOCK_BYTES;
use crate::group::{
    Damage, GroupState, HARD_STATE_BYTES_MAX, Headroom, Mutation, POSITION_BYTES_MAX, STATE_BYTES_MAX, StoreError,
    StoreEvent,
};
use crate::ops::{DeviceError, DeviceOp, OpId, OpIds};

/// Most blocks of one read: the longest request.
pub const READ_BLOCKS_MAX: u32 = 257;
/// Most blocks of one [`Mutation::Zero`]: 64 MiB, the longest discard.
pub const ZERO_BLOCKS_MAX: u64 = 1 << 14;

/// Limits of memory use. They affect neither what is read nor what is stored on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// A checkpoint is requested for a group whose overlay is larger. The hard limit is the WAL: it cannot release the
    /// records whose changes are in the overlay, and it refuses appends when it is full.
    pub group_overlay_bytes: u64,
    /// The same limit for all groups together: the group with the largest overlay is asked for a checkpoint.
    pub overlay_bytes: u64,
    /// Number of decoded map leaves in the cache, of about 1.5 KiB each. An inner page counts as five.
    pub cached_pages: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { group_overlay_bytes: 32 << 20, overlay_bytes: 96 << 20, cached_pages: 32 << 10 }
    }
}

/// A group in the state of its last checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointedGroup {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub index: u64,
    /// WAL batches up to this one contain no newer hard state of this group.
    pub wal_sequence: u64,
    /// Records up to this index were committed; no block of the group is readable before they are applied again. At or
    /// below `index`: nothing has to be applied again.
    pub write_back_to: u64,
    /// See [`crate::group::RecoveredGroup`].
    pub installing: u64,
    pub state: GroupState,
    /// Equal on every replica whose checkpoint has this index. `None`: parts of the map are lost, or may be newer than
    /// `index`.
    pub map_hash: Option<u128>,
    pub damage: Option<Damage>,
}

/// Damage found since open, counted each time it was met, and what was repaired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub corrupt_blocks: u64,
    pub corrupt_pages: u64,
    pub read_errors: u64,
    /// Corrupt blocks that were replaced with another replica's.
    pub repaired_blocks: u64,
    /// Headers and states of groups that did not match what was last written there. They are written again.
    pub corrupt_headers: u64,
    /// Segments of the log that did not match while the log was in use.
    pub corrupt_log_segments: u64,
    /// Those of `corrupt_log_segments` whose needed contents have since been stored elsewhere in the log.
    pub replaced_log_segments: u64,
}

/// See the module. Where only one submodule changes a field, its comment names it; `fail` ends whatever is in flight.
#[derive(Debug)]
pub struct Chunks {
    /// Where everything is in the region. It never changes.
    layout: Layout,
    /// It never changes while the disk is open.
    limits: Limits,
    /// No two operations of this module have the same identifier.
    ids: OpIds,
    /// All groups of the disk, also those whose creation or deletion is not durable yet. They are boxed, because a
    /// third of the places in a map are empty.
    groups: BTreeMap<GroupId, Box<Group>>,
    /// Unused entries of the group table, with the last generation written to each. A creation takes one, and a durable
    /// deletion returns it.
    entries: BTreeMap<u32, u64>,
    /// Entries of the group table of which `open` could read no copy. They are not used again.
    damaged_entries: Vec<u32>,
    /// Repairs that [`Chunks::finish_open`] still has to write; empty afterwards. See `table`.
    repairs: Repairs,
    /// Which places are allocated. A place is free only if no durable header, frozen map, record of the WAL or read in
    /// flight references it.
    allocator: Allocator,
    /// Blocks reserved for appended entries that are not applied yet, and for layers that are not written back yet: the
    /// sum of [`Group::reservations`] and of what the layers of all groups need. `space` explains it.
    reserved_blocks: u64,
    /// Blocks reserved for entries above their group's checkpoint, applied or not: the sum of [`Group::reservations`]
    /// and [`Group::applied_reservations`]. After a restart this many would be reserved again.
    reserved_blocks_at_restart: u64,
    /// Number of slots that contain payloads of records above their group's checkpoint: those in [`Group::payloads`].
    payload_slots: u64,
    /// See [`Chunks::set_full`].
    full: bool,
    /// See [`Chunks::set_headroom`].
    headroom_users: BTreeMap<GroupId, Headroom>,
    /// How many they are, if those that share count as one.
    headroom_parts: u64,
    /// See [`Chunks::set_leaderless`].
    leaderless: BTreeSet<GroupId>,
    /// Only `promises` changes it.
    promises: Promises,
    /// Number of slots of the longest state stored since open. The next state is about as long, and both exist until
    /// its checkpoint is done.
    longest_state: u64,
    /// Checkpoints that wait for space; only `shortage` changes it.
    shortage: Shortage,
    /// Bytes in the active layers of groups that were not asked for a checkpoint since their last one.
    unrequested_bytes: u64,
    /// Decoded map pages. A checkpoint adds its pages before they are written, and a page leaves with its place.
    cache: PageCache,
    /// Pages that could not be read or did not match. Pages stay in this set until their place is freed.
    bad_pages: BTreeSet<BlockNumber>,
    /// Pages being read, with what continues afterwards. No place is read twice at a time; only `walk` changes it.
    page_reads: BTreeMap<BlockNumber, PageRead>,
    /// Reads in flight, by serial number.
    reads: QueueMap<u64, ReadState>,
    /// The next serial number. Reads, queries, repairs, walks and steps of the scrub share one rising sequence, so that
    /// a place can wait for all that began before it was dropped.
    next_read: u64,
    /// The commit under way: one at a time per disk. A header written while another group's data is written back would
    /// only be slower.
    commit: Option<Commit>,
    /// See [`Chunks::set_log_busy`].
    log_is_busy: bool,
    /// Commits that wait for their turn, in the order in which they were queued. One that would disturb a read in flight
    /// lets later ones pass.
    commits: VecDeque<Commit>,
    /// Places that groups of a family no longer reference. Each batch is freed once every reader of the family with a
    /// lower serial number has finished.
    frees: BTreeMap<Family, VecDeque<(u64, Vec<Named>)>>,
    /// Walks of deleted maps, whose places are returned to the allocator, and of maps that are measured. The first one
    /// is under way.
    drops: VecDeque<Difference>,
    /// Answers for the next [`Chunks::take_measured`].
    measured: Vec<Measured>,
    /// Groups whose next cut waits for its turn, or for space. Only `snapshot` adds to it.
    waiting_cuts: BTreeSet<GroupId>,
    /// Slots that contained payloads of records and are no longer needed; see [`Chunks::take_orphans`].
    orphans: Vec<BlockNumber>,
    /// The number of the next frozen map; never reused.
    next_frozen: u64,
    /// Queries for changes, by serial number; only `frozen` changes it.
    queries: BTreeMap<u64, Query>,
    /// Answers for the next [`Chunks::take_changes`].
    changes: Vec<ChangesAnswer>,
    /// Copies of other replicas that wait for the leaf they have to agree with, by serial number; only `repair` changes
    /// it.
    pending_repairs: BTreeMap<u64, SlotRepair>,
    /// Bytes in [`Group::repaired`] of all groups, limited by [`REPAIRED_BYTES_MAX`].
    repaired_bytes: u64,
    /// Repairs of slots of snapshots, by the serial number of the read that checks the slot; only `repair` changes it.
    rewrites: BTreeMap<u64, Rewrite>,
    /// Events for the next [`Chunks::take_repair_events`].
    repair_events: Vec<RepairEvent>,
    /// The position of the pass under way; only `scrub` changes it.
    scrub: Scrub,
    /// The operations that were requested and have not completed, those in `ops` included.
    pending: QueueMap<OpId, Pending>,
    /// Operations for the next [`Chunks::drain_ops`].
    ops: Vec<DeviceOp>,
    /// Events for the next [`Chunks::drain_events`].
    events: Vec<StoreEvent>,
    /// Damage found and repaired since open. The numbers never fall.
    counters: Counters,
    /// Set by the first failure, and never cleared. Nothing is requested from the disk afterwards.
    failed: bool,
}

/// The part of this module that a completion belongs to.
#[derive(Debug)]
enum Pending {
    Page(BlockNumber),
    Blocks { read: u64, first_block: u64, offset: u64, cached: bool },
    Scrub(ScrubIo),
    Commit(CommitIo),
    Rewrite { read: u64 },
}

impl Chunks {
    /// The state before any group is loaded.
    fn new(layout: Layout, ids: OpIds, limits: Limits, table: &Table) -> Chunks {
        Chunks {
            layout,
            limits,
            ids,
            groups: BTreeMap::new(),
            entries: table.unused.clone(),
            damaged_entries: table.damaged.clone(),
            repairs: table.repairs.clone(),
            allocator: Allocator::new(layout),
            reserved_blocks: 0,
            reserved_blocks_at_restart: 0,
            payload_slots: 0,
            full: false,
            headroom_users: BTreeMap::new(),
            headroom_parts: 0,
            leaderless: BTreeSet::new(),
            promises: Promises::default(),
            longest_state: 0,
            shortage: Shortage::default(),
            unrequested_bytes: 0,
            cache: PageCache::new(limits.cached_pages),
            bad_pages: BTreeSet::new(),
            page_reads: BTreeMap::new(),
            reads: QueueMap::new(),
            next_read: 0,
            commit: None,
            log_is_busy: false,
            commits: VecDeque::new(),
            frees: BTreeMap::new(),
            drops: VecDeque::new(),
            measured: Vec::new(),
            waiting_cuts: BTreeSet::new(),
            orphans: Vec::new(),
            next_frozen: 0,
            queries: BTreeMap::new(),
            changes: Vec::new(),
            pending_repairs: BTreeMap::new(),
            repaired_bytes: 0,
            rewrites: BTreeMap::new(),
            repair_events: Vec::new(),
            scrub: Scrub::default(),
            pending: QueueMap::new(),
            ops: Vec::new(),
            events: Vec::new(),
            counters: Counters::default(),
            failed: false,
        }
    }

    /// Index of the last checkpoint, and the hash of its map, which is equal on every replica with a checkpoint at that
    /// index. `None`: the group does not exist, or parts of its map are lost or newer than the index.
    pub fn map_hash(&self, group: GroupId) -> Option<(u64, u128)> {
        let found = self.groups.get(&group).filter(|found| !found.installing)?;
        let header = Some(&found.header).filter(|header| header.is_of_one_index())?;
        header.counts.map(|counts| (header.index, counts.hash))
    }

    pub(crate) fn checkpoint_index(&self, group: GroupId) -> Option<u64> {
        self.groups.get(&group).map(|found| found.header.index)
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Entries of the group table of which no copy can be read: each was a group of this disk, but it is not known
    /// which.
    pub fn damaged_entries(&self) -> &[u32] {
        &self.damaged_entries
    }

    /// Creates an empty group at index 0; [`StoreEvent::GroupCreated`] follows when it is durable.
    pub fn create_group(&mut self, group: GroupId, replica: ReplicaId, initial: GroupState) -> Result<(), StoreError> {
        self.create(group, replica, initial, None)
    }

    /// Deletes the group; [`StoreEvent::GroupDeleted`] follows when that is durable. Its space is freed later.
    pub fn delete_group(&mut self, group: GroupId, replica: ReplicaId) -> Result<(), StoreError> {
        self.check_running()?;
        let found = self.groups.get_mut(&group).filter(|found| found.header.replica == replica && !found.deleting);
        let found = found.ok_or(StoreError::UnknownGroup)?;
        // A checkpoint that waits for space may be waiting for what this deletion frees.
        if found.is_committing() && !self.waiting_cuts.remove(&group) && !self.drop_waiting(group) {
            return Err(self.refuse_as_busy(group));
        }
        let found = self.groups.get_mut(&group).expect("it was found above");
        self.reserved_blocks -= found.cuts.drain(..).map(|cut| cut.layer.blocks_needed()).sum::<u64>();
        found.begin_commit();
        found.deleting = true;
        let header = found.header.clone().into_deleted();
        self.set_headroom(group, Headroom::Unneeded);
        self.leaderless.remove(&group);
        self.commits.push_back(Commit::new(Kind::Delete, header, VecDeque::new(), self.next_read));
        self.advance();
        Ok(())
    }

    /// Applies the changes of the entry at `index`, which is committed and flushed on this disk. Reads see them
    /// immediately.
    ///
    /// # Panics
    /// If the index does not rise, a range lies beyond every map, a zero is longer than [`ZERO_BLOCKS_MAX`], the number
    /// of checksums is not that of the blocks, or a delta is being installed.
    pub fn apply(&mut self, group: GroupId, index: u64, mutations: impl IntoIterator<Item = Mutation>) {
        let Some(found) = self.groups.get_mut(&group).filter(|found| !found.deleting) else { return };
        assert!(index > found.applied, "index {index} of {group} is applied after {}", found.applied);
        assert!(index < INDEX_MAX, "index {index} does not fit a map");
        assert!(!found.installing, "{group} is being installed: its blocks have no common index");
        found.applied = index;
        let (blocks_before, bytes_before) = (found.active.blocks_needed(), found.active.bytes());
        for mutation in mutations {
            let (first, count) = match &mutation {
                Mutation::Write { first_block, data, .. } => (*first_block, (data.len() / BLOCK_BYTES) as u64),
                Mutation::Zero { first_block, count, .. } => (*first_block, *count),
            };
            assert!(count <= ZERO_BLOCKS_MAX, "one mutation changes {count} blocks");
            assert!(first.checked_add(count).is_some_and(|end| end <= BLOCKS_MAX), "block {first} is beyond every map");
            found.active.apply(index, mutation, found.payloads.get(&index));
        }
        self.count_change(group, blocks_before, bytes_before);
        self.end_reservations(group, index);
        self.request_checkpoints();
    }

    /// Updates the totals after the active layer has grown from these sizes.
    fn count_change(&mut self, group: GroupId, blocks_before: u64, bytes_before: u64) {
        let found = self.groups.get_mut(&group).expect("its layer was changed");
        self.reserved_blocks = self.reserved_blocks + found.active.blocks_needed() - blocks_before;
        if !found.requested {
            self.unrequested_bytes += found.active.bytes() - bytes_before;
            if found.active.bytes() > self.limits.group_overlay_bytes {
                self.request_checkpoint(group);
            }
        }
    }

    /// Writes back everything applied, which is everything up to `index`, and makes it durable together with `state`,
    /// the caller's state at `index`; [`StoreEvent::CheckpointDone`] follows. `wal_sequence`: WAL batches up to this
    /// one contain no newer hard state of this group.
    ///
    /// # Panics
    /// If entries above `index` were applied, or `index` is below the last checkpoint.
    pub fn checkpoint(
        &mut self,
        group: GroupId,
        index: u64,
        wal_sequence: u64,
        state: GroupState,
    ) -> Result<(), StoreError> {
        self.check_running()?;
        check_state(&state)?;
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if found.damaged {
            return Err(StoreError::Damaged);
        }
        if found.installing {
            return Err(StoreError::Installing);
        }
        if found.is_committing() {
            return Err(self.refuse_as_busy(group));
        }
        assert!(index >= found.applied, "a checkpoint of {group} at {index} is behind {}", found.applied);
        let GroupState { hard_state, position, state } = state;
        let header = Header { index, wal_sequence, hard_state, position, ..found.header.clone() };
        let blocks_max = self.free_beside(found.layer_needs());
        let queued = self
            .place_state(&state, blocks_max)
            .and_then(|(home, jobs)| self.queue_checkpoint(group, Header { state: home, ..header }, jobs, None));
        self.shortage.on_attempt(group);
        if queued == Err(StoreError::Full) {
            self.note_refused(group, slots_for_state(&state) + self.table_slots(group, index, false));
        }
        queued
    }

    /// Tombstones of changes below `index` need not be kept, because every configured replica has a checkpoint at or
    /// above it. They are removed when their leaf is next rewritten and no older snapshot exists.
    pub fn forget_tombstones(&mut self, group: GroupId, index: u64) {
        if let Some(found) = self.groups.get_mut(&group) {
            found.header.forget_below = found.header.forget_below.max(index);
        }
    }

    pub fn on_completion(&mut self, id: OpId, result: Result<Bytes, DeviceError>) {
        let pending = self.pending.remove(&id).expect("each operation in flight completes once");
        if self.failed {
            return;
        }
        match pending {
            Pending::Page(block_number) => self.on_page(block_number, result),
            Pending::Blocks { read, first_block, offset, cached } => {
                self.on_blocks(read, first_block, offset, cached, result)
            }
            Pending::Scrub(io) => self.on_scrub_io(io, result),
            Pending::Commit(io) => self.on_commit_io(io, result),
            Pending::Rewrite { read } => self.on_rewritten(read, result),
        }
        self.advance();
    }

    pub fn drain_ops(&mut self) -> impl Iterator<Item = DeviceOp> {
        self.ops.drain(..)
    }

    pub fn drain_events(&mut self) -> impl Iterator<Item = StoreEvent> {
        self.events.drain(..)
    }

    #[cfg(test)]
    pub fn take_ops(&mut self) -> Vec<DeviceOp> {
        self.drain_ops().collect()
    }

    #[cfg(test)]
    pub fn take_events(&mut self) -> Vec<StoreEvent> {
        self.drain_events().collect()
    }

    fn check_running(&self) -> Result<(), StoreError> {
        if self.failed { Err(StoreError::Failed) } else { Ok(()) }
    }

    /// Does all work that needs no further completion.
    fn advance(&mut self) {
        if !self.failed {
            self.advance_commit();
            self.advance_drops();
            self.process_frees();
            // The places just freed may be what cuts and refused checkpoints wait for, and no other event may follow.
            self.start_cuts();
            self.continue_waiting();
            // A commit that finds no space makes way for the next one. Commits that wait for reads are not started.
            let mut waiting = usize::MAX;
            while self.commit.is_none() && self.commits.len() < waiting {
                waiting = self.commits.len();
                self.advance_commit();
            }
        }
    }

    /// Stops using the disk. Nothing is retried, because after a failed write or flush the contents of the disk are
    /// unknown.
    pub(crate) fn fail(&mut self, reason: String) {
        if std::mem::replace(&mut self.failed, true) {
            return;
        }
        self.ops.clear();
        for (_, read) in std::mem::take(&mut self.reads) {
            self.events.extend(read.into_failed());
        }
        for (_, query) in std::mem::take(&mut self.queries) {
            self.changes.push(query.into_failed());
        }
        self.measured.extend(std::mem::take(&mut self.drops).into_iter().filter_map(Difference::into_failed));
        self.events.push(StoreEvent::Failed { reason });
    }
}

fn check_state(state: &GroupState) -> Result<(), StoreError> {
    let checks = [
        (state.hard_state.len(), "hard state", HARD_STATE_BYTES_MAX),
        (state.position.len(), "position", POSITION_BYTES_MAX),
        (state.state.len(), "state", STATE_BYTES_MAX),
    ];
    match checks.into_iter().find(|(bytes, _, limit)| bytes > limit) {
        Some((_, what, limit)) => Err(StoreError::TooLarge { what, limit }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
