//! [`Survivor`]: the content of a volume as one replica has it, without a quorum.
//!
//! A replica learns late which entries are committed, and forgets it at a restart. So its whole log counts. The entries
//! pass through a copy of the state machine, which drops fenced and repeated writes. The result is what the volume would
//! contain if this replica had won an election. The replica itself does not change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use holdfast_storage_node_metadata::spec::Description;
use holdfast_storage_node_replica::Replica;
use holdfast_storage_node_store::chunk::{Changes, INDEX_MAX, Kept, SLOT_BYTES};
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::Mutation;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_volume::{Snapshot, Volume};
use holdfast_types::id::VolumeId;
use holdfast_types::log::{LogIndex, Position};

use crate::bugs;
use crate::state_machines::VolumeStateMachine;

/// Pieces begin at multiples of their size, and are numbered from 0.
const PIECE_BYTES: u64 = 1 << 20;
const PIECE_BLOCKS: u64 = PIECE_BYTES / BLOCK_BYTES as u64;
const PIECE_SLOTS: u64 = PIECE_BYTES / SLOT_BYTES as u64;

/// A request to the shard of a surviving replica. Without `kept`, it is for the blocks as of the last applied entry.
#[derive(Clone, Debug)]
pub enum SalvageStep {
    /// Answered with a [`Survivor`] of the volume, or of its snapshot with this name.
    Inspect {
        snapshot: Option<String>,
    },
    List {
        kept: Option<Kept>,
        from_slot: u64,
    },
    Read {
        kept: Option<Kept>,
        first_block: u64,
        count: u32,
    },
}

/// The store below a survivor. An answer is `None` if the map or the blocks are damaged there.
pub trait Blocks {
    type Error;

    fn list(
        &mut self,
        kept: Option<Kept>,
        from_slot: u64,
    ) -> impl Future<Output = Result<Option<Changes>, Self::Error>>;

    fn read(
        &mut self,
        kept: Option<Kept>,
        first_block: u64,
        count: u32,
    ) -> impl Future<Output = Result<Option<Bytes>, Self::Error>>;
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SurvivorError {
    #[error("the replica is new, and has received no data; use another one")]
    Empty,
    #[error(
        "the replica was being rebuilt, so its blocks are of different times; use another replica, or one of its \
         snapshots: {snapshots:?}"
    )]
    Installing { snapshots: Vec<String> },
    #[error("the replica has no snapshot {name:?}; it has: {snapshots:?}")]
    UnknownSnapshot { name: String, snapshots: Vec<String> },
    #[error("the snapshot is not on the disk yet; try again")]
    SnapshotNotReady,
    #[error("the replica cannot be read: {reason}; use another one, or the release that wrote it")]
    Unreadable { reason: String },
    #[error("the disk has failed; remove the cause, or use another replica")]
    DiskFailed,
}

#[derive(Clone, Debug)]
pub struct Survivor {
    pub volume: VolumeId,
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    /// `None` if the replica has recorded none.
    pub description: Option<Description>,
    /// The end of the log.
    pub last: Position,
    /// The last entry that the content includes.
    pub index: LogIndex,
    /// It is a snapshot, or the members that this replica knows have no quorum without it and its log is whole.
    pub is_complete: bool,
    applied: LogIndex,
    kept: Option<Kept>,
    /// The changes above `applied` that touch each piece, in the order of the log.
    changes: BTreeMap<u64, Vec<Mutation>>,
    /// Pieces that may contain data and were not read yet, as far as they are known.
    unread: BTreeSet<u64>,
    /// The first slot of the map that is not listed in `unread` yet; `None`: all are.
    unlisted: Option<u64>,
}

/// Up to 1 MiB of a volume.
#[derive(Clone, Debug)]
pub struct Piece {
    pub offset: u64,
    pub data: Vec<u8>,
    /// Offsets in the volume of the blocks that cannot be read, rising. They are zero in `data`.
    pub damaged_offsets: Vec<u64>,
}

impl Survivor {
    pub(crate) fn of(
        replica: &Replica<VolumeStateMachine>,
        store: &Store,
        snapshot: Option<&str>,
    ) -> Result<Survivor, SurvivorError> {
        if store.has_failed() {
            return Err(SurvivorError::DiskFailed);
        }
        let status = replica.status();
        let applied = replica.applied().index;
        let Replayed { volume, mut mutations } = replay(replica)?;
        let is_held = |snapshot: &&Snapshot| store.has_snapshot(replica.group(), snapshot.index);
        let snapshot = snapshot.map(|name| find_snapshot(&volume, name)).transpose()?;
        let kept = snapshot.filter(is_held).map(|snapshot| Kept::Snapshot(snapshot.index));
        if kept.is_none() && replica.installing() && !bugs::SURVIVOR_READ_WHILE_INSTALLING.is_planted() {
            let held = volume.snapshots().iter().filter(is_held);
            return Err(SurvivorError::Installing { snapshots: held.map(|held| held.name.to_string()).collect() });
        }
        let index = snapshot.map_or(status.last.index, |snapshot| LogIndex(snapshot.index));
        if index == LogIndex(0) {
            return Err(SurvivorError::Empty);
        }
        if kept.is_none() && index < applied {
            return Err(SurvivorError::SnapshotNotReady);
        }
        let is_in_every_quorum = !replica.configuration().is_quorum(|voter| voter != replica.id());
        let mut survivor = Survivor {
            volume: volume.id(),
            size_bytes: snapshot.map_or(volume.geometry().size_bytes, |snapshot| snapshot.size_bytes),
            logical_block_bytes: volume.geometry().logical_block_bytes,
            description: Description::decode(volume.description()),
            last: status.last,
            index,
            is_complete: snapshot.is_some()
                || status.whole
                    && (!replica.has_doubtful_tail() || replica.configuration().is_sole_voter(replica.id()))
                    && is_in_every_quorum
                    && !replica.configuration().is_joint(),
            applied,
            kept,
            changes: BTreeMap::new(),
            unread: BTreeSet::new(),
            unlisted: Some(0),
        };
        if kept.is_none() {
            survivor.unread.extend(store.slots_above_map(replica.group()).map(|slot| slot / PIECE_SLOTS));
            mutations.retain(|(at, _)| *at <= index);
            for (_, mutation) in &mutations {
                survivor.add_change(mutation);
            }
        }
        Ok(survivor)
    }

    fn add_change(&mut self, mutation: &Mutation) {
        let blocks = blocks_of(mutation);
        for piece in blocks.start / PIECE_BLOCKS..blocks.end.div_ceil(PIECE_BLOCKS) {
            self.changes.entry(piece).or_default().push(mutation.clone());
            if let Mutation::Write { .. } = mutation {
                self.unread.insert(piece);
            }
        }
    }

    /// Whether all pieces that were read before `later` was made are of one point in time.
    pub fn is_unchanged_in(&self, later: &Survivor) -> bool {
        self.kept == later.kept && (self.kept.is_some() || self.applied == later.applied && self.last == later.last)
    }

    /// The next piece that may contain data; what lies between two of them is zero.
    ///
    /// # Errors
    /// Those of `blocks`. The survivor must not be read further then.
    pub async fn next_piece<B: Blocks>(&mut self, blocks: &mut B) -> Result<Option<Piece>, B::Error> {
        let piece_count = self.size_bytes.div_ceil(PIECE_BYTES);
        while let Some(from_slot) = self.unlisted
            && from_slot / PIECE_SLOTS <= self.unread.first().map_or(piece_count, |first| piece_count.min(*first))
        {
            if let Some(Changes { slots, next_slot }) = blocks.list(self.kept, from_slot).await? {
                let written_or_lost = slots.iter().filter(|slot| slot.present != 0 || slot.index == INDEX_MAX);
                self.unread.extend(written_or_lost.map(|slot| slot.slot / PIECE_SLOTS));
                self.unlisted = next_slot;
            } else {
                // The damage lies here or further on. Reading the piece shows which.
                self.unread.insert(from_slot / PIECE_SLOTS);
                self.unlisted = Some((from_slot + 1).next_multiple_of(PIECE_SLOTS));
            }
        }
        let Some(number) = self.unread.pop_first().filter(|number| *number < piece_count) else { return Ok(None) };
        let mut piece = self.read_stored(blocks, number).await?;
        for mutation in self.changes.remove(&number).unwrap_or_default() {
            piece.apply(&mutation);
        }
        Ok(Some(piece))
    }

    async fn read_stored<B: Blocks>(&self, blocks: &mut B, number: u64) -> Result<Piece, B::Error> {
        let offset = number * PIECE_BYTES;
        let length = PIECE_BYTES.min(self.size_bytes - offset) as usize;
        let first_block = number * PIECE_BLOCKS;
        if let Some(data) = blocks.read(self.kept, first_block, (length / BLOCK_BYTES) as u32).await? {
            return Ok(Piece { offset, data: data.into(), damaged_offsets: Vec::new() });
        }
        let mut piece = Piece { offset, data: vec![0; length], damaged_offsets: Vec::new() };
        for (block, place) in (first_block..).zip(piece.data.chunks_mut(BLOCK_BYTES)) {
            match blocks.read(self.kept, block, 1).await? {
                Some(data) => place.copy_from_slice(&data),
                None => piece.damaged_offsets.push(block * BLOCK_BYTES as u64),
            }
        }
        Ok(piece)
    }
}

impl Piece {
    fn apply(&mut self, mutation: &Mutation) {
        let blocks = blocks_of(mutation);
        let changed = blocks.start * BLOCK_BYTES as u64..blocks.end * BLOCK_BYTES as u64;
        let start = changed.start.max(self.offset);
        let length = (changed.end.min(self.offset + self.data.len() as u64) - start) as usize;
        let place = &mut self.data[(start - self.offset) as usize..][..length];
        match mutation {
            Mutation::Write { data, .. } => place.copy_from_slice(&data[(start - changed.start) as usize..][..length]),
            Mutation::Zero { .. } => place.fill(0),
        }
        self.damaged_offsets.retain(|offset| !changed.contains(offset));
    }
}

/// The result of the entries that are not applied.
struct Replayed {
    volume: Volume,
    mutations: Vec<(LogIndex, Mutation)>,
}

fn replay(replica: &Replica<VolumeStateMachine>) -> Result<Replayed, SurvivorError> {
    let mut volume = replica.state_machine().volume.clone();
    let mut mutations = Vec::new();
    for (index, command) in replica.unapplied() {
        if bugs::SURVIVOR_ONLY_COMMITTED.is_planted() && index > replica.status().committed {
            break;
        }
        let applied = volume.apply(index.0, &command.header, &command.payload);
        let applied = applied.map_err(|error| SurvivorError::Unreadable { reason: error.to_string() })?;
        mutations.extend(applied.mutations.into_iter().map(|mutation| (index, mutation)));
    }
    Ok(Replayed { volume, mutations })
}

fn find_snapshot<'a>(volume: &'a Volume, name: &str) -> Result<&'a Snapshot, SurvivorError> {
    volume.snapshots().iter().find(|snapshot| snapshot.name.as_str() == name).ok_or_else(|| {
        let snapshots = volume.snapshots().iter().map(|snapshot| snapshot.name.to_string()).collect();
        SurvivorError::UnknownSnapshot { name: name.to_owned(), snapshots }
    })
}

fn blocks_of(mutation: &Mutation) -> Range<u64> {
    match mutation {
        Mutation::Write { first_block, checksums, .. } => *first_block..first_block + checksums.len() as u64,
        Mutation::Zero { first_block, count, .. } => *first_block..first_block + count,
    }
}
