//! Checks, repairs and grows an ext4 file system that is not mounted, so that an interruption does no harm.
//!
//! Neither e2fsck nor resize2fs has a journal. So they work on an overlay, which collects their changes in memory. If they
//! succeed, the changes are written with an undo log that is in the volume itself, where any host finds it.

mod overlay;
mod superblock;
mod undo;

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags};

use self::overlay::{Overlay, OverlayError};
pub(crate) use self::superblock::Superblock;
use crate::command::{self, CommandError};
use crate::content::Content;
use crate::file_system::{self, FSCK_WITHIN, FileSystem, FileSystemError};

/// Exit codes of e2fsck: no errors, errors that were repaired, and two kinds of errors that remain.
const E2FSCK_CODES: [i32; 4] = [0, 1, 4, 12];
/// The same, and that for a file system that it cannot open.
const E2FSCK_CHECK_CODES: [i32; 5] = [0, 1, 4, 8, 12];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// Repairs only what is safe without a person's consent.
    Check,
    CheckAndGrow,
    Repair,
}

/// Undoes a repair or a growth that was interrupted. Until then, nothing recognises the file system.
pub fn undo_interrupted(device: &Path) -> Result<(), FileSystemError> {
    let is_interrupted = File::open(device).and_then(|file| undo::is_interrupted(&file));
    if !is_interrupted.map_err(|source| FileSystemError::Io { path: device.to_owned(), source })? {
        return Ok(());
    }
    tracing::warn!(device = %device.display(), "undoing an interrupted repair or growth of a file system");
    let file = open_exclusively(device)?;
    // The cache of this host may have steps that have not reached the volume.
    file.sync_data().map_err(change_error(device))?;
    file_system::drop_cached_pages(device)?;
    undo::roll_back(&file).map_err(change_error(device))
}

/// Repairs all that e2fsck can, which may remove damaged files. Returns its report.
pub fn repair(device: &Path) -> Result<String, FileSystemError> {
    undo_interrupted(device)?;
    match Content::of(device)? {
        // Without a signature, e2fsck searches for a copy of the superblock.
        Content::FileSystem(FileSystem::Ext4) | Content::Bytes { .. } => Work::Repair.run(device),
        _ => Err(FileSystemError::Other { device: device.to_owned(), found: "other content", desired: "ext4" }),
    }
}

/// Checks all of the file system, and changes nothing. Returns the report of e2fsck if it finds damage.
pub fn find_damage(device: &Path) -> Result<Option<String>, FileSystemError> {
    undo_interrupted(device)?;
    let size_bytes = file_system::size(device)?;
    let file = open_exclusively(device)?;
    let check = |path: &Path, input: overlay::Input<'_>| {
        // Only the overlay gets the replay of the journal. If that fails, the check says why.
        run_tool(Command::new("e2fsck").args(["-p", "-E", "journal_only"]), path, input, &E2FSCK_CHECK_CODES)?;
        run_tool(Command::new("e2fsck").arg("-fn"), path, input, &E2FSCK_CHECK_CODES)
    };
    let served = Overlay::new(&file, size_bytes, size_bytes).serve(check);
    let (code, report) = served.map_err(io::Error::other).map_err(change_error(device))?.0?;
    Ok((code != 0).then_some(report))
}

pub(crate) fn check_and_grow(device: &Path) -> Result<(), FileSystemError> {
    // Only a superblock that was checked says reliably where the file system ends.
    Work::Check.run(device)?;
    if Superblock::of(device)?.needs_growth() {
        Work::CheckAndGrow.run(device)?;
    }
    Ok(())
}

impl Work {
    fn run(self, device: &Path) -> Result<String, FileSystemError> {
        let superblock = Superblock::of(device)?;
        let size_bytes = superblock.device_bytes;
        let used_bytes = if self == Work::CheckAndGrow { superblock.size_bytes() } else { size_bytes };
        let file = open_exclusively(device)?;
        let overlay = Overlay::new(&file, size_bytes, used_bytes);
        let obstacle = match overlay.serve(|path, input| self.run_tools(device, path, input)) {
            Ok((report, changes)) => {
                let report = report?;
                if undo::apply(&file, size_bytes, &changes).map_err(change_error(device))? {
                    return Ok(report);
                }
                "the device has no empty range for an undo log".to_owned()
            }
            Err(OverlayError::Unavailable(obstacle)) => obstacle,
            Err(OverlayError::Device(source)) => return Err(change_error(device)(source)),
        };
        drop(file);
        if superblock.needs_replay() && self != Work::Repair {
            let report = format!("the kernel has not replayed its journal, and {obstacle}");
            return Err(FileSystemError::Damaged { device: device.to_owned(), report });
        }
        tracing::warn!(device = %device.display(), obstacle, "checking or growing a file system without an undo log");
        self.run_tools(device, device, &|| Ok(Stdio::null()))
    }

    /// The tools open `path`, and get a standard input from `input`.
    fn run_tools(self, device: &Path, path: &Path, input: overlay::Input<'_>) -> Result<String, FileSystemError> {
        let options = match self {
            Work::Check => "-p",
            // resize2fs requires a full check first.
            Work::CheckAndGrow => "-fp",
            Work::Repair => "-fy",
        };
        let (code, report) = run_tool(Command::new("e2fsck").arg(options), path, input, &E2FSCK_CODES)?;
        if code > 1 {
            let report = format!("{:.300}", report.split_whitespace().collect::<Vec<_>>().join(" "));
            return Err(FileSystemError::Damaged { device: device.to_owned(), report });
        }
        if self == Work::CheckAndGrow {
            // Otherwise it writes all new tables of inodes if the kernel has not loaded ext4 yet.
            run_tool(Command::new("resize2fs").env("RESIZE2FS_FORCE_LAZY_ITABLE_INIT", "1"), path, input, &[0])?;
        }
        Ok(report)
    }
}

/// Returns the exit code, which is one of `good`, and the output without the path.
fn run_tool(
    command: &mut Command,
    path: &Path,
    input: overlay::Input<'_>,
    good: &[i32],
) -> Result<(i32, String), CommandError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let input = input().map_err(|source| CommandError::Start { program, source })?;
    let (code, report) = command::run_with_input(command.arg(path), input, FSCK_WITHIN, good)?;
    Ok((code, report.replace(&format!("{}: ", path.display()), "").replace(&*path.to_string_lossy(), "it")))
}

/// Fails while the device is mounted in any namespace, and keeps it from being mounted.
fn open_exclusively(device: &Path) -> Result<File, FileSystemError> {
    let opened = rustix::fs::open(device, OFlags::RDWR | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty());
    opened.map(File::from).map_err(|error| change_error(device)(error.into()))
}

fn change_error(device: &Path) -> impl Fn(io::Error) -> FileSystemError {
    move |source| FileSystemError::Change { device: device.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tempfile::NamedTempFile;

    use super::*;
    use crate::file_system::Before;

    fn image(options: &[&str]) -> NamedTempFile {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(16 << 20).unwrap();
        let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
        file_system::make(image.path(), FileSystem::Ext4, Before::Zeroes, &options).unwrap();
        image
    }

    #[test]
    fn a_file_system_grows_also_if_its_tables_have_to_move_needs_root_needs_fuse_needs_mkfs() {
        for options in [["-b", "4096"], ["-b", "1024"], ["-O", "^resize_inode"]] {
            let image = image(&options);
            image.as_file().set_len(512 << 20).unwrap();
            check_and_grow(image.path()).unwrap();
            assert_eq!(Superblock::of(image.path()).unwrap().size_bytes(), 512 << 20);
            assert_eq!(file_system::find_errors(image.path(), FileSystem::Ext4).unwrap(), None, "{options:?}");
        }
    }

    #[test]
    fn a_check_that_gives_up_changes_nothing_and_a_repair_succeeds_needs_root_needs_fuse_needs_mkfs() {
        let image = image(&[]);
        for request in ["clri <7>", "ssv state 2"] {
            command::run(Command::new("debugfs").args(["-w", "-R", request]).arg(image.path()), FSCK_WITHIN, &[0])
                .unwrap();
        }
        let before = std::fs::read(image.path()).unwrap();
        assert!(Superblock::of(image.path()).unwrap().needs_check());
        let error = check_and_grow(image.path()).unwrap_err();
        assert_matches!(error, FileSystemError::Damaged { .. }, "{error}");
        assert!(std::fs::read(image.path()).unwrap() == before);
        assert!(repair(image.path()).unwrap().contains("Resize inode not valid"));
        assert!(!Superblock::of(image.path()).unwrap().needs_check());
        assert_eq!(file_system::find_errors(image.path(), FileSystem::Ext4).unwrap(), None);
    }
}
