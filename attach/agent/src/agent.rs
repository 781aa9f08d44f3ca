//! The event loop of the agent's main thread, which has the control socket, the keeper and the shares. No request of a
//! volume passes it.

mod commands;
mod controls;
mod handover;
mod shares;
mod workers;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_attach_peers::clock;
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use mio::{Events, Interest, Poll, Registry, Token, Waker};

use self::controls::Controls;
use self::workers::Workers;
use crate::config::AgentConfig;
use crate::device::host::DeviceHost;
use crate::error::AgentError;
use crate::record::RecordDirectory;
use crate::share::{Host, Share};
use crate::shared_keeper::SharedKeeper;
use crate::socket::ServerSocket;
use crate::sys;
use crate::tokens::{CONTROL, CONTROL_FIRST, KEEPER, SHUTDOWN, WAKER};
use crate::worker::Stage;
use crate::worker::shared::{Notice, Shared};

const EVENTS: usize = 32;
/// How long an agent that shuts down waits for outstanding requests; later ones get no reply from it.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// How long an agent with `until_idle` waits for the next volume before it shuts down.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The agent of one host.
pub struct Agent {
    poll: Poll,
    workers: Workers,
    notices: Receiver<Notice>,
    /// How many workers have sent [`Notice::Drained`].
    drained_workers: usize,
    /// The mounted shares, by their volumes.
    shares: BTreeMap<VolumeId, Share>,
    share_host: Host,
    controls: Controls,
    /// When an agent with `until_idle` shuts down; postponed while there are volumes or control connections. `None` for
    /// other agents.
    idle_until: Option<Timestamp>,
    /// Only polled; stays open as long as the agent runs.
    _shutdown: mio::net::UnixStream,
    /// Set once the agent shuts down: the time at which it stops waiting for outstanding requests.
    shutdown_deadline: Option<Timestamp>,
    /// Dropped last: the next agent starts when this one releases the lock.
    shared: Arc<Shared>,
}

impl Agent {
    /// Runs until `shutdown` becomes readable or closes, or until a shutdown command. Volumes stay attached.
    ///
    /// Fails immediately if something that `config` names cannot be used. Later failures concern single volumes and are
    /// reported in their status.
    pub fn run(config: AgentConfig, shutdown: StdUnixStream) -> Result<(), AgentError> {
        sys::raise_descriptor_limit();
        Agent::start(config, shutdown)?.serve()
    }

    fn start(config: AgentConfig, shutdown: StdUnixStream) -> Result<Agent, AgentError> {
        let setup = AgentError::setup;
        let poll = Poll::new().map_err(setup("create the event loop"))?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).map_err(setup("create the event loop"))?);
        let registry = poll.registry().try_clone().map_err(setup("create the event loop"))?;
        let share_host =
            Host { name: config.peers.holder.clone(), identity: config.peers.identity.clone(), waker: waker.clone() };
        let (record_directory, records) = RecordDirectory::open(&config.state_directory)?;
        let device_host =
            config.keeper.map(|keeper| DeviceHost::new(keeper, config.state_directory, registry, waker.clone()));
        let (notice_sender, notices) = channel();
        let shared = Arc::new(Shared {
            peers: config.peers,
            device_host: device_host.map(Arc::new),
            placement: Mutex::default(),
            records: Mutex::new(records),
            reached_addresses: Mutex::default(),
            notices: notice_sender,
            waker,
            record_directory,
        });
        let workers = Workers::start(Arc::clone(&shared), config.threads)?;
        let mut control = ServerSocket::bind(&config.control_socket)?;
        let watched = poll.registry().register(&mut control.listener, CONTROL, Interest::READABLE);
        watched.map_err(setup("watch the control socket"))?;
        let shutdown = watch_shutdown(shutdown, poll.registry()).map_err(setup("watch the shutdown socket"))?;
        let mut agent = Agent {
            poll,
            workers,
            notices,
            drained_workers: 0,
            shares: BTreeMap::new(),
            share_host,
            controls: Controls::new(control),
            idle_until: config.until_idle.then(|| clock::now() + IDLE_MAX),
            _shutdown: shutdown,
            shutdown_deadline: None,
            shared,
        };
        agent.adopt_devices()?;
        for spec in config.volumes {
            agent.workers.choose(spec.volume).call(move |worker, now| worker.add_volume(now, spec))??;
        }
        agent.workers.set_stage(Stage::Serving)?;
        Ok(agent)
    }

    fn serve(mut self) -> Result<(), AgentError> {
        let mut events = Events::with_capacity(EVENTS);
        // The first turn starts without an event: clients may have connected before the socket was watched.
        loop {
            let now = clock::now();
            for event in &events {
                self.on_event(now, event)?;
            }
            self.turn(now)?;
            if self.shutdown_deadline.is_some_and(|deadline| now >= deadline)
                || self.drained_workers == self.workers.count()
            {
                self.controls.write();
                return self.stop_unused_keeper();
            }
            let deadline = [self.shutdown_deadline.or(self.idle_until), self.keeper_due()].into_iter().flatten().min();
            match self.poll.poll(&mut events, deadline.map(|deadline| deadline.since(clock::now()))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => result.map_err(AgentError::Loop)?,
            }
        }
    }

    fn keeper(&self) -> Option<&SharedKeeper> {
        self.shared.device_host.as_ref().map(|host| &host.keeper)
    }

    fn on_event(&mut self, now: Timestamp, event: &mio::event::Event) -> Result<(), AgentError> {
        match event.token() {
            SHUTDOWN => self.shut_down(now)?,
            // Each turn checks everything that can have triggered the waker.
            WAKER => {}
            CONTROL => self.controls.on_connecting(),
            KEEPER => self.keeper().into_iter().for_each(|keeper| keeper.link().on_ready()),
            Token(token) => self.controls.on_ready(token - CONTROL_FIRST, event),
        }
        Ok(())
    }

    /// Processes everything that is due.
    fn turn(&mut self, now: Timestamp) -> Result<(), AgentError> {
        self.forget_ended_shares();
        if self.keeper_due().is_some_and(|due| due <= now) {
            self.restore_keeper(now)?;
        }
        // Before the commands: a client that is answered may already have sent its next one.
        self.take_notices()?;
        self.controls.accept(self.poll.registry());
        self.take_commands(now)?;
        self.shut_down_if_idle(now)
    }

    fn take_notices(&mut self) -> Result<(), AgentError> {
        for notice in self.notices.try_iter() {
            match notice {
                Notice::Answer(caller, result) => self.controls.answer(caller, result),
                Notice::Reached(entry) => {
                    self.workers.call_each(move |worker, now| worker.also_try(now, entry))?;
                }
                Notice::Drained => self.drained_workers += 1,
                Notice::Ended => return Err(AgentError::WorkerEnded),
            }
        }
        Ok(())
    }

    fn shut_down_if_idle(&mut self, now: Timestamp) -> Result<(), AgentError> {
        let Some(idle_until) = &mut self.idle_until else { return Ok(()) };
        let has_volumes = self.shared.placement().volume_count() > 0;
        if has_volumes || !self.shares.is_empty() || !self.controls.is_empty() {
            *idle_until = now + IDLE_MAX;
        } else if *idle_until <= now {
            self.shut_down(now)?;
        }
        Ok(())
    }

    fn shut_down(&mut self, now: Timestamp) -> Result<(), AgentError> {
        if self.shutdown_deadline.is_some() {
            return Ok(());
        }
        tracing::info!("the agent shuts down; volumes stay attached");
        self.shutdown_deadline = Some(now + DRAIN_MAX);
        self.workers.set_stage(Stage::Draining)
    }
}

fn watch_shutdown(socket: StdUnixStream, registry: &Registry) -> io::Result<mio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    let mut socket = mio::net::UnixStream::from_std(socket);
    registry.register(&mut socket, SHUTDOWN, Interest::READABLE)?;
    Ok(socket)
}
