//! Fills packs and uploads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_backup_format::{Compressed, Entry, Hash, PackWriter};
use holdfast_backup_repository::{BackupId, PackId, Store as _};
use holdfast_encryption_cipher::seal::random;
use holdfast_types::id::VolumeId;
use tokio::task::JoinSet;

use crate::error::joined;
use crate::{BackupStore, Error};

/// With the two packs that are being filled, a backup has at most 64 MiB of packs in memory, and a crash loses no more.
const UPLOADS_MAX: usize = 2;

/// Slots and pages have separate packs, so that the map is read without the data.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Slot,
    Page,
}

pub(super) struct Packer {
    store: Arc<BackupStore>,
    line: VolumeId,
    run: BackupId,
    /// By [`Kind`].
    open: [Option<PackWriter>; 2],
    /// Each returns its pack.
    uploads: JoinSet<Result<Bytes, Error>>,
    /// A pack that is in the store, for its memory.
    uploaded: Option<Bytes>,
    lengths: BTreeMap<PackId, u64>,
}

impl Packer {
    pub(super) fn new(store: Arc<BackupStore>, line: VolumeId, run: BackupId) -> Packer {
        Packer {
            store,
            line,
            run,
            open: [None, None],
            uploads: JoinSet::new(),
            uploaded: None,
            lengths: BTreeMap::new(),
        }
    }

    pub(super) async fn push(
        &mut self,
        kind: Kind,
        number: u32,
        hash: Hash,
        item: &Compressed,
    ) -> Result<Entry, Error> {
        let open = &mut self.open[kind as usize];
        let pack = open.get_or_insert_with(|| {
            let first = if let Kind::Slot = kind { number } else { PackId::PAGES };
            let id = PackId { run: self.run, first, salt: random() };
            PackWriter::new(&self.store.key, id, &self.store.line(self.line).pack_key(id), self.uploaded.take())
        });
        let entry = pack.push(number, hash, item);
        if let Some(full) = open.take_if(|pack| pack.is_full()) {
            self.upload(full).await?;
        }
        Ok(entry)
    }

    /// Returns the lengths of all packs, once they are in the store.
    pub(super) async fn finish(mut self) -> Result<BTreeMap<PackId, u64>, Error> {
        for pack in std::mem::take(&mut self.open).into_iter().flatten() {
            self.upload(pack).await?;
        }
        while let Some(upload) = self.uploads.join_next().await {
            joined(upload).await?;
        }
        Ok(self.lengths)
    }

    async fn upload(&mut self, pack: PackWriter) -> Result<(), Error> {
        if self.uploads.len() == UPLOADS_MAX {
            self.uploaded = match self.uploads.join_next().await {
                Some(upload) => Some(joined(upload).await?),
                None => None,
            };
        }
        let (id, content) = (pack.id(), pack.finish());
        self.lengths.insert(id, content.len() as u64);
        let (store, name) = (Arc::clone(&self.store), self.store.line(self.line).pack_key(id));
        // The name is random, so an object that exists is from an attempt whose reply was lost.
        self.uploads.spawn(async move { store.objects.create(&name, content.clone()).await.map(|_| content) });
        Ok(())
    }
}
