//! A sparse volume in memory, with snapshots, and a directory with its backups.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use holdfast_backup_format::{Manifest, SLOT_BYTES, Summary};
use holdfast_backup_mover::{
    BackupStore, Copied, Depth, Error, Location, OnDamage, Options, Ranges, Restored, Run, Snapshot, Target, Verified,
};
use holdfast_backup_repository::BackupId;
use holdfast_encryption_cipher::UserKey;
use holdfast_testkit_random::Prng;
use holdfast_types::id::VolumeId;
use tempfile::TempDir;

pub const SLOT: u64 = SLOT_BYTES as u64;
pub const DAY_MS: u64 = 86_400_000;
pub const LINE: VolumeId = VolumeId::from_bytes([1; 16]).expect("it is not zero");
/// So that lists have several pages.
const RANGES_MAX: usize = 7;

#[derive(Clone, Default)]
pub struct Volume {
    pub size_bytes: u64,
    /// By slot: the snapshot after which it was last changed, and its data unless it was discarded.
    slots: BTreeMap<u64, (u64, Option<Bytes>)>,
    /// The number of snapshots so far, and so the identifier of the last one.
    snapshots: u64,
    pub unix_ms: u64,
    /// Former snapshots were deleted.
    pub has_no_base: bool,
    /// Reads fail from this offset on.
    pub fails_from: Option<u64>,
    /// The length of the longest read of all its snapshots.
    pub longest_read: Arc<AtomicU64>,
}

impl Volume {
    pub fn new(size_bytes: u64) -> Volume {
        Volume { size_bytes, ..Volume::default() }
    }

    /// Writes data that does not compress.
    pub fn write(&mut self, slots: impl IntoIterator<Item = u64>) {
        for slot in slots {
            self.set(slot, Some(Prng::new(slot ^ self.snapshots << 40).bytes(SLOT_BYTES)));
        }
    }

    pub fn set(&mut self, slot: u64, data: Option<Vec<u8>>) {
        let length = SLOT.min(self.size_bytes - slot * SLOT) as usize;
        let padded = data.map(|data| [&data[..length], &vec![0; SLOT_BYTES - length]].concat().into());
        self.slots.insert(slot, (self.snapshots, padded));
    }

    pub fn snapshot(&mut self) -> Volume {
        self.snapshots += 1;
        self.clone()
    }

    pub fn snapshot_id(&self) -> String {
        self.snapshots.to_string()
    }

    /// The slots that are not zero.
    pub fn content(&self) -> BTreeMap<u64, Bytes> {
        let stored = self.slots.iter().filter_map(|(slot, (_, data))| Some((*slot, data.clone()?)));
        stored.filter(|(_, data)| !is_zero(data)).collect()
    }
}

fn is_zero(data: &[u8]) -> bool {
    data == [0; SLOT_BYTES]
}

impl Snapshot for Volume {
    fn has_base(&self, _: &str) -> bool {
        !self.has_no_base
    }

    async fn list(&self, base: Option<&str>, offset: u64) -> Result<Ranges, Error> {
        let is_listed =
            |(since, data): &(u64, Option<Bytes>)| base.map_or(data.is_some(), |base| *since >= base.parse().unwrap());
        let slots = self.slots.range(offset / SLOT..).filter(|(_, state)| is_listed(state));
        let mut ranges = slots.map(|(slot, _)| slot * SLOT..self.size_bytes.min((slot + 1) * SLOT));
        Ok(Ranges {
            ranges: ranges.by_ref().take(RANGES_MAX).collect(),
            next_offset: ranges.next().map(|next| next.start),
        })
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        assert!(range.end <= self.size_bytes && range.end - range.start <= 1 << 20, "{range:?}");
        self.longest_read.fetch_max(range.end - range.start, Ordering::Relaxed);
        if self.fails_from.is_some_and(|offset| range.end > offset) {
            return Err(Error::Snapshot("no replica answers".into()));
        }
        let slots = (range.start / SLOT..range.end.div_ceil(SLOT)).map(|slot| self.slots[&slot].1.clone().unwrap());
        Ok(Bytes::from(slots.collect::<Vec<_>>().concat()).slice(..(range.end - range.start) as usize))
    }
}

struct Image {
    size_bytes: u64,
    slots: Mutex<BTreeMap<u64, Bytes>>,
}

impl Target for Image {
    fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        assert!(offset + data.len() as u64 <= self.size_bytes && data.len() <= 1 << 20);
        for (slot, data) in (offset / SLOT..).zip(data.chunks(SLOT_BYTES)) {
            let data = [data, &vec![0; SLOT_BYTES - data.len()]].concat();
            assert!(is_zero(&data) || self.slots.lock().unwrap().insert(slot, data.into()).is_none());
        }
        Ok(())
    }
}

pub struct Backups {
    pub directory: TempDir,
    pub key: UserKey,
    pub store: Arc<BackupStore>,
    pub read_limit: Option<NonZeroU64>,
    clock: AtomicU64,
}

impl Backups {
    pub async fn new() -> Backups {
        let (directory, key) = (tempfile::tempdir().unwrap(), UserKey::generate());
        let location = Location::Directory(directory.path().into());
        let store = Arc::new(BackupStore::create(&location, &key, Options::default()).await.unwrap().0);
        Backups { directory, key, store, read_limit: None, clock: 0.into() }
    }

    pub fn new_id(&self) -> BackupId {
        BackupId::after(None, self.clock.fetch_add(1, Ordering::Relaxed), 0)
    }

    pub async fn attempt(
        &self,
        backup: BackupId,
        snapshot: Volume,
        is_resumed: bool,
    ) -> Result<(Manifest, Copied), Error> {
        let summary = Summary {
            volume_id: LINE,
            volume_name: "data".into(),
            snapshot_id: snapshot.snapshot_id(),
            snapshot_unix_ms: snapshot.unix_ms,
            size_bytes: snapshot.size_bytes,
            logical_block_bytes: 4096,
            replicas: 3,
            encrypted: false,
            claim: None,
            labels: BTreeMap::new(),
        };
        let (parent, snapshot) = (self.store.newest(LINE, Some(backup)).await?, Arc::new(snapshot));
        let run = Run {
            line: LINE,
            backup,
            parent,
            is_resumed,
            summary,
            snapshot,
            read_limit: self.read_limit,
            done_bytes: Arc::default(),
        };
        holdfast_backup_mover::back_up(&self.store, run).await
    }

    /// Makes a backup, and checks that it restores to what the volume contains.
    pub async fn create(&self, volume: &mut Volume) -> (BackupId, Copied) {
        let backup = self.new_id();
        let (_, copied) = self.attempt(backup, volume.snapshot(), false).await.unwrap();
        self.check(backup, &volume.content()).await;
        (backup, copied)
    }

    pub async fn check(&self, backup: BackupId, content: &BTreeMap<u64, Bytes>) {
        assert!(self.restore(backup, OnDamage::Fail).await.unwrap().0 == *content, "backup {backup} has other data");
    }

    pub async fn restore(
        &self,
        backup: BackupId,
        on_damage: OnDamage,
    ) -> Result<(BTreeMap<u64, Bytes>, Restored), Error> {
        let manifest = self.store.manifest(LINE, backup).await?;
        let image = Arc::new(Image { size_bytes: manifest.summary.size_bytes, slots: Mutex::default() });
        let restored =
            holdfast_backup_mover::restore(&self.store, LINE, &manifest, Arc::clone(&image), on_damage, &0.into())
                .await?;
        Ok((image.slots.lock().unwrap().clone(), restored))
    }

    pub async fn verify(&self, depth: Depth) -> Result<Verified, Error> {
        holdfast_backup_mover::verify(&self.store, LINE, depth, &0.into()).await
    }

    /// Deletes all unused packs.
    pub async fn sweep(&self) {
        for _ in 0..2 {
            self.store.sweep(LINE, 0, std::time::Duration::ZERO).await.unwrap();
        }
    }

    /// The files of the packs, sorted: by run, and within it those with pages last.
    pub fn packs(&self) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.directory.path().join(format!("l/{LINE}/p"))).into_iter().flatten();
        let mut packs: Vec<PathBuf> =
            files.map(|file| file.unwrap().path()).filter(|path| !path.to_string_lossy().contains('#')).collect();
        packs.sort();
        packs
    }

    pub fn stored_bytes(&self) -> u64 {
        self.packs().iter().map(|pack| pack.metadata().unwrap().len()).sum()
    }
}
