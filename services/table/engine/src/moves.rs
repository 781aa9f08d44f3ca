//! Splitting, moving and merging ranges are one *step*, which shifts a border by about 1 MiB.
//!
//! The source deletes the rows, names the receiver as their owner, and puts them into its outbox, all in one transaction. So no
//! copy has to catch up, nothing is left behind, and a step is never undone.

use holdfast_service_journal::Direction;
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::derived::{DerivedRows, LocalRow};
use crate::error::{Refusal, Reply};
use crate::messages::{Message, Row, Shipment};
use crate::part::{Part, Run};
use crate::position::{Interval, Position, behind, border_between, hash_of};
use crate::ranges::{Range, Ranges};
use crate::rows::{INDEX_ROWS, ITEMS, LOCKS, UNFILLED};
use crate::stored::Lock;
use crate::table::{Table, Target};
use crate::tokens::TOKEN_TABLE;

const STEP_BYTES: u64 = 1 << 20;
const STEP_ROWS: usize = 1000;
/// With a local index, a partition moves as a whole. One whose rows may take more than this stays where it is.
const PARTITION_BYTES_MAX: u64 = 8 << 20;
/// The most that the sort key of a local index takes in a position.
const SORT_KEY_BYTES_MAX: u64 = 2100;
/// In the journal, with the change of its tally.
const ROW_OVERHEAD_BYTES: u64 = 64;
const LOCKS_BYTES_MAX: u64 = 4 << 20;

/// Gives the first rows of a range of a table or a global index to another part. Returns `None` if there is no such range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MoveStep {
    pub target: Target,
    pub receiver: u8,
    /// Positions below it stay. `None`: the step begins at a border with the receiver if there is one, so that ranges stay few.
    pub from: Option<Position>,
    /// See [`crate::Size::weight`].
    pub weight_max: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Moved {
    Range {
        weight: u64,
        end: Position,
    },
    /// The first row or partition is too heavy. A step that begins at `next` passes it.
    Nothing {
        next: Position,
    },
}

/// Chooses the rows of a step while they are scanned.
struct Selection {
    weight_max: u64,
    local_indexes: u64,
    rows: Vec<(Position, Row)>,
    weight: u64,
    /// No less than the rows take in the journal of the receiver.
    journal_bytes: u64,
    /// The number of rows before the last place at which a border may lie.
    separable_rows: usize,
    first_left_out: Option<Position>,
}

impl Selection {
    /// What a position has in common with those that must stay together with it.
    fn group_of<'a>(&self, position: &'a [u8]) -> &'a [u8] {
        if self.local_indexes > 0 { hash_of(position) } else { position }
    }

    /// Returns whether it takes further rows.
    fn offer(&mut self, position: Position, row: Row) -> bool {
        if self.rows.last().is_none_or(|(last, _)| self.group_of(last) != self.group_of(&position)) {
            self.separable_rows = self.rows.len();
        }
        let key_bytes = position.len() as u64 + ROW_OVERHEAD_BYTES;
        let local_row_bytes = key_bytes + 2 * position.len() as u64 + SORT_KEY_BYTES_MAX.min(2 * row.stored_bytes());
        self.journal_bytes += row.stored_bytes() + 2 * key_bytes + self.local_indexes * local_row_bytes;
        self.weight += row.weight();
        self.rows.push((position, row));
        let is_enough = self.separable_rows > 0 && (self.weight > STEP_BYTES || self.rows.len() > STEP_ROWS);
        if is_enough || self.weight > self.weight_max || self.journal_bytes > PARTITION_BYTES_MAX {
            self.first_left_out = self.rows.drain(self.separable_rows..).next().map(|(position, _)| position);
        }
        self.first_left_out.is_none()
    }
}

impl Run for MoveStep {
    type Answer = Option<Moved>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Option<Moved>> {
        let (table, index) = part.resolve(self.target)?;
        if table.is_local(index) || part.is_own(self.receiver) || self.receiver >= part.state.catalogue.parts {
            return Ok(None);
        }
        part.check_outbox_for_upkeep(self.receiver, true)?;
        let ranges = part.ranges(self.target.space)?;
        let Some(mut interval) = self.choose_interval(&ranges, part.context.part) else { return Ok(None) };
        let selection = self.select_rows(part, &table, index, &interval)?;
        match (selection.rows.last(), &selection.first_left_out) {
            (None, Some(left_out)) => {
                return Ok(Some(Moved::Nothing { next: behind(selection.group_of(left_out)) }));
            }
            (Some((last, _)), Some(left_out)) => interval.to = border_between(last, left_out),
            (_, None) => {}
        }
        let weight = selection.rows.iter().map(|(_, row)| row.weight()).sum();
        part.state.steps += 1;
        part.state.moved_bytes += weight;
        self.ship(part, &table, ranges, &interval, selection.rows)?;
        Ok(Some(Moved::Range { weight, end: interval.to }))
    }
}

impl MoveStep {
    fn choose_interval(&self, ranges: &Ranges, own_part: u8) -> Option<Interval> {
        let common_border = || {
            let mut neighbours = ranges.iter().zip(ranges.iter().skip(1));
            neighbours.find_map(|((_, lower), (interval, upper))| {
                (lower.owner == self.receiver && upper.owner == own_part).then_some(interval.from)
            })
        };
        let allowed =
            Interval { from: self.from.clone().or_else(common_border).unwrap_or_default(), ..Interval::all() };
        let (first, _) =
            ranges.iter().find(|(interval, range)| range.owner == own_part && interval.to > allowed.from)?;
        let (owned, _) = ranges.owner_around(&first.from);
        Some(owned.intersection(&allowed))
    }

    fn select_rows(
        &self,
        part: &Part<'_>,
        table: &Table,
        index: Option<usize>,
        interval: &Interval,
    ) -> Reply<Selection> {
        let local_indexes = table.with_indexes().filter(|other| index.is_none() && table.is_local(*other)).count();
        let mut selection = Selection {
            weight_max: self.weight_max,
            local_indexes: local_indexes as u64,
            rows: Vec::new(),
            weight: 0,
            journal_bytes: 0,
            separable_rows: 0,
            first_left_out: None,
        };
        let span = interval.span_in(self.target.space.id);
        let mut offer = |(_, position), row| Ok(selection.offer(position, row));
        match index {
            None => part.scan(ITEMS, &span, Direction::Forward, |key, item| offer(key, Row::Item(item)))?,
            Some(_) => part.scan(INDEX_ROWS, &span, Direction::Forward, |key, row| offer(key, Row::Index(row)))?,
        }
        Ok(selection)
    }

    fn ship(
        &self,
        part: &mut Part<'_>,
        table: &Table,
        mut ranges: Ranges,
        interval: &Interval,
        rows: Vec<(Position, Row)>,
    ) -> Reply<()> {
        let MoveStep { target, receiver, .. } = *self;
        for (position, row) in &rows {
            part.remove_local_rows(&local_rows(table, &ranges, position, row)?)?;
            part.delete(ITEMS, &(target.space.id, position.clone()))?;
            part.tally(target.space.id, row.bytes(), None)?;
        }
        let locks = part.take_locks(target.space.id, interval)?;
        let pieces = ranges.iter().map(|(piece, range)| (piece.intersection(interval), range.version));
        let mut shipment =
            Shipment { target, ranges: pieces.filter(|(piece, _)| !piece.is_empty()).collect(), rows, locks };
        if table.definition.name == TOKEN_TABLE {
            part.export_tokens(&mut shipment)?;
        }
        ranges.set_owner(interval, receiver);
        part.set_ranges(target.space, &ranges)?;
        part.send(receiver, Message::Shipment(shipment))
    }
}

impl Part<'_> {
    pub(crate) fn on_shipment(&mut self, mut shipment: Shipment) -> Reply<()> {
        let Some((table, index)) = self.resolve_if_present(shipment.target)? else { return Ok(()) };
        if table.definition.name == TOKEN_TABLE {
            self.import_tokens(&mut shipment)?;
        }
        let space = shipment.target.space;
        let owner = self.context.part;
        let mut ranges = self.ranges(space)?;
        for (interval, version) in shipment.ranges {
            let version = if bugs::TABLES_STEP_FORGETS_VERSION.is_planted() { table.filled_version() } else { version };
            ranges.set(&interval, Range { owner, version });
            if index.is_none() && version < table.filled_version() {
                self.put(UNFILLED, &space.id, &())?;
            }
        }
        for (position, row) in shipment.rows {
            if !bugs::TABLES_STEP_FORGETS_LOCAL_ROWS.is_planted() {
                self.add_local_rows(&local_rows(&table, &ranges, &position, &row)?)?;
            }
            self.tally(space.id, None, row.bytes())?;
            match row {
                Row::Item(item) => self.put(ITEMS, &(space.id, position), &item)?,
                Row::Index(row) => self.put(INDEX_ROWS, &(space.id, position), &row)?,
            }
        }
        for (position, mut lock) in shipment.locks {
            lock.number = 0;
            self.add_lock(&(space.id, position), &lock)?;
        }
        self.set_ranges(space, &ranges)
    }

    fn take_locks(&mut self, space_id: u64, interval: &Interval) -> Reply<Vec<(Position, Lock)>> {
        if self.state.locks == 0 || bugs::TABLES_STEP_LEAVES_LOCKS.is_planted() {
            return Ok(Vec::new());
        }
        let bytes_of = |(_, position): &(u64, Position), lock: &Lock| {
            position.len() as u64 + lock.item_bytes() + ROW_OVERHEAD_BYTES
        };
        let locks = self.first_rows(LOCKS, &interval.span_in(space_id), LOCKS_BYTES_MAX, bytes_of)?;
        if locks.iter().map(|(key, lock)| bytes_of(key, lock)).sum::<u64>() >= LOCKS_BYTES_MAX {
            return Err(Refusal::Again);
        }
        locks.iter().try_for_each(|(key, _)| self.remove_lock(key))?;
        Ok(locks.into_iter().map(|((_, position), lock)| (position, lock)).collect())
    }
}

fn local_rows(table: &Table, ranges: &Ranges, position: &Position, row: &Row) -> Reply<Vec<LocalRow>> {
    let has_local_rows = table.expiry.is_some() || table.with_indexes().any(|index| table.is_local(index));
    match row {
        Row::Item(item) if has_local_rows => {
            Ok(DerivedRows::of(table, 0..=ranges.at(position).version, position, Some(&item.unpack()?)).local)
        }
        _ => Ok(Vec::new()),
    }
}
