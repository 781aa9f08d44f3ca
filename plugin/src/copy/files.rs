//! Copies a directory tree with rsync.

use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};

use super::comparison::{Difference, Property, SELINUX_LABEL, differences, has_several_names, walk};
use super::progress::{Reporter, Stage};
use super::{NO_SPACE, SOURCE_CHANGES};

/// With `--inplace`, a changed file needs no space for a second copy. The window of -1 compares times in nanoseconds.
const RSYNC_OPTIONS: &str = "--archive --hard-links --acls --xattrs --numeric-ids --sparse --inplace --delete-before \
                             --modify-window=-1 --info=progress2 --no-human-readable";
/// The exit codes of rsync for files that have changed or vanished while it read them.
const PARTIAL_COPY: [i32; 2] = [23, 24];
const ERROR_BYTES_MAX: u64 = 600;
/// What the kubelet sets for an `fsGroup`: setgid, and all rights for the owner and the group.
const FS_GROUP_MODE: u32 = 0o2770;

#[derive(Default, PartialEq, Eq)]
struct Summary {
    total_bytes: u64,
    /// Any change of a file changes its `ctime`, and so this sum.
    fingerprint: u64,
}

pub fn copy_first(source: &Path, target: &Path, reporter: &mut Reporter<'_>) -> Result<()> {
    let summary = summarise(source, reporter)?;
    rsync(source, target, &summary, &PARTIAL_COPY, reporter)
}

pub fn copy_last(source: &Path, target: &Path, root_group: Option<u32>, reporter: &mut Reporter<'_>) -> Result<()> {
    let summary = summarise(source, reporter)?;
    let copied = copy_until_equal(source, target, &summary, reporter);
    ensure!(summarise(source, reporter)? == summary, SOURCE_CHANGES);
    copied?;
    // Otherwise the kubelet would change the group and the mode of every file, which it may never have done for the source.
    if let Some(group) = root_group {
        chown(target, None, Some(group)).context("set the group of the root directory")?;
        fs::set_permissions(target, Permissions::from_mode(fs::metadata(target)?.mode() | FS_GROUP_MODE))?;
        flush(target)?;
    }
    Ok(())
}

fn copy_until_equal(source: &Path, target: &Path, summary: &Summary, reporter: &mut Reporter<'_>) -> Result<()> {
    let mut copy_and_compare = || {
        rsync(source, target, summary, &[], reporter)?;
        reporter.begin(Stage::Verifying, summary.total_bytes);
        differences(source, target, reporter)
    };
    let first_differences = copy_and_compare()?;
    if first_differences.is_empty() {
        return Ok(());
    }
    // rsync skips a file whose size and time are unchanged, as they can be after writes through a memory mapping.
    for difference in first_differences.iter().filter(|difference| difference.property == Property::Content) {
        fs::remove_file(target.join(&difference.path))?;
    }
    if let Some(Difference { path, property }) = copy_and_compare()?.first() {
        let property = property.name();
        bail!("the new volume does not keep the {property} of {path:?}; choose a class with another file system");
    }
    Ok(())
}

fn summarise(source: &Path, reporter: &mut Reporter<'_>) -> Result<Summary> {
    reporter.begin(Stage::Listing, 0);
    let mut summary = Summary::default();
    walk(source, |path, file| {
        let mut hasher = DefaultHasher::new();
        (path, file.len(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
        summary.fingerprint = summary.fingerprint.wrapping_add(hasher.finish());
        summary.total_bytes += if file.is_file() { file.len() } else { 0 };
        reporter.advance(0);
        Ok(())
    })?;
    Ok(summary)
}

fn rsync(
    source: &Path,
    target: &Path,
    summary: &Summary,
    harmless_codes: &[i32],
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    // A write in place would change all names of a file, also those that are separate files in the source by now.
    let mut linked_paths = Vec::new();
    walk(target, |path, file| {
        linked_paths.extend(has_several_names(file).then(|| target.join(path)));
        reporter.advance(0);
        Ok(())
    })?;
    linked_paths.iter().try_for_each(fs::remove_file).context("remove the hard links of the former copy")?;

    reporter.begin(Stage::Copying, summary.total_bytes);
    let mut rsync = Command::new("rsync")
        .args(RSYNC_OPTIONS.split_whitespace())
        .args([SELINUX_LABEL, "system.*"].map(|attribute| format!("--filter=-x {attribute}")))
        .args([source.join(""), target.join("")])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start rsync")?;
    let mut errors = rsync.stderr.take().expect("it is a pipe");
    let first_errors = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        errors.by_ref().take(ERROR_BYTES_MAX).read_to_end(&mut bytes)?;
        std::io::copy(&mut errors, &mut std::io::sink())?;
        std::io::Result::Ok(String::from_utf8_lossy_owned(bytes))
    });
    for line in BufReader::new(rsync.stdout.take().expect("it is a pipe")).split(b'\r') {
        let done_bytes = String::from_utf8_lossy(&line?).split_whitespace().next().and_then(|word| word.parse().ok());
        reporter.advance(done_bytes.unwrap_or(0u64).saturating_sub(reporter.done_bytes()));
    }
    let status = rsync.wait()?;
    let first_errors = first_errors.join().expect("reading does not panic")?;
    let is_harmless =
        status.code().is_some_and(|code| harmless_codes.contains(&code)) && !first_errors.contains(NO_SPACE);
    ensure!(
        status.success() || is_harmless,
        "{}",
        if first_errors.is_empty() { format!("rsync: {status}") } else { first_errors }
    );
    flush(target)
}

fn flush(target: &Path) -> Result<()> {
    rustix::fs::syncfs(File::open(target)?).map_err(std::io::Error::from).context("flush the target")
}
