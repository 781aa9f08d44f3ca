//! The agent's event loop.

mod attaching;
mod commands;
mod controls;
mod handover;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::time::Duration;

use holdfast_attach_control::Abandoned;
use holdfast_attach_peers::{PeerEvent, Peers, PeersError, clock};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_transport::{SharedPayloads, Waiter};
use mio::{Events, Interest, Poll, Registry, Token, Waker};

use self::controls::Controls;
use crate::config::AgentConfig;
use crate::device::{Device, Devices};
use crate::keeper_link::KeeperLinkError;
use crate::record::{Record, RecordError, Recorder};
use crate::share::{Host, Share};
use crate::socket::{ServerSocket, SocketError};
use crate::tokens::{CONTROL, CONTROL_FIRST, KEEPER, SHUTDOWN, TRANSPORT, VOLUME_FIRST, VOLUME_TOKENS, WAKER};
use crate::volume::Volume;
use crate::volume::context::Context;

const EVENTS: usize = 256;
/// How long an agent that shuts down waits for outstanding requests; later ones get no reply from it.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// How long an agent with `until_idle` waits for the next volume before it shuts down.
const IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("volume {volume}: {detail}")]
    Volume { volume: VolumeId, detail: String },
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Peers(#[from] PeersError),
    #[error(transparent)]
    Keeper(#[from] KeeperLinkError),
    #[error("cannot {step}")]
    Setup { step: &'static str, source: io::Error },
    #[error("the event loop failed")]
    Loop(#[source] io::Error),
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(getrandom::Error),
}

/// The agent of one host.
pub struct Agent {
    /// The name under which this host attaches volumes. Never changes.
    holder: String,
    poll: Poll,
    /// The connections to the storage nodes of all `volumes`.
    peers: Peers,
    /// `None` if the agent runs without a keeper and so serves no loop devices.
    devices: Option<Devices>,
    /// Recorded attachments of volumes that are not in `volumes`. Read at the start, and removed when a command attaches
    /// the volume.
    records: BTreeMap<VolumeId, Record>,
    /// The attached volumes, and those that are being attached or detached.
    volumes: BTreeMap<VolumeId, Volume>,
    /// The mounted shares, by their volumes.
    shares: BTreeMap<VolumeId, Share>,
    share_host: Host,
    /// The `volumes` by the first of their tokens.
    by_token: BTreeMap<usize, VolumeId>,
    /// The first token of the next volume; only rises.
    token_next: usize,
    /// Volumes that an event concerned; the next turn processes their pending work.
    dirty: BTreeSet<VolumeId>,
    /// The control socket, and the commands that wait for a volume.
    controls: Controls,
    /// Volumes whose forced detach finished without the cluster's answer in this turn; kept until the waiting clients
    /// have the result.
    abandoned: BTreeMap<VolumeId, Abandoned>,
    /// When an agent with `until_idle` shuts down; postponed while there are volumes or control connections. `None` for
    /// other agents.
    idle_until: Option<Timestamp>,
    /// Only polled; stays open as long as the agent runs.
    _shutdown: mio::net::UnixStream,
    /// Set once the agent shuts down: the time at which it stops waiting for outstanding requests.
    shutdown_deadline: Option<Timestamp>,
    /// Dropped last: the next agent starts when this one releases the lock.
    recorder: Recorder,
}

impl Agent {
    /// Runs until `shutdown` becomes readable or closes, or until a shutdown command. Volumes stay attached.
    ///
    /// Fails immediately if something that `config` names cannot be used. Later failures concern single volumes and are
    /// reported in their status.
    pub fn run(config: AgentConfig, shutdown: StdUnixStream) -> Result<(), AgentError> {
        let waiter =
            Waiter::from_environment().map_err(|source| AgentError::Setup { step: "set up polling", source })?;
        Agent::start(config, shutdown)?.serve(waiter)
    }

    fn start(config: AgentConfig, shutdown: StdUnixStream) -> Result<Agent, AgentError> {
        let setup = |step| move |source| AgentError::Setup { step, source };
        let poll = Poll::new().map_err(setup("create the event loop"))?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).map_err(setup("create the event loop"))?);
        let holder = config.peers.holder.clone();
        let share_host = Host { name: holder.clone(), identity: config.peers.identity.clone(), waker: waker.clone() };
        let peers = Peers::start(config.peers, poll.registry(), TRANSPORT, waker.clone(), SharedPayloads::Borrowed)?;
        let (recorder, records) = Recorder::open(&config.state_directory, waker.clone())?;
        let mut control = ServerSocket::bind(&config.control_socket)?;
        let watched = poll.registry().register(&mut control.listener, CONTROL, Interest::READABLE);
        watched.map_err(setup("watch the control socket"))?;
        let shutdown = watch_shutdown(shutdown, poll.registry()).map_err(setup("watch the shutdown socket"))?;
        let mut agent = Agent {
            holder,
            poll,
            peers,
            devices: config.keeper.map(|keeper| Devices::new(keeper, config.state_directory, waker)),
            records,
            volumes: BTreeMap::new(),
            shares: BTreeMap::new(),
            share_host,
            by_token: BTreeMap::new(),
            token_next: VOLUME_FIRST,
            dirty: BTreeSet::new(),
            controls: Controls::new(control),
            abandoned: BTreeMap::new(),
            idle_until: config.until_idle.then(|| clock::now() + IDLE_MAX),
            _shutdown: shutdown,
            shutdown_deadline: None,
            recorder,
        };
        agent.adopt_devices()?;
        for spec in config.volumes {
            agent.add_volume(clock::now(), spec)?;
        }
        Ok(agent)
    }

    fn serve(mut self, mut waiter: Waiter) -> Result<(), AgentError> {
        let mut events = Events::with_capacity(EVENTS);
        // The first turn starts without an event: clients may have connected before the sockets were watched.
        let mut immediately = true;
        self.dirty.extend(self.volumes.keys());
        loop {
            let now = clock::now();
            let wait =
                if immediately { Some(Duration::ZERO) } else { self.deadline().map(|deadline| deadline.since(now)) };
            match waiter.wait(&mut self.poll, &mut events, Some(self.peers.transport()), wait) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.map_err(AgentError::Loop)?,
            }
            let now = clock::now();
            for event in &events {
                self.on_event(now, event);
            }
            immediately = self.turn(now);
            self.shut_down_if_idle(now);
            if self.shutdown_deadline.is_some_and(|shutdown_deadline| now >= shutdown_deadline || self.has_drained()) {
                self.controls.write();
                if let Some(devices) = &mut self.devices
                    && self.shares.is_empty()
                    && self.volumes.values().all(|volume| volume.device().and_then(Device::descriptors).is_none())
                {
                    devices.keeper.shut_down();
                }
                return Ok(());
            }
        }
    }

    fn shut_down_if_idle(&mut self, now: Timestamp) {
        let Some(idle_until) = &mut self.idle_until else { return };
        if !self.volumes.is_empty() || !self.shares.is_empty() || !self.controls.is_empty() {
            *idle_until = now + IDLE_MAX;
        } else if *idle_until <= now {
            self.shut_down(now);
        }
    }

    /// Whether every request is answered and every record written.
    fn has_drained(&self) -> bool {
        self.recorder.is_idle() && self.volumes.values().all(Volume::has_drained)
    }

    fn deadline(&self) -> Option<Timestamp> {
        let volumes = self.volumes.values().filter_map(Volume::deadline);
        volumes
            .chain(self.controls.deadline())
            .chain(self.peers.deadline())
            .chain(self.shutdown_deadline)
            .chain(self.keeper_due())
            .chain(self.idle_until)
            .min()
    }

    fn on_event(&mut self, now: Timestamp, event: &mio::event::Event) {
        match event.token() {
            SHUTDOWN => self.shut_down(now),
            // Each turn checks everything that can have triggered the waker.
            WAKER => {}
            CONTROL => self.controls.on_connecting(),
            KEEPER => self.devices.iter_mut().for_each(|devices| devices.keeper.on_ready()),
            token if self.peers.owns(token) => self.peers.on_ready(event, now),
            Token(token) if token >= VOLUME_FIRST => {
                let first = token - (token - VOLUME_FIRST) % VOLUME_TOKENS;
                if let Some(id) = self.by_token.get(&first) {
                    self.dirty.insert(*id);
                    if let Some(volume) = self.volumes.get_mut(id) {
                        volume.on_ready(token - first, event);
                    }
                }
            }
            Token(token) => self.controls.on_ready(token - CONTROL_FIRST, event),
        }
    }

    /// Processes everything that is due; returns true if more work can be done immediately.
    fn turn(&mut self, now: Timestamp) -> bool {
        self.peers.on_deadline(now);
        self.take_written_records(now);
        self.take_device_outcomes(now);
        self.forget_ended_shares();
        if self.keeper_due().is_some_and(|due| due <= now) {
            self.restore_keeper(now);
        }
        self.take_peer_events(now);
        self.controls.accept(self.poll.registry());
        self.take_commands(now);
        self.expire_deadlines(now);
        // Every step above marks the volumes that it concerns, and a command is answered by the state after this one.
        self.pump_volumes(now);
        // A client that was answered may already have sent its next command.
        let answered = self.answer_waiters(now);
        self.abandoned.clear();
        answered || !self.dirty.is_empty()
    }

    fn take_written_records(&mut self, now: Timestamp) {
        while let Some(recorded) = self.recorder.poll() {
            self.dirty.insert(recorded.volume);
            if let Some(volume) = self.volumes.get_mut(&recorded.volume) {
                volume.attachment.on_recorded(now, recorded);
            }
        }
    }

    /// Reports to the volumes what the threads that create and remove devices have done.
    fn take_device_outcomes(&mut self, now: Timestamp) {
        while let Some(done) = self.devices.as_ref().and_then(Devices::poll) {
            let (volumes, mut context) = self.lend(now);
            if let Some(volume) = volumes.get_mut(&done.volume) {
                let id = done.volume;
                volume.on_device(done, &mut context);
                self.dirty.insert(id);
            }
        }
    }

    fn expire_deadlines(&mut self, now: Timestamp) {
        for (id, volume) in &mut self.volumes {
            if volume.deadline().is_some_and(|at| at <= now) {
                if let Some(client) = volume.client() {
                    client.on_deadline(now);
                }
                self.dirty.insert(*id);
            }
        }
    }

    /// Processes the work of the dirty volumes and sends their requests. Those with more work stay dirty.
    fn pump_volumes(&mut self, now: Timestamp) {
        let mut unfinished = BTreeSet::new();
        // Sending may find a connection lost, which its volumes have to be notified of.
        while !self.dirty.is_empty() {
            self.pump_dirty(now, &mut unfinished);
            self.peers.flush();
            self.take_peer_events(now);
        }
        self.peers.flush();
        self.dirty.extend(unfinished);
    }

    fn pump_dirty(&mut self, now: Timestamp, unfinished: &mut BTreeSet<VolumeId>) {
        while let Some(id) = self.dirty.pop_first() {
            let (volumes, mut context) = self.lend(now);
            let Some(volume) = volumes.get_mut(&id) else { continue };
            if volume.pump(&mut context) {
                unfinished.insert(id);
            }
            if volume.attachment.is_forgotten() {
                let abandoned = volume.attachment.abandoned();
                self.abandoned.extend(abandoned.map(|abandoned| (id, abandoned)));
                self.remove_volume(id);
            }
        }
    }

    /// Splits the agent into its volumes and what it lends to one of them.
    fn lend(&mut self, now: Timestamp) -> (&mut BTreeMap<VolumeId, Volume>, Context<'_>) {
        let context = Context {
            now,
            holder: &self.holder,
            peers: &mut self.peers,
            recorder: &self.recorder,
            registry: self.poll.registry(),
            devices: self.devices.as_mut(),
            takes_input: self.shutdown_deadline.is_none(),
        };
        (&mut self.volumes, context)
    }

    /// Reports replies and changed connections to the clients of the volumes.
    fn take_peer_events(&mut self, now: Timestamp) {
        while let Some(event) = self.peers.poll(now) {
            let (node, is_connected) = match event {
                PeerEvent::Reply { from, reply } => {
                    let id = reply.volume();
                    if let Some(client) = self.volumes.get_mut(&id).and_then(Volume::client) {
                        client.on_reply(now, from, reply);
                        self.dirty.insert(id);
                    }
                    continue;
                }
                PeerEvent::Connected(node) => (node, true),
                PeerEvent::Closed(node) => (node, false),
            };
            for (id, volume) in &mut self.volumes {
                if !volume.attachment.nodes.contains(node) {
                    continue;
                }
                if is_connected && let Some(entry) = self.peers.address(node) {
                    volume.attachment.nodes.on_reached(entry);
                }
                if let Some(client) = volume.client() {
                    if is_connected {
                        self.peers.announce(now, node, client);
                    } else {
                        client.on_closed(now, node);
                    }
                    self.dirty.insert(*id);
                }
            }
        }
    }

    fn shut_down(&mut self, now: Timestamp) {
        if self.shutdown_deadline.is_none() {
            tracing::info!("the agent shuts down; volumes stay attached");
            self.shutdown_deadline = Some(now + DRAIN_MAX);
        }
    }
}

fn watch_shutdown(socket: StdUnixStream, registry: &Registry) -> io::Result<mio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    let mut socket = mio::net::UnixStream::from_std(socket);
    registry.register(&mut socket, SHUTDOWN, Interest::READABLE)?;
    Ok(socket)
}

fn random<const N: usize>() -> Result<[u8; N], AgentError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(AgentError::Random)?;
    Ok(bytes)
}
