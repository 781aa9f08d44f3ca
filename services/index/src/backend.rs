//! [`Backend`]: the part of the volume behind the ring, as the file of redb.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_attach_handle::Error;
use holdfast_service_journal::{BLOCK_BYTES, Header};
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use crate::device::{Device, wait};
use crate::extents::{EXTENT_BYTES, Extents, FILE_BYTES_MAX, table_blocks};

const BLOCK: usize = BLOCK_BYTES as usize;
/// It divides an extent.
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// Blocks that are sent together. Records of the journal queue behind them, so a checkpoint delays those by this much.
const UNWRITTEN_BLOCKS_MAX: usize = 256;

#[derive(Clone)]
pub(crate) struct Backend(Arc<Shared>);

struct Shared {
    device: Arc<dyn Device>,
    offset: u64,
    /// Locked by the one thread that writes.
    file: Mutex<File>,
    /// By their offsets in the file. They stay until they are on the volume.
    unwritten: Mutex<BTreeMap<u64, Bytes>>,
    extents: Mutex<Extents>,
    is_closed: AtomicBool,
}

struct File {
    /// As it is on the volume. It has no length while the tree is being created, so that a crash then leaves no tree.
    header: Header,
    length: u64,
}

impl Backend {
    pub fn new(device: Arc<dyn Device>, header: Header) -> Backend {
        let (file, offset) = (Mutex::new(File { header, length: header.tree_bytes }), header.tree_offset());
        Backend(Arc::new(Shared {
            device,
            offset,
            file,
            unwritten: Mutex::default(),
            extents: Mutex::default(),
            is_closed: false.into(),
        }))
    }

    /// Has to come before any other call.
    pub fn read_extents(&self) -> Result<(), Error> {
        let device = self.device()?;
        let length = self.0.file.lock().length.min(FILE_BYTES_MAX);
        let read = |(offset, length)| device.read(self.0.offset + offset, length as u32);
        let table = wait(try_join_all(pieces(table_blocks(0..length), REQUEST_BYTES_MAX).map(read)))?.concat();
        *self.0.extents.lock() = Extents::decode(&table, length);
        Ok(())
    }

    /// From now on, every opening finds the tree.
    pub fn publish(&self) -> Result<(), Error> {
        let mut file = self.0.file.lock();
        let tree_bytes = file.length;
        self.change_header(&mut file, |header| header.tree_bytes = tree_bytes)
    }

    pub fn note_finished_opening(&self) -> Result<(), Error> {
        self.change_header(&mut self.0.file.lock(), |header| header.unfinished_openings = 0)
    }

    /// Fails all further requests.
    pub fn disconnect(&self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
    }

    fn device(&self) -> Result<&dyn Device, Error> {
        if self.0.is_closed.load(Ordering::Relaxed) { Err(Error::Released) } else { Ok(&*self.0.device) }
    }

    fn change_header(&self, file: &mut File, change: impl FnOnce(&mut Header)) -> Result<(), Error> {
        let mut header = file.header;
        change(&mut header);
        if header != file.header {
            wait(self.device()?.write(0, header.encode()))?;
        }
        file.header = header;
        Ok(())
    }

    fn read_blocks(&self, blocks: Range<u64>) -> Result<Vec<u8>, Error> {
        // Before the read, since a block leaves this map once it is written.
        let unwritten: Vec<(u64, Bytes)> =
            self.0.unwritten.lock().range(blocks.clone()).map(|(offset, block)| (*offset, block.clone())).collect();
        let device = self.device()?;
        let read = async |(offset, length): (u64, u64)| match self.locate(offset) {
            Some(offset) => device.read(offset, length as u32).await,
            None => Ok(vec![0; length as usize].into()),
        };
        let mut bytes = wait(try_join_all(pieces(blocks.clone(), REQUEST_BYTES_MAX).map(read)))?.concat();
        for (offset, block) in unwritten {
            bytes[(offset - blocks.start) as usize..][..BLOCK].copy_from_slice(&block);
        }
        Ok(bytes)
    }

    /// Writes neighbouring blocks in one request.
    fn flush(&self, _: &mut File) -> Result<(), Error> {
        let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
        for (offset, block) in self.0.unwritten.lock().iter() {
            match runs.last_mut() {
                Some((start, run))
                    if *start + run.len() as u64 == *offset && !offset.is_multiple_of(REQUEST_BYTES_MAX) =>
                {
                    run.extend_from_slice(block);
                }
                _ => runs.push((*offset, block.to_vec())),
            }
        }
        let device = self.device()?;
        let write = |(offset, run): (u64, Vec<u8>)| Ok(device.write(self.provide_place(offset)?, run.into()));
        let writes = runs.into_iter().map(write).collect::<Result<Vec<_>, Error>>()?;
        wait(try_join_all(writes))?;
        self.0.unwritten.lock().clear();
        Ok(())
    }

    /// The offset on the volume of a byte of the file.
    fn locate(&self, offset: u64) -> Option<u64> {
        self.0.extents.lock().locate(offset).map(|offset| self.0.offset + offset)
    }

    /// A place is empty before the table names it, and the table names it before it gets data.
    fn provide_place(&self, offset: u64) -> Result<u64, Error> {
        if let Some(offset) = self.locate(offset) {
            return Ok(offset);
        }
        let place = self.0.extents.lock().first_free();
        self.discard_on_volume(self.0.offset + place.start, EXTENT_BYTES)?;
        self.0.extents.lock().assign(offset, &place);
        self.write_table(offset..offset + 1)?;
        Ok(self.0.offset + place.start + offset % EXTENT_BYTES)
    }

    fn write_table(&self, part_of_file: Range<u64>) -> Result<(), Error> {
        pieces(table_blocks(part_of_file), REQUEST_BYTES_MAX).try_for_each(|(offset, length)| {
            let blocks = self.0.extents.lock().encode(offset..offset + length);
            wait(self.device()?.write(self.0.offset + offset, blocks))
        })
    }

    fn discard(&self, part: Range<u64>) -> Result<(), Error> {
        let mut placed = pieces(whole_blocks(part), EXTENT_BYTES)
            .filter_map(|(offset, length)| Some((self.locate(offset)?, length)));
        placed.try_for_each(|(offset, length)| self.discard_on_volume(offset, length))
    }

    fn discard_on_volume(&self, offset: u64, length: u64) -> Result<(), Error> {
        let device = self.device()?;
        let length = length.min(device.size().saturating_sub(offset));
        if length == 0 { Ok(()) } else { wait(device.discard(offset, length)) }
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.file.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let blocks = whole_blocks(offset..offset + out.len() as u64);
        let bytes = self.read_blocks(blocks.clone()).map_err(failed)?;
        out.copy_from_slice(&bytes[(offset - blocks.start) as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut file = self.0.file.lock();
        let former_length = file.length;
        self.flush(&mut file).map_err(failed)?;
        if length > FILE_BYTES_MAX {
            return Err(failed(Error::OutOfRange));
        }
        // New bytes have to be zero, whatever a crash or a longer file has left there.
        if length > former_length {
            self.write_table(former_length..length).map_err(failed)?;
        }
        self.discard(former_length.next_multiple_of(BLOCK_BYTES)..length).map_err(failed)?;
        if file.header.tree_bytes > 0 {
            self.change_header(&mut file, |header| header.tree_bytes = length).map_err(failed)?;
        }
        file.length = length;
        self.discard(length.next_multiple_of(BLOCK_BYTES)..former_length).map_err(failed)?;
        self.0.extents.lock().truncate(length);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.flush(&mut self.0.file.lock()).map_err(failed)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut file = self.0.file.lock();
        let blocks = whole_blocks(offset..offset + data.len() as u64);
        let bytes = if blocks.end - blocks.start == data.len() as u64 {
            Bytes::copy_from_slice(data)
        } else {
            let mut bytes = self.read_blocks(blocks.clone()).map_err(failed)?;
            bytes[(offset - blocks.start) as usize..][..data.len()].copy_from_slice(data);
            bytes.into()
        };
        let is_full = {
            let mut unwritten = self.0.unwritten.lock();
            unwritten.extend(blocks.step_by(BLOCK).zip(bytes.chunks(BLOCK).map(|block| bytes.slice_ref(block))));
            unwritten.len() >= UNWRITTEN_BLOCKS_MAX
        };
        if is_full { self.flush(&mut file).map_err(failed) } else { Ok(()) }
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backend").finish_non_exhaustive()
    }
}

fn whole_blocks(part: Range<u64>) -> Range<u64> {
    part.start / BLOCK_BYTES * BLOCK_BYTES..part.end.next_multiple_of(BLOCK_BYTES)
}

/// Offsets and lengths. No piece crosses a multiple of `unit`.
fn pieces(part: Range<u64>, unit: u64) -> impl Iterator<Item = (u64, u64)> {
    let starts = std::iter::successors(Some(part.start), move |start| Some((start + 1).next_multiple_of(unit)));
    starts
        .take_while(move |start| *start < part.end)
        .map(move |start| (start, (start + 1).next_multiple_of(unit).min(part.end) - start))
}

fn failed(error: Error) -> BackendError {
    BackendError::Io(std::io::Error::other(error))
}
