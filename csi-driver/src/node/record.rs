//! Records of the volumes that are staged on this node, one small file per volume.
//!
//! When kubelet unstages a volume it gives only its handle, while the agent and the cluster know the volume by its
//! identifier. The file is written and flushed before the volume is attached or mounted, and removed once both are
//! undone, so after a crash at any time every staged volume has a file. A file is replaced atomically: written beside
//! the old one, then renamed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};

use crate::names;

const VERSION: u32 = 1;
/// Enough for a record with as many targets as a node can have pods, each with the longest possible path.
const RECORD_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    version: u32,
    pub volume: VolumeId,
    /// The epoch that the volume was last staged with; only rises.
    pub epoch: u64,
    /// Where the volume is staged; never changes.
    pub staging: PathBuf,
    /// The volume is used as a raw device, without a file system of ours.
    pub block: bool,
    /// It is a share, and has no device.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    /// Where the volume is published, or is about to be. Added before the mount, removed after the unmount.
    pub targets: BTreeSet<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("cannot use {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "invalid record of a staged volume {path}: {detail}; move it away only if nothing on this node uses the volume"
    )]
    Malformed { path: PathBuf, detail: String },
}

impl Record {
    pub fn new(volume: VolumeId, epoch: u64, staging: PathBuf, block: bool) -> Record {
        Record { version: VERSION, volume, epoch, staging, block, share: false, targets: BTreeSet::new() }
    }

    /// Whether the volume is staged or published at this path.
    pub fn knows(&self, path: &Path) -> bool {
        self.staging == path || self.targets.contains(path)
    }
}

pub struct Records {
    directory: PathBuf,
}

impl Records {
    pub fn open(directory: PathBuf) -> Result<Records, RecordError> {
        fs::create_dir_all(&directory).map_err(|source| RecordError::Io { path: directory.clone(), source })?;
        Ok(Records { directory })
    }

    /// Returns `None` without a record, and for names that no volume of this driver can have.
    pub fn load(&self, name: &str) -> Result<Option<Record>, RecordError> {
        if !names::is_label(name) {
            return Ok(None);
        }
        let path = self.path(name);
        let malformed = |detail: String| RecordError::Malformed { path: path.clone(), detail };
        match fs::metadata(&path) {
            Ok(metadata) if metadata.len() > RECORD_BYTES_MAX => return Err(malformed("the file is too long".into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            _ => {}
        }
        let bytes = fs::read(&path).map_err(|source| RecordError::Io { path: path.clone(), source })?;
        let record: Record = serde_json::from_slice(&bytes).map_err(|error| malformed(error.to_string()))?;
        if record.version != VERSION {
            return Err(malformed(format!("unsupported version {}", record.version)));
        }
        Ok(Some(record))
    }

    /// All records that can be read.
    pub fn all(&self) -> Vec<Record> {
        let load = |file: fs::DirEntry| self.load(file.file_name().to_str()?.strip_suffix(".json")?).ok()?;
        fs::read_dir(&self.directory).into_iter().flatten().flatten().filter_map(load).collect()
    }

    pub fn save(&self, name: &str, record: &Record) -> Result<(), RecordError> {
        assert!(names::is_label(name), "callers have checked the name, which becomes a file name");
        let path = self.path(name);
        let text = serde_json::to_vec(record).expect("a record has text keys");
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
            file.write_all(&text)?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            File::open(&self.directory)?.sync_all()
        };
        write().map_err(|source| RecordError::Io { path: path.clone(), source })
    }

    pub fn remove(&self, name: &str) -> Result<(), RecordError> {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(RecordError::Io { path, source: error }),
            _ => Ok(()),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.json"))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn saved_records_are_loaded_and_invalid_ones_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::open(directory.path().join("volumes")).unwrap();
        assert_eq!(records.load("pvc-1").unwrap(), None);
        let id = "00000000-0000-0000-0000-000000000001".parse().unwrap();
        let mut record = Record::new(id, 7, "/staging".into(), false);
        records.save("pvc-1", &record).unwrap();
        record.targets.insert("/target".into());
        records.save("pvc-1", &record).unwrap();
        assert_eq!(records.load("pvc-1").unwrap().as_ref(), Some(&record));
        assert!(record.knows(Path::new("/target")) && record.knows(Path::new("/staging")));
        assert!(!record.knows(Path::new("/")));
        fs::write(directory.path().join("volumes/pvc-2.json"), "{}").unwrap();
        assert_matches!(records.load("pvc-2"), Err(RecordError::Malformed { .. }));
        records.remove("pvc-1").unwrap();
        records.remove("pvc-1").unwrap();
        assert_eq!(records.load("pvc-1").unwrap(), None);
    }
}
