//! [`RedbTree`]: the tree of format 1, a file of redb. It is only read, until it is converted. All calls block.
//!
//! Behind the ring, the volume is divided into places of 4 MiB. Place 0 is a table with four bytes for each 4 MiB of the file,
//! little-endian: their place, or zero if they were never written.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{BLOCK_BYTES, Direction, Header, Position, Visit};
use parking_lot::Mutex;
use redb::{BackendError, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, StorageBackend, TableDefinition};

use crate::area::{Area, Areas};
use crate::device::{read_extents, whole_blocks};
use crate::error::Error;
use crate::extent_set::ExtentSet;
use crate::format::Extent;

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// One row: the offset and the checksum at which the replay begins.
const POSITION: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("position");
const PLACE_BYTES: u64 = 4 << 20;
const ENTRY_BYTES: u64 = 4;
const BLOCK: usize = BLOCK_BYTES as usize;
/// redb has a cache of its own, of this part of the common one.
const CACHE_PART: u64 = 4;

pub(crate) struct RedbTree {
    pub position: Position,
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    _database: redb::Database,
    file: File,
}

/// Where the file lies on the volume.
struct Layout {
    area: Arc<Area>,
    table: Extent,
    /// The offset of each part of the file.
    places: Vec<Option<u64>>,
    file_bytes: u64,
}

/// redb writes when it opens a file. That stays in memory, so each opening finds the same bytes.
#[derive(Clone)]
struct File {
    layout: Arc<Layout>,
    state: Arc<Mutex<FileState>>,
}

struct FileState {
    length: u64,
    written_blocks: BTreeMap<u64, Vec<u8>>,
    /// What was read from the volume, if that is recorded.
    reads: Option<ExtentSet>,
    is_closed: bool,
}

impl RedbTree {
    /// `extents`: those that a manifest names for it.
    pub fn open(areas: &mut Areas, header: &Header, extents: Option<Vec<Extent>>) -> Result<RedbTree, Error> {
        let table_bytes = PLACE_BYTES.min(header.redb_bytes.div_ceil(PLACE_BYTES) * ENTRY_BYTES);
        let table = Extent { offset: header.tree_offset(), length: table_bytes.next_multiple_of(BLOCK_BYTES) };
        let entries = read_extents(&*areas.device, &[table])?;
        let places: Vec<Option<u64>> = (entries[..table_bytes as usize].as_chunks().0.iter())
            .map(|entry| u64::from(u32::from_le_bytes(*entry)))
            .map(|place| (place > 0).then(|| table.offset + place * PLACE_BYTES))
            .collect();
        let extents = extents.unwrap_or_else(|| {
            // A checkpoint that did not fit has left places beyond the end of the volume.
            let end = table.offset + areas.capacity_bytes();
            let extent = |&offset: &u64| Extent { offset, length: PLACE_BYTES.min(end.saturating_sub(offset)) };
            places.iter().flatten().map(extent).chain([table]).collect::<ExtentSet>().extents().collect()
        });
        let layout = Layout { area: areas.adopt(extents)?, table, places, file_bytes: header.redb_bytes };
        Ok(RedbTree::with_layout(Arc::new(layout), None)?)
    }

    fn with_layout(layout: Arc<Layout>, reads: Option<ExtentSet>) -> Result<RedbTree, redb::Error> {
        let state = FileState { length: layout.file_bytes, written_blocks: BTreeMap::new(), reads, is_closed: false };
        let cache_bytes = layout.area.cache.capacity_bytes() / CACHE_PART;
        let file = File { layout, state: Arc::new(Mutex::new(state)) };
        let database = redb::Builder::new().set_cache_size(cache_bytes as usize).create_with_backend(file.clone())?;
        let transaction = database.begin_read()?;
        let position = transaction.open_table(POSITION)?.get(())?.map(|position| position.value());
        let (offset, checksum) = position.ok_or_else(|| redb::Error::Corrupted("it names no position".into()))?;
        let rows = transaction.open_table(ROWS)?;
        Ok(RedbTree { position: Position { offset, checksum }, rows, _database: database, file })
    }

    pub fn area(&self) -> &Area {
        &self.file.layout.area
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.rows.get(key).map_err(|error| self.cause_of(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    pub fn scan(&self, direction: Direction, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), Error> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let bounds = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        for row in direction.order(self.rows.range(bounds).map_err(|error| self.cause_of(error))?) {
            let (key, value) = row.map_err(|error| self.cause_of(error))?;
            if visit(key.value(), value.value()).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// redb does not report its free pages. So this opens the file again, reads all rows, and returns what that has read.
    pub fn needed_extents(&self) -> Result<ExtentSet, Error> {
        let layout = &self.file.layout;
        let traced = RedbTree::with_layout(Arc::clone(layout), Some(ExtentSet::from_iter([layout.table])))?;
        traced.scan(Direction::Forward, &[], None, &mut |_, _| ControlFlow::Continue(()))?;
        Ok(traced.file.state.lock().reads.take().expect("they are recorded"))
    }

    fn cause_of(&self, error: redb::StorageError) -> Error {
        if self.area().is_revoked() { Error::ViewExpired } else { Error::Redb(error.into()) }
    }
}

/// redb would commit when it is dropped, and read pages for that which may be overwritten.
impl Drop for RedbTree {
    fn drop(&mut self) {
        self.file.state.lock().is_closed = true;
    }
}

impl File {
    fn read_blocks(&self, blocks: Range<u64>) -> Result<Vec<u8>, BackendError> {
        let failed = |error| BackendError::Io(std::io::Error::other(error));
        if self.state.lock().is_closed {
            return Err(failed(Error::Stopped));
        }
        let mut bytes = Vec::new();
        let mut start = blocks.start;
        while start < blocks.end {
            let end = blocks.end.min((start + 1).next_multiple_of(PLACE_BYTES));
            if let Some(Some(place)) = self.layout.places.get((start / PLACE_BYTES) as usize) {
                let extent = Extent { offset: place + start % PLACE_BYTES, length: end - start };
                bytes.extend_from_slice(&self.layout.area.read_volume(&[extent]).map_err(failed)?);
                if let Some(reads) = &mut self.state.lock().reads {
                    reads.insert(extent);
                }
            }
            bytes.resize((end - blocks.start) as usize, 0);
            start = end;
        }
        for (offset, block) in self.state.lock().written_blocks.range(blocks.clone()) {
            bytes[(offset - blocks.start) as usize..][..BLOCK].copy_from_slice(block);
        }
        Ok(bytes)
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let blocks = whole_blocks(offset..offset + out.len() as u64);
        out.copy_from_slice(&self.read_blocks(blocks.clone())?[(offset - blocks.start) as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.state.lock().length = length;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let blocks = whole_blocks(offset..offset + data.len() as u64);
        let is_whole = blocks.end - blocks.start == data.len() as u64;
        let mut bytes = if is_whole { vec![0; data.len()] } else { self.read_blocks(blocks.clone())? };
        bytes[(offset - blocks.start) as usize..][..data.len()].copy_from_slice(data);
        self.state.lock().written_blocks.extend(blocks.step_by(BLOCK).zip(bytes.chunks(BLOCK).map(<[u8]>::to_vec)));
        Ok(())
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").finish_non_exhaustive()
    }
}
