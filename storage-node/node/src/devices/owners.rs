//! Asks the host whether an empty device belongs to somebody else. A question without an answer counts as a yes.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_storage_node_disk::file::device_behind_loop;
use holdfast_types::device_rule::DeviceRule;

use super::block::{BlockDevice, attribute};

/// The types of a partition for any data of Linux, with GPT and with MBR.
const LINUX_TYPES: [&str; 2] = ["0fc63daf-8483-4772-8e79-3d69d8477de4", "0x83"];

/// Why the device must not be formatted, although these rules select it. It may wait for the device.
pub(super) fn objection(device: &BlockDevice, rules: &[DeviceRule]) -> io::Result<Option<String>> {
    if let Err(error) = open_exclusively(&device.path) {
        return Ok(Some(format!("is used by another process or device: {error}")));
    }
    if let Some(name) = loop_device_over(&device.path)? {
        return Ok(Some(format!("is used by {name}, as a volume of a pod is")));
    }
    let patterns: Vec<&str> = rules.iter().filter_map(|rule| rule.path.as_deref()).collect();
    if patterns.is_empty() && device.is_of_storage_service {
        return Ok(Some(
            "is a disk of a cloud or a SAN, and may be a volume of another driver: select it by its path".into(),
        ));
    }
    let Some(disk) = device.partition_of.as_ref().filter(|_| patterns.iter().all(|pattern| has_wildcard(pattern)))
    else {
        return Ok(None);
    };
    if !patterns.iter().any(|pattern| is_for_partitions(pattern))
        && open_exclusively(&Path::new("/dev").join(disk)).is_err()
    {
        return Ok(Some(format!(
            "is a partition of {disk}, which is in use: select it by its label or its exact path"
        )));
    }
    let kind = partition_type(&device.path)?;
    let is_reserved = !LINUX_TYPES.contains(&kind.as_str());
    Ok(is_reserved
        .then(|| format!("is a partition of the type {kind:?}, which is reserved: select it by its exact path")))
}

/// An objection if the file lists the device, or the disk of which it is a partition, by any path.
pub(super) fn reservation(device: &BlockDevice, list: Option<&Path>) -> io::Result<Option<String>> {
    let Some(list) = list else { return Ok(None) };
    let paths = fs::read_to_string(list).map_err(|error| {
        io::Error::other(format!("failed to read the reserved devices in {}: {error}", list.display()))
    })?;
    let disk = device.partition_of.as_ref().and_then(|disk| BlockDevice::at(&Path::new("/dev").join(disk)));
    let is_meant = |path: &&str| {
        let listed = BlockDevice::at(Path::new(path));
        listed.is_some_and(|listed| [device].into_iter().chain(&disk).any(|own| own.identity == listed.identity))
    };
    let path = paths.lines().map(str::trim).find(is_meant);
    Ok(path.map(|path| format!("is reserved as {path}, for example by a local PersistentVolume")))
}

fn open_exclusively(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(path)
}

/// The kubelet pins each block volume with a loop device, which does not open it exclusively.
fn loop_device_over(path: &Path) -> io::Result<Option<String>> {
    let number = fs::metadata(path)?.rdev();
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        // Asking about a volume of Holdfast may wait for this storage node.
        let is_of_others = || {
            let file = attribute(&entry.path(), "loop/backing_file");
            !file.is_empty() && !file.starts_with("/holdfast-")
        };
        if !is_of_others() {
            continue;
        }
        let name = Path::new("/dev").join(entry.file_name());
        match File::open(&name).and_then(|file| device_behind_loop(&file)) {
            Ok(behind) if behind == number => return Ok(Some(name.display().to_string())),
            // A container may lack the node of a loop device, or the right to open it.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
                    && !may_be_device(&attribute(&entry.path(), "loop/backing_file")) => {}
            Err(error) if is_of_others() && error.raw_os_error() != Some(libc::ENXIO) => {
                return Err(io::Error::other(format!("failed to ask {} whether it uses it: {error}", name.display())));
            }
            _ => {}
        }
    }
    Ok(None)
}

/// The kubelet has its devices in a directory of this name.
fn may_be_device(backing_file: &str) -> bool {
    backing_file.contains("/dev/") || backing_file.contains("/volumeDevices/")
}

fn has_wildcard(pattern: &str) -> bool {
    glob::Pattern::escape(pattern) != pattern
}

/// Such as `/dev/disk/by-partlabel/holdfast-*`, `/dev/disk/by-id/nvme-*-part5` or `/dev/sd?5`.
fn is_for_partitions(pattern: &str) -> bool {
    pattern.contains("-part") || pattern.ends_with(|last: char| last.is_ascii_digit())
}

fn partition_type(path: &Path) -> io::Result<String> {
    let mut blkid = Command::new("blkid");
    blkid.args(["--probe", "--output=value", "--match-tag=PART_ENTRY_TYPE"]).arg(path).stdin(Stdio::null());
    let output = blkid.output().map_err(|error| io::Error::other(format!("blkid cannot report its type: {error}")))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_ascii_lowercase())
}
