//! What one part contributes to a page of a query or a scan.

use holdfast_service_journal::Direction;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::encoding::PackedItem;
use crate::error::{Refusal, Reply};
use crate::items::KnownLocks;
use crate::part::{Part, Run};
use crate::position::{Interval, Position, behind};
use crate::rows::{Family, INDEX_ROWS, ITEMS, LOCAL_ROWS};
use crate::table::Target;

/// In one call, so that a page of tiny items does not occupy a thread for long.
const ITEMS_MAX: usize = 4000;

/// Reads from the beginning of the interval, for as far as this part owns it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadPage {
    pub target: Target,
    pub interval: Interval,
    pub is_forward: bool,
    pub items_max: usize,
    /// The item that reaches it is the last one.
    pub bytes_max: u64,
    pub known_locks: KnownLocks,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PagePiece {
    pub items: Vec<PackedItem>,
    /// It has no further items.
    pub interval: Interval,
}

impl Run for ReadPage {
    type Answer = PagePiece;

    fn run(&self, part: &mut Part<'_>) -> Reply<PagePiece> {
        let (table, index) = part.resolve(self.target)?;
        let (interval, owner) = part.ranges(table.owned_space(index))?.first_owner(&self.interval, self.is_forward);
        if !part.is_own(owner) {
            return Err(Refusal::NotHere { interval, owner });
        }
        let interval = interval.intersection(&self.interval);
        if index.is_none() {
            let piece = self.read(part, ITEMS, interval, |item| Ok(Some(item)))?;
            part.check_all_readable(&table, &piece.interval, self.known_locks)?;
            Ok(piece)
        } else if table.is_local(index) {
            let piece =
                self.read(part, LOCAL_ROWS, interval, |position| part.get(ITEMS, &(table.space.id, position)))?;
            // A transaction may bring any item of a partition into the interval.
            part.check_all_readable(&table, &piece.interval.of_whole_partitions(), self.known_locks)?;
            Ok(piece)
        } else {
            self.read(part, INDEX_ROWS, interval, |row| Ok(row.projection().cloned()))
        }
    }
}

impl ReadPage {
    fn read<V: DeserializeOwned>(
        &self,
        part: &Part<'_>,
        family: Family<(u64, Position), V>,
        mut interval: Interval,
        item_of: impl Fn(V) -> Reply<Option<PackedItem>>,
    ) -> Reply<PagePiece> {
        let direction = if self.is_forward { Direction::Forward } else { Direction::Backward };
        let mut items = Vec::new();
        let mut bytes = 0;
        part.scan(family, &interval.span_in(self.target.space.id), direction, |(_, position), row| {
            let Some(item) = item_of(row)? else { return Ok(true) };
            bytes += item.bytes;
            items.push(item);
            if items.len() < self.items_max.min(ITEMS_MAX) && bytes < self.bytes_max {
                return Ok(true);
            }
            if self.is_forward {
                interval.to = behind(&position);
            } else {
                interval.from = position;
            }
            Ok(false)
        })?;
        Ok(PagePiece { items, interval })
    }
}
