//! The replicated state machine of one volume.
//!
//! It is the state that is identical on every replica, and [`Volume::apply`], which determines the outcome of each
//! committed entry and its changes of the blocks. It does not contain the data of the volume, which the store has, and
//! it does not order overlapping requests: the leader's admission orders them before they are proposed. The shard calls
//! it on every replica, once per committed command, in log order.
//!
//! Invariants:
//! 1. State and outcomes depend only on the applied entries and their indices.
//! 2. The log position decides: an entry whose epoch or session is not open *at its position* changes nothing
//!    ([`Outcome::Fenced`]), whatever its proposer believed.
//! 3. A sequence of a session takes effect at most once; a later entry with the same sequence is a
//!    [`Outcome::Duplicate`].
//! 4. Those of the [attachments].
//! 5. A snapshot is identified by its entry's index, and is listed exactly while the store has to keep its blocks.
//! 6. The encoded state is bounded by [`crate::volume::STATE_BYTES_MAX`].

pub mod attachments;
mod state;

use bytes::Bytes;
use holdfast_types::block::Geometry;
use holdfast_types::change::{Checksums, Mutation, Mutations};
use holdfast_types::id::{SnapshotId, VolumeId};
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Session, Stamp};

use self::attachments::{Access, Attachment, Attachments};
use crate::bugs;
use crate::command::{Command, DecodeError};
use crate::name::Name;
use crate::range::{BLOCK, BLOCK_U64};
pub use crate::volume::state::STATE_BYTES_MAX;
use crate::window::{Known, well_formed};

/// The most snapshots of one volume: each has a map that is read when the disk is opened, and a name in every encoded
/// state.
pub const SNAPSHOTS_MAX: usize = 64;

/// The initial properties of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    pub id: VolumeId,
    /// Kept in every replica so that the catalogue can be rebuilt from the disks; it has no effect on the volume.
    pub name: Name,
    pub geometry: Geometry,
}

/// The state of a volume. Only [`Volume::apply`] changes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub(crate) id: VolumeId,
    pub(crate) name: Name,
    pub(crate) geometry: Geometry,
    /// Index of the last entry applied; 0 before the first.
    pub(crate) applied: u64,
    /// How far the volume's file system has been created; only advances.
    pub(crate) formatted: Formatted,
    pub(crate) attachments: Attachments,
    /// The snapshots, the oldest first; names and identifiers are unique.
    pub(crate) snapshots: Vec<Snapshot>,
    /// The desired settings of the volume, as last stored; empty before the first time. Kept in every replica so that
    /// the catalogue can be rebuilt from the disks; they have no effect here.
    pub(crate) description: Bytes,
}

/// The volume's blocks as of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub id: SnapshotId,
    pub name: Name,
    /// Index of the entry that took the snapshot; identifies it in the store.
    pub index: u64,
    /// Size of the volume at that index.
    pub size_bytes: u64,
}

/// What an entry changes about the snapshots in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// Take a snapshot of the blocks as of this entry.
    Keep,
    /// Delete the snapshot taken at an earlier entry.
    Drop { index: u64 },
}

/// The outcome of an entry, the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A write or zero took effect here.
    Done,
    /// A write or zero had taken effect at an earlier index: a success without a change.
    Duplicate,
    /// A write or zero below the session's low-water mark: the client has received its answer or given up on it.
    /// Nothing changes now. Whether it ever took effect is not known any more, so it must not be reported as a success.
    Forgotten,
    /// The entry's epoch or session is not open at this index, or may only read.
    Fenced,
    /// The range lies beyond the end of the volume at this index. The sequence is not recorded: the same stamp may
    /// succeed after a resize.
    OutOfRange,
    /// The stamp violates `1 <= oldest <= sequence < oldest + SESSION_WINDOW`. Admission refuses such stamps; one that
    /// is applied anyway changes nothing, and does not stop the replicas as undecodable bytes would.
    Malformed,
    /// `Attach`, `AttachShared` or `OpenSession` succeeded, now or before.
    Attached {
        epoch: Epoch,
        session: Session,
    },
    /// Another holder is attached.
    AttachedElsewhere {
        holder: Name,
        epoch: Epoch,
    },
    /// The volume is shared by as many other holders as it can have.
    TooManyHolders,
    /// The given epoch is not that of an attachment, or a later session has closed the instance's session.
    /// `epoch` is the latest granted.
    Stale {
        epoch: Epoch,
    },
    Detached,
    Resized,
    /// The requested size is smaller than the present one, not a whole number of physical blocks, or larger than the
    /// largest volume. `size_bytes` is the present size.
    SizeRefused {
        size_bytes: u64,
    },
    FormattedSet,
    /// The requested state is an earlier one, or skips `Formatting`.
    FormattedRefused {
        formatted: Formatted,
    },
    /// A snapshot with this identifier and name exists, taken now or before.
    SnapshotTaken {
        index: u64,
    },
    /// Another snapshot has the name, or the identifier belongs to a snapshot with another name.
    SnapshotConflict {
        snapshot: SnapshotId,
        name: Name,
    },
    TooManySnapshots,
    /// The snapshot does not exist any more, or never did.
    SnapshotDeleted,
    Described,
}

/// The result of applying one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub outcome: Outcome,
    /// The changes of blocks: disjoint and in rising order; empty unless the outcome is [`Outcome::Done`].
    pub mutations: Mutations,
    /// The change of the snapshots; only without mutations.
    pub keeping: Option<Keeping>,
}

impl Volume {
    pub fn new(spec: VolumeSpec) -> Volume {
        Volume {
            id: spec.id,
            name: spec.name,
            geometry: spec.geometry,
            applied: 0,
            formatted: Formatted::None,
            attachments: Attachments::default(),
            snapshots: Vec::new(),
            description: Bytes::new(),
        }
    }

    /// A clone of this volume as of its last entry: it has the same content, size and formatting state, but no
    /// attachment and no snapshots.
    pub fn cloned(&self, id: VolumeId, name: Name) -> Volume {
        let new = Volume::new(VolumeSpec { id, name, geometry: self.geometry });
        Volume { applied: self.applied, formatted: self.formatted, ..new }
    }

    pub fn id(&self) -> VolumeId {
        self.id
    }

    pub fn name(&self) -> &Name {
        &self.name
    }

    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Index of the last command applied; 0 before the first. Entries that are not commands do not count.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn formatted(&self) -> Formatted {
        self.formatted
    }

    /// The latest epoch granted, also after it ended; 0 before the first.
    pub fn epoch(&self) -> Epoch {
        self.attachments.epoch
    }

    /// The latest session opened, also after it was closed; 0 before the first.
    pub fn session(&self) -> Session {
        self.attachments.session
    }

    /// The present holders and their sessions, in the order of their epochs.
    pub fn attachments(&self) -> &[Attachment] {
        &self.attachments.open
    }

    /// The attachment with this epoch; `None` if it has ended or was not granted.
    pub fn attachment(&self, epoch: Epoch) -> Option<&Attachment> {
        self.attachments.get(epoch)
    }

    /// The snapshots, the oldest first.
    pub fn snapshots(&self) -> &[Snapshot] {
        &self.snapshots
    }

    /// The desired settings as last stored; empty before the first time.
    pub fn description(&self) -> &Bytes {
        &self.description
    }

    /// Whether requests of this epoch and session are served as of the last entry applied.
    pub fn serves(&self, epoch: Epoch, session: Session) -> bool {
        self.attachment(epoch).is_some_and(|attachment| attachment.session == session)
    }

    /// Applies the command at `index`. On an error nothing has changed, and the replica must stop.
    ///
    /// If `index` is not above the last one applied: applying an entry twice is a bug of the caller.
    pub fn apply(&mut self, index: u64, header: &[u8], payload: &Bytes) -> Result<Applied, DecodeError> {
        assert!(index > self.applied, "entry {index} comes after entry {} was applied", self.applied);
        let command = Command::decode(header)?;
        let (expected, actual) = (command.payload_bytes(), payload.len());
        if expected != actual {
            return Err(DecodeError::PayloadLength { expected, actual });
        }
        self.applied = index;
        let mut mutations = Mutations::new();
        let mut keeping = None;
        let outcome = match command {
            Command::Write { stamp, first_block, checksums } => {
                let outcome = self.apply_stamped(&stamp, first_block + checksums.len() as u64);
                if outcome == Outcome::Done {
                    mutations.push(Mutation::Write { first_block, data: payload.clone(), checksums });
                }
                outcome
            }
            Command::Zero { stamp, first_block, count, discard, head, tail } => {
                let end = first_block + count + u64::from(tail.is_some());
                let outcome = self.apply_stamped(&stamp, end);
                if outcome == Outcome::Done {
                    let edge = |first_block, at: usize, checksum| Mutation::Write {
                        first_block,
                        data: payload.slice(at..at + BLOCK),
                        checksums: Checksums::from([checksum]),
                    };
                    mutations.extend(head.map(|checksum| edge(first_block - 1, 0, checksum)));
                    mutations.push(Mutation::Zero { first_block, count, discard });
                    let tail_at = if head.is_some() { BLOCK } else { 0 };
                    mutations.extend(tail.map(|checksum| edge(first_block + count, tail_at, checksum)));
                }
                outcome
            }
            Command::Attach { holder, instance, take_over } => self.attachments.attach(holder, instance, take_over),
            Command::AttachShared { holder, instance, read_only } => {
                self.apply_attach_shared(holder, instance, read_only)
            }
            Command::OpenSession { epoch, instance } => self.attachments.open_session(epoch, instance),
            Command::Detach { epoch } => self.attachments.detach(epoch),
            Command::Resize { size_bytes } => self.apply_resize(size_bytes),
            Command::SetFormatted { epoch, formatted } => self.apply_set_formatted(epoch, formatted),
            Command::TakeSnapshot { snapshot, name } => {
                let outcome = self.apply_take_snapshot(snapshot, name);
                keeping = (outcome == Outcome::SnapshotTaken { index }).then_some(Keeping::Keep);
                outcome
            }
            Command::DeleteSnapshot { snapshot } => {
                let at = self.snapshots.iter().position(|existing| existing.id == snapshot);
                keeping = at.map(|at| Keeping::Drop { index: self.snapshots.remove(at).index });
                Outcome::SnapshotDeleted
            }
            Command::Describe { description } => {
                self.description = description;
                Outcome::Described
            }
        };
        if mutations.is_empty() {
            assert!(self.attachments.is_valid() && self.snapshots.len() <= SNAPSHOTS_MAX);
        }
        Ok(Applied { outcome, mutations, keeping })
    }

    /// Checks the stamp, the fence, repetition and the range, in this order; records the sequence if the outcome is
    /// `Done`.
    fn apply_stamped(&mut self, stamp: &Stamp, end_block: u64) -> Outcome {
        if !well_formed(stamp) {
            return Outcome::Malformed;
        }
        let may_write =
            |attachment: &&mut Attachment| attachment.session == stamp.session && attachment.access != Access::Reader;
        let attachment = match bugs::FENCE_ONLY_AT_ADMISSION.is_planted() && !self.attachments.is_shared() {
            true => self.attachments.open.last_mut(),
            false => self.attachments.get_mut(stamp.epoch).filter(may_write),
        };
        let Some(attachment) = attachment else { return Outcome::Fenced };
        attachment.window.advance(stamp);
        match attachment.window.known(stamp) {
            Known::Forgotten => return Outcome::Forgotten,
            Known::Applied if !bugs::DUPLICATE_APPLIED.is_planted() => return Outcome::Duplicate,
            Known::Applied | Known::New => {}
        }
        if end_block > self.geometry.size_bytes / BLOCK_U64 {
            return Outcome::OutOfRange;
        }
        attachment.window.record(stamp);
        Outcome::Done
    }

    /// Holders that share a volume use it as a raw device, so no file system may ever be created over what they write.
    fn apply_attach_shared(&mut self, holder: Name, instance: Instance, read_only: bool) -> Outcome {
        let outcome = self.attachments.attach_shared(holder, instance, read_only);
        if self.attachments().iter().any(|attachment| attachment.access == Access::Writer) {
            self.formatted = Formatted::Formatted;
        }
        outcome
    }

    fn apply_resize(&mut self, size_bytes: u64) -> Outcome {
        let current = self.geometry.size_bytes;
        match Geometry::new(size_bytes, self.geometry.logical_block_bytes) {
            Some(geometry) if size_bytes >= current => {
                self.geometry = geometry;
                Outcome::Resized
            }
            _ => Outcome::SizeRefused { size_bytes: current },
        }
    }

    fn apply_set_formatted(&mut self, epoch: Epoch, formatted: Formatted) -> Outcome {
        let Some(attachment) = self.attachment(epoch) else { return Outcome::Stale { epoch: self.epoch() } };
        match (self.formatted, formatted) {
            (Formatted::None, Formatted::Formatting) | (Formatted::Formatting, Formatted::Formatted)
                if attachment.access != Access::Reader =>
            {
                self.formatted = formatted;
                Outcome::FormattedSet
            }
            (current, asked) if current == asked => Outcome::FormattedSet,
            (current, _) => Outcome::FormattedRefused { formatted: current },
        }
    }

    fn apply_take_snapshot(&mut self, id: SnapshotId, name: Name) -> Outcome {
        if let Some(existing) = self.snapshots.iter().find(|existing| existing.id == id || existing.name == name) {
            if existing.id == id && existing.name == name {
                return Outcome::SnapshotTaken { index: existing.index };
            }
            return Outcome::SnapshotConflict { snapshot: existing.id, name: existing.name.clone() };
        }
        if self.snapshots.len() >= SNAPSHOTS_MAX {
            return Outcome::TooManySnapshots;
        }
        let (index, size_bytes) = (self.applied, self.geometry.size_bytes);
        self.snapshots.push(Snapshot { id, name, index, size_bytes });
        Outcome::SnapshotTaken { index }
    }
}
