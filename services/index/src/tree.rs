//! [`Database`]: the checkpoints, in redb. All calls block.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use holdfast_service_journal::{Checkpoint, Position, ReadError, Rows, Tree, Visit};
use redb::{ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use crate::backend::Backend;
use crate::error::Error;

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// One row: the offset and the checksum at which the replay begins.
const POSITION: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("position");

pub(crate) struct Database {
    backend: Backend,
    cache_bytes: usize,
    /// Created by the first checkpoint, so that a service with little data needs no memory for it.
    redb: OnceLock<redb::Database>,
    needed_repair: Arc<AtomicBool>,
}

struct Snapshot(ReadOnlyTable<&'static [u8], &'static [u8]>);

impl Database {
    pub fn new(backend: Backend, cache_bytes: usize) -> Database {
        Database { backend, cache_bytes, redb: OnceLock::new(), needed_repair: Arc::default() }
    }

    /// Whether redb had to read the whole tree to open it. Every commit is made so that it need not.
    pub fn needed_repair(&self) -> bool {
        self.needed_repair.load(Ordering::Relaxed)
    }

    /// The last checkpoint.
    pub fn open(&self, has_tree: bool) -> Result<(Tree, Position), Error> {
        self.backend.read_extents()?;
        let checkpoint = if has_tree { self.read()? } else { (Arc::new(BTreeMap::new()) as Tree, Position::default()) };
        self.backend.note_finished_opening()?;
        Ok(checkpoint)
    }

    pub fn store(&self, checkpoint: &Checkpoint) -> Result<Tree, Error> {
        self.commit(checkpoint)?;
        self.backend.publish()?;
        Ok(self.read()?.0)
    }

    fn redb(&self) -> Result<&redb::Database, redb::Error> {
        if let Some(redb) = self.redb.get() {
            return Ok(redb);
        }
        let needed_repair = Arc::clone(&self.needed_repair);
        let mut builder = redb::Builder::new();
        builder
            .set_cache_size(self.cache_bytes)
            .set_repair_callback(move |_| needed_repair.store(true, Ordering::Relaxed));
        let redb = builder.create_with_backend(self.backend.clone())?;
        Ok(self.redb.get_or_init(|| redb))
    }

    fn read(&self) -> Result<(Tree, Position), redb::Error> {
        let transaction = self.redb()?.begin_read()?;
        let position = transaction.open_table(POSITION)?.get(())?.map(|position| position.value());
        let (offset, checksum) = position.ok_or_else(|| redb::Error::Corrupted("it names no position".into()))?;
        Ok((Arc::new(Snapshot(transaction.open_table(ROWS)?)), Position { offset, checksum }))
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), redb::Error> {
        let mut transaction = self.redb()?.begin_write()?;
        transaction.set_quick_repair(true);
        {
            let mut rows = transaction.open_table(ROWS)?;
            for (key, value) in checkpoint.changes() {
                match value {
                    Some(value) => rows.insert(&key[..], &value[..])?,
                    None => rows.remove(&key[..])?,
                };
            }
            transaction.open_table(POSITION)?.insert((), (checkpoint.position.offset, checkpoint.position.checksum))?;
        }
        Ok(transaction.commit()?)
    }
}

/// redb would write when it is dropped. The next opening does not need that, and the volume may not answer.
impl Drop for Database {
    fn drop(&mut self) {
        self.backend.disconnect();
    }
}

impl Rows for Snapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(self.0.get(key).map_err(read_error)?.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        if from >= to {
            return Ok(());
        }
        for row in self.0.range(from..to).map_err(read_error)? {
            let (key, value) = row.map_err(read_error)?;
            if visit(key.value(), value.value()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

fn read_error(error: redb::StorageError) -> ReadError {
    ReadError(format!("cannot read the checkpoint: {error}"))
}
