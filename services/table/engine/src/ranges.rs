//! [`Ranges`]: who owns the positions of a table or a global index, as far as one part or gateway knows.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::calls::Run;
use crate::error::{Refusal, Reply};
use crate::part::Part;
use crate::position::{END, Interval, Position};
use crate::rows::RANGES;
use crate::table::{Space, Target};

/// Each with its first position. They cover all positions, and neighbours differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges(Vec<(Position, Range)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub owner: u8,
    /// Its items have their rows in the indexes that this version of the catalogue has. Only the owner knows it.
    pub version: u64,
}

impl Ranges {
    /// An equal range on each part that the store had when the space was created.
    pub fn initial(space: Space) -> Ranges {
        let first_position = |owner: u8| Interval::segment(owner.into(), space.initial_parts.into()).from;
        Ranges((0..space.initial_parts).map(|owner| (first_position(owner), Range { owner, version: 0 })).collect())
    }

    pub fn at(&self, position: &Position) -> Range {
        self.0[self.index_at(position)].1
    }

    pub fn iter(&self) -> impl Iterator<Item = (Interval, Range)> {
        (0..self.0.len()).map(|index| (self.interval(index, index), self.0[index].1))
    }

    /// The owner at which a scan of the interval begins, and all that it owns around there.
    pub fn first_owner(&self, interval: &Interval, is_forward: bool) -> (Interval, u8) {
        if is_forward {
            return self.owner_around(&interval.from);
        }
        self.owner_around_index(self.0.partition_point(|(from, _)| *from < interval.to).saturating_sub(1))
    }

    pub fn set_owner(&mut self, interval: &Interval, owner: u8) {
        self.set(interval, Range { owner, version: 0 });
    }

    pub fn set(&mut self, interval: &Interval, range: Range) {
        if interval.is_empty() {
            return;
        }
        let following = (interval.to.as_slice() < END).then(|| (interval.to.clone(), self.at(&interval.to)));
        let first = self.0.partition_point(|(from, _)| *from < interval.from);
        let last = self.index_at(&interval.to);
        self.0.splice(first..last + 1, [(interval.from.clone(), range)].into_iter().chain(following));
        self.0.dedup_by_key(|(_, range)| *range);
    }

    pub(crate) fn owner_around(&self, position: &Position) -> (Interval, u8) {
        self.owner_around_index(self.index_at(position))
    }

    fn owner_around_index(&self, index: usize) -> (Interval, u8) {
        let owner = self.0[index].1.owner;
        let has_same_owner = |(_, range): &&(Position, Range)| range.owner == owner;
        let first = index - self.0[..index].iter().rev().take_while(has_same_owner).count();
        let last = index + self.0[index + 1..].iter().take_while(has_same_owner).count();
        (self.interval(first, last), owner)
    }

    fn index_at(&self, position: &Position) -> usize {
        self.0.partition_point(|(from, _)| from <= position) - 1
    }

    fn interval(&self, first: usize, last: usize) -> Interval {
        let to = self.0.get(last + 1).map_or(END, |(from, _)| from);
        Interval { from: self.0[first].0.clone(), to: to.to_vec() }
    }
}

impl Part<'_> {
    pub(crate) fn ranges(&self, space: Space) -> Reply<Ranges> {
        Ok(self.get(RANGES, &space.id)?.unwrap_or_else(|| Ranges::initial(space)))
    }

    /// Refuses a position of another part.
    pub(crate) fn own_range(&self, space: Space, position: &Position) -> Reply<Range> {
        let ranges = self.ranges(space)?;
        let range = ranges.at(position);
        if self.is_own(range.owner) {
            return Ok(range);
        }
        let (interval, owner) = ranges.owner_around(position);
        Err(Refusal::NotHere { interval, owner })
    }

    pub(crate) fn set_ranges(&mut self, space: Space, ranges: &Ranges) -> Reply<()> {
        self.tally(space.id, None, None)?;
        self.put(RANGES, &space.id, ranges)
    }
}

/// Returns what the part owns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListRanges(pub Target);

impl Run for ListRanges {
    type Answer = Vec<(Interval, Range)>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer> {
        let (table, index) = part.resolve(self.0)?;
        let ranges = part.ranges(table.owned_space(index))?;
        Ok(ranges.iter().filter(|(_, range)| part.is_own(range.owner)).collect())
    }
}

/// Replaces what the part has recorded about the ranges of others. That shortens the ways to them, and keeps the record short.
///
/// The owners were listed after the part had reported this opening and these steps. If it has given a range away since, its
/// record is the later one, and the ways could form a circle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LearnOwners {
    pub target: Target,
    pub opening: u64,
    pub steps: u64,
    pub ranges: Vec<(Interval, Range)>,
}

impl Run for LearnOwners {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        part.resolve(self.target)?;
        let is_outdated = self.opening != part.context.opening || self.steps != part.state.steps;
        if is_outdated && !bugs::TABLES_OUTDATED_OWNERS_LEARNT.is_planted() {
            return Err(Refusal::Again);
        }
        let former = part.ranges(self.target.space)?;
        let mut ranges = former.clone();
        for (interval, range) in self.ranges.iter().filter(|(_, range)| !part.is_own(range.owner)) {
            ranges.set_owner(interval, range.owner);
        }
        for (interval, range) in former.iter().filter(|(_, range)| part.is_own(range.owner)) {
            ranges.set(&interval, range);
        }
        if ranges == former { Ok(()) } else { part.put(RANGES, &self.target.space.id, &ranges) }
    }
}
