//! Creates groups: empty ones, and clones, which begin with a snapshot of another group.
//!
//! A clone's first map is the snapshot's, page by page and slot by slot, so a clone costs the write of a header,
//! whatever its size. After that the two groups are independent: the clone, its origin and the snapshot can be deleted
//! in any order.
//!
//! # Which groups reference a place
//!
//! Within one group, births distinguish the versions of the map, and a clone continues this: its era begins above the
//! snapshot's, so places born up to the snapshot's era were in the clone from the start, and are in all of its own
//! snapshots that were taken before the place left its map. Between groups, births limit what may be shared at all.
//! Each group knows the highest era that any clone of its family began with ([`Group::cloned_to`]). Places born up to
//! that era are never overwritten, and are freed only by a group that finds them in no other map of the family; see
//! `difference`. Places that the group allocates are born above it. So a group without clones has no extra cost, and
//! the first change of a shared slot costs the same as with a snapshot.
//!
//! Memory use does not grow with the amount of shared data, and open derives the same from the maps alone: a place that
//! both a clone and another group reference must have been born before the clone began.

use bytes::Bytes;
use holdfast_types::id::{GroupId, ReplicaId};

use crate::chunk::commit::{Commit, Kind};
use crate::chunk::header::{Counts, Family, Header, StateHome};
use crate::chunk::page::Root;
use crate::chunk::snapshot_table::Snapshot;
use crate::chunk::{Chunks, Group, check_state};
use crate::group::{GroupState, StoreError};

impl Chunks {
    /// Creates a group with the blocks of another group's snapshot, at the snapshot's index;
    /// [`StoreEvent::GroupCreated`](crate::group::StoreEvent::GroupCreated) follows when it is durable. Returns
    /// `UnknownSnapshot` also if the snapshot's checkpoint is not done.
    pub fn create_clone(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        initial: GroupState,
        (source, snapshot): (GroupId, u64),
    ) -> Result<(), StoreError> {
        let found = self.groups.get(&source).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        let held = found.snapshots.iter().find(|held| held.index == snapshot).ok_or(StoreError::UnknownSnapshot)?;
        let (family, held) = (found.header.family, held.clone());
        self.create(group, replica, initial, Some((family, &held)))
    }

    pub(super) fn create(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        initial: GroupState,
        origin: Option<(Family, &Snapshot)>,
    ) -> Result<(), StoreError> {
        self.check_running()?;
        check_state(&initial)?;
        if self.groups.contains_key(&group) {
            return Err(StoreError::GroupExists);
        }
        let (entry, generation) = match self.entries.first_key_value() {
            Some((entry, generation)) => (*entry, *generation),
            None => return Err(StoreError::Full),
        };
        // The state stays on the disk, so it must not use the space that checkpoints need temporarily.
        let blocks_max = self.available_blocks().saturating_sub(self.kept(1));
        let (state, jobs) = self.place_state(&initial.state, blocks_max)?;
        self.entries.remove(&entry);
        let base_era = origin.map_or(0, |(_, snapshot)| snapshot.era);
        let header = Header {
            group,
            replica,
            family: origin.map_or(Family { group, replica }, |(family, _)| family),
            base_era,
            deleted: false,
            entry,
            generation,
            index: origin.map_or(0, |(_, snapshot)| snapshot.index),
            wal_sequence: 0,
            write_back_to: 0,
            root: origin.map_or(Root::default(), |(_, snapshot)| snapshot.root),
            counts: origin.map_or(Some(Counts::default()), |(_, snapshot)| snapshot.counts),
            forget_below: 0,
            installing: 0,
            era: base_era + 1,
            table: None,
            hard_state: initial.hard_state,
            position: initial.position,
            state,
        };
        let mut created = Group::new(header.clone());
        created.begin_commit();
        // Until the header is durable, the group has no state that a second commit would have to free.
        created.header.state = StateHome::Inline(Bytes::new());
        self.groups.insert(group, Box::new(created));
        self.hold(group, header.counts.map_or(0, Counts::blocks));
        self.update_sharing(header.family);
        self.commits.push_back(Commit::new(Kind::Create, header, jobs, self.next_read));
        self.advance();
        Ok(())
    }

    /// Updates which eras the groups of a family may share.
    pub(super) fn update_sharing(&mut self, family: Family) {
        let mut groups: Vec<&mut Group> =
            self.groups.values_mut().filter(|group| group.header.family == family).map(Box::as_mut).collect();
        let base = groups.iter().map(|group| group.header.base_era).max().unwrap_or(0);
        if groups.len() > 1 {
            groups.iter_mut().for_each(|group| group.cloned_to = group.cloned_to.max(base));
        }
    }
}
