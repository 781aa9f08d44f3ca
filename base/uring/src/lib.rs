//! [`Uring`]: the io_uring of one thread, which its sockets and its disk share.
//!
//! Each [`User`] queues entries and takes its own completions. One system call then submits the entries of all users and
//! waits for the next completion. This crate does not know what an entry does, and owns none of the memory that it names.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use io_uring::{IoUring, Probe, squeue, types};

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
        let (unsubmitted, completed) = Default::default();
        Ok(Uring(Arc::new(Mutex::new(Queues { ring, unsubmitted, completed, is_cooperative }))))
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
        self.queues().unsubmitted[user as usize].push_back(entry.user_data(user_data(user, number)));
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
    pub fn wait(&self, count: usize, timeout: Option<Duration>) -> io::Result<()> {
        let mut queues = self.queues();
        queues.fill();
        let count = if queues.unsubmitted.iter().all(VecDeque::is_empty) { count } else { 0 };
        let submitter = queues.ring.submitter();
        let result = match timeout.map(types::Timespec::from) {
            Some(timeout) => submitter.submit_with_args(count, &types::SubmitArgs::new().timespec(&timeout)),
            None => submitter.submit_and_wait(count),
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

    fn reap(&mut self) {
        for entry in self.ring.completion() {
            let (user, number) = ((entry.user_data() >> 32) as usize, entry.user_data() as u32);
            self.completed[user].push_back(Completion { number, result: entry.result() });
        }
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
    use io_uring::opcode::Nop;

    use super::*;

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
