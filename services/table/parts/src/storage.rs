//! [`Storage`]: the rows of a part on its volume, and the host of its holder.

use holdfast_service_journal::{Changes, ReadError, Rows};
use holdfast_table_engine::Room;

/// After the holder was replaced, [`Storage::read`] and [`Storage::change`] fail or never return.
pub trait Storage: Send + Sync + 'static {
    /// Runs on durable rows, which have all that any holder has acknowledged before the call.
    fn read<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> impl Future<Output = Result<T, ReadError>> + Send;

    /// Runs on the latest rows. They may never become durable, so the result must not leave the holder.
    fn peek<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> impl Future<Output = Result<T, ReadError>> + Send;

    /// Commits the changes of the last run, one transaction at a time. Returns when they and all before them are durable.
    fn change<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<(T, Changes), ReadError> + Send + Sync,
    ) -> impl Future<Output = Result<T, ReadError>> + Send;

    fn room(&self) -> Room;

    /// Since 1970.
    fn now_ms(&self) -> u64;

    fn random(&self) -> u64;
}
