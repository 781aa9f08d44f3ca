//! [`Ranges`]: who owns the positions of a table or a global index, as far as one part or gateway knows.

use serde::{Deserialize, Serialize};

use crate::position::{END, Interval, Position};
use crate::table::Space;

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
