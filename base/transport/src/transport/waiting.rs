//! What a [`Waiter`](crate::Waiter) needs of a transport whose frames do not all raise an event of the `mio::Poll`: some
//! arrive in shared memory, and some through an io_uring.

use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use holdfast_wire_uring::Uring;
use mio::{Events, Poll};

use super::operations::{Ended, Operations};
use super::{Slot, Transport};
use crate::ring::Rings;

impl Transport {
    /// From now on sockets use this io_uring where they can, and waiting submits the entries of all its users and ends with a
    /// completion of any. The owner has to wait with [`Transport::sleep`] or a [`Waiter`](crate::Waiter).
    ///
    /// # Panics
    /// If the transport has one already, or the kernel's is not fit for it.
    pub fn use_uring(&mut self, uring: Uring) {
        assert!(self.shared.operations.is_none() && uring.suits_sockets());
        self.shared.operations = Some(Operations::new(uring));
    }

    pub(crate) fn has_uring(&self) -> bool {
        self.shared.operations.is_some()
    }

    /// Passes what `flush` has queued in the io_uring to the kernel now, instead of with the next wait.
    pub fn submit(&mut self) -> io::Result<()> {
        self.shared.operations.as_ref().map_or(Ok(()), |operations| operations.uring.submit().map(drop))
    }

    /// As [`Transport::flush`] and [`Transport::submit`], also for frames that wait behind a send in the io_uring. For an
    /// owner that is about to block or to end.
    pub fn send_now(&mut self) -> io::Result<()> {
        self.submit()?;
        self.take_ended_operations();
        self.unflushed.extend(self.unread.iter().filter(|slot| matches!(self.slots[**slot], Slot::Connection(_))));
        self.flush();
        self.submit()
    }

    /// Collects events without waiting. Returns whether there is anything to do. With an io_uring, that is as of the last
    /// system call of this thread.
    pub(crate) fn poll_once(&mut self, poll: &mut Poll, events: &mut Events) -> io::Result<bool> {
        let Some(operations) = &mut self.shared.operations else {
            poll.poll(events, Some(Duration::ZERO))?;
            return Ok(!events.is_empty() || self.has_ring_input());
        };
        operations.watch_epoll(poll.as_raw_fd());
        operations.uring.submit()?;
        self.take_uring_events(poll, events)?;
        Ok(!events.is_empty() || self.has_work())
    }

    /// As [`Poll::poll`], and also ends when a frame arrives in shared memory or an operation of the io_uring ends.
    pub fn sleep(&mut self, poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        self.take_ended_operations();
        if timeout == Some(Duration::ZERO) || self.has_work() {
            return self.wait_in_kernel(poll, events, Some(Duration::ZERO));
        }
        self.for_each_ring(Rings::before_sleep);
        let result = self.wait_in_kernel(poll, events, if self.has_work() { Some(Duration::ZERO) } else { timeout });
        self.for_each_ring(Rings::after_sleep);
        result
    }

    fn wait_in_kernel(&mut self, poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        let Some(operations) = &mut self.shared.operations else { return poll.poll(events, timeout) };
        operations.watch_epoll(poll.as_raw_fd());
        // The sends end within the call, and are no reason to wake up.
        let count = if timeout == Some(Duration::ZERO) { 0 } else { operations.sends() + 1 };
        operations.uring.wait(count, timeout)?;
        self.take_uring_events(poll, events)
    }

    fn take_uring_events(&mut self, poll: &mut Poll, events: &mut Events) -> io::Result<()> {
        events.clear();
        self.take_ended_operations();
        let has_events = self.shared.operations.as_mut().is_some_and(Operations::take_epoll);
        if has_events { poll.poll(events, Some(Duration::ZERO)) } else { Ok(()) }
    }

    /// Passes the results of operations to their connections, and notes those that need a turn.
    pub(super) fn take_ended_operations(&mut self) {
        while let Some(Ended { connection, buffer, result }) =
            self.shared.operations.as_mut().and_then(Operations::take)
        {
            if let Slot::Connection(open) = &mut self.slots[connection.slot]
                && open.id == connection
                && open.on_ended(&mut self.shared, buffer, result)
            {
                self.mark_unread(connection.slot);
            }
        }
    }

    /// Whether this transport, or another user of its io_uring, has something to do.
    fn has_work(&self) -> bool {
        let has_completion = |operations: &Operations| operations.uring.has_any_completion();
        !self.unread.is_empty() || self.has_ring_input() || self.shared.operations.as_ref().is_some_and(has_completion)
    }

    pub(super) fn has_ring_input(&self) -> bool {
        self.in_rings.iter().any(|slot| self.ring_has_input(*slot))
    }

    /// Lets the connections take their turn whose rings have input.
    pub(super) fn read_rings(&mut self) {
        let mut from = 0;
        while let Some(slot) = self.in_rings.range(from..).copied().find(|slot| self.ring_has_input(*slot)) {
            self.take_turn(slot, false);
            from = slot + 1;
        }
    }

    fn ring_has_input(&self, slot: usize) -> bool {
        matches!(&self.slots[slot], Slot::Connection(open) if open.link.rings.as_ref().is_some_and(Rings::has_input))
    }

    fn for_each_ring(&mut self, call: impl Fn(&mut Rings)) {
        for slot in &self.in_rings {
            if let Slot::Connection(open) = &mut self.slots[*slot] {
                open.link.rings.iter_mut().for_each(&call);
            }
        }
    }
}
