//! [`EventLoop`]: the thread of one share. It passes requests of the kernel and replies of the server to the client, and
//! carries out its effects. It may be killed at any instruction.

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_control::ShareSpec;
use holdfast_attach_fuse::tree::{Answer, Request};
use holdfast_attach_fuse::wire::Reply;
use holdfast_attach_peers::IdentityPaths;
use holdfast_attach_share::{Client, KernelReply};
use holdfast_wire_share::message;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use super::Shared;
use super::journal::Journal;
use super::notifier::Notifier;
use super::server_link::ServerLink;

const WAKER: Token = Token(0);
const FUSE: Token = Token(1);
const NOTIFIER: Token = Token(2);
/// Connections that have ended keep their token for a moment.
const TRANSPORT: std::ops::Range<usize> = 3..64;
/// Requests of the kernel that are read before the connection has its turn.
const REQUESTS_PER_TURN: usize = 32;
const SECOND: Duration = Duration::from_secs(1);
/// How long the server gets to end the session after an unmount.
const GOODBYE_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct EventLoop {
    poll: Poll,
    fuse: OwnedFd,
    journal: Journal,
    link: ServerLink,
    notifier: Notifier,
    client: Client,
    /// `fuse` may have requests to read.
    is_readable: bool,
    is_unmounted: bool,
}

impl EventLoop {
    pub fn new(
        spec: &ShareSpec,
        identity: IdentityPaths,
        fuse: OwnedFd,
        journal: Journal,
        client: Client,
    ) -> io::Result<(EventLoop, Waker)> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        poll.registry().register(&mut SourceFd(&fuse.as_raw_fd()), FUSE, Interest::READABLE)?;
        let link = ServerLink::new(spec.servers.clone(), identity, poll.registry(), TRANSPORT)?;
        let notifier = Notifier::new(NOTIFIER);
        Ok((EventLoop { poll, fuse, journal, link, notifier, client, is_readable: true, is_unmounted: false }, waker))
    }

    /// Runs until the share is unmounted and its writes are answered, or until it is stopped.
    pub fn run(mut self, shared: &Shared) -> io::Result<()> {
        let mut events = Events::with_capacity(16);
        let mut next_second = since_boot() + SECOND;
        let mut goodbye_until = None;
        self.carry_out()?;
        if let Some(request) = self.journal.last_request() {
            self.on_request(request)?;
        }
        while !shared.has_to_stop.load(Ordering::Acquire) {
            let due_at = self.client.deadline().unwrap_or(next_second).min(next_second).min(self.link.deadline());
            let deadline = if self.can_read() { Duration::ZERO } else { due_at };
            match self.poll.poll(&mut events, Some(deadline.saturating_sub(since_boot()))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            let now = since_boot();
            self.client.on_time(now);
            for event in &events {
                self.is_readable |= event.token() == FUSE;
                self.link.on_ready(event, now);
            }
            self.link.turn(now, &mut self.client);
            if self.link.is_revoked {
                return Err(io::Error::other("this host is no longer admitted to the share"));
            }
            if now >= next_second {
                self.client.on_second();
                next_second = now + SECOND;
            }
            self.carry_out()?;
            self.read_requests()?;
            while let Some(number) = self.notifier.advance(now, &self.fuse, self.poll.registry()) {
                self.client.on_notified(number, true);
                self.carry_out()?;
            }
            if self.is_unmounted && self.client.unanswered_writes() == 0 && goodbye_until.is_none() {
                self.link.send(&message::Request::Goodbye);
                goodbye_until = Some(now + GOODBYE_WITHIN);
            }
            self.link.flush();
            if goodbye_until.is_some_and(|until| now >= until || !self.client.is_served()) {
                break;
            }
            self.publish(shared);
        }
        Ok(())
    }

    fn can_read(&self) -> bool {
        self.is_readable && !self.is_unmounted && self.client.accepts_requests()
    }

    fn read_requests(&mut self) -> io::Result<()> {
        for _ in 0..REQUESTS_PER_TURN {
            if !self.can_read() {
                break;
            }
            let incoming = self.journal.incoming();
            match rustix::io::read(&self.fuse, &mut *incoming) {
                Ok(length) => {
                    let request = Bytes::copy_from_slice(&incoming[..length]);
                    self.on_request(request)?;
                }
                Err(Errno::AGAIN) => self.is_readable = false,
                // The kernel withdrew the request while it was read.
                Err(Errno::INTR | Errno::NOENT) => {}
                // `EPERM`: the agent before this one died before it had created the file system.
                Err(Errno::NODEV | Errno::PERM) => self.is_unmounted = true,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn on_request(&mut self, request: Bytes) -> io::Result<()> {
        self.client.on_time(since_boot());
        self.client.on_kernel(Request::decode(request).map_err(io::Error::other)?);
        self.carry_out()
    }

    fn carry_out(&mut self) -> io::Result<()> {
        let needs_all = self.journal.needs_all_records(self.client.record_bytes());
        let effects = self.client.take_effects(needs_all);
        effects.early_replies.iter().for_each(|reply| self.reply(reply));
        self.journal.store(&effects.records, needs_all)?;
        effects.replies.iter().for_each(|reply| self.reply(reply));
        effects.requests.iter().for_each(|request| self.link.send(request));
        let mut has_notified = false;
        for (number, notification) in effects.notifications {
            if notification.may_block() {
                self.notifier.add(number, &notification);
            } else {
                let is_known = self.write(&notification.encode_notification(), &notification);
                self.client.on_notified(number, is_known);
                has_notified = true;
            }
        }
        if has_notified { self.carry_out() } else { Ok(()) }
    }

    fn reply(&self, KernelReply { unique, answer, validity }: &KernelReply) {
        self.write(&answer.encode(*unique, *validity, since_boot()), answer);
    }

    /// Returns whether the kernel has accepted it.
    fn write(&self, encoded: &Reply, answer: &Answer) -> bool {
        match rustix::io::writev(&self.fuse, &[IoSlice::new(&encoded.header), IoSlice::new(&encoded.data)]) {
            Ok(_) => return true,
            // The request has its reply already, the kernel does not have the file, or the share is unmounted.
            Err(Errno::NOENT | Errno::NODEV | Errno::PERM) => {}
            Err(error) => tracing::error!(%error, ?answer, "failed to write a reply to /dev/fuse"),
        }
        false
    }

    fn publish(&self, shared: &Shared) {
        let mut status = shared.status.lock().unwrap_or_else(PoisonError::into_inner);
        status.reason = (!self.client.is_served()).then(|| self.link.reason.clone());
        (status.waiting_calls, status.unanswered_writes) =
            (self.client.waiting_calls(), self.client.unanswered_writes());
    }
}

/// This clock also counts while the host is suspended.
pub(super) fn since_boot() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}
