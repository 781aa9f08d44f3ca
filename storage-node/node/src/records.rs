//! Small files in the node's directory that outlive its process. A crash leaves either the old or the new contents,
//! never a part of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_types::device_rule::DeviceRule;
use holdfast_types::id::DiskId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// `None`: the file does not exist.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => {
            serde_json::from_slice(&bytes).map(Some).with_context(|| format!("{} cannot be parsed", path.display()))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| path.display().to_string()),
    }
}

pub(crate) fn write(path: &Path, value: &impl Serialize) -> Result<()> {
    let temporary = path.with_extension("new");
    let mut file = fs::File::create(&temporary).with_context(|| format!("create {}", temporary.display()))?;
    file.write_all(&serde_json::to_vec_pretty(value)?)?;
    file.sync_all()?;
    fs::rename(&temporary, path).with_context(|| format!("replace {}", path.display()))?;
    sync_directory_of(path)
}

/// Removes an existing file durably.
pub(crate) fn remove(path: &Path) -> Result<()> {
    fs::remove_file(path).with_context(|| format!("remove {}", path.display()))?;
    sync_directory_of(path)
}

fn sync_directory_of(path: &Path) -> Result<()> {
    if let Some(directory) = path.parent() {
        fs::File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// `failed-disk.json`; for disks with a number above 0, `failed-disk-NUMBER.json`. After a failed flush a disk may seem intact, although it has lost data that it had accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedDisk {
    pub(crate) disk: DiskId,
    pub(crate) reason: String,
}

impl FailedDisk {
    /// The file for the disk with this number.
    pub(crate) fn file(number: u8) -> String {
        if number == 0 { "failed-disk.json".into() } else { format!("failed-disk-{number}.json") }
    }
}

/// `disks.json`, written by nodes with several disks: what was found at each path last. A disk that cannot be read keeps
/// its number, and can still be named.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownDisks {
    pub(crate) disks: BTreeMap<PathBuf, KnownDisk>,
    /// With rules for devices, in place of `disks`: the numbers that disks have had. A disk that is away keeps its number.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) numbers: BTreeSet<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownDisk {
    pub(crate) number: u8,
    pub(crate) disk: DiskId,
}

impl KnownDisks {
    pub(crate) const FILE: &str = "disks.json";
}

/// `devices.json`: the paths at which this node used block devices. No file is created in place of a missing device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownDevices {
    pub(crate) paths: BTreeSet<PathBuf>,
}

impl KnownDevices {
    pub(crate) const FILE: &str = "devices.json";
}

/// `selection.json`, written by nodes with rules for devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    /// All rules that the node has had. It finds its disks by them, so that a changed rule takes no disk away.
    pub(crate) rules: BTreeSet<DeviceRule>,
    /// Disks that the metadata plane does not need any more. The node does not open them.
    pub(crate) released: BTreeSet<DiskId>,
}

impl Selection {
    const FILE: &str = "selection.json";

    pub(crate) fn read(directory: &Path) -> Result<Selection> {
        Ok(read(&directory.join(Self::FILE))?.unwrap_or_default())
    }

    /// Writes the file if `change` changes it.
    pub(crate) fn update(directory: &Path, change: impl FnOnce(&mut Selection)) -> Result<()> {
        let former = Self::read(directory)?;
        let mut changed = former.clone();
        change(&mut changed);
        if changed == former { Ok(()) } else { write(&directory.join(Self::FILE), &changed) }
    }
}
