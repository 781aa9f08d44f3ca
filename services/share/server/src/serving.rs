//! The threads of a server, and what they pass to each other.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use holdfast_attach_peers::IdentityPaths;
use holdfast_host::trim::TrimEvery;
use holdfast_service_metrics::Requests;
use holdfast_share_core::{Commit as _, Connection, Effect, Failed, Server};
use holdfast_wire_share::Errno;
use holdfast_wire_share::message::{Answer, Reply, Request};
use mio::Waker;
use parking_lot::Mutex;

use crate::endpoint::{Endpoint, EndpointError, Input};
use crate::ext4::{Ext4, Ext4Commit, Files, errno};
use crate::lease::Lease;
use crate::orders::{Order, Status};
use crate::trimmer::Trimmer;

/// Reads that wait for the volume at the same time.
const READERS: usize = 8;
const SECOND: Duration = Duration::from_secs(1);
/// Requests that are passed to the server before its next batch runs.
const REQUESTS_PER_TURN: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Failed(#[from] Failed),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("cannot start a thread")]
    Thread(#[from] io::Error),
    #[error("cannot read the volume: another server may have taken over")]
    Lease(#[source] io::Error),
    #[error("cannot record how often the share is trimmed")]
    Trim(#[source] rustix::io::Errno),
}

/// What the thread of the state machine gets.
enum Event {
    Input(Input),
    Order(Order),
    DisksFull(bool),
    ReadFailed(Connection, u64, Errno),
    Committed(Result<(), Errno>),
    EndpointFailed(EndpointError),
}

/// The way to the thread of the connections. The limits of its [`Endpoint`] bound every queue here.
#[derive(Clone)]
struct Outbox {
    effects: Sender<Effect>,
    waker: Arc<Waker>,
}

/// The connections of which a ping waits for the state machine. That may wait for space for days, so one has to do.
#[derive(Clone, Default)]
struct QueuedPings(Arc<Mutex<BTreeSet<Connection>>>);

/// The thread of the state machine.
struct Driver {
    server: Server<Ext4>,
    lease: Lease,
    trimmer: Arc<Trimmer>,
    requests: Requests,
    pings: QueuedPings,
    /// They wait for the end of a commit.
    orders: VecDeque<Order>,
    outbox: Outbox,
    reads: Sender<Effect>,
    commits: Sender<Ext4Commit>,
}

/// What a server needs to start.
pub struct Serving {
    pub tree: Ext4,
    pub lease: Lease,
    pub volume: u128,
    pub listener: TcpListener,
    pub identity: IdentityPaths,
    pub inbox: Inbox,
}

/// The way from the pool to a server, which need not have started yet.
pub struct Orders(Sender<Event>);

/// The other end of [`Orders`].
pub struct Inbox(Sender<Event>, Receiver<Event>);

pub fn inbox() -> (Orders, Inbox) {
    let (sender, receiver) = channel();
    (Orders(sender.clone()), Inbox(sender, receiver))
}

impl Orders {
    pub fn send(&self, order: Order) {
        // This fails only while the process ends.
        let _ = self.0.send(Event::Order(order));
    }

    /// See [`Server::set_disks_full`]. It has no answer.
    pub fn set_disks_full(&self, are_full: bool) {
        let _ = self.0.send(Event::DisksFull(are_full));
    }
}

impl Serving {
    /// Serves the share until its file system fails. The process has to end then. `report` gets the answer to each order.
    ///
    /// # Errors
    /// Why it has stopped.
    pub fn run(self, report: impl FnMut(Status)) -> Result<!, ServeError> {
        let Serving { tree, lease, volume, listener, identity, inbox: Inbox(event_sender, events) } = self;
        let files = tree.files();
        let trimmer = tree.trimmer();
        let server = Server::start(tree, volume)?;
        let of_thread = Arc::clone(&trimmer);
        spawn("trim", move || of_thread.run())?;
        let (effect_sender, effects) = channel();
        let (endpoint, waker) = Endpoint::new(listener, identity)?;
        let requests = endpoint.requests.clone();
        let outbox = Outbox { effects: effect_sender, waker };
        let reads = start_readers(&files, &outbox, &event_sender)?;
        let commits = start_committer(event_sender.clone())?;
        let pings = QueuedPings::default();
        let of_endpoint = pings.clone();
        spawn("connections", move || run_endpoint(endpoint, &effects, &event_sender, &of_endpoint))?;
        Driver { server, lease, trimmer, requests, pings, orders: VecDeque::new(), outbox, reads, commits }
            .run(&events, report)
    }
}

impl Driver {
    fn run(mut self, events: &Receiver<Event>, mut report: impl FnMut(Status)) -> Result<!, ServeError> {
        let mut next_second = self.lease.elapsed() + SECOND;
        loop {
            let deadline = self.server.deadline().map_or(next_second, |deadline| deadline.min(next_second));
            let wait =
                if self.server.has_work() { Duration::ZERO } else { deadline.saturating_sub(self.lease.elapsed()) };
            for event in events.recv_timeout(wait).into_iter().chain(events.try_iter()).take(REQUESTS_PER_TURN) {
                self.on_event(event)?;
            }
            let now = self.lease.elapsed();
            self.server.on_time(now);
            if now >= next_second {
                self.server.on_second();
                next_second = now + SECOND;
            }
            while !self.server.is_committing()
                && let Some(order) = self.orders.pop_front()
            {
                if let Order::TrimEvery { seconds } = order {
                    self.trimmer.set(TrimEvery { seconds }).map_err(ServeError::Trim)?;
                }
                report(order.carry_out(&mut self.server, self.requests.counts())?);
            }
            self.pass_effects_on();
            if self.server.has_work() {
                let commit = self.server.run_batch()?;
                self.start(commit);
                self.pass_effects_on();
            }
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), ServeError> {
        match &event {
            Event::Input(Input::Request(connection, Request::Ping)) => self.pings.remove(*connection),
            Event::Committed(_) => {}
            _ => self.lease.confirm().map_err(ServeError::Lease)?,
        }
        self.server.on_time(self.lease.elapsed());
        match event {
            Event::Input(Input::Connected(connection, version)) => self.server.on_connected(connection, version),
            Event::Input(Input::Request(connection, request)) => self.server.on_request(connection, request),
            Event::Input(Input::Closed(connection)) => self.server.on_closed(connection),
            Event::Order(order) => self.orders.push_back(order),
            Event::DisksFull(are_full) => {
                self.server.set_disks_full(are_full);
                self.trimmer.set_disks_full(are_full);
            }
            Event::ReadFailed(connection, id, errno) => self.server.on_read_failed(connection, id, errno),
            Event::Committed(result) => {
                let commit = self.server.on_committed(result)?;
                self.start(commit);
            }
            Event::EndpointFailed(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn start(&self, commit: Option<Ext4Commit>) {
        if let Some(commit) = commit {
            self.commits.send(commit).expect("the thread ends only with this sender");
        }
    }

    fn pass_effects_on(&mut self) {
        let (reads, others): (Vec<_>, Vec<_>) =
            self.server.take_effects().into_iter().partition(|effect| matches!(effect, Effect::Read { .. }));
        reads.into_iter().for_each(|read| drop(self.reads.send(read)));
        self.outbox.send(others);
    }
}

impl QueuedPings {
    /// Returns whether the input has to be queued.
    fn admit(&self, input: &Input) -> bool {
        let Input::Request(connection, Request::Ping) = input else { return true };
        self.0.lock().insert(*connection)
    }

    fn remove(&self, connection: Connection) {
        self.0.lock().remove(&connection);
    }
}

impl Outbox {
    /// Sending fails only while the process ends.
    fn send(&self, effects: Vec<Effect>) {
        if !effects.is_empty() {
            effects.into_iter().for_each(|effect| drop(self.effects.send(effect)));
            let _ = self.waker.wake();
        }
    }
}

/// What the thread logs has the name of the share.
fn spawn<T: Send + 'static>(name: &str, run: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
    let span = tracing::Span::current();
    thread::Builder::new().name(name.into()).spawn(move || span.in_scope(run)).map(drop)
}

fn start_readers(files: &Arc<Files>, outbox: &Outbox, events: &Sender<Event>) -> io::Result<Sender<Effect>> {
    let (sender, reads) = channel();
    let reads = Arc::new(Mutex::new(reads));
    for _ in 0..READERS {
        let files = Arc::clone(files);
        let reads = Arc::clone(&reads);
        let outbox = outbox.clone();
        let events = events.clone();
        spawn("read", move || read_files(&files, &reads, &outbox, &events))?;
    }
    Ok(sender)
}

fn start_committer(events: Sender<Event>) -> io::Result<Sender<Ext4Commit>> {
    let (sender, commits) = channel::<Ext4Commit>();
    spawn("commit", move || commits.iter().for_each(|commit| drop(events.send(Event::Committed(commit.run())))))?;
    Ok(sender)
}

fn run_endpoint(mut endpoint: Endpoint, effects: &Receiver<Effect>, events: &Sender<Event>, pings: &QueuedPings) {
    loop {
        match endpoint.receive() {
            Ok(inputs) => {
                let admitted = inputs.into_iter().filter(|input| pings.admit(input));
                admitted.for_each(|input| drop(events.send(Event::Input(input))));
            }
            Err(error) => return drop(events.send(Event::EndpointFailed(error))),
        }
        for effect in effects.try_iter() {
            match effect {
                Effect::Reply(connection, reply) => endpoint.send(connection, &reply),
                Effect::Close(connection) => endpoint.close(connection),
                Effect::Read { .. } => unreachable!("reads go to other threads"),
            }
        }
    }
}

fn read_files(files: &Files, reads: &Mutex<Receiver<Effect>>, outbox: &Outbox, events: &Sender<Event>) {
    let next = || reads.lock().recv();
    while let Ok(Effect::Read { connection, id, node, offset, length }) = next() {
        match files.read(node, offset, length).map(Answer::Data).map_err(errno) {
            Err(errno @ (Errno::IO | Errno::STALE)) => drop(events.send(Event::ReadFailed(connection, id, errno))),
            result => outbox.send(vec![Effect::Reply(connection, Reply::Answer { id, result })]),
        }
    }
}
