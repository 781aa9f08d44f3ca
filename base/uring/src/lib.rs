//! [`Uring`]: the io_uring of one thread, which its sockets and its disk share.
//!
//! Each [`User`] queues entries and takes its own completions. One system call then submits the entries of all users and
//! waits for the next completion. This crate does not know what an entry does, and owns none of the memory that it names.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use io_uring::{EnterFlags, IoUring, Probe, squeue, types};

/// Entries that one system call submits.
const SUBMISSIONS_MAX: u32 = 256;
/// All users together keep fewer operations than this in the kernel.
pub const OPERATIONS_MAX: usize = 1024;

/// Entries are submitted in this order: the way of a message to another disk is longer than that to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    Sockets,
    Disk,
    /// Watches the epoll that has all other descriptors of the thread.
    Epoll,
}

/// An operation that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    /// As passed to [`Uring::push`].
    pub number: u32,
    /// What the system call would return, or its negated error.
    pub result: i32,
}

/// Clones are the same ring. Only one thread may use it at a time: another one would wait as long as the first sleeps in it.
#[derive(Clone)]
pub struct Uring(Arc<Mutex<Queues>>);

struct Queues {
    ring: IoUring,
    /// By user.
    unsubmitted: [VecDeque<squeue::Entry>; 3],
    completed: [VecDeque<Completion>; 3],
    is_cooperative: bool,
    /// The kernel is Linux 6.15 or later, which can wait in the ring without counting that as waiting for I/O.
    has_idle_wait: bool,
    /// The operations of the disk that were pushed and have not been seen to end.
    disk_operations: usize,
}

impl Uring {
    /// # Errors
    /// The kernel has no io_uring, forbids it, or lacks one of these operations.
    pub fn new(opcodes: &[u8]) -> io::Result<Uring> {
        let mut builder = IoUring::builder();
        builder.setup_cqsize(OPERATIONS_MAX as u32);
        // With this flag the kernel sends no interrupt for a completion: the thread sees it after its next system call,
        // unless it sleeps.
        let cooperative = builder.clone().setup_coop_taskrun().build(SUBMISSIONS_MAX);
        let is_cooperative = cooperative.is_ok();
        let ring = cooperative.or_else(|_| builder.build(SUBMISSIONS_MAX))?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        if !opcodes.iter().all(|opcode| probe.is_supported(*opcode)) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let queues = Queues {
            has_idle_wait: ring.params().is_feature_no_iowait(),
            ring,
            unsubmitted: Default::default(),
            completed: Default::default(),
            is_cooperative,
            disk_operations: 0,
        };
        Ok(Uring(Arc::new(Mutex::new(queues))))
    }

    /// Whether the kernel is Linux 5.19 or later, which has all that sockets and a wait with a timeout need.
    pub fn suits_sockets(&self) -> bool {
        self.queues().is_cooperative
    }

    /// From now on the kernel raises this eventfd for each completion; `None`: it stops doing so.
    pub fn notify(&self, eventfd: Option<RawFd>) -> io::Result<()> {
        let queues = self.queues();
        let submitter = queues.ring.submitter();
        eventfd.map_or_else(|| submitter.unregister_eventfd(), |eventfd| submitter.register_eventfd(eventfd))
    }

    /// Queues an entry for the next [`Uring::submit`] or [`Uring::wait`] of any user.
    ///
    /// # Safety
    /// The memory and the descriptors that it names stay valid until its completion is taken, or for ever.
    pub unsafe fn push(&self, user: User, number: u32, entry: squeue::Entry) {
        let mut queues = self.queues();
        queues.disk_operations += usize::from(user == User::Disk);
        queues.unsubmitted[user as usize].push_back(entry.user_data(user_data(user, number)));
    }

    /// Submits the queued entries, if there are any. Returns whether the kernel has taken all; if it lacks memory or is
    /// interrupted, the rest stays queued.
    pub fn submit(&self) -> io::Result<bool> {
        let mut queues = self.queues();
        while queues.fill() {
            match queues.ring.submit() {
                Ok(1..) => {}
                Err(error) if !is_passing(&error) => return Err(error),
                Ok(0) | Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Submits the queued entries, and sleeps until so many completions have arrived that no call has seen yet, or for the
    /// timeout. It may return earlier. A timeout needs [`Uring::suits_sockets`].
    ///
    /// The kernel counts the sleep as waiting for I/O only while the disk has operations.
    pub fn wait(&self, count: usize, timeout: Option<Duration>) -> io::Result<()> {
        let mut queues = self.queues();
        queues.fill();
        let count = if queues.unsubmitted.iter().all(VecDeque::is_empty) { count } else { 0 };
        let result = if count == 0 || queues.disk_operations > 0 {
            queues.enter(count, timeout, EnterFlags::empty())
        } else if queues.has_idle_wait {
            queues.enter(count, timeout, EnterFlags::NO_IOWAIT)
        } else {
            queues.submit_and_poll(count, timeout)
        };
        match result {
            Err(error) if !is_passing(&error) && error.raw_os_error() != Some(libc::ETIME) => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether an operation of any user has ended and was not taken, as far as that is known without a system call.
    pub fn has_any_completion(&self) -> bool {
        let mut queues = self.queues();
        queues.reap();
        queues.completed.iter().any(|completed| !completed.is_empty())
    }

    /// The same for one user.
    pub fn has_completion(&self, user: User) -> bool {
        let mut queues = self.queues();
        queues.reap();
        !queues.completed[user as usize].is_empty()
    }

    pub fn take(&self, user: User) -> Option<Completion> {
        let mut queues = self.queues();
        queues.reap();
        queues.completed[user as usize].pop_front()
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        // No change of the queues can panic half way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queues {
    /// Moves entries to the kernel's queue while it has space. Returns whether it has any.
    fn fill(&mut self) -> bool {
        let mut submission = self.ring.submission();
        for unsubmitted in &mut self.unsubmitted {
            // SAFETY: the caller of `push` has promised it.
            while unsubmitted.pop_front_if(|entry| unsafe { submission.push(entry) }.is_ok()).is_some() {}
        }
        !submission.is_empty()
    }

    fn enter(&mut self, count: usize, timeout: Option<Duration>, mut flags: EnterFlags) -> io::Result<()> {
        let entries = self.ring.submission().len() as u32;
        flags.set(EnterFlags::GETEVENTS, count > 0 || self.ring.submission().cq_overflow());
        flags.set(EnterFlags::EXT_ARG, timeout.is_some());
        let timeout = timeout.map(types::Timespec::from);
        let arguments = timeout.as_ref().map(|timeout| types::SubmitArgs::new().timespec(timeout));
        // SAFETY: with `EXT_ARG` the kernel expects these arguments, which outlive the call like their timeout. Without it
        // there are none.
        unsafe { self.ring.submitter().enter(entries, count as u32, flags.bits(), arguments.as_ref()) }.map(drop)
    }

    /// Sleeps outside of the ring, whose descriptor is readable while it has a completion.
    fn submit_and_poll(&mut self, count: usize, timeout: Option<Duration>) -> io::Result<()> {
        if !self.ring.submission().is_empty() {
            self.ring.submit()?;
        }
        if self.reap() >= count || !self.ring.submission().is_empty() {
            return Ok(());
        }
        let mut ring = libc::pollfd { fd: self.ring.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let timeout = timeout.map(|timeout| libc::timespec {
            tv_sec: timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        });
        let timeout_pointer = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        // SAFETY: the one descriptor and the timeout outlive the call.
        if unsafe { libc::ppoll(&raw mut ring, 1, timeout_pointer, std::ptr::null()) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// Takes the completions from the kernel's queue, and returns their number.
    fn reap(&mut self) -> usize {
        let completions = self.ring.completion();
        let count = completions.len();
        for entry in completions {
            let user = (entry.user_data() >> 32) as usize;
            let number = entry.user_data() as u32;
            self.disk_operations -= usize::from(user == User::Disk as usize);
            self.completed[user].push_back(Completion { number, result: entry.result() });
        }
        count
    }
}

/// How the kernel knows an operation, which a cancellation has to name.
pub fn user_data(user: User, number: u32) -> u64 {
    (user as u64) << 32 | u64::from(number)
}

fn is_passing(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::path::Path;
    use std::{fs, thread};

    use io_uring::opcode::{Nop, PollAdd};

    use super::*;

    /// The kernel counts for the whole host, so these are far more threads than wait for its disks.
    const SLEEPERS: usize = 128;

    /// How many tasks wait for I/O while [`SLEEPERS`] threads wait for a pipe on behalf of this user.
    fn tasks_in_iowait(user: User, has_idle_wait: bool) -> usize {
        let (reader, mut writer) = io::pipe().unwrap();
        let (sender, tasks) = std::sync::mpsc::channel();
        let sleep = || {
            let uring = Uring::new(&[]).unwrap();
            uring.queues().has_idle_wait = has_idle_wait;
            // SAFETY: the entry names nothing.
            unsafe { uring.push(User::Disk, 0, Nop::new().build()) };
            uring.wait(1, None).unwrap();
            assert!(uring.take(User::Disk).is_some());
            // SAFETY: the pipe outlives the thread.
            unsafe { uring.push(user, 0, PollAdd::new(types::Fd(reader.as_raw_fd()), libc::POLLIN as u32).build()) };
            uring.wait(1, Some(Duration::from_millis(1))).unwrap();
            sender.send(Path::new("/proc/thread-self").canonicalize().unwrap()).unwrap();
            while uring.take(user).is_none() {
                uring.wait(1, None).unwrap();
            }
        };
        thread::scope(|scope| {
            for _ in 0..SLEEPERS {
                scope.spawn(sleep);
                let status = tasks.recv().unwrap().join("status");
                while !fs::read_to_string(&status).unwrap().contains("(sleeping)") {
                    thread::yield_now();
                }
            }
            let statistics = fs::read_to_string("/proc/stat").unwrap();
            writer.write_all(&[0]).unwrap();
            statistics.lines().find_map(|line| line.strip_prefix("procs_blocked ")).unwrap().parse().unwrap()
        })
    }

    #[test]
    fn only_a_wait_for_the_disk_counts_as_iowait_needs_root() {
        let Some(uring) = Uring::new(&[]).ok().filter(Uring::suits_sockets) else { return };
        assert!(tasks_in_iowait(User::Sockets, false) < SLEEPERS / 2);
        if uring.queues().has_idle_wait {
            assert!(tasks_in_iowait(User::Sockets, true) < SLEEPERS / 2);
            assert!(tasks_in_iowait(User::Disk, true) > SLEEPERS / 2);
        }
    }

    #[test]
    fn each_user_gets_its_own_completions_also_of_more_entries_than_one_call_submits() {
        // A test of the disk reports a kernel that forbids io_uring.
        let Ok(uring) = Uring::new(&[Nop::CODE]) else { return };
        let numbers = 0..SUBMISSIONS_MAX;
        for (number, user) in numbers.clone().flat_map(|number| [(number, User::Disk), (number + 7, User::Sockets)]) {
            // SAFETY: the entry names nothing.
            unsafe { uring.push(user, number, Nop::new().build()) };
        }
        assert!(!uring.has_any_completion() && uring.submit().unwrap());
        let taken = |user| std::iter::from_fn(|| uring.take(user)).map(|done| done.number).collect::<Vec<_>>();
        assert_eq!(taken(User::Disk), numbers.clone().collect::<Vec<_>>());
        assert_eq!(taken(User::Sockets), numbers.map(|number| number + 7).collect::<Vec<_>>());
        assert!(!uring.has_any_completion());
    }
}
