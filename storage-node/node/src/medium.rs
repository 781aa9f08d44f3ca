//! [`Medium`]: an open file or block device of the node, with one disk for each of its shards.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};
use holdfast_storage_node_disk::file::FileDevice;
use holdfast_storage_node_store::device::Device as _;
use holdfast_storage_node_store::parts::Layout;

use crate::config::Config;
use crate::records::{self, KnownDevices};

pub(crate) struct Medium {
    /// Its place among the devices of the configuration.
    pub(crate) index: usize,
    pub(crate) file: FileDevice,
    pub(crate) layout: Layout,
    /// No part was in use when it was opened, whatever those behind the first contain.
    pub(crate) was_empty: bool,
    /// Another host may see it too.
    pub(crate) is_block_device: bool,
    /// Why one of its disks failed. That ends all of them: a flush that fails may have lost the writes of any.
    pub(crate) failure: OnceLock<String>,
}

impl Medium {
    /// Opens the device with this index in the configuration, or creates the file if it does not exist.
    pub(crate) fn open(config: &Config, index: usize) -> Result<Medium> {
        let file = open_file(&config.devices[index], config.disk_bytes, &config.dir.join(KnownDevices::FILE))?;
        let whole = Layout::even(file.len()?, 1);
        // If the first superblock is of no use, opening the one disk reports why.
        let found = Layout::read(&file).unwrap_or(Some(whole));
        let is_block_device = std::fs::metadata(&config.devices[index])?.file_type().is_block_device();
        let (layout, was_empty) = (found.unwrap_or(whole), found.is_none());
        Ok(Medium { index, file, layout, was_empty, is_block_device, failure: OnceLock::new() })
    }
}

/// Opens the file or device at `path`, or creates a file if nothing exists there. A missing block device is never
/// replaced by a file: the node would register an empty disk, and the cluster would give up the data on the device.
/// `note` records which paths were devices.
fn open_file(path: &Path, bytes: u64, note: &Path) -> Result<FileDevice> {
    let mut known: KnownDevices = records::read(note)?.unwrap_or_default();
    let was_device = known.paths.contains(path);
    let is_device = match std::fs::metadata(path) {
        Ok(found) => Some(found.file_type().is_block_device()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    if was_device && is_device != Some(true) {
        let path = path.display();
        let found = if is_device.is_some() { "a file is in its place" } else { "it is missing" };
        bail!(
            "{path} was a block device when this node used it before, and now {found}: attach the disk and start the \
             node again, or give the node another path; nothing was changed"
        );
    }
    let Some(is_device) = is_device else { return Ok(FileDevice::create(path, bytes)?) };
    let file = FileDevice::open(path)?;
    if is_device && known.paths.insert(path.to_owned()) {
        records::write(note, &known)?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const BYTES: u64 = 1 << 20;

    #[test]
    fn no_file_replaces_a_missing_device() {
        let directory = tempfile::tempdir().unwrap();
        let (path, note) = (directory.path().join("disk"), directory.path().join(KnownDevices::FILE));
        let refused = || format!("{:#}", open_file(&path, BYTES, &note).unwrap_err());
        records::write(&note, &KnownDevices { paths: [path.clone()].into() }).unwrap();
        let refusal = refused();
        assert!(refusal.contains(path.to_str().unwrap()) && refusal.contains("it is missing"), "{refusal}");
        assert!(!path.exists());
        std::fs::write(&path, "created by mistake").unwrap();
        let refusal = refused();
        assert!(refusal.contains("a file is in its place"), "{refusal}");
    }

    #[test]
    fn a_device_is_remembered_once_used_needs_root() {
        let directory = tempfile::tempdir().unwrap();
        let [image, path, note] = ["image", "disk", KnownDevices::FILE].map(|name| directory.path().join(name));
        std::fs::File::create_new(&image).unwrap().set_len(BYTES).unwrap();
        let losetup = Command::new("losetup").args(["--find", "--show"]).arg(&image).output().unwrap();
        let device = String::from_utf8(losetup.stdout).unwrap();
        std::os::unix::fs::symlink(device.trim_end(), &path).unwrap();
        let opened = open_file(&path, BYTES, &note).map(drop);
        let detached = Command::new("losetup").args(["--detach", device.trim_end()]).status().unwrap();
        assert!(detached.success());
        opened.unwrap();
        std::fs::remove_file(&path).unwrap();
        let refusal = format!("{:#}", open_file(&path, BYTES, &note).unwrap_err());
        assert!(refusal.contains("it is missing") && !path.exists(), "{refusal}");
    }

    #[test]
    fn no_file_is_created_below_dev() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join(KnownDevices::FILE);
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("/dev/holdfast-absent", &link).unwrap();
        for path in [Path::new("/dev/holdfast-absent"), Path::new("/dev/holdfast-absent/by-id/disk"), &link] {
            let refusal = format!("{:#}", open_file(path, BYTES, &note).unwrap_err());
            assert!(refusal.contains(path.to_str().unwrap()) && refusal.contains("attach the disk"), "{refusal}");
        }
        assert!(!Path::new("/dev/holdfast-absent").exists());
        assert!(std::fs::read_dir(directory.path()).unwrap().count() == 1, "only the link exists");
    }

    #[test]
    fn a_missing_file_is_created_and_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let (path, note) = (directory.path().join("disk"), directory.path().join(KnownDevices::FILE));
        for _ in 0..2 {
            assert_eq!(open_file(&path, BYTES, &note).unwrap().len().unwrap(), BYTES);
        }
        assert!(!note.exists());
    }
}
