//! [`EventLoop`]: the event loop of the thread with the sockets and the first disk. It reads the clock, moves bytes
//! between sockets, disks and shards, and makes no decisions.
//!
//! The thread waits in one place for everything: sockets (transport), the disk's completions, and control calls and the threads
//! of further disks (a waker). That is the disk's io_uring if it has one, and otherwise an `epoll`. After each wake-up the loop
//! collects the events, steps the shard, and carries out the effects.

use std::num::NonZeroUsize;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_storage_node_store::superblock::Part;
use holdfast_types::id::{ClusterId, NodeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::{PROTOCOL_VERSION_MIN, socket_name};
use holdfast_wire_transport::{PROBES_FROM, SharedPayloads, Transport, Versions, Waiter};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use tokio::sync::oneshot;

use crate::change_feed::{self, ChangeFeed, ChangePublisher};
use crate::config::Config;
use crate::connections::Connections;
use crate::control::{Answer, Call, DiskState};
use crate::disk_thread::{self, DiskThread};
use crate::disks::Disks;
use crate::live::Live;
use crate::peers::Peers;
use crate::served::HAND_OVER_WITHIN;
use crate::sockets::Sockets;
use crate::{clock, network_thread, random_bytes};

const WAKER: Token = Token(0);
const DISK: Token = Token(1);
/// Tokens `[TRANSPORT, TRANSPORT_END)` are the transport's: one for each socket.
const TRANSPORT: usize = 16;
const TRANSPORT_END: usize = 1 << 20;
/// Most readiness events received per wake-up.
const EVENTS_MAX: usize = 256;
/// Control calls that may wait for the data thread; further ones are refused.
const CALLS_MAX: usize = 256;
/// How long formatting may take before the disk counts as hanging. It writes the whole log of each disk.
const FORMAT_WITHIN: Duration = Duration::from_secs(600);

/// The control thread's end of the channel.
#[derive(Clone)]
pub(crate) struct Control {
    calls: SyncSender<(Call, oneshot::Sender<Answer>)>,
    waker: Arc<Waker>,
    formatting_until: Arc<Mutex<Option<Instant>>>,
    pub(crate) change_feed: ChangeFeed,
    /// The number of disks, usable or not. Calls name them by their index.
    pub(crate) disk_count: usize,
}

impl Control {
    /// When the data thread has ended formatting the disks, or will have at the latest; it answers no call meanwhile.
    /// `None`: it has not begun.
    pub(crate) fn formatting_until(&self) -> Option<Instant> {
        *self.formatting_until.lock().expect("no holder panics")
    }

    pub(crate) fn is_formatting(&self) -> bool {
        self.formatting_until().is_some_and(|until| Instant::now() < until)
    }

    /// Waits for the data thread's answer; the caller bounds the wait.
    pub(crate) async fn call(&self, call: Call) -> Answer {
        let (sender, receiver) = oneshot::channel();
        match self.calls.try_send((call, sender)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Answer::Refused("too many control calls wait; try again".into()),
            Err(TrySendError::Disconnected(_)) => return Answer::Refused("the node is stopping".into()),
        }
        if let Err(error) = self.waker.wake() {
            return Answer::Refused(format!("failed to notify the data thread: {error}"));
        }
        receiver.await.unwrap_or_else(|_| Answer::Refused("the node is stopping".into()))
    }
}

pub(crate) struct EventLoop {
    poll: Poll,
    waiter: Waiter,
    waker: Arc<Waker>,
    config: Arc<Config>,
    calls: Receiver<(Call, oneshot::Sender<Answer>)>,
    /// See [`Control::formatting_until`].
    formatting_until: Arc<Mutex<Option<Instant>>>,
    /// The disks that no shard serves: all of them until the node belongs to a cluster, and later those that cannot be
    /// used.
    disks: Disks,
    publisher: ChangePublisher,
    /// `None` while the node belongs to no cluster: it then accepts nothing but control calls.
    live: Option<Live>,
    node: NodeId,
    /// Set once the node is to stop: the latest time at which it stops.
    stop_at: Option<Timestamp>,
}

impl EventLoop {
    /// Opens everything that can prevent a start: certificates, ports, the disks.
    pub(crate) fn start(config: &Arc<Config>) -> Result<(EventLoop, Control)> {
        let node = config.node()?;
        let poll = Poll::new().context("epoll")?;
        let waiter = Waiter::from_environment()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).context("eventfd")?);
        let (sender, calls) = sync_channel(CALLS_MAX);
        let disks = Disks::open(config, node)?;
        let (cluster, disk_count) = (disks.cluster(), disks.count());
        let (config, own_waker) = (Arc::clone(config), Arc::clone(&waker));
        let (publisher, change_feed) = change_feed::channel(u64::from_le_bytes(random_bytes()?));
        let mut event_loop = EventLoop {
            poll,
            waiter,
            waker: own_waker,
            config,
            calls,
            formatting_until: Arc::default(),
            disks,
            publisher,
            live: None,
            node,
            stop_at: None,
        };
        if let Some(cluster) = cluster {
            event_loop.go_live(cluster)?;
        }
        let formatting_until = Arc::clone(&event_loop.formatting_until);
        Ok((event_loop, Control { calls: sender, waker, formatting_until, change_feed, disk_count }))
    }

    fn go_live(&mut self, cluster: ClusterId) -> Result<()> {
        // First the steps that can fail without changing anything: opening a disk writes to it.
        let listen = self.config.listen;
        let listener = crate::bind(listen)?;
        self.disks.open_shards(&self.config, cluster)?;
        let mut serving = self.disks.opened.extract_if(.., |served| served.shard().is_some());
        let Some(mut first) = serving.next() else { return Ok(()) };
        let mut others: Vec<_> = serving.collect();
        let (identity, roots) = self.config.credentials()?;
        // Not the boot epoch, which a copy of the disk has too.
        let boot = u64::from_le_bytes(crate::random_bytes()?);
        let versions = Versions { min: PROTOCOL_VERSION_MIN, max: self.config.protocol_version() };
        let mut options = holdfast_wire_transport::Options::new(identity, roots, boot, versions);
        options.cluster = Some(cluster);
        options.probes_from = Some(PROBES_FROM);
        options.shared_payloads = Some(SharedPayloads::Copied);
        let mut transport = Transport::new(options, self.poll.registry(), TRANSPORT..TRANSPORT_END)?;
        transport.listen(listener)?;
        if let Some(sockets) = &self.config.sockets {
            // Agents that find no socket connect over TLS, which is slower but works.
            match bind_local(sockets, self.node) {
                Ok(listener) => transport.listen_unix(listener)?,
                Err(error) => {
                    tracing::warn!(%error, directory = %sockets.display(), "failed to create the socket for local agents")
                }
            }
        }
        let waker = Arc::clone(&self.waker);
        // If this fails, the next wake-up handles the answer: heartbeats arrive every 100 ms.
        let wake = Arc::new(move || drop(waker.wake()));
        let peers = Peers::open(&self.config.dir, self.node, self.config.peer_address(), wake)?;
        for shard in [&first].into_iter().chain(&others).filter_map(|served| served.shard()) {
            tracing::info!(node = %self.node, %cluster, disk = %shard.superblock().disk, %listen, "serving");
        }
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let network_threads =
            self.config.network_threads.map_or(network_thread::default_count(1 + others.len(), cores), usize::from);
        // With several shards for a device or with network threads, this thread is the limit, and gets no disk.
        let first = if first.disk.place().part == Part::WHOLE && network_threads == 0 {
            let registry = self.poll.registry();
            registry.register(&mut SourceFd(&first.disk.fd()), DISK, Interest::READABLE).context("watch the disk")?;
            if let Some(uring) = first.disk.share_uring() {
                transport.use_uring(uring);
            }
            Some(first)
        } else {
            others.insert(0, first);
            None
        };
        let (sender, results) = disk_thread::results();
        let others =
            others.into_iter().map(|served| DiskThread::start(served, sender.clone(), Arc::clone(&self.waker)));
        let others = others.collect::<Result<Vec<DiskThread>>>()?;
        let connections = Connections::start(transport, network_threads, &self.waker)?;
        let sockets = Sockets { connections, peers, metadata_leader: None };
        self.live = Some(Live::new(self.node, cluster, first, others, results, sockets));
        Ok(())
    }

    /// Runs until a stop is requested and other nodes lead what this node led, then records the clean shutdown on the
    /// disks.
    ///
    /// # Errors
    /// A resource of the host that fails: epoll, the address book's file, a disk.
    pub(crate) fn run(mut self) -> Result<()> {
        let mut readiness = Events::with_capacity(EVENTS_MAX);
        while !self.is_done() {
            let deadline = [self.live.as_ref().and_then(Live::deadline), self.stop_at].into_iter().flatten().min();
            let timeout = deadline.map(|at| at.since(clock::now()));
            let transport = self.live.as_mut().map(|live| &mut live.sockets.connections.transport);
            match self.waiter.wait(&mut self.poll, &mut readiness, transport, timeout) {
                Err(error) if error.kind() != std::io::ErrorKind::Interrupted => return Err(error).context("epoll"),
                _ => {}
            }
            self.execute_calls();
            let Some(live) = &mut self.live else { continue };
            let disk_ready = readiness.iter().any(|event| event.token() == DISK);
            live.turn(&readiness, disk_ready, &self.publisher)?;
            if self.stop_at.is_none() {
                live.check_threads()?;
            }
        }
        self.live.map_or(Ok(()), Live::close)
    }

    fn is_done(&self) -> bool {
        let Some(stop_at) = self.stop_at else { return false };
        self.live.as_ref().is_none_or(Live::is_handed_over) || clock::now() >= stop_at
    }

    fn execute_calls(&mut self) {
        while let Ok((call, answer)) = self.calls.try_recv() {
            let reply = match (call, &mut self.live) {
                (Call::Ping, _) => Answer::Done,
                (Call::Probe(index), _) => {
                    self.probe(index, answer);
                    continue;
                }
                (Call::Format { cluster }, _) => answer_of(self.format(cluster)),
                (Call::Stop, live) => {
                    // A second call, sent when the control thread notices the end, changes nothing.
                    self.stop_at.get_or_insert(clock::now() + HAND_OVER_WITHIN);
                    live.iter_mut().for_each(Live::stop);
                    Answer::Done
                }
                (Call::Credentials(credentials), Some(live)) => {
                    match live.sockets.connections.set_identity(&credentials.0, &credentials.1) {
                        Ok(()) => Answer::Done,
                        Err(error) => Answer::Refused(error.to_string()),
                    }
                }
                (Call::Credentials(_), None) => Answer::Done,
                (_, None) => Answer::Refused(self.unused()),
                (Call::Learn(addresses), Some(live)) => answer_of(live.learn(&addresses)),
                (Call::LearnAll(members), Some(live)) => {
                    answer_of(live.learn(&members).and_then(|()| live.sockets.peers.forget_removed(&members)))
                }
                (Call::Registering(address), Some(live)) => {
                    live.sockets.peers.on_registration(address, clock::now());
                    Answer::Done
                }
                (Call::RegisteredAt(node), Some(live)) => {
                    live.sockets.metadata_leader = Some(node);
                    Answer::Done
                }
                (Call::TryAddresses(addresses), Some(live)) => {
                    live.sockets.peers.also_try(&addresses, clock::now());
                    Answer::Done
                }
                (Call::Reconnect(node, address), Some(live)) => {
                    live.reconnect(node, address);
                    Answer::Done
                }
                (Call::Links, Some(live)) => Answer::Links(live.sockets.peers.links(clock::now())),
                (Call::Holders, Some(live)) => Answer::Holders(live.connected_holders()),
                (Call::Addresses, Some(live)) => Answer::Addresses(live.sockets.peers.addresses()),
                (Call::Shard(request), Some(live)) => {
                    live.ask(None, request, answer);
                    continue;
                }
                (Call::Disk(index, request), Some(live)) => {
                    live.ask(Some(index), request, answer);
                    continue;
                }
            };
            // The caller may have stopped waiting.
            let _ = answer.send(reply);
        }
    }

    /// Why the node does not serve.
    fn unused(&self) -> String {
        match self.disks.opened.first().map(|served| served.disk.state()) {
            Some(DiskState::Empty) => "the node belongs to no cluster yet".into(),
            Some(DiskState::Foreign(reason) | DiskState::Unopened(reason)) => reason.clone(),
            Some(DiskState::Failed(failed)) => format!("the disk {} failed: {}", failed.disk, failed.reason),
            Some(DiskState::Formatted(_)) | None => "the disk is not open".into(),
        }
    }

    /// Answers with the state of the disk with this index.
    fn probe(&self, index: usize, answer: oneshot::Sender<Answer>) {
        if let Some(other) = self.live.iter().flat_map(|live| &live.others).find(|other| other.index == index) {
            return other.probe(answer);
        }
        let first = self.live.iter().flat_map(|live| &live.first);
        let view = first.chain(&self.disks.opened).find(|served| served.index == index).map(|served| served.view());
        let unusable = || self.disks.unusable.iter().find(|disk| disk.index == index).map(|disk| disk.view.clone());
        // The caller may have stopped waiting.
        let _ = answer.send(match view.or_else(unusable) {
            Some(view) => Answer::Disk(Box::new(view)),
            None => Answer::Refused(format!("the node has no disk {index}")),
        });
    }

    fn format(&mut self, cluster: ClusterId) -> Result<()> {
        if let Some(live) = &self.live {
            ensure!(live.cluster() == cluster, "the disk belongs to cluster {}", live.cluster());
            return Ok(());
        }
        let is_empty = |disk: &DiskState| matches!(disk, DiskState::Empty | DiskState::Formatted(_));
        if !self.disks.opened.iter().any(|served| is_empty(served.disk.state())) {
            match self.disks.opened.first().map(|served| served.disk.state()) {
                Some(DiskState::Failed(failed)) => bail!("the disk {} failed: give the node another one", failed.disk),
                _ => bail!("the node has no empty disk: {}", self.unused()),
            }
        }
        *self.formatting_until.lock().expect("no holder panics") = Some(Instant::now() + FORMAT_WITHIN);
        let result = self.go_live(cluster);
        *self.formatting_until.lock().expect("no holder panics") = Some(Instant::now());
        result
    }
}

fn answer_of(result: Result<()>) -> Answer {
    match result {
        Ok(()) => Answer::Done,
        Err(error) => Answer::Refused(format!("{error:#}")),
    }
}

/// Binds the socket for local agents. A socket left by a dead process is removed: this process has the disk, so no
/// other process serves as this node.
fn bind_local(directory: &Path, node: NodeId) -> std::io::Result<UnixListener> {
    std::fs::create_dir_all(directory)?;
    let path = directory.join(socket_name(node));
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => UnixListener::bind(path),
    }
}
