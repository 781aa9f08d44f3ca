//! [`PartStorage`]: the rows of a part in the index on its volume.

use std::sync::Arc;
use std::time::SystemTime;

use holdfast_service_journal::{Changes, ReadError, Rows};
use holdfast_service_names::tables::part_quota_bytes;
use holdfast_service_store::IndexedVolume;
use holdfast_table_engine::Room;
use holdfast_table_parts::Storage;

pub(crate) struct PartStorage(pub Arc<IndexedVolume>);

impl Storage for PartStorage {
    async fn read<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.0.read(|view| run(&view)).await
    }

    async fn peek<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.0.peek(|view| run(view)).await
    }

    async fn change<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<(T, Changes), ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.0.maybe_try_out(|view| run(view)).await?;
        self.0.change(|view| run(view)).await
    }

    fn room(&self) -> Room {
        Room { quota_bytes: self.0.quota_bytes(part_quota_bytes), are_disks_full: self.0.are_disks_full() }
    }

    fn now_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
    }

    fn random(&self) -> u64 {
        getrandom::u64().expect("the kernel gave random numbers when the process started")
    }
}
