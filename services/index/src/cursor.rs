//! [`Cursor`]: a row of one run, and [`Cursors`]: the latest row of each key in several runs.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_service_journal::Direction;

use crate::block::{Block, Row, row_bytes};
use crate::device::REQUEST_BYTES_MAX;
use crate::error::Error;
use crate::sorted_file::{ReadAhead, Run, SortedFile};

/// The rows `[from, to)` of a run. Without `to`, all from `from` on, and only forward.
#[derive(Clone, Copy)]
pub(crate) struct Slice<'a> {
    pub run: &'a Run,
    pub from: &'a [u8],
    pub to: Option<&'a [u8]>,
}

pub(crate) struct Cursors<'a> {
    /// By their keys in the direction, and with the same key from the latest run to the oldest.
    sorted: Vec<Cursor<'a>>,
}

struct Cursor<'a> {
    slice: Slice<'a>,
    /// Zero for the latest run.
    age: usize,
    file: usize,
    block: usize,
    row: usize,
    /// The present block, and those that were read ahead.
    blocks: VecDeque<Arc<Block>>,
    ahead: ReadAhead,
}

impl<'a> Cursors<'a> {
    /// The slices are of the latest run first.
    pub fn open(slices: impl Iterator<Item = Slice<'a>>, ahead: ReadAhead) -> Result<Cursors<'a>, Error> {
        let mut cursors = Cursors { sorted: Vec::new() };
        for (age, slice) in slices.enumerate() {
            if let Some(cursor) = Cursor::open(slice, age, ahead)? {
                cursors.sorted.insert(0, cursor);
                cursors.sort_from(0);
            }
        }
        Ok(cursors)
    }

    pub fn row(&self) -> Option<Row<'_>> {
        self.sorted.first().map(Cursor::row)
    }

    /// The file that begins with the present row, if no other run has a key up to its end. Only forward.
    pub fn lone_file(&self) -> Option<&'a Arc<SortedFile>> {
        let file = self.sorted.first().filter(|first| first.block == 0 && first.row == 0)?.file();
        self.sorted.get(1).is_none_or(|second| file.surely_ends_before(second.key())).then_some(file)
    }

    pub fn pass_lone_file(&mut self) -> Result<(), Error> {
        self.move_cursor(0, Cursor::next_file)
    }

    /// Goes to the next key. Returns the bytes of the rows that it has passed.
    pub fn advance(&mut self) -> Result<u64, Error> {
        let mut bytes = row_bytes(self.sorted[0].row());
        while let [first, second, ..] = &self.sorted[..]
            && first.key() == second.key()
        {
            bytes += row_bytes(second.row());
            self.move_cursor(1, Cursor::next_row)?;
        }
        self.move_cursor(0, Cursor::next_row)?;
        Ok(bytes)
    }

    fn move_cursor(
        &mut self,
        place: usize,
        step: impl Fn(&mut Cursor<'a>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if step(&mut self.sorted[place])? && self.sorted[place].is_in_slice() {
            self.sort_from(place);
        } else {
            self.sorted.remove(place);
        }
        Ok(())
    }

    /// Only the cursor at this place may be too early.
    fn sort_from(&mut self, place: usize) {
        let moved = &self.sorted[place];
        let is_earlier = |other: &&Cursor<'_>| {
            moved.ahead.direction.compare(other.key(), moved.key()).then(other.age.cmp(&moved.age)).is_lt()
        };
        let passed = self.sorted[place + 1..].iter().take_while(is_earlier).count();
        if passed > 0 {
            self.sorted[place..=place + passed].rotate_left(1);
        }
    }
}

/// Each move returns whether the run has such a row.
impl<'a> Cursor<'a> {
    fn open(slice: Slice<'a>, age: usize, ahead: ReadAhead) -> Result<Option<Cursor<'a>>, Error> {
        let Slice { run, from, to } = slice;
        let first_file = run.files_before(from)?;
        if run.files.get(first_file).is_none_or(|file| to.is_some_and(|to| to <= from || file.surely_begins_after(to)))
        {
            return Ok(None);
        }
        let (key, file) = match ahead.direction {
            Direction::Forward => (from, first_file),
            Direction::Backward => {
                let to = to.expect("a backward scan has an end");
                (to, run.files_before(to)?.min(run.files.len() - 1))
            }
        };
        let block = run.files[file].find_block(key)?;
        let blocks = run.files[file].read_blocks(block, ahead)?;
        let mut cursor = Cursor { slice, age, file, block, row: blocks[0].rows_before(key), blocks, ahead };
        let has_row = ahead.direction == Direction::Forward || cursor.next_row()?;
        Ok((has_row && cursor.is_in_slice()).then_some(cursor))
    }

    fn file(&self) -> &'a Arc<SortedFile> {
        &self.slice.run.files[self.file]
    }

    fn row(&self) -> Row<'_> {
        self.blocks[0].row(self.row)
    }

    fn key(&self) -> &[u8] {
        let (key, _) = self.row();
        key
    }

    fn is_in_slice(&self) -> bool {
        match self.ahead.direction {
            Direction::Forward => self.slice.to.is_none_or(|to| self.key() < to),
            Direction::Backward => self.key() >= self.slice.from,
        }
    }

    fn next_row(&mut self) -> Result<bool, Error> {
        let Some(row) = self.following(self.row, self.blocks[0].rows()) else { return self.next_block() };
        self.row = row;
        Ok(true)
    }

    /// A scan reads about twice as much ahead as it has read so far.
    fn next_block(&mut self) -> Result<bool, Error> {
        let passed = self.blocks.pop_front().expect("there is a present block");
        self.ahead.bytes = REQUEST_BYTES_MAX.min(self.ahead.bytes + 2 * passed.memory_bytes() as u64);
        let Some(block) = self.following(self.block, self.file().blocks()) else { return self.next_file() };
        self.enter_block(block).map(|()| true)
    }

    fn next_file(&mut self) -> Result<bool, Error> {
        let Some(file) = self.following(self.file, self.slice.run.files.len()) else { return Ok(false) };
        // A merge that has passed a file may well pass the next one too.
        if !std::mem::take(&mut self.blocks).is_empty() {
            self.ahead.bytes = 0;
        }
        self.file = file;
        self.enter_block(self.first_of(self.file().blocks())).map(|()| true)
    }

    fn enter_block(&mut self, block: usize) -> Result<(), Error> {
        if self.blocks.is_empty() {
            self.blocks = self.file().read_blocks(block, self.ahead)?;
        }
        self.block = block;
        self.row = self.first_of(self.blocks[0].rows());
        Ok(())
    }

    fn first_of(&self, count: usize) -> usize {
        if self.ahead.direction == Direction::Forward { 0 } else { count - 1 }
    }

    fn following(&self, number: usize, count: usize) -> Option<usize> {
        match self.ahead.direction {
            Direction::Forward => Some(number + 1).filter(|next| *next < count),
            Direction::Backward => number.checked_sub(1),
        }
    }
}
