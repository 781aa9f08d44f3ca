//! [`RunWriter`]: makes sorted files of rows whose keys rise.

use std::ops::Range;
use std::sync::Arc;

use prost::Message as _;

use crate::area::Areas;
use crate::block::{Block, Row, append_row, row_bytes};
use crate::cache::{Page, PageId};
use crate::error::Error;
use crate::filter::{self, KeyHash};
use crate::format::{Branch, FileSummary, Pointer, SECTION_BLOCKS, cut};
use crate::policy::Sizes;
use crate::sorted_file::{Run, SortedFile};

pub(crate) struct RunWriter<'a> {
    areas: &'a mut Areas,
    sizes: Sizes,
    /// Branches are always cached.
    caches_blocks: bool,
    file: UnwrittenFile,
    run: Run,
}

#[derive(Default)]
struct UnwrittenFile {
    bytes: Vec<u8>,
    summary: FileSummary,
    /// Where the open block begins in `bytes`, and where its last key lies.
    block_start: usize,
    last_key: Range<usize>,
    block_rows: u64,
    /// Those of the open section.
    blocks: Vec<Pointer>,
    hashes: Vec<KeyHash>,
    sections: Vec<Pointer>,
    /// For the cache, with their offsets.
    pages: Vec<(u64, Page)>,
}

impl RunWriter<'_> {
    pub fn new(areas: &mut Areas, sizes: Sizes, caches_blocks: bool) -> RunWriter<'_> {
        RunWriter { areas, sizes, caches_blocks, file: UnwrittenFile::default(), run: Run::default() }
    }

    /// Whether a step that has done this much work should end. It avoids to leave a short file.
    pub fn ends_step_after(&self, work_bytes: u64) -> bool {
        work_bytes >= self.sizes.step_bytes * if self.file.bytes.is_empty() { 1 } else { 4 }
    }

    pub fn add_value(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.add((key, Some(value)))
    }

    pub fn add_deletion(&mut self, key: &[u8], deleted_bytes: u64) -> Result<(), Error> {
        self.file.summary.deleted_bytes += deleted_bytes.max(1);
        self.add((key, None))
    }

    pub fn add_file(&mut self, file: Arc<SortedFile>) -> Result<(), Error> {
        self.end_file()?;
        self.run.files.push(file);
        Ok(())
    }

    pub fn finish(mut self) -> Result<Run, Error> {
        self.end_file()?;
        Ok(self.run)
    }

    fn add(&mut self, row: Row<'_>) -> Result<(), Error> {
        let (key, value) = row;
        let file = &mut self.file;
        if file.bytes.is_empty() {
            file.summary.first_key = cut(key);
            file.bytes.reserve((self.sizes.file_bytes + self.sizes.unit_bytes) as usize);
        } else {
            assert!(file.bytes[file.last_key.clone()] < *key, "the keys of a file must rise");
            // A long row gets a block of its own, so that it is not read with its neighbours.
            if (file.bytes.len() - file.block_start) as u64 + row_bytes(row) > self.sizes.block_bytes {
                file.end_block(self.caches_blocks);
            }
        }
        append_row(&mut file.bytes, row);
        let key_end = file.bytes.len() - value.map_or(0, <[u8]>::len);
        file.last_key = key_end - key.len()..key_end;
        file.block_rows += 1;
        file.hashes.push(KeyHash::of(key));
        // The last branches then fit into the same unit.
        if file.bytes.len() as u64 + self.sizes.unit_bytes / 4 >= self.sizes.file_bytes {
            self.end_file()?;
        }
        Ok(())
    }

    fn end_file(&mut self) -> Result<(), Error> {
        let mut file = std::mem::take(&mut self.file);
        if file.bytes.is_empty() {
            return Ok(());
        }
        file.end_block(self.caches_blocks);
        if !file.blocks.is_empty() {
            file.end_section();
        }
        let top = Branch { children: std::mem::take(&mut file.sections), ..Branch::default() };
        file.summary.top = file.append_branch(top);
        let area = self.areas.write(file.bytes)?;
        for (offset, page) in file.pages {
            area.cache.insert(PageId { area: area.id, offset }, page);
        }
        self.run.files.push(Arc::new(SortedFile { summary: file.summary, area }));
        Ok(())
    }
}

impl UnwrittenFile {
    fn end_block(&mut self, is_cached: bool) {
        let bytes = &self.bytes[self.block_start..];
        let offset = self.block_start as u64;
        if is_cached {
            self.pages.push((offset, Page::Block(Arc::new(Block::decode(bytes).expect("it was just encoded")))));
        }
        let last_key = cut(&self.bytes[self.last_key.clone()]);
        self.blocks.push(Pointer {
            last_key,
            rows: std::mem::take(&mut self.block_rows),
            ..Pointer::to(bytes, offset)
        });
        self.summary.blocks += 1;
        if self.blocks.len() == SECTION_BLOCKS {
            self.end_section();
        }
        self.block_start = self.bytes.len();
    }

    fn end_section(&mut self) {
        let section = Branch { children: std::mem::take(&mut self.blocks), filter: filter::encode(&self.hashes) };
        self.hashes.clear();
        let pointer = self.append_branch(section);
        self.sections.push(pointer);
    }

    fn append_branch(&mut self, branch: Branch) -> Pointer {
        let bytes = branch.encode_to_vec();
        let pointer = Pointer {
            last_key: cut(&self.bytes[self.last_key.clone()]),
            rows: branch.children.iter().map(|child| child.rows).sum(),
            ..Pointer::to(&bytes, self.bytes.len() as u64)
        };
        self.bytes.extend_from_slice(&bytes);
        self.pages.push((pointer.offset, Page::Branch(Arc::new(branch))));
        pointer
    }
}
