//! Reads from devices with a time limit. A read cannot be cancelled, so it has a thread of its own, which stays for as
//! long as the device hangs.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

pub(super) struct Probes {
    limit: Duration,
    /// The threads that did not end in time. A device has at most one.
    overdue: Mutex<BTreeMap<PathBuf, JoinHandle<()>>>,
}

impl Probes {
    pub(super) const fn new(limit: Duration) -> Probes {
        Probes { limit, overdue: Mutex::new(BTreeMap::new()) }
    }

    /// # Errors
    /// That of `read`; `TimedOut` if it, or an earlier read of the device, has not ended in time.
    pub(super) fn run<T: Send + 'static>(
        &self,
        device: &Path,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {:?}", self.limit));
        if self.overdue().contains_key(device) {
            return Err(timed_out());
        }
        let (sender, result) = mpsc::channel();
        let thread = thread::Builder::new().name("device-probe".into()).spawn(move || _ = sender.send(read()))?;
        result.recv_timeout(self.limit).unwrap_or_else(|_| {
            self.overdue().insert(device.to_owned(), thread);
            Err(timed_out())
        })
    }

    fn overdue(&self) -> MutexGuard<'_, BTreeMap<PathBuf, JoinHandle<()>>> {
        let mut overdue = self.overdue.lock();
        overdue.retain(|_, thread| !thread.is_finished());
        overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_hangs_holds_one_thread_and_is_read_again_when_it_answers() {
        let mut probes = Probes::new(Duration::from_millis(1));
        let (device, other) = (Path::new("/dev/hangs"), Path::new("/dev/works"));
        let (answer, answered) = mpsc::channel::<()>();
        let hanging = probes.run(device, move || answered.recv().map_err(io::Error::other));
        assert_eq!(hanging.unwrap_err().kind(), io::ErrorKind::TimedOut);

        probes.limit = Duration::from_secs(600);
        assert_eq!(probes.run(device, || Ok(1)).unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(probes.run(other, || Ok(2)).unwrap(), 2);
        answer.send(()).unwrap();
        while !probes.overdue().is_empty() {
            thread::yield_now();
        }
        assert_eq!(probes.run(device, || Ok(3)).unwrap(), 3);
    }
}
