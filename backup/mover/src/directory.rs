//! Lists and cleans the directories of a store of files, in which other programs may leave any name.

use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use holdfast_backup_repository::PackId;

/// A listing gets the time of a transfer of this size, because a line may have a million packs.
pub(crate) const LISTING_BYTES: u64 = 32 << 20;
const PARTIAL_FILE_AGE_MAX: Duration = Duration::from_hours(24);

/// An object in a listing.
pub(crate) struct Found {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// By the clock of the store.
    pub(crate) written_unix_ms: u64,
}

#[derive(Default)]
pub(crate) struct Entries {
    pub(crate) files: Vec<Found>,
    pub(crate) directories: Vec<String>,
}

/// Leaves out files that are being written, and names that are not UTF-8. A directory that does not exist is empty.
pub(crate) fn read(directory: &Path) -> io::Result<Entries> {
    let mut entries = Entries::default();
    for entry in unless_absent(std::fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let Some(name) = entry.file_name().into_string().ok().filter(|name| !name.contains('#')) else { continue };
        // A link that leads nowhere is listed as a file, whose reader reports it.
        let Some(metadata) = unless_absent(std::fs::metadata(entry.path()).or_else(|_| entry.metadata()))? else {
            continue;
        };
        if metadata.is_dir() {
            entries.directories.push(name);
        } else {
            let written_unix_ms =
                metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            entries.files.push(Found { name, bytes: metadata.len(), written_unix_ms });
        }
    }
    Ok(entries)
}

/// A process that is killed leaves the file that it was writing, which has a number sign in its name. If a write is
/// still under way, it fails.
pub(crate) fn delete_partial_files(directory: &Path) {
    for file in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = file.metadata().and_then(|metadata| metadata.modified()).ok().and_then(|time| time.elapsed().ok());
        let is_partial =
            file.file_name().to_string_lossy().split_once('#').is_some_and(|(pack, _)| pack.parse::<PackId>().is_ok());
        if is_partial
            && age.is_some_and(|age| age > PARTIAL_FILE_AGE_MAX)
            && let Err(error) = std::fs::remove_file(file.path())
        {
            tracing::warn!(%error, file = %file.path().display(), "failed to delete a partial pack");
        }
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
