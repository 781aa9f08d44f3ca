//! [`Spec`]: what a person has asked of a mirror, in a file of the cluster's directory.

use std::fs::{self, File, TryLockError};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_backup_mirror::{Intent, Lasting, Role};
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "mirrors";
/// How often `sync --every` checks whether a promotion waits for it.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    pub name: String,
    pub is_primary: bool,
    pub take_over_after: Option<u64>,
    /// `take_over_after` was given while the store was away.
    #[serde(default)]
    pub is_term_unchecked: bool,
    pub resync_after: Option<u64>,
    /// Sorted. A standby adds those that it creates.
    pub volumes: Vec<String>,
    /// They may still have snapshots of the mirror.
    pub former_volumes: Vec<String>,
    /// Of the backup store that the first command has opened.
    pub store_id: Option<String>,
}

pub struct SpecFile {
    name: String,
    path: PathBuf,
}

impl Spec {
    pub fn intent(&self, interval: Duration) -> Intent {
        let Spec { take_over_after, resync_after, .. } = *self;
        let role = if self.is_primary { Role::Primary } else { Role::Standby };
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        Intent { role, take_over_after, resync_after, interval_ms, lasting: Lasting::All }
    }

    /// A takeover that is not written yet stays in force if the promotion is repeated without it.
    pub fn set_role(&mut self, is_primary: bool, take_over_after: Option<u64>, resync_after: Option<u64>) {
        self.take_over_after = take_over_after.or(self.take_over_after.filter(|_| is_primary));
        (self.is_primary, self.resync_after) = (is_primary, resync_after);
    }

    pub fn set_volumes(&mut self, volumes: Vec<String>) {
        self.former_volumes.append(&mut self.volumes);
        self.former_volumes.retain(|name| !volumes.contains(name));
        self.volumes = volumes;
    }
}

impl SpecFile {
    pub fn of(cluster_dir: &Path, name: &str) -> SpecFile {
        // No name has an underscore.
        SpecFile { name: name.to_owned(), path: cluster_dir.join(DIRECTORY).join(name.replace('/', "_") + ".json") }
    }

    pub fn all(cluster_dir: &Path) -> Result<Vec<Spec>> {
        let files = fs::read_dir(cluster_dir.join(DIRECTORY)).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "json"));
        let mut specs = files.map(|path| read(&path)).collect::<Result<Vec<Spec>>>()?;
        specs.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(specs)
    }

    /// Locks the mirrors that have or had this volume.
    pub fn lock_those_of(cluster_dir: &Path, volume: &str) -> Result<Vec<File>> {
        let has_volume = |spec: &Spec| spec.volumes.iter().chain(&spec.former_volumes).any(|name| name == volume);
        let specs = SpecFile::all(cluster_dir)?.into_iter().filter(has_volume);
        specs.map(|spec| SpecFile::of(cluster_dir, &spec.name).lock()).collect()
    }

    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    pub fn read(&self) -> Result<Spec> {
        ensure!(self.exists(), "this cluster has no mirror {}; `holdfast mirror list` shows its mirrors", self.name);
        read(&self.path)
    }

    /// Only one process works on a mirror at a time: until the returned file is closed.
    pub fn lock(&self) -> Result<File> {
        self.lock_file("lock")
    }

    /// Until the returned file is closed, [`SpecFile::wait_for_promotion`] returns in all processes.
    pub fn announce_promotion(&self) -> Result<File> {
        self.lock_file("promotion")
    }

    pub async fn wait_for_promotion(&self) {
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        while !File::open(self.path.with_extension("promotion")).is_ok_and(is_locked) {
            tokio::time::sleep(PROMOTION_POLL_INTERVAL).await;
        }
    }

    fn lock_file(&self, extension: &str) -> Result<File> {
        let path = self.path.with_extension(extension);
        let lock = || {
            fs::create_dir_all(self.directory())?;
            let file = File::create(&path)?;
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                eprintln!("waiting for another command on the mirror {}, which is safe to stop", self.name);
            }
            file.lock().map(|()| file)
        };
        lock().with_context(|| format!("cannot lock {}", path.display()))
    }

    pub fn write(&self, spec: &Spec) -> Result<()> {
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(self.directory())?;
            file.write_all(&serde_json::to_vec_pretty(spec)?)?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            File::open(self.directory())?.sync_all()
        };
        write().with_context(|| format!("cannot write {}", self.path.display()))
    }

    pub fn remove(&self) -> Result<()> {
        fs::remove_file(&self.path).with_context(|| format!("cannot delete {}", self.path.display()))
    }

    fn directory(&self) -> &Path {
        self.path.parent().expect("the path was joined")
    }
}

fn read(path: &Path) -> Result<Spec> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&bytes)
        .with_context(|| format!("{} is damaged; delete it, and create the mirror again", path.display()))
}
