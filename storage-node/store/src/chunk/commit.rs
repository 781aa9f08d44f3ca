//! Commits: creations, checkpoints and deletions, which all end with the durable write of a group's header.
//!
//! The module `chunk` describes the order of the steps and why it is safe. Planning goes leaf by leaf and pauses while
//! many writes wait, so that a large layer neither stalls the shard nor fills memory: jobs refer to the overlay's
//! buffers, which are copied into aligned ones only when the jobs are submitted.
//!
//! A flush of the log waits for what the disk has been given before. So while the log is written, a checkpoint that nobody
//! waits for keeps only somewhat ahead of the new changes of its group, instead of writing everything in one burst.

mod plan;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use holdfast_types::id::GroupId;
use holdfast_types::memory::Arena;

use super::group::Committing;
use crate::bugs;
use crate::chunk::commit::plan::{Plan, level_for};
use crate::chunk::difference::Born;
use crate::chunk::header::{Counts, Header, state_slots, table_slot};
use crate::chunk::layout::{BlockNumber, Named, SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::snapshot_table::Snapshot;
use crate::chunk::{Chunks, Pending};
use crate::device::BLOCK_BYTES;
use crate::group::{StoreError, StoreEvent};
use crate::ops::{AlignedBuffer, DeviceError, DeviceOp, WriteBytes};

/// Operations of a checkpoint in flight. Few, because the WAL and reads share the disk.
const OPERATIONS_MAX: usize = 8;
/// The same while it writes single blocks, which take the disk less time than each system call and wake-up.
const SHORT_OPERATIONS_MAX: usize = 32;
/// Beside the log, a checkpoint writes this many bytes for each one that its group has changed since, and [`PACED_FROM_BYTES`]
/// more. So it ends when the next layer is half as large, before the log can fill up.
const PACE_FACTOR: u64 = 2;
const PACED_FROM_BYTES: u64 = 256 << 10;
/// Adjacent jobs are written together up to this many bytes.
const WRITE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Create,
    Checkpoint,
    /// Some of the zeroes of a checkpoint, if there is not enough space to write all of them together; see `shortage`.
    Part,
    Delete,
}

/// A commit that is under way or queued.
#[derive(Debug)]
pub struct Commit {
    kind: Kind,
    /// The header to write. Planning fills in the root and the counts.
    pub header: Header,
    /// Reads of the group with a lower serial number may still need blocks that this commit overwrites. Reads of other
    /// groups never do, because a slot that another group of the family references is not overwritten.
    barrier: u64,
    stage: Stage,
    pub plan: Plan,
    pub jobs: VecDeque<Job>,
    pub copies: VecDeque<CopyJob>,
    /// For the aligned copies of the jobs in flight.
    buffers: Arena,
    /// Operations in flight, except headers and flushes.
    operations: usize,
    wrote: bool,
    /// The data of the jobs that were submitted.
    submitted_bytes: u64,
    /// Copies of the header still to be written, one after the other: a power cut that tears both would leave no valid
    /// copy.
    headers: u8,
    /// Places that only the previous checkpoint references.
    pub freed: Vec<Named>,
    /// The size of those, and of the places that only other groups may reference from now on.
    released_blocks: u64,
    /// Places that only the new checkpoint references.
    pub taken: Vec<Named>,
    /// Homes of payloads that the new map references.
    pub adopted: BTreeSet<BlockNumber>,
    /// Snapshots reference places born in the eras up to this one, too. `None`: the group has no snapshots.
    shared_to: Option<u32>,
    /// Other groups may reference places born in the eras up to this one, too.
    cloned_to: u32,
    /// The new map no longer references a place that other groups may reference.
    drops_cloned: bool,
    /// If the checkpoint is kept as a snapshot: the snapshot's position and state.
    pub snapshot: Option<(Bytes, Bytes)>,
    /// Slots allocated for the table of snapshots and for the state of a new snapshot, and not used yet.
    pub table: Vec<BlockNumber>,
    /// The contents of the new table, if it changes.
    pub snapshots: Option<Vec<Snapshot>>,
    table_planned: bool,
    /// The commit as it was queued, to restart it if it finds no space.
    origin: Option<Box<Origin>>,
    /// The commit has found no space, and plans and writes nothing more.
    starved: bool,
    /// The leaves of a commit of [`Kind::Part`].
    part: BTreeSet<u64>,
}

/// The input of a checkpoint.
#[derive(Clone, Debug)]
struct Origin {
    header: Header,
    jobs: VecDeque<Job>,
    snapshot: Option<(Bytes, Bytes)>,
    table: Vec<BlockNumber>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    /// The intent is being written; nothing may be overwritten before it is durable.
    Intent,
    Writing,
    Flushing,
    Header,
}

/// Data to write to a place.
#[derive(Clone, Debug)]
pub struct Job {
    pub block_number: BlockNumber,
    pub data: Bytes,
}

/// A slot that must not be overwritten, to be copied to a newly allocated one.
#[derive(Debug)]
pub struct CopyJob {
    /// The slot's number in the group.
    pub slot: u64,
    pub from: BlockNumber,
    pub to: BlockNumber,
    /// Bit i: block i is copied.
    pub kept: u16,
    /// Checksums of the new slot, by block.
    pub checksums: Vec<u32>,
    /// New data by block within the slot.
    pub changed: Vec<(u64, Bytes)>,
}

/// The operation of a commit that a completion belongs to.
#[derive(Debug)]
pub enum CommitIo {
    Intent,
    Write,
    Copy(CopyJob),
    /// One block, given by its number in the slot, after the read of the whole slot failed.
    CopyBlock(CopyJob, u64),
    Flush,
    Header,
}

impl Commit {
    pub fn new(kind: Kind, header: Header, jobs: VecDeque<Job>, barrier: u64) -> Commit {
        Commit {
            kind,
            header,
            barrier,
            stage: Stage::Queued,
            plan: Plan::default(),
            jobs,
            copies: VecDeque::new(),
            buffers: Arena::with_chunks_of(WRITE_BYTES_MAX),
            operations: 0,
            wrote: false,
            submitted_bytes: 0,
            headers: if kind == Kind::Checkpoint && bugs::ONE_HEADER_WRITTEN.is_planted() { 1 } else { 2 },
            freed: Vec::new(),
            released_blocks: 0,
            taken: Vec::new(),
            adopted: BTreeSet::new(),
            shared_to: None,
            cloned_to: 0,
            drops_cloned: false,
            snapshot: None,
            table: Vec::new(),
            snapshots: None,
            table_planned: !matches!(kind, Kind::Checkpoint | Kind::Part),
            origin: None,
            starved: false,
            part: BTreeSet::new(),
        }
    }

    /// `header`: the header of the last checkpoint.
    pub fn part(header: Header, leaves: BTreeSet<u64>, barrier: u64) -> Commit {
        Commit { part: leaves, ..Commit::new(Kind::Part, header, VecDeque::new(), barrier) }
    }

    pub fn is_part(&self) -> bool {
        self.kind == Kind::Part
    }

    /// Whether its data could be written to other places if it restarted.
    pub fn can_restart(&self) -> bool {
        matches!(self.kind, Kind::Checkpoint | Kind::Part) && !bugs::NO_ROOM_BELOW_FAILS.is_planted()
    }

    /// Marks that there is not enough space for what it writes.
    pub fn starve(&mut self) {
        self.starved = true;
    }

    pub fn is_starved(&self) -> bool {
        self.starved
    }

    /// Whether nothing of it is in flight.
    pub fn is_at_rest(&self) -> bool {
        self.operations == 0 && self.stage == Stage::Writing && !self.plan.is_walking()
    }

    /// Returns the same commit as it was queued, and the places that this one has allocated.
    pub fn restart(self) -> (Commit, Vec<Named>) {
        let Origin { header, jobs, snapshot, table } = *self.origin.expect("a commit that restarts has begun");
        let again = Commit { snapshot, table, ..Commit::new(self.kind, header, jobs, self.barrier) };
        // Homes of payloads belong to the group before and after the restart.
        let is_home = |named: &Named| matches!(named, Named::Slot(block_number) if self.adopted.contains(block_number));
        (again, self.taken.into_iter().filter(|named| !is_home(named)).collect())
    }

    pub fn group(&self) -> GroupId {
        self.header.group
    }

    /// Delays further overwrites until reads with a lower serial number have finished.
    pub fn wait_for_reads_below(&mut self, serial: u64) {
        self.barrier = self.barrier.max(serial);
    }

    pub fn count(&mut self, change: impl FnOnce(&mut Counts)) {
        if let Some(counts) = &mut self.header.counts {
            change(counts);
        }
    }

    /// Whether a snapshot references the places of the group's map that were born in this era.
    pub fn is_shared(&self, born: u32) -> bool {
        self.shared_to.is_some_and(|era| born <= era)
    }

    /// Whether another group may reference places born in this era. `None`: the era cannot be read.
    pub fn is_cloned(&self, born: Option<u32>) -> bool {
        let may_be_cloned = self.cloned_to > 0 && born.is_none_or(|born| born <= self.cloned_to);
        may_be_cloned && !bugs::CLONE_SEES_LATER_WRITES.is_planted()
    }

    /// Releases a place that the new map no longer references. `born`: `None` if the era cannot be read.
    pub fn free(&mut self, named: Named, born: Option<u32>) {
        let shared = born.map_or(self.shared_to.is_some(), |born| self.is_shared(born));
        if shared && !bugs::FREE_SNAPSHOT_SLOT.is_planted() {
            return;
        }
        self.released_blocks += named.blocks();
        if self.is_cloned(born) {
            self.drops_cloned = true;
        } else {
            self.freed.push(named);
        }
    }

    fn operations_max(&self) -> usize {
        let mut next = self.jobs.iter();
        let is_short = next.next().is_some_and(|job| {
            job.data.len() <= BLOCK_BYTES
                && next.next().is_none_or(|after| after.block_number.0 != job.block_number.0 + 1)
        });
        if is_short && self.copies.is_empty() { SHORT_OPERATIONS_MAX } else { OPERATIONS_MAX }
    }

    /// Joins the next job and those that follow it on the disk.
    fn take_write(&mut self) -> Option<(BlockNumber, WriteBytes)> {
        let first = self.jobs.front()?.block_number;
        let (mut count, mut length) = (0, 0);
        for Job { block_number, data } in &self.jobs {
            let follows = block_number.0 == first.0 + (length / BLOCK_BYTES) as u64;
            if count > 0 && (!follows || length + data.len() > WRITE_BYTES_MAX) {
                break;
            }
            (count, length) = (count + 1, length + data.len().next_multiple_of(BLOCK_BYTES));
        }
        self.submitted_bytes += length as u64;
        let mut buffer = self.buffers.take_aligned(length, BLOCK_BYTES);
        for Job { data, .. } in self.jobs.drain(..count) {
            buffer.extend_from_slice(&data);
            buffer.resize(buffer.len().next_multiple_of(BLOCK_BYTES), 0);
        }
        Some((first, WriteBytes::aligned(buffer.freeze())))
    }

    fn is_written(&self) -> bool {
        self.table_planned && self.jobs.is_empty() && self.copies.is_empty() && self.operations == 0
    }
}

impl Chunks {
    /// Whether a batch of the log is being written. The caller reports its end, and takes the operations after each call.
    pub(crate) fn set_log_busy(&mut self, is_busy: bool) {
        self.log_is_busy = is_busy;
        let may_go_on =
            |commit: &mut Commit| commit.stage == Stage::Writing && !commit.starved && !commit.jobs.is_empty();
        if let Some(mut commit) = self.commit.take_if(may_go_on) {
            self.submit(&mut commit);
            self.commit = Some(commit);
        }
    }

    /// Refuses a call that will be repeated. A checkpoint of the group that is under way then ends as soon as it can.
    pub(super) fn refuse_as_busy(&mut self, group: GroupId) -> StoreError {
        let found = self.groups.get_mut(&group).expect("the caller has found the group");
        if found.is_committing() {
            found.committing = Committing::Awaited;
        }
        StoreError::Busy
    }

    pub(super) fn advance_commit(&mut self) {
        let Some(mut commit) = self.commit.take().or_else(|| self.next_commit()) else { return };
        if commit.stage == Stage::Queued {
            self.begin(&mut commit);
        }
        self.plan(&mut commit);
        if commit.starved {
            return self.hand_back(commit);
        }
        if commit.plan.finished && !std::mem::replace(&mut commit.table_planned, true) {
            self.plan_table(&mut commit);
        }
        if commit.stage == Stage::Writing && !self.failed {
            self.submit(&mut commit);
            if commit.is_written() && commit.wrote && !bugs::SKIP_SLOT_FLUSH.is_planted() {
                commit.stage = Stage::Flushing;
                let id = self.ids.take();
                self.pending.insert(id, Pending::Commit(CommitIo::Flush));
                self.ops.push(DeviceOp::Flush { id });
            } else if commit.is_written() {
                // Only the header changes, so nothing has to be flushed before it.
                self.write_header(&mut commit);
            }
        }
        self.commit = Some(commit);
    }

    /// Returns the first commit whose group has no read in flight that it could disturb. A sector that the disk keeps
    /// retrying must not block the checkpoints of all groups, and with them the log.
    fn next_commit(&mut self) -> Option<Commit> {
        let ready = |commit: &Commit| !self.is_read_below(commit.group(), commit.barrier);
        let at = self.commits.iter().position(ready)?;
        self.commits.remove(at)
    }

    pub(super) fn on_commit_io(&mut self, io: CommitIo, result: Result<Bytes, DeviceError>) {
        let mut commit = self.commit.take().expect("an operation of a commit is in flight");
        match (io, result) {
            (CommitIo::Copy(job), Ok(old)) => self.write_copy(commit.header.group, &job, &old),
            (CommitIo::Copy(job), Err(_)) => {
                self.counters.read_errors += 1;
                commit.operations -= 1;
                self.copy_block_by_block(&mut commit, job);
            }
            (CommitIo::CopyBlock(job, block), Ok(data)) => {
                self.check_copy(commit.header.group, &job, block, &data);
                self.write(BlockNumber(job.to.0 + block), AlignedBuffer::padded(&data));
            }
            (CommitIo::CopyBlock(job, _), Err(_)) => {
                // The old contents of the new place remain, which do not match the checksum either.
                self.counters.read_errors += 1;
                self.counters.corrupt_blocks += 1;
                self.report_corrupt(commit.header.group, None, vec![job.slot]);
                commit.operations -= 1;
            }
            (CommitIo::Write, Err(DeviceError::NoSpaceBelow { .. })) if commit.can_restart() => {
                commit.operations -= 1;
                self.stop_without_space_below(&mut commit);
            }
            (_, Err(error)) => self.fail(error.to_string()),
            (CommitIo::Intent, Ok(_)) => commit.stage = Stage::Writing,
            (CommitIo::Write, Ok(_)) => commit.operations -= 1,
            (CommitIo::Flush, Ok(_)) => self.write_header(&mut commit),
            (CommitIo::Header, Ok(_)) => {
                commit.headers -= 1;
                if commit.headers == 0 {
                    self.finish(commit);
                    return;
                }
                self.write_header(&mut commit);
            }
        }
        self.commit = Some(commit);
    }

    /// Collects what has to be planned, and writes the intent if blocks may be overwritten.
    fn begin(&mut self, commit: &mut Commit) {
        let group = self.groups.get_mut(&commit.header.group).expect("a commit belongs to a group");
        commit.stage = Stage::Writing;
        commit.origin = Some(Box::new(Origin {
            header: commit.header.clone(),
            jobs: commit.jobs.clone(),
            snapshot: commit.snapshot.clone(),
            table: commit.table.clone(),
        }));
        // A query for changes since a snapshot must find discards too, so tombstones above the oldest snapshot are
        // kept.
        let oldest = group.snapshots.first().map_or(u64::MAX, |oldest| oldest.index + 1);
        commit.header.forget_below = group.header.forget_below.min(oldest);
        commit.shared_to = group.shared_to();
        commit.cloned_to = group.cloned_to;
        // Places allocated from here on belong to this group alone.
        commit.header.era = commit.header.era.max(group.cloned_to + 1);
        // After an interrupted write-back, a group keeps its mark until a checkpoint passes it.
        let interrupted = group.header.write_back_to;
        commit.header.write_back_to = if interrupted > commit.header.index { interrupted } else { 0 };
        let Some(layer) = group.frozen.clone().filter(|layer| !layer.is_empty()) else {
            commit.plan.finished = true;
            return;
        };
        let root = group.header.root;
        let grown = layer.last_written_leaf().map_or(0, level_for);
        commit.plan.top = if root.page.is_some() { grown.max(root.level) } else { grown };
        commit.plan.todo = layer.leaves().clone();
        if commit.is_part() {
            // A part does not make the map higher, and writes nothing in place.
            commit.plan.top = root.level;
            commit.plan.todo = commit.part.clone();
            commit.header.write_back_to = interrupted.max(layer.last_index());
            return;
        }

        // Zeroes change only the map, and installed slots are written to new places.
        if layer.last_written_leaf().is_none() || layer.has_installed() {
            return;
        }
        commit.stage = Stage::Intent;
        group.header.generation += 1;
        let mut intent = group.header.clone();
        intent.write_back_to = interrupted.max(layer.last_index());
        self.put_header(&intent, CommitIo::Intent);
    }

    fn submit(&mut self, commit: &mut Commit) {
        if self.is_read_below(commit.group(), commit.barrier) {
            return;
        }
        let bytes_max = self.paced_bytes(commit);
        while commit.operations < commit.operations_max() {
            if let Some(job) = commit.copies.pop_front() {
                let id = self.ids.take();
                let offset = self.layout.offset(job.from);
                self.pending.insert(id, Pending::Commit(CommitIo::Copy(job)));
                self.ops.push(DeviceOp::Read { id, offset, length: SLOT_BYTES as u32, cached: false });
            } else if commit.submitted_bytes < bytes_max
                && let Some((block_number, data)) = commit.take_write()
            {
                self.write(block_number, data);
            } else {
                return;
            }
            commit.operations += 1;
            commit.wrote = true;
        }
    }

    /// How much the commit may have written by now.
    fn paced_bytes(&self, commit: &Commit) -> u64 {
        let group = &self.groups[&commit.group()];
        let is_awaited = group.committing == Committing::Awaited
            || commit.snapshot.is_some()
            || group.installing
            || !group.cuts.is_empty()
            || !self.commits.is_empty()
            || !self.shortage.is_empty();
        // In a large volume, the pages of the map can make a checkpoint several times as large as its layer.
        let is_late = group.active.bytes() > self.limits.group_overlay_bytes / PACE_FACTOR;
        let is_paced = self.log_is_busy && commit.kind == Kind::Checkpoint && !is_awaited && !is_late;
        if is_paced { PACED_FROM_BYTES + PACE_FACTOR * group.active.bytes() } else { u64::MAX }
    }

    fn write(&mut self, block_number: BlockNumber, data: impl Into<WriteBytes>) {
        let id = self.ids.take();
        self.pending.insert(id, Pending::Commit(CommitIo::Write));
        self.ops.push(DeviceOp::Write {
            id,
            offset: self.layout.offset(block_number),
            data: data.into(),
            durable: false,
        });
    }

    /// Blocks are copied unchanged, with the checksums that the map has for them: a corrupt block stays corrupt until
    /// it is repaired.
    fn write_copy(&mut self, group: GroupId, job: &CopyJob, old: &Bytes) {
        assert_eq!(old.len(), SLOT_BYTES, "a read completes in full");
        for (block, data) in (0..).zip(old.as_chunks::<BLOCK_BYTES>().0) {
            if job.kept & (1 << block) != 0 {
                self.check_copy(group, job, block, data);
            }
        }
        let mut buffer = AlignedBuffer::padded(old);
        for (block, data) in &job.changed {
            let start = *block as usize * BLOCK_BYTES;
            buffer[start..start + data.len()].copy_from_slice(data);
        }
        self.write(job.to, buffer);
    }

    fn check_copy(&mut self, group: GroupId, job: &CopyJob, block: u64, data: &[u8]) {
        if holdfast_types::block::checksum(data) != job.checksums[block as usize] {
            self.counters.corrupt_blocks += 1;
            self.report_corrupt(group, None, vec![job.slot]);
        }
    }

    /// Copies a slot block by block, so that a sector that cannot be read does not affect its neighbours.
    fn copy_block_by_block(&mut self, commit: &mut Commit, mut job: CopyJob) {
        for (block, data) in std::mem::take(&mut job.changed) {
            commit.jobs.push_back(Job { block_number: BlockNumber(job.to.0 + block), data });
        }
        for block in (0..SLOT_BLOCKS).filter(|block| job.kept & (1 << block) != 0) {
            let CopyJob { slot, from, to, kept, .. } = job;
            let one = CopyJob { slot, from, to, kept, checksums: job.checksums.clone(), changed: Vec::new() };
            let id = self.ids.take();
            let offset = self.layout.offset(BlockNumber(from.0 + block));
            self.pending.insert(id, Pending::Commit(CommitIo::CopyBlock(one, block)));
            self.ops.push(DeviceOp::Read { id, offset, length: BLOCK_BYTES as u32, cached: false });
            commit.operations += 1;
        }
    }

    fn write_header(&mut self, commit: &mut Commit) {
        commit.stage = Stage::Header;
        let group = self.groups.get_mut(&commit.header.group).expect("a commit belongs to a group");
        group.header.generation += 1;
        commit.header.generation = group.header.generation;
        self.put_header(&commit.header, CommitIo::Header);
    }

    fn put_header(&mut self, header: &Header, io: CommitIo) {
        let id = self.ids.take();
        self.pending.insert(id, Pending::Commit(io));
        let offset = self.layout.header_offset(header.entry, header.generation);
        let data = AlignedBuffer::padded(&header.encode()).into();
        self.ops.push(DeviceOp::Write { id, offset, data, durable: true });
    }

    /// Completes a commit whose header is durable in both copies: places that they no longer reference are freed, and
    /// records that they have passed are released.
    fn finish(&mut self, commit: Commit) {
        let header = commit.header;
        let Header { group: id, replica, family, .. } = header;
        self.hold(id, commit.taken.iter().map(Named::blocks).sum());
        self.stop_holding(id, commit.released_blocks);
        let group = self.groups.get_mut(&id).expect("a commit belongs to a group");
        if commit.kind != Kind::Part {
            group.committing = Committing::No;
            group.snapshot_under_way = None;
        }
        let mut freed = group.retire_blocks(commit.taken, commit.freed);
        if header.state != group.header.state {
            freed.extend(state_slots(&group.header.state));
        }
        if header.table != group.header.table {
            freed.extend(table_slot(group.header.table));
        }
        assert!(commit.table.is_empty(), "slots allocated for snapshots are used");
        assert_eq!(commit.headers, 0, "an outdated copy references what is freed here");
        match commit.kind {
            Kind::Create => {
                group.header = header;
                self.events.push(StoreEvent::GroupCreated { group: id, replica });
            }
            Kind::Checkpoint => {
                let layer = group.frozen.take().expect("a checkpoint has frozen a layer");
                self.shortage.on_checkpoint(id);
                self.reserved_blocks -= layer.blocks_needed();
                let (passed, orphans) = group.pass_payloads(header.index, &commit.adopted);
                self.payload_slots -= passed;
                self.orphans.extend(orphans);
                // If the group was not asked for this checkpoint, the bytes applied meanwhile are counted already.
                if std::mem::take(&mut group.requested) {
                    self.unrequested_bytes += group.active.bytes();
                }
                let index = header.index;
                let forget_below = group.header.forget_below;
                if header.installing == 0 {
                    group.installing = false;
                    group.installing_to = 0;
                }
                let former = std::mem::replace(&mut group.header, header);
                group.header.forget_below = forget_below;
                let repaired = !group.repaired.is_empty();
                self.pass_reservations(id, index);
                if commit.drops_cloned {
                    let born = Born { above: commit.shared_to.unwrap_or(0), up_to: commit.cloned_to };
                    self.drop_map(id, former.family, former.root, Some(self.groups[&id].header.root), born);
                }
                if let Some(snapshots) = commit.snapshots {
                    self.put_snapshots(id, snapshots);
                    self.update_claim(id);
                }
                self.start_next_cut(id);
                self.events.push(StoreEvent::CheckpointDone { group: id, index });
                if repaired {
                    self.request_checkpoint_for_repairs(id);
                }
                self.request_checkpoint_for_deletions(id);
            }
            Kind::Part => {
                let forget_below = group.header.forget_below;
                group.header = Header { forget_below, ..header };
                self.shortage.on_part(id, commit.part.last().map(|last| last + 1));
            }
            Kind::Delete => {
                self.remove_deleted(&header);
                self.events.push(StoreEvent::GroupDeleted { group: id, replica });
            }
        }
        self.free_later(family, freed);
    }

    /// Releases all that a group has in memory, once this header has deleted it.
    fn remove_deleted(&mut self, header: &Header) {
        let mut group = self.groups.remove(&header.group).expect("a commit belongs to a group");
        let dead = group.freezes.drain(..).flat_map(|freeze| freeze.dead).collect();
        self.free_of_family(header.family, None, dead);
        let reserved: u64 = group.reservations.values().sum();
        self.reserved_blocks -= reserved + group.active.blocks_needed() + group.repaired.blocks_needed();
        self.reserved_blocks_at_restart -= reserved + group.applied_reservations.values().sum::<u64>();
        let held = group.drop_payloads(0);
        self.payload_slots -= held.len() as u64;
        self.orphans.extend(held);
        self.repaired_bytes -= group.repaired.bytes();
        self.unrequested_bytes -= if group.requested { 0 } else { group.active.bytes() };
        self.entries.insert(header.entry, header.generation);
        self.close_account(&group);
        self.drop_maps(&group);
    }
}
