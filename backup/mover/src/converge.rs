//! [`Rewrite`]: makes a volume equal a backup or one of its snapshots, in place, by the slots that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_backup_format::{Entry, Hash, Manifest, SLOT_BYTES, Table};
use holdfast_backup_repository::PackId;
use holdfast_types::id::VolumeId;

use crate::bugs;
use crate::error::joined;
use crate::restore::{Job, Part, WRITE_SLOTS_MAX, fetches};
use crate::snapshot::{Cursor, PAGE, SLOT, has_turn, runs};
use crate::store::REQUESTS_MAX;
use crate::{BackupStore, Error, OnDamage, Snapshot, Target};

/// Pages that are compared at the same time, each with up to [`REQUESTS_MAX`] reads of 1 MiB.
const PAGES_MAX: usize = 4;

/// A target that may have other data at first.
pub trait Rewritable: Target {
    /// Makes up to 64 MiB zero. It may block, like [`Target::write`].
    fn discard(&self, offset: u64, length: u64) -> std::io::Result<()>;
}

/// One attempt. The volume may have any part of the writes of earlier attempts with the same snapshots and the same goal.
pub struct Rewrite<S, T> {
    pub target: Arc<T>,
    /// What the volume had before the first attempt, and its size.
    pub before: Arc<S>,
    pub size_bytes: u64,
    /// The identifier of an older snapshot.
    pub base: Option<String>,
    /// It begins here, and raises this to the offset below which the volume is complete.
    pub done_bytes: Arc<AtomicU64>,
}

/// A page in which the volume may differ from the backup.
struct Page {
    number: u32,
    /// The slots that were written since the base; `None`: the hashes of the base are not used.
    changed: Option<BTreeSet<u32>>,
    allocated: BTreeSet<u32>,
}

/// The backup that the volume is to equal, and the one that equals the base.
struct Backups<'a> {
    store: &'a Arc<BackupStore>,
    line: VolumeId,
    goal: &'a Manifest,
    base: Option<&'a Manifest>,
}

impl<S: Snapshot, T: Rewritable> Rewrite<S, T> {
    /// Makes the volume equal a backup that is not larger. `base`: the backup that equals the older snapshot. Returns the
    /// length of the slots that were fetched. A pack that is damaged is marked, so that the next backup stores its data again.
    pub async fn converge(
        &self,
        store: &Arc<BackupStore>,
        line: VolumeId,
        goal: &Manifest,
        base: Option<&Manifest>,
    ) -> Result<u64, Error> {
        let (target, size_bytes) = (Arc::clone(&self.target), self.size_bytes);
        if size_bytes < goal.summary.size_bytes {
            return Err(Error::Target(std::io::Error::other("the volume has not grown to the size of the backup yet")));
        }
        let job = &Arc::new(Job { store: Arc::clone(store), line, target, size_bytes, on_damage: OnDamage::Fail });
        let backups = &Backups { store, line, goal, base: base.filter(|_| self.base.is_some()) };
        let cursors = (self.pages(), Cursor::new(self.base.as_deref()), Cursor::new(None));
        let pages = stream::try_unfold(cursors, move |(mut numbers, mut changed, mut allocated)| async move {
            let page = self.next_page(backups, &mut numbers, &mut changed, &mut allocated).await?;
            Ok(page.map(|page| (page, (numbers, changed, allocated))))
        });
        // Without the box, the compiler cannot prove that a future with these closures is `Send`.
        let mut fetched = pages
            .map_ok(move |page| self.compare(backups, page))
            .try_buffered(PAGES_MAX)
            .map_ok(|parts| stream::iter(parts).map(Ok::<_, Error>))
            .try_flatten()
            .map_ok(move |slots: Vec<(u32, Entry)>| {
                let ((first, Entry { pack, .. }), bytes) =
                    (slots[0], slots.iter().map(|(_, entry)| u64::from(entry.length)));
                let bytes: u64 = bytes.sum();
                let task = tokio::spawn(Arc::clone(job).restore(Part::Slots(slots)));
                async move { backups.marking(pack, joined(task.await).await).await.map(|_| (first, bytes)) }
            })
            .try_buffered(REQUESTS_MAX)
            .boxed();
        let mut fetched_bytes = 0;
        while let Some((first, bytes)) = fetched.try_next().await? {
            self.done_bytes.store(u64::from(first) * SLOT, Ordering::Relaxed);
            fetched_bytes += bytes;
        }
        Ok(fetched_bytes)
    }

    /// Makes the volume equal the older snapshot, which is `base` and has this size.
    pub async fn roll_back(&self, base: &S, base_bytes: u64) -> Result<(), Error> {
        let (mut changed, mut allocated) = (Cursor::new(self.base.as_deref()), Cursor::new(None));
        for number in self.pages() {
            let changed = changed.slots(&*self.before, number).await?;
            if changed.is_empty() {
                continue;
            }
            let is_in_base = u64::from(number) * PAGE < base_bytes;
            let allocated = if is_in_base { allocated.slots(base, number).await? } else { BTreeSet::new() };
            self.discard(&changed - &allocated).await?;
            let copy = move |slots: Range<u32>| async move {
                let (range, data) = (self.range(&slots), read(base, &slots, base_bytes).await?);
                let target = Arc::clone(&self.target);
                blocking(move || target.write(range.start, &data[..(range.end - range.start) as usize])).await
            };
            let copies = stream::iter(runs(&changed & &allocated, WRITE_SLOTS_MAX)).map(copy);
            copies.buffer_unordered(REQUESTS_MAX).boxed().try_collect::<()>().await?;
            self.done_bytes.store(self.size_bytes.min(u64::from(number + 1) * PAGE), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Discards the slots that were written since the older snapshot.
    pub async fn discard_changes(&self) -> Result<(), Error> {
        let mut changed = Cursor::new(self.base.as_deref());
        for number in self.pages() {
            self.discard(changed.slots(&*self.before, number).await?).await?;
        }
        Ok(())
    }

    fn pages(&self) -> Range<u32> {
        (self.done_bytes.load(Ordering::Relaxed) / PAGE) as u32..self.size_bytes.div_ceil(PAGE) as u32
    }

    async fn next_page(
        &self,
        Backups { goal, base, .. }: &Backups<'_>,
        numbers: &mut Range<u32>,
        changed: &mut Cursor<'_>,
        allocated: &mut Cursor<'_>,
    ) -> Result<Option<Page>, Error> {
        for number in numbers {
            let hash = |manifest: &Manifest| manifest.pages.entries.get(&number).map(|entry| entry.hash);
            let base = base.filter(|base| !has_turn(number, &base.summary, &goal.summary));
            let changed = match base {
                Some(_) if bugs::LOCAL_CHANGES_IGNORED.is_planted() => Some(BTreeSet::new()),
                Some(_) => Some(changed.slots(&*self.before, number).await?),
                None => None,
            };
            if changed.as_ref().is_some_and(BTreeSet::is_empty) && base.and_then(hash) == hash(goal) {
                continue;
            }
            let allocated = allocated.slots(&*self.before, number).await?;
            if !allocated.is_empty() || hash(goal).is_some() {
                return Ok(Some(Page { number, changed, allocated }));
            }
        }
        Ok(None)
    }

    /// Discards the slots of the page that the backup lacks, and returns those that have to be fetched.
    async fn compare(&self, backups: &Backups<'_>, page: Page) -> Result<Vec<Vec<(u32, Entry)>>, Error> {
        let goal = backups.page(backups.goal, page.number).await?;
        let (mut present, mut unknown) = (BTreeMap::new(), page.allocated);
        if let Some((base, changed)) = backups.base.zip(page.changed) {
            match backups.page(base, page.number).await {
                Ok(former) => {
                    let unchanged = former.entries.into_iter().filter(|(slot, _)| !changed.contains(slot));
                    present.extend(unchanged.map(|(slot, entry)| (slot, entry.hash)));
                    unknown = &unknown & &changed;
                }
                Err(error) if error.is_damage() => tracing::warn!("{error}; the volume is read instead"),
                Err(error) => return Err(error),
            }
        }
        let hashes = stream::iter(runs(unknown, WRITE_SLOTS_MAX)).map(|slots| self.hash(backups.store, slots));
        present.extend(hashes.buffer_unordered(REQUESTS_MAX).boxed().try_concat().await?);
        self.discard(present.keys().copied().filter(|slot| !goal.entries.contains_key(slot)).collect()).await?;
        let differing: Vec<(u32, Entry)> =
            goal.entries.into_iter().filter(|(slot, entry)| present.get(slot) != Some(&entry.hash)).collect();
        Ok(fetches(&differing).map(<[_]>::to_vec).collect())
    }

    async fn hash(&self, store: &Arc<BackupStore>, slots: Range<u32>) -> Result<Vec<(u32, Hash)>, Error> {
        let (store, data) = (Arc::clone(store), read(&*self.before, &slots, self.size_bytes).await?);
        blocking(move || Ok(slots.zip(data.chunks(SLOT_BYTES).map(|slot| store.key.hash_slot(slot))).collect())).await
    }

    async fn discard(&self, slots: BTreeSet<u32>) -> Result<(), Error> {
        for slots in runs(slots, usize::MAX) {
            let (target, range) = (Arc::clone(&self.target), self.range(&slots));
            blocking(move || target.discard(range.start, range.end - range.start)).await?;
        }
        Ok(())
    }

    fn range(&self, slots: &Range<u32>) -> Range<u64> {
        u64::from(slots.start) * SLOT..self.size_bytes.min(u64::from(slots.end) * SLOT)
    }
}

impl Backups<'_> {
    async fn page(&self, manifest: &Manifest, number: u32) -> Result<Table, Error> {
        let Some(entry) = manifest.pages.entries.get(&number) else { return Ok(Table::default()) };
        self.marking(entry.pack, self.store.page(self.line, number, *entry).await).await
    }

    async fn marking<V>(&self, pack: PackId, result: Result<V, Error>) -> Result<V, Error> {
        if result.as_ref().is_err_and(Error::is_damage) {
            self.store.line(self.line).mark_damaged(pack).await?;
        }
        result
    }
}

/// Reads whole slots of a snapshot with this size. The last one is filled with zeroes.
async fn read(snapshot: &impl Snapshot, slots: &Range<u32>, size_bytes: u64) -> Result<Bytes, Error> {
    let range = u64::from(slots.start) * SLOT..size_bytes.min(u64::from(slots.end) * SLOT);
    let (length, whole) = ((range.end - range.start) as usize, slots.len() * SLOT_BYTES);
    let data = snapshot.read(range).await?;
    if data.len() != length {
        return Err(Error::Snapshot(format!("it returned {} of {length} bytes", data.len()).into()));
    }
    Ok(if length == whole { data } else { [&data[..], &vec![0; whole - length]].concat().into() })
}

async fn blocking<V: Send + 'static>(call: impl FnOnce() -> std::io::Result<V> + Send + 'static) -> Result<V, Error> {
    joined(tokio::task::spawn_blocking(call).await).await.map_err(Error::Target)
}
