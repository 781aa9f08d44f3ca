//! Writes the data of a backup to a target. It changes nothing in the store.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_backup_format::{Entry, Manifest, PackReader, SLOT_BYTES};
use holdfast_types::block::REQUEST_BYTES_MAX;
use holdfast_types::id::VolumeId;

use crate::error::joined;
use crate::snapshot::{PAGE, SLOT};
use crate::store::REQUESTS_MAX;
use crate::{BackupStore, Error};

/// Slots that one request fetches: up to 4 MiB.
const FETCH_SLOTS_MAX: usize = 64;
pub(crate) const WRITE_SLOTS_MAX: usize = REQUEST_BYTES_MAX as usize / SLOT_BYTES;

/// Where a backup is restored to. It has the size of the backup, and is zero at first.
pub trait Target: Send + Sync + 'static {
    /// Writes up to 1 MiB. It may block, and is called by several threads for ranges that do not overlap.
    fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDamage {
    Fail,
    /// What the store has lost stays zero.
    Skip,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub written_bytes: u64,
    /// Ranges that were skipped, in rising order.
    pub lost: Vec<Range<u64>>,
}

pub(crate) struct Job<T> {
    pub(crate) store: Arc<BackupStore>,
    pub(crate) line: VolumeId,
    pub(crate) target: Arc<T>,
    pub(crate) size_bytes: u64,
    pub(crate) on_damage: OnDamage,
}

/// Part of one page.
pub(crate) enum Part {
    /// Slots that are adjacent in their pack.
    Slots(Vec<(u32, Entry)>),
    Lost(Range<u64>),
}

/// Begins at `done_bytes`, and raises it to the offset below which everything is written.
pub async fn restore<T: Target>(
    store: &Arc<BackupStore>,
    line: VolumeId,
    manifest: &Manifest,
    target: Arc<T>,
    on_damage: OnDamage,
    done_bytes: &AtomicU64,
) -> Result<Restored, Error> {
    let job =
        Arc::new(Job { store: Arc::clone(store), line, target, size_bytes: manifest.summary.size_bytes, on_damage });
    let first = u32::try_from(done_bytes.load(Ordering::Relaxed) / PAGE).unwrap_or(u32::MAX);
    let pages: Vec<(u32, Entry)> =
        manifest.pages.entries.range(first..).map(|(number, entry)| (*number, *entry)).collect();
    let parts = stream::iter(pages)
        .map(|(number, entry)| job.parts(number, entry))
        .buffered(REQUESTS_MAX)
        .map_ok(|parts| stream::iter(parts).map(Ok::<_, Error>))
        .try_flatten()
        .map_ok(|part| {
            let (offset, task) = (part.offset(), tokio::spawn(Arc::clone(&job).restore(part)));
            async move { joined(task.await).await.map(|restored| (offset, restored)) }
        })
        .try_buffered(REQUESTS_MAX);
    let (mut parts, mut all) = (pin!(parts), Restored::default());
    while let Some((offset, part)) = parts.try_next().await? {
        done_bytes.store(offset, Ordering::Relaxed);
        all.written_bytes += part.written_bytes;
        for lost in part.lost {
            match all.lost.last_mut().filter(|last| last.end == lost.start) {
                Some(last) => last.end = lost.end,
                None => all.lost.push(lost),
            }
        }
    }
    Ok(all)
}

/// Reads the slots of a backup from its restored copy, and compares them with their hashes. `read` gets ranges of up to
/// 1 MiB, and may block.
pub async fn compare(
    store: &Arc<BackupStore>,
    line: VolumeId,
    manifest: &Manifest,
    read: impl Fn(Range<u64>) -> std::io::Result<Vec<u8>> + Clone + Send + 'static,
) -> Result<(), Error> {
    for (number, entry) in &manifest.pages.entries {
        let slots: Vec<(u32, Entry)> = store.page(line, *number, *entry).await?.entries.into_iter().collect();
        let (store, read, size_bytes) = (Arc::clone(store), read.clone(), manifest.summary.size_bytes);
        let compare = move || {
            for run in adjacent(&slots) {
                let start = u64::from(run[0].0) * SLOT;
                let mut data = read(start..size_bytes.min(start + run.len() as u64 * SLOT)).map_err(Error::Target)?;
                data.resize(run.len() * SLOT_BYTES, 0);
                let mut slots = run.iter().zip(data.chunks(SLOT_BYTES));
                if let Some(((slot, _), _)) = slots.find(|((_, entry), data)| store.key.hash_slot(data) != entry.hash) {
                    return Err(Error::Differs { offset: u64::from(*slot) * SLOT });
                }
            }
            Ok(())
        };
        joined(tokio::task::spawn_blocking(compare).await).await?;
    }
    Ok(())
}

/// Splits slots into those that one request to a volume covers.
fn adjacent(slots: &[(u32, Entry)]) -> impl Iterator<Item = &[(u32, Entry)]> {
    slots.chunk_by(|(a, _), (b, _)| a + 1 == *b).flat_map(|run| run.chunks(WRITE_SLOTS_MAX))
}

/// Splits slots into those that one request to the store fetches.
pub(crate) fn fetches(slots: &[(u32, Entry)]) -> impl Iterator<Item = &[(u32, Entry)]> {
    let runs = slots.chunk_by(|(_, a), (_, b)| a.pack == b.pack && a.range().end == b.range().start);
    runs.flat_map(|run| run.chunks(FETCH_SLOTS_MAX))
}

impl Part {
    fn offset(&self) -> u64 {
        match self {
            Part::Slots(slots) => u64::from(slots[0].0) * SLOT,
            Part::Lost(range) => range.start,
        }
    }
}

impl<T: Target> Job<T> {
    async fn parts(&self, number: u32, entry: Entry) -> Result<Vec<Part>, Error> {
        let Some(page) = self.unless_skipped(self.store.page(self.line, number, entry).await)? else {
            return Ok(vec![Part::Lost(self.within(u64::from(number) * PAGE, PAGE))]);
        };
        Ok(fetches(&page.entries.into_iter().collect::<Vec<_>>()).map(|run| Part::Slots(run.to_vec())).collect())
    }

    pub(crate) async fn restore(self: Arc<Self>, part: Part) -> Result<Restored, Error> {
        let slots = match part {
            Part::Slots(slots) => slots,
            Part::Lost(range) => return Ok(Restored { written_bytes: 0, lost: vec![range] }),
        };
        let (first, last) = (slots[0].1, slots[slots.len() - 1].1);
        let fetched = self.store.read_pack(self.line, first.pack, first.range().start..last.range().end).await;
        let Some((name, reader, sealed)) = self.unless_skipped(fetched)? else {
            return Ok(Restored { written_bytes: 0, lost: slots.iter().map(|(slot, _)| self.slot(*slot)).collect() });
        };
        joined(tokio::task::spawn_blocking(move || self.write(&slots, &name, &reader, sealed)).await).await
    }

    fn write(
        &self,
        slots: &[(u32, Entry)],
        name: &str,
        reader: &PackReader,
        mut sealed: Bytes,
    ) -> Result<Restored, Error> {
        let mut restored = Restored::default();
        let mut data = Vec::with_capacity(REQUEST_BYTES_MAX as usize);
        for run in adjacent(slots) {
            data.clear();
            for (slot, entry) in run {
                let item = sealed.split_to(sealed.len().min(entry.length as usize));
                match self
                    .unless_skipped(reader.slot(&self.store.key, *slot, entry, &item).map_err(Error::damaged(name)))?
                {
                    Some(content) => data.extend_from_slice(&content),
                    None => {
                        data.resize(data.len() + SLOT_BYTES, 0);
                        restored.lost.push(self.slot(*slot));
                    }
                }
            }
            let range = self.within(u64::from(run[0].0) * SLOT, data.len() as u64);
            self.target.write(range.start, &data[..(range.end - range.start) as usize]).map_err(Error::Target)?;
            restored.written_bytes += range.end - range.start;
        }
        Ok(restored)
    }

    fn unless_skipped<V>(&self, result: Result<V, Error>) -> Result<Option<V>, Error> {
        match result {
            Err(error) if error.is_damage() && self.on_damage == OnDamage::Skip => Ok(None),
            result => result.map(Some),
        }
    }

    fn slot(&self, slot: u32) -> Range<u64> {
        self.within(u64::from(slot) * SLOT, SLOT)
    }

    fn within(&self, offset: u64, length: u64) -> Range<u64> {
        offset.min(self.size_bytes)..(offset + length).min(self.size_bytes)
    }
}
