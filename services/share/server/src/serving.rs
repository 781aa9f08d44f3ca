//! The threads of a server, and what they pass to each other.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use holdfast_attach_peers::IdentityPaths;
use holdfast_host::trim::TrimEvery;
use holdfast_share_core::{Connection, Effect, Failed, Server};
use holdfast_wire_share::Errno;
use holdfast_wire_share::message::{Answer, Reply, Request};
use mio::Waker;
use parking_lot::Mutex;

use crate::endpoint::{Endpoint, EndpointError, Input};
use crate::ext4::{Ext4, Files, errno};
use crate::lease::Lease;
use crate::orders::{Order, Status};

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
    pub fn run(self, mut report: impl FnMut(Status)) -> Result<Infallible, ServeError> {
        let Serving { tree, mut lease, volume, listener, identity, inbox: Inbox(event_sender, events) } = self;
        let files = tree.files();
        let trimmer = tree.trimmer();
        let mut server = Server::start(tree, volume)?;
        let of_thread = Arc::clone(&trimmer);
        spawn("trim", move || of_thread.run())?;
        let ((effect_sender, effects), (read_sender, reads)) = (channel(), channel());
        let (endpoint, waker) = Endpoint::new(listener, identity)?;
        let requests = endpoint.requests.clone();
        let (outbox, reads) = (Outbox { effects: effect_sender, waker }, Arc::new(Mutex::new(reads)));
        for _ in 0..READERS {
            let (files, reads, outbox, events) =
                (Arc::clone(&files), Arc::clone(&reads), outbox.clone(), event_sender.clone());
            spawn("read", move || read_files(&files, &reads, &outbox, &events))?;
        }
        let pings = QueuedPings::default();
        let of_endpoint = pings.clone();
        spawn("connections", move || run_endpoint(endpoint, &effects, &event_sender, &of_endpoint))?;
        let pass_on = |effects: Vec<Effect>| {
            let (reads, others): (Vec<_>, Vec<_>) =
                effects.into_iter().partition(|effect| matches!(effect, Effect::Read { .. }));
            reads.into_iter().for_each(|read| drop(read_sender.send(read)));
            outbox.send(others);
        };
        let mut next_second = Instant::now() + SECOND;
        loop {
            let wait =
                if server.has_work() { Duration::ZERO } else { next_second.saturating_duration_since(Instant::now()) };
            for event in events.recv_timeout(wait).into_iter().chain(events.try_iter()).take(REQUESTS_PER_TURN) {
                if let Event::Input(Input::Request(connection, Request::Ping)) = &event {
                    pings.remove(*connection);
                } else {
                    lease.confirm().map_err(ServeError::Lease)?;
                }
                match event {
                    Event::Input(Input::Request(connection, request)) => server.on_request(connection, request),
                    Event::Input(Input::Closed(connection)) => server.on_closed(connection),
                    Event::Order(order) => {
                        if let Order::TrimEvery { seconds } = order {
                            trimmer.set(TrimEvery { seconds }).map_err(ServeError::Trim)?;
                        }
                        report(order.carry_out(&mut server, requests.counts())?);
                    }
                    Event::DisksFull(are_full) => {
                        server.set_disks_full(are_full);
                        trimmer.set_disks_full(are_full);
                    }
                    Event::ReadFailed(connection, id, errno) => server.on_read_failed(connection, id, errno),
                    Event::EndpointFailed(error) => return Err(error.into()),
                }
            }
            if Instant::now() >= next_second {
                server.on_second();
                next_second = Instant::now() + SECOND;
            }
            pass_on(server.take_effects());
            if server.has_work() {
                server.run_batch()?;
                pass_on(server.take_effects());
            }
        }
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
