//! One group of the chunk region: its last checkpoint, and what was applied since.
//!
//! The fields change in the submodules that their comments name. All others only read them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_types::memory::QueueMap;

use crate::chunk::header::Header;
use crate::chunk::homes::Homes;
use crate::chunk::layout::Named;
use crate::chunk::overlay::Layer;
use crate::chunk::page::Root;
use crate::chunk::snapshot_table::Snapshot;
use crate::group::GroupState;

#[derive(Debug)]
pub struct Group {
    /// The header in force on the disk. Everything that it references is allocated and intact. `commit` replaces it when
    /// both copies of the next one are durable. Three fields may be ahead of the disk until then: `generation` counts
    /// headers that are still being written, `forget_below` is the caller's latest, and `counts` may have been found by
    /// the scrub. The map of a damaged group is treated as lost.
    pub header: Header,
    /// Changes of the entries applied since the last cut or checkpoint began. Starting either takes the whole layer and
    /// leaves an empty one. While a delta is installed, this layer has its slots instead, and no change of an entry.
    pub active: Layer,
    /// The layer of the checkpoint that is queued or under way; `None` without one. It never changes, because the
    /// checkpoint may restart with it. Its changes are older than those in `cuts` and `active`.
    pub frozen: Option<Arc<Layer>>,
    /// Layers to be written back after `frozen`, each for a snapshot, the oldest first. `snapshot` adds them, and takes
    /// the first when the checkpoint before it is done.
    pub cuts: VecDeque<Cut>,
    /// Index of the snapshot that the checkpoint under way makes. It changes together with `frozen`.
    pub snapshot_under_way: Option<u64>,
    /// The snapshots that the durable header references, the oldest first; index and era rise. `snapshot` replaces the
    /// list when a header with another table is durable.
    pub snapshots: Vec<Snapshot>,
    /// Other groups of the family may reference places born in the eras up to this one, so this group neither overwrites
    /// them nor frees them alone. Zero: no other group shares places. `clone` raises it, and nothing lowers it.
    pub cloned_to: u32,
    /// Snapshots whose deletion is above the last checkpoint, with the index of the deletion. `snapshot` and `install`
    /// add them; the checkpoint that passes the index removes them.
    pub deletions: BTreeMap<u64, u64>,
    /// Blocks taken from other replicas since the last checkpoint began, and leaves to write again. Every other layer
    /// hides them; they hide the map. `repair` and `scrub` add to it, and the next checkpoint takes all of it.
    pub repaired: Layer,
    /// Index of the last applied entry. It never falls, and is never below the checkpoint's index.
    pub applied: u64,
    /// Blocks reserved for appended entries that are not applied yet, by index of the entry. Only `space` changes it.
    pub reservations: QueueMap<u64, u64>,
    /// Blocks that were reserved for applied entries above the checkpoint, by index of the entry. `space` moves them
    /// here from `reservations`, and removes them when a checkpoint has passed the entry.
    pub applied_reservations: QueueMap<u64, u64>,
    /// Slots that contain the payloads of records above the checkpoint, by index of the record. They are neither changed
    /// nor freed while they are listed here. Only `payload` changes it.
    pub payloads: BTreeMap<u64, Homes>,
    /// Frozen maps, the oldest first, at most [`FREEZES_MAX`](super::FREEZES_MAX). Only `frozen` changes it.
    pub freezes: Vec<Freeze>,
    /// A creation, checkpoint or deletion is under way or queued, or a cut waits for its turn. Meanwhile no other
    /// checkpoint is accepted.
    pub committing: Committing,
    /// The deletion is queued or under way. The group then accepts no call, and exists until the deletion is durable.
    pub deleting: bool,
    /// `CheckpointNeeded` was sent since the last `CheckpointDone`, so it is not sent again. `space` sets it, and
    /// `commit` clears it. The bytes of `active` count towards `Chunks::unrequested_bytes` only while it is not set.
    pub requested: bool,
    /// `open` could not read the state, the snapshots or the map, or found places of others in it. The group references
    /// nothing, and can only be deleted.
    pub damaged: bool,
    /// The map contains slots of a delta, or will once they are written, so its blocks have no common index: nothing is
    /// applied or read. `install` sets it, and `commit` clears it when a header without the mark is durable.
    pub installing: bool,
    /// No slot of the delta has a higher index. Zero while no delta is installed.
    pub installing_to: u64,
    /// Only `promises` changes it.
    pub account: Account,
}

/// What a group is promised, holds and claims; `promises` explains the words.
#[derive(Debug, Default)]
pub struct Account {
    pub promised_blocks: u64,
    pub held_blocks: u64,
    /// Its part of the disk's sum.
    pub claimed_blocks: u64,
    /// See [`Promise`](crate::group::Promise).
    pub limits_install: bool,
}

/// A snapshot whose checkpoint has not begun.
#[derive(Debug)]
pub struct Cut {
    pub index: u64,
    pub wal_sequence: u64,
    pub state: GroupState,
    /// The changes applied up to the index since the previous cut, or since the last checkpoint began.
    pub layer: Layer,
}

/// Identifies a frozen map; never reused while the disk is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrozenId(pub(super) u64);

/// The identity of a frozen checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frozen {
    pub id: FrozenId,
    pub index: u64,
    /// See [`Chunks::map_hash`](crate::chunk::Chunks::map_hash).
    pub hash: Option<u128>,
}

/// A frozen map, and the places that are kept for it; see `frozen`.
#[derive(Debug)]
pub struct Freeze {
    pub frozen: Frozen,
    pub root: Root,
    /// Places that the group allocated since this freeze and before the next one.
    pub fresh: BTreeSet<Named>,
    /// Places that this freeze references and nothing newer does.
    pub dead: Vec<Named>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Committing {
    No,
    Paced,
    /// A call was refused because of the commit, which therefore ends as soon as it can.
    Awaited,
}

impl Group {
    /// A group in the state of its checkpoint.
    pub fn new(header: Header) -> Group {
        Group {
            applied: header.index,
            header,
            active: Layer::default(),
            frozen: None,
            cuts: VecDeque::new(),
            snapshot_under_way: None,
            snapshots: Vec::new(),
            cloned_to: 0,
            deletions: BTreeMap::new(),
            repaired: Layer::default(),
            reservations: QueueMap::new(),
            applied_reservations: QueueMap::new(),
            payloads: BTreeMap::new(),
            freezes: Vec::new(),
            committing: Committing::No,
            deleting: false,
            requested: false,
            damaged: false,
            installing: false,
            installing_to: 0,
            account: Account::default(),
        }
    }

    pub fn is_committing(&self) -> bool {
        self.committing != Committing::No
    }

    pub fn begin_commit(&mut self) {
        if !self.is_committing() {
            self.committing = Committing::Paced;
        }
    }

    /// Records which places a checkpoint has allocated, and which it no longer references. Returns those that nothing
    /// references now.
    pub fn retire_blocks(&mut self, taken: Vec<Named>, freed: Vec<Named>) -> Vec<Named> {
        let Some(latest) = self.freezes.last_mut() else { return freed };
        let freed = latest.sort_dropped(freed);
        latest.fresh.extend(taken);
        freed
    }
}

impl Freeze {
    /// Sorts places that are no longer referenced: those allocated after the freeze can be freed, the freeze references
    /// the rest.
    pub fn sort_dropped(&mut self, dying: Vec<Named>) -> Vec<Named> {
        let (free, dead): (Vec<Named>, Vec<Named>) = dying.into_iter().partition(|named| self.fresh.remove(named));
        self.dead.extend(dead);
        free
    }
}
