//! The life of a segment: free, granted to a session, sealed, dead, and after a reset free again in the next generation.

use std::fmt;

use holdfast_service_journal::row_key::{Decode, Encode, Span};
use holdfast_service_names::s3::{DATA_VOLUMES_MAX, RESERVED_SEGMENTS, SEGMENT_BYTES};
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::error::{Code, Error, Result, damaged};
use crate::rows::{DEAD, FREE, GRANTED, SEGMENTS, SPARSE, TRASH};
use crate::store::{Run, Store};
pub use crate::stored::{Grant, SegmentId};
use crate::stored::{Segment, Space, Stage};

/// A sealed segment below this weight is listed for compaction.
pub(crate) const SPARSE_WEIGHT: u32 = (SEGMENT_BYTES * 7 / 10) as u32;
/// So is one that has lost this weight. One that is merely not full may have pieces that cannot lie closer.
const FREED_WEIGHT_MIN: u32 = (SEGMENT_BYTES / 16) as u32;
/// What gateways may have in segments that they were granted and have not filled.
const GRANTED_BYTES_MAX: u64 = 128 << 20;
/// How much fuller than the others a preferred data volume may get.
const PREFERENCE_PER_MILLION: u64 = 100_000;

/// The table that lists a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum List {
    Free,
    Granted(u64),
    Sparse(u32),
    Dead,
    None,
}

impl Segment {
    pub fn list(&self) -> List {
        match (self.stage, self.weight) {
            (Stage::Free, _) => List::Free,
            (Stage::Granted(session), _) => List::Granted(session),
            (Stage::Sealed, 0) => List::Dead,
            (Stage::Sealed, weight) if weight < SPARSE_WEIGHT || self.freed >= FREED_WEIGHT_MIN => List::Sparse(weight),
            (Stage::Sealed, _) => List::None,
        }
    }
}

impl Store<'_> {
    /// Takes a segment of the emptiest data volume that is not avoided, or else of any. `taken`: the parts of the former ones
    /// of this call, which come last, so that one upload uses all volumes.
    pub(crate) fn grant(
        &mut self,
        session: u64,
        avoided: &[u8],
        preferred: &[u8],
        taken: &[u8],
    ) -> Result<Option<Grant>> {
        let spaces = (1..).zip(&self.state.data_volumes).filter(|(_, space)| space.free > 0);
        let rank = |(part, space): &(u8, &Space)| {
            let used_per_million = u64::from(space.segments - space.free) * 1_000_000 / u64::from(space.segments);
            let handicap = if preferred.contains(part) { 0 } else { PREFERENCE_PER_MILLION };
            (avoided.contains(part), taken.iter().filter(|other| *other == part).count(), used_per_million + handicap)
        };
        let Some((part, space)) = spaces.min_by_key(rank).map(|(part, space)| (part, *space)) else { return Ok(None) };
        let reused = self.first(FREE, &Span::within(&part))?.map(|(segment, ())| segment);
        let segment = reused.unwrap_or(SegmentId { part, number: space.unused_from });
        if segment.number >= space.segments {
            return Err(damaged(format_args!("data volume {part} has fewer free segments than are counted")));
        }
        let unused_from = space.unused_from + u32::from(reused.is_none());
        self.state.data_volumes[usize::from(part) - 1] = Space { unused_from, free: space.free - 1, ..space };
        let former = self.get(SEGMENTS, &segment)?.unwrap_or_default();
        self.set_segment(segment, former, Segment { stage: Stage::Granted(session), ..former })?;
        Ok(Some(Grant { segment, generation: former.generation }))
    }

    pub(crate) fn check_grant(&self, grant: Grant) -> Result<()> {
        let is_own = self.session.map_or(Ok(false), |session| self.is_granted(grant, session))?;
        let message = "the space of the upload was taken back after a pause of its server: send it again";
        Code::ServiceUnavailable.unless(is_own || bugs::S3_GRANT_UNCHECKED.is_planted(), message)
    }

    pub(crate) fn is_granted(&self, grant: Grant, session: u64) -> Result<bool> {
        let segment = self.get(SEGMENTS, &grant.segment)?.unwrap_or_default();
        Ok((segment.generation, segment.stage) == (grant.generation, Stage::Granted(session)))
    }

    pub(crate) fn seal(&mut self, id: SegmentId) -> Result<()> {
        let former = self.segment(id)?;
        self.set_segment(id, former, Segment { stage: Stage::Sealed, ..former })
    }

    pub(crate) fn change_weight(&mut self, id: SegmentId, change: i64) -> Result<()> {
        let former = self.segment(id)?;
        let weight = u32::try_from(i64::from(former.weight) + change);
        let weight = weight.map_err(|_| damaged(format_args!("{id} has less than its bodies")))?;
        let freed = if self.has_format_2() { former.freed + former.weight.saturating_sub(weight) } else { 0 };
        self.set_segment(id, former, Segment { weight, freed, ..former })
    }

    /// Whether more segments will be free soon without anybody's help.
    pub(crate) fn is_freeing(&self) -> Result<bool> {
        Ok(self.first(TRASH, &Span::ALL)?.is_some()
            || self.first(DEAD, &Span::ALL)?.is_some()
            || !self.worth_compacting(&[])?.is_empty())
    }

    /// Refuses only what cannot fit. The segments are granted later.
    pub(crate) fn check_space(&self, bytes: u64) -> Result<()> {
        let may_fit = bytes <= self.state.free_bytes() + GRANTED_BYTES_MAX || self.state.segments() == 0;
        if may_fit || bytes <= self.state.size_bytes() && self.is_freeing()? { Ok(()) } else { Err(full()) }
    }

    pub(crate) fn available_segments(&self, may_use_reserve: bool) -> u64 {
        self.state.free_segments().saturating_sub(if may_use_reserve { 0 } else { RESERVED_SEGMENTS })
    }

    pub(crate) fn segment(&self, id: SegmentId) -> Result<Segment> {
        self.get(SEGMENTS, &id)?.ok_or_else(|| damaged(format_args!("{id} is missing")))
    }

    fn set_segment(&mut self, id: SegmentId, former: Segment, later: Segment) -> Result<()> {
        if former.list() != later.list() {
            match former.list() {
                List::Free => self.delete(FREE, &id)?,
                List::Granted(session) => self.delete(GRANTED, &(session, id))?,
                List::Sparse(weight) => self.delete(SPARSE, &(weight, id))?,
                List::Dead => self.delete(DEAD, &id)?,
                List::None => {}
            }
            match later.list() {
                List::Free => self.put(FREE, &id, &())?,
                List::Granted(session) => self.put(GRANTED, &(session, id), &())?,
                List::Sparse(weight) => self.put(SPARSE, &(weight, id), &())?,
                List::Dead => self.put(DEAD, &id, &())?,
                List::None => {}
            }
        }
        self.put(SEGMENTS, &id, &later)
    }
}

pub fn full() -> Error {
    Code::InsufficientStorage.with("the store is full: grow it, or delete objects and their older versions")
}

/// A data volume with the header of this store has this many segments. It never loses any.
#[derive(Debug, Serialize, Deserialize)]
pub struct SetDataVolume {
    pub part: u8,
    pub segments: u32,
}

impl Run for SetDataVolume {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let (part, spaces) = (usize::from(self.part), &mut store.state.data_volumes);
        Code::InvalidArgument.unless((1..=DATA_VOLUMES_MAX).contains(&part), "a store has at most 63 data volumes")?;
        spaces.resize(spaces.len().max(part), Space::default());
        let space = &mut spaces[part - 1];
        let added = self.segments.saturating_sub(space.segments);
        (space.segments, space.free) = (space.segments + added, space.free + added);
        store.save_state();
        Ok(())
    }
}

/// The first dead segments of each data volume, so that one that does not answer delays no other.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListDead {
    pub limit_of_each: usize,
}

impl Run for ListDead {
    type Answer = Vec<Grant>;

    fn run(&self, store: &mut Store<'_>) -> Result<Vec<Grant>> {
        let mut dead = Vec::new();
        for part in 1..=store.state.data_volumes.len() as u8 {
            for (segment, ()) in store.range(DEAD, &Span::within(&part), self.limit_of_each)? {
                dead.push(Grant { segment, generation: store.segment(segment)?.generation });
            }
        }
        Ok(dead)
    }
}

/// Their data volumes have reset these dead segments. A repetition changes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct FreeSegments(pub Vec<Grant>);

impl Run for FreeSegments {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        for Grant { segment: id, generation } in &self.0 {
            let former = store.segment(*id)?;
            if former.list() == List::Dead && former.generation == *generation {
                store.set_segment(*id, former, Segment { generation: generation + 1, ..Segment::default() })?;
                store.state.data_volumes[usize::from(id.part) - 1].free += 1;
            }
        }
        Ok(())
    }
}

/// Each segment that was ever granted, with its generation and whether it is dead.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListGenerations {
    pub part: u8,
    pub from: u32,
    pub limit: usize,
}

impl Run for ListGenerations {
    type Answer = Vec<(Grant, bool)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let rows =
            store.range(SEGMENTS, &Span::within(&self.part).from(&(self.part, self.from)), self.limit)?.into_iter();
        Ok(rows
            .map(|(segment, row)| (Grant { segment, generation: row.generation }, row.list() == List::Dead))
            .collect())
    }
}

impl Encode for SegmentId {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        (self.part, self.number).append_to(bytes);
    }
}

impl Decode for SegmentId {
    fn take_from(bytes: &mut &[u8]) -> Option<SegmentId> {
        Decode::take_from(bytes).map(|(part, number)| SegmentId { part, number })
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} of data volume {}", self.number, self.part)
    }
}
