//! Rebuilds the logs of the groups from the bytes of the ring, in three steps: `scan` finds every batch that is or was
//! there, `chain` links those that count, `replay` rebuilds the groups' logs from them. `payloads` then reads the
//! payloads that records have in slots.
//!
//! Before anything is reported to the caller, recovery writes three things. The last batch and its payloads are
//! rewritten and flushed, because the bytes that were read may have existed only in a page cache. A log that ends at a
//! torn payload is truncated there. Damage that is found for the first time is anchored: one record per damaged group
//! notes where its log ends now, so that later appends are distinguished from the records behind the damage.
//!
//! Whether a bad last batch was torn or spoiled is not decided here: `doubts` stores what it claims, before any batch is
//! written.
//!
//! An anchor does not describe what was lost. So a damaged group pins everything that this recovery has read until its
//! next checkpoint: a start before that finds the same.

mod chain;
mod doubts;
mod payloads;
mod replay;
mod scan;

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_types::id::{GroupId, ReplicaId};

use self::chain::{Chain, Node};
use self::doubts::Doubts;
pub(crate) use self::payloads::Slots;
use self::payloads::{Cut, Resolved, Source};
use self::replay::Replayed;
use self::scan::{Found, Scan};
use super::format::TableEntry;
use super::groups::Groups;
use super::{BATCH_CAPACITY_MIN, Extent, PayloadWrites, Placed, RingPosition, Scrub, SegmentUse, Wal};
use crate::bugs;
use crate::device::Device;
use crate::group::{Damage, DoubtfulTail, OpenError, Record};
use crate::ops::{AlignedBuffer, OpIds};
use crate::superblock::Superblock;

/// A group as of its checkpoint; the WAL adds later changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupBase {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub index: u64,
    /// Batches up to this sequence contain no hard state newer than the checkpoint's.
    pub wal_sequence: u64,
}

/// What the WAL contains of a group; see [`crate::group::RecoveredGroup`].
#[derive(Debug)]
pub(crate) struct RecoveredLog {
    pub hard_state: Option<Bytes>,
    pub records: Vec<Record>,
    /// See [`crate::group::RecoveredGroup`].
    pub stranded: Vec<Record>,
    /// The extents of the payloads that are not fully inline, by index of the record.
    pub placed: Vec<(u64, Vec<Extent>)>,
    pub damage: Option<Damage>,
    /// See [`crate::group::RecoveredGroup`].
    pub ended_at: Option<(u64, Bytes)>,
    /// The payload of the record after the last one is bad, and may have been torn.
    pub torn_payload: bool,
    /// Only from `open`.
    pub doubtful: DoubtfulTail,
}

/// Returns the WAL and the logs, in the order of `bases`.
pub(super) fn open(
    device: &dyn Device,
    superblock: &Superblock,
    bases: &[GroupBase],
    slots: &mut dyn Slots,
) -> Result<(Wal, Vec<RecoveredLog>), OpenError> {
    let scan = Scan::read(device, superblock)?;
    let chain = Chain::link(&scan);
    let replayed = replay::replay(&chain, bases)?;
    let mut source = source(device, superblock, slots, &chain, &scan);
    let mut wal = assemble(&chain, &scan, superblock, bases);
    let mut logs = Vec::with_capacity(bases.len());
    for (base, replayed) in bases.iter().zip(replayed) {
        let mut resolved = source.resolve(&replayed.records, &replayed.stranded, base.index);
        for (offset, data) in std::mem::take(&mut resolved.tail) {
            device.write_at(offset, &data)?;
        }
        let log = recovered(base, replayed, resolved);
        wal.groups.get_mut(base.group).expect("every base was inserted").last_appended = log.last(base);
        let mut placed = log.log.placed.iter().peekable();
        for record in &log.log.records {
            let placed = placed.next_if(|(index, _)| *index == record.index).map_or(&[][..], |(_, placed)| placed);
            wal.groups.note_record(base.group, record, placed);
        }
        logs.push(log);
    }
    let mut doubts = Doubts::read(device, superblock.disk, bases.iter().map(|base| base.replica))?;
    for table in scan.found.range(chain.flushed_sequence + 1..).filter_map(|(_, found)| found.table.as_ref()) {
        table.iter().for_each(|entry| doubts.add(entry));
    }
    let last_table = scan.found.get(&chain.whole_sequence).and_then(|found| found.table.as_deref()).unwrap_or_default();
    for (base, Recovered { log, .. }) in bases.iter().zip(&mut logs) {
        if log.torn_payload
            && let Some(entry) = last_table.iter().find(|entry| entry.replica == base.replica)
        {
            doubts.add(&TableEntry { hard_state: false, ..*entry });
        }
        log.doubtful = doubts.of(base.replica);
    }
    doubts.write(device)?;
    rewrite_tail(device, &chain, &scan)?;
    for (base, log) in bases.iter().zip(&logs) {
        if log.needs_anchor {
            wal.anchor_in_open(base.group, base.replica, log.last(base) + 1);
        } else if log.log.torn_payload {
            wal.truncate_in_open(base.group, base.replica, log.last(base) + 1);
        }
    }
    wal.write_queued(device)?;
    for (base, log) in bases.iter().zip(&logs) {
        if log.log.damage.is_some() {
            wal.groups.keep_evidence(base.group, chain.oldest_generation);
        }
    }
    Ok((wal, logs.into_iter().map(|log| log.log).collect()))
}

/// A log, and whether an anchor must be written for its damage.
struct Recovered {
    log: RecoveredLog,
    needs_anchor: bool,
}

impl Recovered {
    fn last(&self, base: &GroupBase) -> u64 {
        self.log.records.last().map_or(base.index, |record| record.index).max(base.index)
    }
}

fn recovered(base: &GroupBase, replayed: Replayed, resolved: Resolved) -> Recovered {
    let payload_lost = resolved.cut == Some(Cut::Damaged);
    let last = resolved.records.last().map_or(base.index, |record| record.index);
    let log = RecoveredLog {
        hard_state: replayed.hard_state,
        records: resolved.records,
        stranded: resolved.stranded,
        placed: resolved.placed,
        damage: (replayed.damaged || payload_lost).then_some(Damage::Log { intact_to: last }),
        ended_at: replayed.ended_at.filter(|_| replayed.damaged || payload_lost),
        torn_payload: resolved.cut == Some(Cut::Torn),
        doubtful: DoubtfulTail::default(),
    };
    Recovered { log, needs_anchor: replayed.needs_anchor || payload_lost }
}

fn source<'a>(
    device: &'a dyn Device,
    superblock: &Superblock,
    slots: &'a mut dyn Slots,
    chain: &Chain<'_>,
    scan: &Scan,
) -> Source<'a> {
    Source {
        device,
        slots,
        last_sequence: chain.whole_sequence,
        was_flushed: was_flushed(scan, chain.whole_sequence),
        // The other half is for payloads above checkpoints.
        below_bytes: superblock.wal.bytes() as usize / 2,
    }
}

/// Whether anything proves that a batch was durable: a mark, or the header of a later batch, even of a torn one.
fn was_flushed(scan: &Scan, sequence: u64) -> bool {
    let marked = scan.mark().is_some_and(|mark| mark.sequence >= sequence);
    let by_mark_alone = bugs::FLUSHED_PAYLOAD_IS_TORN.is_planted();
    marked || !by_mark_alone && scan.found.values().any(|found| found.header.previous >= sequence)
}

/// A summary of the WAL's content, for people.
#[derive(Debug)]
pub(crate) struct Inspection {
    /// First the batches that count, ascending by sequence, then the torn ones.
    pub stretches: Vec<Stretch>,
    /// The batch that the newer mark names.
    pub marked: Option<u64>,
    /// Device offsets of the blocks that the device cannot read.
    pub unreadable: Vec<u64>,
}

#[derive(Debug)]
pub(crate) enum Stretch {
    Whole { sequence: u64, generation: u64, bytes: u64 },
    Damaged { sequence: u64, offset: u64, groups: usize },
    Lost { to: u64 },
    Torn { sequence: u64, offset: u64 },
}

/// As `open`, but writes nothing.
pub(crate) fn inspect(
    device: &dyn Device,
    superblock: &Superblock,
    bases: &[GroupBase],
    slots: &mut dyn Slots,
) -> Result<(Inspection, Vec<RecoveredLog>), OpenError> {
    let scan = Scan::read(device, superblock)?;
    let chain = Chain::link(&scan);
    let replayed = replay::replay(&chain, bases)?;
    let mut source = source(device, superblock, slots, &chain, &scan);
    let log = |(base, replayed): (&GroupBase, Replayed)| {
        let resolved = source.resolve(&replayed.records, &replayed.stranded, base.index);
        recovered(base, replayed, resolved).log
    };
    let logs = bases.iter().zip(replayed).map(log).collect();
    let stretch = |node: &Node<'_>| match node {
        Node::Whole { found: Found { header, .. }, .. } => {
            Stretch::Whole { sequence: header.sequence, generation: header.generation, bytes: u64::from(header.length) }
        }
        Node::Damaged { header, table } => {
            Stretch::Damaged { sequence: header.sequence, offset: header.offset, groups: table.len() }
        }
        Node::Lost { to } => Stretch::Lost { to: *to },
    };
    let mut stretches: Vec<Stretch> = chain.nodes.iter().map(stretch).collect();
    let behind = scan.found.range(chain.flushed_sequence + 1..);
    stretches
        .extend(behind.map(|(sequence, found)| Stretch::Torn { sequence: *sequence, offset: found.header.offset }));
    let marked = scan.mark().map(|mark| mark.sequence);
    let inspection = Inspection { stretches, marked, unreadable: scan.unreadable.clone() };
    Ok((inspection, logs))
}

fn assemble(chain: &Chain<'_>, scan: &Scan, superblock: &Superblock, bases: &[GroupBase]) -> Wal {
    let mut groups = Groups::default();
    for base in bases {
        groups.insert(base.group, base.replica, base.index, base.wal_sequence);
    }
    for node in &chain.nodes {
        if let Node::Whole { found, table } = node {
            for entry in *table {
                groups.on_durable(entry, found.header.generation, found.header.sequence);
            }
        }
    }
    let checkpointed = bases.iter().map(|base| base.wal_sequence).max().unwrap_or(0);
    let flushed = RingPosition { generation: chain.end_generation, offset: chain.end_offset };
    Wal {
        disk: superblock.disk,
        boot_epoch: superblock.boot_epoch,
        region: superblock.wal,
        segment_bytes: superblock.wal_segment_bytes,
        segments: superblock.segments(),
        groups,
        ids: OpIds::wal(),
        open: None,
        queue: VecDeque::new(),
        in_flight: None,
        payloads: PayloadWrites::default(),
        next_sequence: scan.sequence_max().max(checkpointed).max(chain.flushed_sequence) + 1,
        head: flushed,
        flushed_sequence: chain.flushed_sequence,
        sequence_at_open: chain.flushed_sequence,
        flushed,
        in_use: segments_in_use(chain, scan),
        durable_oldest_generation: chain.oldest_generation,
        repeated_sequence: 0,
        marked_number: scan.mark().map_or(0, |mark| mark.number),
        marked_sequence: scan.mark().map_or(0, |mark| mark.sequence),
        batch_capacity: BATCH_CAPACITY_MIN,
        lost_batches: chain.nodes.iter().any(|node| matches!(node, Node::Lost { .. })),
        scrub: Scrub::default(),
        events: Vec::new(),
        failed: false,
    }
}

/// Lost batches are counted with the next segment that has a readable batch: every start must see them as long as that
/// segment is needed.
fn segments_in_use(chain: &Chain<'_>, scan: &Scan) -> VecDeque<SegmentUse> {
    let mut in_use: VecDeque<SegmentUse> = VecDeque::new();
    let mut lost = None;
    let mut add = |generation, first_sequence, end| match in_use.back_mut() {
        Some(segment) if segment.generation == generation => segment.end = end,
        _ => in_use.push_back(SegmentUse { generation, first_sequence, end }),
    };
    for node in &chain.nodes {
        match (node, node.header()) {
            (_, Some(header)) => {
                let end = scan.offset_in_segment(header) + u64::from(header.length);
                add(header.generation, lost.take().unwrap_or(header.sequence), end);
            }
            (Node::Lost { to }, _) if !bugs::LOST_BATCH_FORGOTTEN.is_planted() => lost = lost.or(Some(*to)),
            _ => {}
        }
    }
    if let Some(lost) = lost {
        add(chain.end_generation, lost, chain.end_offset);
    }
    in_use
}

/// The last batch and the mark may exist only in a page cache; this makes them durable.
fn rewrite_tail(device: &dyn Device, chain: &Chain<'_>, scan: &Scan) -> Result<(), OpenError> {
    if let Some(found) = scan.found.get(&chain.whole_sequence) {
        device.write_at(found.header.offset, &AlignedBuffer::padded(&found.bytes))?;
    }
    if let Some(mark) = scan.mark() {
        device.write_at(mark.device_offset(), &AlignedBuffer::padded(&mark.encode()))?;
    }
    device.flush()?;
    Ok(())
}

impl Wal {
    /// Writes the queued batches and waits for them; only recovery does this.
    fn write_queued(&mut self, device: &dyn Device) -> Result<(), OpenError> {
        self.close_open();
        while let Some(Placed { position, .. }) = self.queue.front() {
            if position.generation >= self.durable_oldest_generation + self.segments {
                let offset = self.device_offset(*position);
                let reason = "no segment is free to record the damage found elsewhere in the WAL".to_owned();
                return Err(OpenError::Damaged { what: "the WAL", offset, reason });
            }
            let mut placed = self.queue.pop_front().expect("the queue is not empty");
            self.note_use(&placed);
            // Nothing is released here, so a recovery that runs before this batch is durable still finds the damage.
            let (offset, data) = self.finish(&mut placed, self.durable_oldest_generation);
            device.write_at(offset, &data)?;
            device.flush()?;
            self.on_batch_durable(&placed, self.durable_oldest_generation);
        }
        Ok(())
    }
}
