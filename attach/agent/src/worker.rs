//! [`Worker`]: the event loop of a thread that serves volumes, with its own connections to the storage nodes.
//!
//! The main thread makes calls to a worker and waits for them. A worker never waits for an answer of another thread.

mod attaching;
pub(crate) mod commands;
mod handover;
pub(crate) mod shared;
pub(crate) mod thread;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use holdfast_attach_control::Abandoned;
use holdfast_attach_peers::{NodeAddress, PeerEvent, Peers, clock};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_transport::{SharedPayloads, Waiter};
use mio::{Events, Poll, Token, Waker};

use self::commands::WaitingCommand;
use self::shared::{Notice, Shared};
use crate::device::Devices;
use crate::error::AgentError;
use crate::record::Recorder;
use crate::tokens::{TRANSPORT, VOLUME_FIRST, VOLUME_TOKENS, WAKER};
use crate::volume::Volume;
use crate::volume::context::Context;

const EVENTS: usize = 256;

pub(crate) struct Worker {
    number: usize,
    stage: Stage,
    poll: Poll,
    waiter: Waiter,
    /// The connections to the storage nodes of all `volumes`.
    peers: Peers,
    /// `None` if the agent runs without a keeper and so serves no loop devices.
    devices: Option<Devices>,
    /// The attached volumes, and those that are being attached or detached.
    volumes: BTreeMap<VolumeId, Volume>,
    /// The `volumes` by the first of their tokens.
    by_token: BTreeMap<usize, VolumeId>,
    /// The first token of the next volume; only rises.
    token_next: usize,
    /// Volumes that an event concerned; the next turn processes their pending work.
    dirty: BTreeSet<VolumeId>,
    waiting_commands: Vec<WaitingCommand>,
    /// Volumes whose forced detach finished without the cluster's answer in this turn; kept until the waiting clients
    /// have the result.
    abandoned: BTreeMap<VolumeId, Abandoned>,
    recorder: Recorder,
    shared: Arc<Shared>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The worker only executes calls, so that an agent that fails to start has attached nothing.
    Starting,
    Serving,
    /// The agent shuts down: the worker reads no new requests.
    Draining,
    /// After [`Notice::Drained`], the worker only executes calls: the agent would not wait for another record.
    Drained,
    Ended,
}

type Call = Box<dyn FnOnce(&mut Worker) + Send>;

impl Worker {
    fn new(number: usize, shared: Arc<Shared>, stage: Stage) -> Result<(Worker, Arc<Waker>), AgentError> {
        let waiter = Waiter::from_environment().map_err(AgentError::setup("set up polling"))?;
        let poll = Poll::new().map_err(AgentError::setup("create the event loop"))?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).map_err(AgentError::setup("create the event loop"))?);
        let peers =
            Peers::start(shared.peers.clone(), poll.registry(), TRANSPORT, waker.clone(), SharedPayloads::Borrowed)?;
        let worker = Worker {
            number,
            stage,
            poll,
            waiter,
            peers,
            devices: shared.device_host.clone().map(|host| Devices::new(host, waker.clone())),
            volumes: BTreeMap::new(),
            by_token: BTreeMap::new(),
            token_next: VOLUME_FIRST,
            dirty: BTreeSet::new(),
            waiting_commands: Vec::new(),
            abandoned: BTreeMap::new(),
            recorder: shared.record_directory.recorder(waker.clone()),
            shared,
        };
        Ok((worker, waker))
    }

    pub fn set_stage(&mut self, stage: Stage) {
        self.stage = stage;
        self.dirty.extend(self.volumes.keys());
    }

    /// Another worker has reached the node there. No node that this one reaches may be left to say so.
    pub fn also_try(&mut self, now: Timestamp, entry: NodeAddress) {
        self.peers.also_try(now, entry);
    }

    fn serve(mut self, calls: &Receiver<Call>) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        while self.stage != Stage::Ended {
            if matches!(self.stage, Stage::Starting | Stage::Drained) {
                calls.recv().map_err(io::Error::other)?(&mut self);
                continue;
            }
            let now = clock::now();
            for event in &events {
                self.on_event(now, event);
            }
            self.turn(now);
            let wait = self.deadline().map(|deadline| deadline.since(clock::now()));
            events.clear();
            match self.waiter.wait(&mut self.poll, &mut events, Some(self.peers.transport()), wait) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => result?,
            }
            // One in each turn, so that commands cannot keep requests waiting. Each has woken this thread.
            if let Ok(call) = calls.try_recv() {
                call(&mut self);
            }
        }
        Ok(())
    }

    /// Whether every request is answered and every record written.
    fn has_drained(&self) -> bool {
        self.recorder.is_idle() && self.volumes.values().all(Volume::has_drained)
    }

    fn deadline(&self) -> Option<Timestamp> {
        if !self.dirty.is_empty() {
            return Some(Timestamp::ZERO);
        }
        let commands = self.waiting_commands.iter().map(|command| command.until);
        self.volumes.values().filter_map(Volume::deadline).chain(commands).chain(self.peers.deadline()).min()
    }

    fn on_event(&mut self, now: Timestamp, event: &mio::event::Event) {
        match event.token() {
            // Each turn checks everything that can have triggered the waker.
            WAKER => {}
            token if self.peers.owns(token) => self.peers.on_ready(event, now),
            Token(token) => {
                let first = token - (token - VOLUME_FIRST) % VOLUME_TOKENS;
                if let Some(id) = self.by_token.get(&first) {
                    self.dirty.insert(*id);
                    if let Some(volume) = self.volumes.get_mut(id) {
                        volume.on_ready(token - first, event);
                    }
                }
            }
        }
    }

    /// Processes everything that is due.
    fn turn(&mut self, now: Timestamp) {
        self.peers.on_deadline(now);
        self.take_written_records(now);
        self.take_device_outcomes(now);
        self.take_peer_events(now);
        self.expire_deadlines(now);
        // Every step above marks the volumes that it concerns, and a command is answered by the state after this one.
        self.pump_volumes(now);
        self.answer_waiting_commands(now);
        self.abandoned.clear();
        if self.stage == Stage::Draining && self.has_drained() {
            self.stage = Stage::Drained;
            self.shared.notify(Notice::Drained);
        }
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

    /// Splits the worker into its volumes and what it lends to one of them.
    fn lend(&mut self, now: Timestamp) -> (&mut BTreeMap<VolumeId, Volume>, Context<'_>) {
        let context = Context {
            now,
            holder: &self.shared.peers.holder,
            peers: &mut self.peers,
            recorder: &self.recorder,
            registry: self.poll.registry(),
            devices: self.devices.as_mut(),
            takes_input: matches!(self.stage, Stage::Starting | Stage::Serving),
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
            let reached = self.peers.address(node).filter(|_| is_connected);
            if let Some(entry) = reached.clone() {
                self.shared.on_reached(entry);
            }
            for (id, volume) in &mut self.volumes {
                if !volume.attachment.nodes.contains(node) {
                    continue;
                }
                if let Some(entry) = reached.clone() {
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
}
