//! [`Freezes`]: flushes staged volumes, and freezes their file systems for a limited time.
//!
//! Invariants:
//! 1. A file system is frozen only while a note names it, so that the next plugin thaws it.
//! 2. A thread of its own thaws it, whatever happens to the caller.
//! 3. The volume is locked meanwhile, so that it is not unstaged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use holdfast_host::{freeze, mounts};
use parking_lot::{Mutex, MutexGuard};
use tonic::Status;

use super::super::error::NodeError;
use super::super::volumes::Volumes;
use super::notes::Notes;
use crate::rpc;

const FROZEN_MAX: Duration = Duration::from_secs(10);
const THAW_AGAIN_AFTER: Duration = Duration::from_millis(500);

pub struct Freezes {
    volumes: Arc<Volumes>,
    notes: Notes,
    /// The last freeze of each volume, until its caller ends it.
    frozen: Mutex<BTreeMap<String, Freeze>>,
}

struct Freeze {
    id: u64,
    end: Sender<()>,
    /// Returns whether the freeze lasted until `end`.
    thread: JoinHandle<bool>,
}

impl Freezes {
    pub fn open(volumes: Arc<Volumes>, notes: Notes) -> Arc<Freezes> {
        let freezes = Arc::new(Freezes { volumes, notes, frozen: Mutex::default() });
        for name in freezes.notes.names() {
            let record = freezes.volumes.records.load(&name).ok().flatten();
            let mount =
                record.map(|record| record.staging).filter(|path| mounts::at(path).is_ok_and(|at| at.is_some()));
            let Some(mount) = mount else {
                freezes.notes.remove(&name);
                continue;
            };
            tracing::warn!(volume = name, "thawing a file system that the former plugin has left frozen");
            // Thawing writes to the volume, which may have no quorum now.
            let (lock, freezes) = (freezes.volumes.locks.lock(&name), Arc::clone(&freezes));
            thread::spawn(move || {
                freezes.thaw(&name, &mount);
                drop(lock);
            });
        }
        freezes
    }

    /// Returns the identifier of the freeze, or zero.
    pub fn flush(self: &Arc<Freezes>, name: &str, and_freeze: bool) -> Result<u64, Status> {
        let (record, status) = self.volumes.known(name, &PathBuf::new())?;
        let device = status.and_then(|status| status.device).ok_or_else(|| NodeError::NotStaged(name.to_owned()))?;
        self.volumes.check_not_waiting(record.volume)?;
        if record.block {
            return freeze::flush_device(&device).map(|()| 0).map_err(failed);
        }
        // Otherwise the path is a directory of the host's own file system.
        let check_mounted = || match mounts::at(&record.staging)? {
            Some(mount) if mount.source == device => Ok(()),
            _ => Err(NodeError::NotStaged(name.to_owned())),
        };
        check_mounted()?;
        // Writers do not wait for this part.
        freeze::flush_file_system(&record.staging).map_err(failed)?;
        if !and_freeze {
            return Ok(0);
        }
        let lock = self.volumes.locks.lock(name).map_err(NodeError::from)?;
        check_mounted()?;
        self.notes.add(name)?;
        let until = Instant::now() + FROZEN_MAX;
        // If somebody else has frozen it, that is not ours to thaw.
        freeze::freeze(&record.staging).inspect_err(|_| self.notes.remove(name)).map_err(failed)?;
        let ((end, ended), freezes, volume) = (mpsc::channel(), Arc::clone(self), name.to_owned());
        let thread = thread::spawn(move || {
            let is_in_time = ended.recv_timeout(until.saturating_duration_since(Instant::now())).is_ok();
            if !is_in_time {
                tracing::warn!(volume, "thawing a file system before its snapshot was confirmed");
            }
            freezes.thaw(&volume, &record.staging);
            drop(lock);
            is_in_time
        });
        let id = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as u64) | 1;
        self.lock().insert(name.to_owned(), Freeze { id, end, thread });
        Ok(id)
    }

    /// Returns whether this freeze has lasted until now.
    pub fn end(&self, name: &str, id: u64) -> bool {
        let freeze = self.lock().extract_if(.., |volume, freeze| volume == name && freeze.id == id).next();
        freeze.is_some_and(|(_, Freeze { end, thread, .. })| end.send(()).is_ok() && thread.join().unwrap_or(false))
    }

    pub fn end_all(&self) {
        let frozen = std::mem::take(&mut *self.lock());
        let threads: Vec<_> = frozen.into_values().map(|freeze| freeze.thread).collect();
        threads.into_iter().for_each(|thread| _ = thread.join());
    }

    fn thaw(&self, name: &str, mount: &Path) {
        while let Err(error) = freeze::thaw(mount) {
            if mounts::at(mount).is_ok_and(|at| at.is_none()) {
                break;
            }
            tracing::error!(volume = name, error = rpc::text(&error), "failed to thaw the file system, trying again");
            thread::sleep(THAW_AGAIN_AFTER);
        }
        self.notes.remove(name);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Freeze>> {
        self.frozen.lock()
    }
}

fn failed(error: impl std::error::Error + 'static) -> Status {
    Status::internal(rpc::text(&error))
}
