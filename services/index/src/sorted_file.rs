//! [`SortedFile`]: rows that never change, and [`Run`]: such files whose keys follow each other. Their reads block.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use holdfast_service_journal::Direction;

use crate::area::Area;
use crate::block::Block;
use crate::cache::{Page, PageId};
use crate::error::Error;
use crate::filter::KeyHash;
use crate::format::{Branch, FileSummary, Pointer, SECTION_BLOCKS, compare_cut, decode};

/// Longer blocks gain little by being read together, and would displace each other in the cache.
const FETCHED_BLOCK_BYTES_MAX: u64 = 32 << 10;

pub(crate) struct SortedFile {
    pub summary: FileSummary,
    pub area: Arc<Area>,
}

#[derive(Clone, Default)]
pub(crate) struct Run {
    pub files: Vec<Arc<SortedFile>>,
}

/// How the blocks after a missing one are read with it.
#[derive(Clone, Copy)]
pub(crate) struct ReadAhead {
    pub direction: Direction,
    pub bytes: u64,
    pub fills_cache: bool,
}

/// The one block of a run that may have a key.
pub(crate) struct Candidate<'a> {
    pub file: &'a SortedFile,
    pub block: usize,
    pub mean_row_bytes: u64,
}

impl SortedFile {
    pub fn bytes(&self) -> u64 {
        self.summary.top.end()
    }

    pub fn blocks(&self) -> usize {
        self.summary.blocks as usize
    }

    /// It may be false although that is so, for long keys.
    pub fn surely_begins_after(&self, key: &[u8]) -> bool {
        compare_cut(&self.summary.first_key, key) == Some(Ordering::Greater)
    }

    /// As [`SortedFile::surely_begins_after`].
    pub fn surely_ends_before(&self, key: &[u8]) -> bool {
        compare_cut(&self.summary.top.last_key, key) == Some(Ordering::Less)
    }

    /// The first block that does not end before the key, or else the last one.
    pub fn find_block(&self, key: &[u8]) -> Result<usize, Error> {
        let (first_block, section) = self.find_section(key)?;
        Ok(first_block + self.find_child(&section, key, |child| first_block + child)?)
    }

    pub fn block(&self, number: usize) -> Result<Arc<Block>, Error> {
        let only_one = ReadAhead { direction: Direction::Forward, bytes: 0, fills_cache: true };
        Ok(self.read_blocks(number, only_one)?.pop_front().expect("it has the requested block"))
    }

    /// This block, and perhaps some that follow it in the direction.
    pub fn read_blocks(&self, number: usize, ahead: ReadAhead) -> Result<VecDeque<Arc<Block>>, Error> {
        let section = self.section_of(number)?;
        let child = number % SECTION_BLOCKS;
        let first = &section.children[child];
        if let Some(Page::Block(block)) = self.area.cache.get(self.page_id(first)) {
            return Ok(VecDeque::from([block]));
        }
        let others = match ahead.direction {
            Direction::Forward => &section.children[child + 1..],
            Direction::Backward => &section.children[..child],
        };
        let span_with = |other: &Pointer| first.offset.min(other.offset)..first.end().max(other.end());
        let is_near = |other: &&Pointer| span_with(other).end - span_with(other).start <= ahead.bytes;
        let mut pointers = vec![first];
        pointers.extend(ahead.direction.order(others.iter()).take_while(is_near));
        let span = span_with(pointers[pointers.len() - 1]);
        let bytes = self.area.read(span.clone())?;
        let decode_block = |pointer: &Pointer| {
            let bytes = &bytes[(pointer.offset - span.start) as usize..][..pointer.length as usize];
            let block = Arc::new(Block::decode(pointer.verify(bytes)?)?);
            if ahead.fills_cache {
                self.area.cache.insert(self.page_id(pointer), Page::Block(Arc::clone(&block)));
            }
            Ok(block)
        };
        pointers.into_iter().map(decode_block).collect()
    }

    fn section_of(&self, block: usize) -> Result<Arc<Branch>, Error> {
        self.branch(&self.branch(&self.summary.top)?.children[block / SECTION_BLOCKS])
    }

    /// With the number of its first block.
    fn find_section(&self, key: &[u8]) -> Result<(usize, Arc<Branch>), Error> {
        let top = self.branch(&self.summary.top)?;
        let section = self.find_child(&top, key, |section| (section + 1) * SECTION_BLOCKS - 1)?;
        Ok((section * SECTION_BLOCKS, self.branch(&top.children[section])?))
    }

    fn find_child(&self, branch: &Branch, key: &[u8], last_block_of: impl Fn(usize) -> usize) -> Result<usize, Error> {
        partition_point(branch.children.len() - 1, |child| {
            self.ends_before(&branch.children[child], last_block_of(child), key)
        })
    }

    fn ends_before(&self, pointer: &Pointer, last_block: usize, key: &[u8]) -> Result<bool, Error> {
        match compare_cut(&pointer.last_key, key) {
            Some(order) => Ok(order.is_lt()),
            None => self.block(last_block).map(|block| block.rows_before(key) == block.rows()),
        }
    }

    fn branch(&self, pointer: &Pointer) -> Result<Arc<Branch>, Error> {
        if let Some(Page::Branch(branch)) = self.area.cache.get(self.page_id(pointer)) {
            return Ok(branch);
        }
        let branch = Arc::new(decode(pointer.verify(&self.area.read(pointer.offset..pointer.end())?)?)?);
        self.area.cache.insert(self.page_id(pointer), Page::Branch(Arc::clone(&branch)));
        Ok(branch)
    }

    fn page_id(&self, pointer: &Pointer) -> PageId {
        PageId { area: self.area.id, offset: pointer.offset }
    }
}

impl Run {
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes()).sum()
    }

    pub fn files_before(&self, key: &[u8]) -> Result<usize, Error> {
        partition_point(self.files.len(), |number| {
            let file = &self.files[number];
            file.ends_before(&file.summary.top, file.blocks() - 1, key)
        })
    }

    /// `None`: the run has no row with the key.
    pub fn candidate(&self, key: &[u8], hash: KeyHash) -> Result<Option<Candidate<'_>>, Error> {
        let Some(file) = self.files.get(self.files_before(key)?).filter(|file| !file.surely_begins_after(key)) else {
            return Ok(None);
        };
        let (first_block, section) = file.find_section(key)?;
        if !hash.may_be_in(&section.filter) {
            return Ok(None);
        }
        let child = file.find_child(&section, key, |child| first_block + child)?;
        let pointer = &section.children[child];
        Ok(Some(Candidate { file, block: first_block + child, mean_row_bytes: pointer.length / pointer.rows }))
    }
}

/// Brings these blocks into the cache, with all reads under way at once.
pub(crate) fn fetch_blocks(candidates: &[Candidate<'_>]) -> Result<(), Error> {
    let mut missing = BTreeMap::new();
    for Candidate { file, block, .. } in candidates {
        let section = file.section_of(*block)?;
        let pointer = &section.children[block % SECTION_BLOCKS];
        if pointer.length <= FETCHED_BLOCK_BYTES_MAX && !file.area.cache.contains(file.page_id(pointer)) {
            missing.insert(file.page_id(pointer), (&*file.area, pointer.clone()));
        }
    }
    let parts: Vec<_> = missing.values().map(|(area, pointer)| (*area, pointer.offset..pointer.end())).collect();
    for ((id, (area, pointer)), bytes) in missing.iter().zip(Area::read_each(&parts)?) {
        area.cache.insert(*id, Page::Block(Arc::new(Block::decode(pointer.verify(&bytes)?)?)));
    }
    Ok(())
}

/// As that of slices, for a predicate that can fail.
fn partition_point(count: usize, is_before: impl Fn(usize) -> Result<bool, Error>) -> Result<usize, Error> {
    let mut unknown = 0..count;
    while !unknown.is_empty() {
        let middle = unknown.start.midpoint(unknown.end);
        if is_before(middle)? {
            unknown.start = middle + 1;
        } else {
            unknown.end = middle;
        }
    }
    Ok(unknown.start)
}
