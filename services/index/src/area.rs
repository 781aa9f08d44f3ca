//! [`Area`]: the extents of one file or manifest, and [`Areas`]: all of a volume, with its free space. Their I/O blocks.
//!
//! An area is free again when nothing refers to it: neither the tree on the volume, nor a view of an earlier one. No list of
//! free space is stored, since it follows from the manifest.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use holdfast_service_journal::BLOCK_BYTES;
use parking_lot::RwLock;

use crate::cache::Cache;
use crate::device::{DISCARD_BYTES_MAX, Device, REQUEST_BYTES_MAX, pieces, read_extents, wait, whole_blocks};
use crate::error::Error;
use crate::extent_set::ExtentSet;
use crate::format::Extent;

const DISCARDS_AT_ONCE: usize = 16;

static LAST_ID: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Area {
    /// No other area of the process ever has it.
    pub id: u64,
    pub cache: Cache,
    device: Arc<dyn Device>,
    extents: RwLock<Vec<Extent>>,
    /// Its space was needed while a view still referred to it.
    is_revoked: AtomicBool,
}

pub(crate) struct Areas {
    pub device: Arc<dyn Device>,
    pub cache: Cache,
    all: Vec<Arc<Area>>,
    free: ExtentSet,
    /// The part of the volume that they share.
    span: Range<u64>,
    /// A new area is a multiple of this, which keeps its extents long.
    unit_bytes: u64,
}

impl Area {
    pub fn extents(&self) -> Vec<Extent> {
        self.extents.read().clone()
    }

    pub fn bytes(&self) -> u64 {
        self.extents.read().iter().map(|extent| extent.length).sum()
    }

    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }

    /// `part` counts from the start of the area.
    pub fn read(&self, part: Range<u64>) -> Result<Bytes, Error> {
        Ok(Area::read_each(&[(self, part)])?.swap_remove(0))
    }

    /// The areas have to be of one volume.
    pub fn read_each(parts: &[(&Area, Range<u64>)]) -> Result<Vec<Bytes>, Error> {
        let Some((first, _)) = parts.first() else { return Ok(Vec::new()) };
        let mut extents = Vec::new();
        for (area, part) in parts {
            extents.extend(area.locate(whole_blocks(part.clone()))?);
        }
        let mut rest = first.read_volume(&extents)?;
        let take = |(area, part): &(&Area, Range<u64>)| {
            if area.is_revoked() {
                return Err(Error::ViewExpired);
            }
            let blocks = whole_blocks(part.clone());
            let bytes = rest.split_to((blocks.end - blocks.start) as usize);
            Ok(bytes.slice((part.start - blocks.start) as usize..(part.end - blocks.start) as usize))
        };
        parts.iter().map(take).collect()
    }

    pub fn read_volume(&self, extents: &[Extent]) -> Result<Bytes, Error> {
        let bytes = read_extents(&*self.device, extents)?;
        // After the read, since the area may have been revoked during it.
        if self.is_revoked() { Err(Error::ViewExpired) } else { Ok(bytes) }
    }

    fn locate(&self, part: Range<u64>) -> Result<Vec<Extent>, Error> {
        let mut located = Vec::new();
        let mut position = 0;
        for extent in self.extents.read().iter() {
            let start = part.start.max(position);
            let end = part.end.min(position + extent.length);
            if start < end {
                located.push(Extent { offset: extent.offset + start - position, length: end - start });
            }
            position += extent.length;
        }
        if part.end <= position { Ok(located) } else { Err(Error::Damaged) }
    }
}

impl Areas {
    /// Everything from `offset` on is free.
    pub fn new(device: Arc<dyn Device>, cache: Cache, offset: u64, unit_bytes: u64) -> Areas {
        let mut areas =
            Areas { device, cache, all: Vec::new(), free: ExtentSet::default(), span: offset..offset, unit_bytes };
        areas.follow_size();
        areas
    }

    pub fn capacity_bytes(&self) -> u64 {
        self.span.end - self.span.start
    }

    pub fn free_bytes(&self) -> u64 {
        self.free.bytes()
    }

    pub fn has_unreferenced(&self) -> bool {
        self.all.iter().any(is_unreferenced)
    }

    pub fn other_than(&self, ids: &HashSet<u64>) -> impl Iterator<Item = &Arc<Area>> {
        self.all.iter().filter(|area| !ids.contains(&area.id))
    }

    pub fn follow_size(&mut self) {
        let end = self.span.end.max(self.device.size() / BLOCK_BYTES * BLOCK_BYTES);
        self.free.insert(Extent { offset: self.span.end, length: end - self.span.end });
        self.span.end = end;
    }

    /// An area that an earlier opening has written.
    pub fn adopt(&mut self, extents: Vec<Extent>) -> Result<Arc<Area>, Error> {
        if extents.iter().all(|extent| self.free.remove(*extent)) { Ok(self.add(extents)) } else { Err(Error::Damaged) }
    }

    /// Records of the journal queue behind these writes, so only the length of one request is in flight.
    pub fn write(&mut self, mut content: Vec<u8>) -> Result<Arc<Area>, Error> {
        content.resize(content.len().next_multiple_of(BLOCK_BYTES as usize), 0);
        let length = content.len() as u64;
        let extents = self.free.take(length.next_multiple_of(self.unit_bytes)).ok_or(Error::VolumeFull)?;
        let area = self.add(extents);
        let mut rest = Bytes::from(content);
        for piece in pieces(Extent { offset: 0, length }, REQUEST_BYTES_MAX) {
            let write = |extent: Extent| self.device.try_write(extent.offset, rest.split_to(extent.length as usize));
            // After a refusal the area is used again, so none of its writes may still be in flight.
            for result in wait(join_all(area.locate(piece.offset..piece.end())?.into_iter().map(write))) {
                result?;
            }
        }
        Ok(area)
    }

    /// The next [`Areas::reclaim`] frees the rest of the area, apart from shorter holes.
    pub fn shrink(&mut self, area: &Area, mut kept: ExtentSet, hole_bytes_min: u64) -> Result<(), Error> {
        let mut rest = ExtentSet::from_iter(area.extents());
        if !kept.extents().all(|extent| rest.remove(extent)) {
            return Err(Error::Damaged);
        }
        let (long_holes, short_holes): (Vec<_>, Vec<_>) =
            rest.extents().partition(|hole| hole.length >= hole_bytes_min);
        short_holes.into_iter().for_each(|hole| kept.insert(hole));
        *area.extents.write() = kept.extents().collect();
        self.add(long_holes);
        Ok(())
    }

    /// Reads of the other areas fail from now on, and the next [`Areas::reclaim`] frees them.
    pub fn revoke_other_than(&self, ids: &HashSet<u64>) {
        self.other_than(ids).for_each(|area| area.is_revoked.store(true, Ordering::SeqCst));
    }

    /// Frees the areas that nothing refers to, and gives their space back to the disks.
    pub fn reclaim(&mut self) -> Result<(), Error> {
        let areas: Vec<_> = self.all.extract_if(.., |area| is_unreferenced(area)).collect();
        self.cache.remove_areas(&areas.iter().map(|area| area.id).collect());
        let freed: ExtentSet = areas.iter().flat_map(|area| area.extents()).collect();
        let requests: Vec<Extent> = freed.extents().flat_map(|extent| pieces(extent, DISCARD_BYTES_MAX)).collect();
        for requests in requests.chunks(DISCARDS_AT_ONCE) {
            wait(try_join_all(requests.iter().map(|extent| self.device.discard(extent.offset, extent.length))))?;
        }
        freed.extents().for_each(|extent| self.free.insert(extent));
        Ok(())
    }

    fn add(&mut self, extents: Vec<Extent>) -> Arc<Area> {
        let area = Arc::new(Area {
            id: LAST_ID.fetch_add(1, Ordering::Relaxed),
            cache: self.cache.clone(),
            device: Arc::clone(&self.device),
            extents: RwLock::new(extents),
            is_revoked: AtomicBool::new(false),
        });
        self.all.push(Arc::clone(&area));
        area
    }
}

impl Drop for Areas {
    fn drop(&mut self) {
        self.cache.remove_areas(&self.all.iter().map(|area| area.id).collect());
    }
}

fn is_unreferenced(area: &Arc<Area>) -> bool {
    Arc::strong_count(area) == 1 || area.is_revoked()
}
