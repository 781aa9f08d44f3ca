//! Space that is set aside in a store, because deleting backups begins with writing marks and records.

use holdfast_backup_repository::Store as _;

use super::BackupStore;
use crate::Error;

const RESERVE: &str = "reserve";
/// It is released in pieces, because a running backup takes whatever is free.
const PIECES: usize = 6;
const PIECE_BYTES: usize = 128 << 10;

impl BackupStore {
    /// Creates the pieces that are missing, as far as there is space.
    pub(crate) async fn fill_reserve(&self) {
        let objects = self.impatient();
        let Ok(present) = objects.list(RESERVE).await else { return };
        let names = (0..PIECES).map(|piece| piece.to_string());
        for name in names.filter(|name| present.iter().all(|piece| piece.name != *name)) {
            // Random, so that a store which compresses needs the space too.
            let content: Vec<u8> =
                (0..PIECE_BYTES / 256).flat_map(|_| holdfast_encryption_cipher::seal::random::<256>()).collect();
            if let Err(error) = objects.create(&format!("{RESERVE}/{name}"), content.into()).await {
                return tracing::debug!(%error, "failed to set space aside in the store");
            }
        }
    }

    /// Repeats a step that frees space, and releases a piece each time that it fails for lack of space.
    pub(crate) async fn with_reserve<T, F>(&self, step: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..PIECES {
            let full = match step().await {
                Err(full @ Error::Full { .. }) => full,
                result => return result,
            };
            let present = self.objects.list(RESERVE).await?;
            let Some(piece) = present.iter().find(|piece| piece.name.parse::<usize>().is_ok()) else {
                return Err(full);
            };
            self.objects.delete(&format!("{RESERVE}/{}", piece.name)).await?;
        }
        step().await
    }
}
