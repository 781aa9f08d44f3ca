//! [`Trims`]: gives the space of deleted files back to the storage nodes, on a schedule.
//!
//! Each mounted volume has a file `<volume>.trim`, so that the schedule outlasts the process. Its content is the interval,
//! and its time of modification says when the next trim is due. A trim runs in steps, and holds a lock of the file during
//! each. A process that unmounts takes the lock first, because a step keeps the mount busy.
//!
//! Only `fstrim` touches the file system, so the agent can run this for the devices that it serves itself.

mod interval;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use holdfast_types::id::VolumeId;

pub use self::interval::TrimEvery;
use crate::mounts;

/// At most one trim begins in each interval, so that volumes that were mounted together are not trimmed together.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A step of this size has 64 discards if it is all free.
const STEP_BYTES_MIN: u64 = 4 << 30;
/// XFS of older kernels discards a long free extent again in each step that touches it.
const STEPS_MAX: u64 = 64;
/// Several times [`LOCK_INTERVAL`], so that a process that waits gets the lock.
const STEP_PAUSE: Duration = Duration::from_millis(100);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
/// A quarter of the time that kubelet allows for an unmount.
const LOCK_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Trims {
    directory: PathBuf,
}

/// A volume that Holdfast has mounted. It may have been unmounted since.
pub struct Mounted {
    pub volume: VolumeId,
    pub target: PathBuf,
}

impl Trims {
    pub fn new(directory: PathBuf) -> Trims {
        Trims { directory }
    }

    /// Begins the schedule of a volume, unless it has this interval already.
    pub fn set(&self, volume: VolumeId, every: TrimEvery) -> io::Result<()> {
        if self.interval(volume) == Some(every) {
            return Ok(());
        }
        schedule(File::create(self.path(volume))?, every)
    }

    /// Waits for the present step, and lets no other begin until the result is dropped. `None`: the volume has no
    /// schedule, or its step does not end.
    pub fn pause(&self, volume: VolumeId) -> Option<File> {
        let file = File::open(self.path(volume)).ok()?;
        let until = Instant::now() + LOCK_WITHIN;
        loop {
            match file.try_lock() {
                Ok(()) => return Some(file),
                Err(TryLockError::WouldBlock) if Instant::now() < until => thread::sleep(LOCK_INTERVAL),
                Err(_) => return None,
            }
        }
    }

    /// If this fails, the next mount continues with the schedule.
    pub fn remove(&self, volume: VolumeId) {
        let _ = fs::remove_file(self.path(volume));
    }

    /// Trims the volumes that `list` returns, for as long as the process runs. Each trim has a thread of its own.
    pub fn start(self, list: impl Fn() -> Vec<Mounted> + Send + 'static) -> io::Result<()> {
        let run = move || {
            let mut running = BTreeMap::new();
            loop {
                thread::sleep(POLL_INTERVAL);
                self.begin_next(list(), &mut running);
            }
        };
        thread::Builder::new().name("trims".into()).spawn(run).map(drop)
    }

    fn begin_next(&self, mounted: Vec<Mounted>, running: &mut BTreeMap<VolumeId, JoinHandle<()>>) {
        running.retain(|_, thread| !thread.is_finished());
        let idle = mounted.into_iter().filter(|mounted| !running.contains_key(&mounted.volume));
        let due = idle.filter_map(|mounted| Some((self.due_since(mounted.volume)?, mounted)));
        let Some((_, mounted)) = due.min_by_key(|(since, _)| *since) else { return };
        let volume = mounted.volume;
        let trims = self.clone();
        let trim = move || {
            if let Err(error) = trims.trim(&mounted) {
                tracing::warn!(%volume, %error, "failed to trim a volume; trying again after its interval");
            }
            if let Some(interval) = trims.interval(volume).and_then(TrimEvery::interval) {
                // This fails if the volume was detached in the meantime.
                let _ = File::open(trims.path(volume)).and_then(|file| file.set_modified(SystemTime::now() + interval));
            }
        };
        match thread::Builder::new().name("trim".into()).spawn(trim) {
            Ok(thread) => drop(running.insert(volume, thread)),
            Err(error) => tracing::warn!(%volume, %error, "failed to start a thread to trim a volume"),
        }
    }

    fn due_since(&self, volume: VolumeId) -> Option<SystemTime> {
        // A former version has mounted the volume if it has no file.
        if let Ok(file) = File::create_new(self.path(volume)) {
            schedule(file, TrimEvery::default()).ok()?;
        }
        let interval = self.interval(volume)?.interval()?;
        let due_at = fs::metadata(self.path(volume)).ok()?.modified().ok()?;
        let now = SystemTime::now();
        let was_clock_set_back = due_at > now + interval;
        (due_at <= now || was_clock_set_back).then_some(due_at)
    }

    fn trim(&self, mounted: &Mounted) -> io::Result<()> {
        let mut offset = 0;
        loop {
            let Some(lock) = self.pause(mounted.volume) else { return Ok(()) };
            let Some(size_bytes) = mounted.writable_bytes().filter(|size| offset < *size) else { return Ok(()) };
            let length = (size_bytes / STEPS_MAX).next_multiple_of(STEP_BYTES_MIN);
            // It has the lock as its standard input, and so keeps it even if this process ends first.
            let output = Command::new("fstrim")
                .args(["--offset", &offset.to_string(), "--length", &length.to_string(), "--"])
                .arg(&mounted.target)
                .env("LC_ALL", "C")
                .stdin(lock)
                .output()?;
            if !output.status.success() {
                let message = String::from_utf8_lossy(&output.stderr);
                let is_beyond_file_system = offset > 0 && message.contains("Invalid argument");
                return if is_beyond_file_system { Ok(()) } else { Err(io::Error::other(message.trim())) };
            }
            offset += length;
            thread::sleep(STEP_PAUSE);
        }
    }

    fn interval(&self, volume: VolumeId) -> Option<TrimEvery> {
        fs::read_to_string(self.path(volume)).ok()?.parse().ok()
    }

    fn path(&self, volume: VolumeId) -> PathBuf {
        self.directory.join(format!("{volume}.trim"))
    }
}

impl Mounted {
    /// The size of the device; `None` unless the target shows a file system of this volume that may be changed.
    fn writable_bytes(&self) -> Option<u64> {
        let mount = mounts::at(&self.target).ok()??;
        let attribute =
            |name: &str| fs::read_to_string(Path::new("/sys/dev/block").join(&mount.number).join(name)).ok();
        let name = attribute("loop/backing_file").or_else(|| attribute("backend"))?;
        if mount.read_only || mount.file_system_read_only || !name.contains(&self.volume.to_string()) {
            return None;
        }
        Some(attribute("size")?.trim().parse::<u64>().ok()? * 512)
    }
}

fn schedule(mut file: File, every: TrimEvery) -> io::Result<()> {
    file.write_all(every.to_string().as_bytes())?;
    file.set_modified(SystemTime::now() + every.first_delay().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounted(number: u8) -> Mounted {
        Mounted { volume: VolumeId::from_bytes([number; 16]).unwrap(), target: "/no/such/mount".into() }
    }

    #[test]
    fn a_due_volume_gets_its_turn_while_another_is_stuck_and_none_that_is_turned_off() {
        let directory = tempfile::tempdir().unwrap();
        let trims = Trims::new(directory.path().to_owned());
        let all = || Vec::from([1, 2, 3, 4].map(mounted));
        let [stuck, off, due, of_former_version] = [1, 2, 3, 4].map(|number| mounted(number).volume);
        for (volume, every) in [(stuck, "1h"), (off, "off"), (due, "1h")] {
            trims.set(volume, every.parse().unwrap()).unwrap();
            File::open(trims.path(volume)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            trims.set(volume, every.parse().unwrap()).unwrap();
        }
        let (_end, ended) = std::sync::mpsc::channel::<()>();
        let mut running = BTreeMap::from([(stuck, thread::spawn(move || _ = ended.recv()))]);
        trims.begin_next(all(), &mut running);
        running.remove(&due).unwrap().join().unwrap();
        trims.begin_next(all(), &mut running);
        assert_eq!(running.into_keys().collect::<Vec<_>>(), [stuck]);
        assert_eq!(trims.interval(of_former_version), Some(TrimEvery::default()));
    }
}
