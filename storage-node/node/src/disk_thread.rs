//! [`DiskThread`]: the thread of a further disk of the node, with its shard.
//!
//! The first disk shares its thread with the sockets, so a node with one disk has no other. The shards of all further
//! disks get their events from that thread and return their effects to it. Both ways have a limit: a message that finds
//! the queue full is dropped like one that was lost on the network, and its sender repeats it. What is not repeated waits
//! outside of the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_storage_node_router::Backlog;
use holdfast_storage_node_shard::{Effects, Event, Shard};
use holdfast_types::time::Timestamp;
use holdfast_wire_transport::Waiter;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use tokio::sync::oneshot;

use crate::clock;
use crate::control::Answer;
use crate::served::{HAND_OVER_WITHIN, Served};

const WAKER: Token = Token(0);
const DISK: Token = Token(1);
/// Events that may wait for a shard. It moves all of them to its backlog before each step.
const EVENTS_MAX: usize = 8192;
/// Their data.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// Requests for the state of the disk that may wait.
const PROBES_MAX: usize = 64;
/// Steps whose effects may wait for the thread with the sockets; the shard then waits too.
const EFFECTS_MAX: usize = 64;

/// The effects of one step, and the number of the disk whose shard made it.
pub(crate) type Results = (u8, Effects);

/// An event, and the size of the data in it.
type Queued = (Event, usize);

/// The end of the thread with the sockets.
pub(crate) struct DiskThread {
    pub(crate) index: usize,
    pub(crate) number: u8,
    /// The index of the device that has the disk.
    pub(crate) device: usize,
    events: SyncSender<Queued>,
    /// Requests for the state of the disk.
    probes: SyncSender<oneshot::Sender<Answer>>,
    /// Data of events in the queue.
    bytes: Arc<AtomicUsize>,
    waker: Arc<Waker>,
    /// Events were queued since the thread was last woken.
    needs_waking: bool,
    /// Events that must arrive and did not fit into the queue: a few for each connection.
    delayed: VecDeque<Event>,
    thread: JoinHandle<Result<()>>,
}

/// Returns both ends of the queue for the effects of all further disks.
pub(crate) fn results() -> (SyncSender<Results>, Receiver<Results>) {
    sync_channel(EFFECTS_MAX)
}

impl DiskThread {
    /// `notify` interrupts the wait of the thread with the sockets.
    pub(crate) fn start(served: Served, results: SyncSender<Results>, notify: Arc<Waker>) -> Result<DiskThread> {
        let (index, number, device) = (served.index, served.number, served.disk.place().device);
        let poll = Poll::new().context("epoll")?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).context("eventfd")?);
        poll.registry()
            .register(&mut SourceFd(&served.disk.fd()), DISK, Interest::READABLE)
            .context("watch the disk")?;
        let (events, queued) = sync_channel(EVENTS_MAX);
        let (probes, asked) = sync_channel(PROBES_MAX);
        let bytes = Arc::default();
        let shard = ShardLoop {
            served,
            queued,
            backlog: Backlog::default(),
            asked,
            bytes: Arc::clone(&bytes),
            results,
            notify,
            stop_at: None,
        };
        let thread = std::thread::Builder::new().name(format!("shard-{number}")).spawn(move || shard.run(poll));
        let thread = thread.context("start the thread of a disk")?;
        Ok(DiskThread {
            index,
            number,
            device,
            events,
            probes,
            bytes,
            waker,
            needs_waking: false,
            delayed: VecDeque::new(),
            thread,
        })
    }

    /// Passes on an event that its sender repeats if it is lost. `bytes`: the data in it.
    pub(crate) fn offer(&mut self, event: Event, bytes: usize) {
        // Everything behind a delayed event would overtake it.
        if self.delayed.is_empty() && self.bytes.load(Ordering::Relaxed) + bytes <= EVENT_BYTES_MAX {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            match self.events.try_send((event, bytes)) {
                Ok(()) => self.needs_waking = true,
                Err(_) => {
                    self.bytes.fetch_sub(bytes, Ordering::Relaxed);
                }
            }
        }
    }

    /// Passes on an event that must arrive.
    pub(crate) fn send(&mut self, event: Event) {
        self.delayed.push_back(event);
        self.send_delayed();
    }

    /// Lets the shard see what was passed on. Once for all events of a turn: it then makes one step, and one batch, of them.
    pub(crate) fn flush(&mut self) {
        self.send_delayed();
        if std::mem::take(&mut self.needs_waking) {
            self.wake();
        }
    }

    /// Tries again to pass on events that did not fit into the queue.
    fn send_delayed(&mut self) {
        self.needs_waking |= !self.delayed.is_empty();
        while let Some(event) = self.delayed.pop_front() {
            if let Err(TrySendError::Full((event, _))) = self.events.try_send((event, 0)) {
                self.delayed.push_front(event);
                break;
            }
        }
    }

    pub(crate) fn probe(&self, answer: oneshot::Sender<Answer>) {
        // A caller whose request does not fit gets no answer, which it reports.
        if self.probes.try_send(answer).is_ok() {
            self.wake();
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the end of the thread.
    ///
    /// # Errors
    /// What ended it.
    pub(crate) fn join(self) -> Result<()> {
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn wake(&self) {
        // If this fails, the shard's next heartbeat wakes its thread within 100 ms.
        let _ = self.waker.wake();
    }
}

/// The other end.
struct ShardLoop {
    served: Served,
    queued: Receiver<Queued>,
    backlog: Backlog,
    asked: Receiver<oneshot::Sender<Answer>>,
    bytes: Arc<AtomicUsize>,
    results: SyncSender<Results>,
    notify: Arc<Waker>,
    /// Set once the node is to stop: the latest time at which the thread ends.
    stop_at: Option<Timestamp>,
}

/// Notifies the thread with the sockets that this one has ended, for whatever reason.
struct EndNotice(Arc<Waker>);

impl Drop for EndNotice {
    fn drop(&mut self) {
        let _ = self.0.wake();
    }
}

impl ShardLoop {
    /// Runs until a stop is requested and other nodes lead what this shard led, then records the clean shutdown on the
    /// disk.
    fn run(mut self, mut poll: Poll) -> Result<()> {
        let _notice = EndNotice(Arc::clone(&self.notify));
        let mut readiness = Events::with_capacity(2);
        let mut waiter = Waiter::from_environment()?;
        while !self.is_done() {
            let deadline = [self.served.shard().and_then(Shard::deadline), self.stop_at];
            let timeout = deadline.into_iter().flatten().min().map(|at| at.since(clock::now()));
            let timeout = if self.backlog.is_empty() { timeout } else { Some(Duration::ZERO) };
            match waiter.wait(&mut poll, &mut readiness, None, timeout) {
                Err(error) if error.kind() != std::io::ErrorKind::Interrupted => return Err(error).context("epoll"),
                _ => {}
            }
            self.answer_probes();
            let mut events = self.take_events();
            if readiness.iter().any(|event| event.token() == DISK) || self.served.disk.is_ready() {
                events.extend(self.served.completions());
            }
            // Read after the last event was received: an answer that waited in a queue must not appear fresh.
            let mut effects = Effects::default();
            self.served.step(&mut events, clock::now(), &mut effects);
            self.served.disk.submit(&mut effects.device);
            let failed = effects.failed.clone();
            if !effects.is_empty() {
                // The other thread has ended only if the process is about to.
                let _ = self.results.send((self.served.number, effects));
                let _ = self.notify.wake();
            }
            // After the other nodes were notified that this shard leads no more: a broken disk may take long.
            if let Some(reason) = failed {
                self.served.disk.fail(reason);
            }
        }
        self.served.close()
    }

    fn is_done(&self) -> bool {
        let is_handed_over = self.served.shard().is_none_or(Shard::is_handed_over);
        self.stop_at.is_some_and(|stop_at| is_handed_over || clock::now() >= stop_at)
    }

    fn answer_probes(&self) {
        for answer in self.asked.try_iter() {
            // The caller may have stopped waiting.
            let _ = answer.send(Answer::Disk(Box::new(self.served.view())));
        }
    }

    fn take_events(&mut self) -> Vec<Event> {
        // At most as many as the queue can have: the sender may be as fast as this thread.
        for (event, bytes) in self.queued.try_iter().take(EVENTS_MAX) {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            if let Event::Stop = event {
                self.stop_at.get_or_insert(clock::now() + HAND_OVER_WITHIN);
            }
            self.backlog.push(event, bytes);
        }
        self.backlog.take()
    }
}
