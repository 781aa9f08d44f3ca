//! The ranges that a part has recorded.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::error::{Refusal, Reply};
use crate::part::{Part, Run};
use crate::position::{Interval, Position};
use crate::ranges::{Range, Ranges};
use crate::rows::RANGES;
use crate::table::{Space, Target};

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
