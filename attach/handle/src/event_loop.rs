//! [`EventLoop`]: the thread that owns the connections and a client for each handle.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError};

use holdfast_attach_client::Client;
use holdfast_attach_peers::{PeerEvent, Peers, clock};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_transport::{SharedPayloads, Waiter};
use mio::{Events, Poll, Token, Waker};

use crate::attachment::Attachment;
use crate::config::Config;
use crate::error::{AttachError, StartError};
use crate::order::{Attach, Mailbox, Order};

const WAKER: Token = Token(0);
/// One token per connection to a storage node.
const TRANSPORT: Range<usize> = 1024..2048;
const EVENTS_MAX: usize = 256;

/// When it is dropped, for whatever reason, everything that waits for it fails with `Stopped`.
pub(crate) struct EventLoop {
    config: Config,
    poll: Poll,
    waiter: Waiter,
    peers: Peers,
    /// Bounded by the limits of the handles.
    orders: Receiver<Order>,
    /// False once `Volumes` and all handles are dropped.
    has_callers: bool,
    /// Replies name only the volume, so each volume has at most one.
    attachments: BTreeMap<VolumeId, Attachment>,
    /// Orders to attach that are not begun. After a turn, these are the ones whose volume has a handle that is closing.
    attach_orders: Vec<Attach>,
}

impl EventLoop {
    pub fn start(config: Config) -> Result<Mailbox, StartError> {
        let setup = |step| move |source| StartError::Setup { step, source };
        let poll = Poll::new().map_err(setup("create the event loop"))?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER).map_err(setup("create the event loop"))?);
        let waiter = Waiter::from_environment().map_err(setup("set up polling"))?;
        // Callers may keep what they have read for a long time, so it must not occupy the memory shared with a node.
        let payloads = SharedPayloads::Copied;
        let peers = Peers::start(config.peers.clone(), poll.registry(), TRANSPORT, Arc::clone(&waker), payloads)?;
        let (sender, orders) = mpsc::channel();
        let event_loop = EventLoop {
            config,
            poll,
            waiter,
            peers,
            orders,
            has_callers: true,
            attachments: BTreeMap::new(),
            attach_orders: Vec::new(),
        };
        let run = move || {
            if let Err(error) = event_loop.run() {
                tracing::error!(%error, "the event loop failed; every handle has ended");
            }
        };
        std::thread::Builder::new().name("volumes".into()).spawn(run).map_err(setup("start a thread"))?;
        Ok(Mailbox::new(sender, waker))
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        while self.has_callers || !self.attachments.is_empty() {
            let timeout = self.deadline().map(|deadline| deadline.since(clock::now()));
            match self.waiter.wait(&mut self.poll, &mut events, Some(self.peers.transport()), timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            let now = clock::now();
            for event in events.iter().filter(|event| event.token() != WAKER) {
                self.peers.on_ready(event, now);
            }
            self.turn(now);
        }
        Ok(())
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.attachments.values().filter_map(Attachment::deadline).chain(self.peers.deadline()).min()
    }

    fn turn(&mut self, now: Timestamp) {
        self.peers.on_deadline(now);
        self.take_peer_events(now);
        self.take_orders(now);
        loop {
            self.pump_attachments(now);
            // After the pump, which removes the attachments that these orders wait for.
            let has_opened = self.open_attachments(now);
            self.peers.flush();
            // Sending may find a connection lost, which its volumes have to be notified of.
            if !self.take_peer_events(now) && !has_opened {
                return;
            }
        }
    }

    /// Returns whether there were any.
    fn take_peer_events(&mut self, now: Timestamp) -> bool {
        let mut any = false;
        while let Some(event) = self.peers.poll(now) {
            any = true;
            match event {
                PeerEvent::Reply { from, reply } => {
                    if let Some(attachment) = self.attachments.get_mut(&reply.volume()) {
                        attachment.client.on_reply(now, from, reply);
                    }
                }
                PeerEvent::Connected(node) => {
                    clients_of(&mut self.attachments, node).for_each(|client| self.peers.announce(now, node, client));
                }
                PeerEvent::Closed(node) => {
                    clients_of(&mut self.attachments, node).for_each(|client| client.on_closed(now, node));
                }
            }
        }
        any
    }

    fn take_orders(&mut self, now: Timestamp) {
        loop {
            match self.orders.try_recv() {
                Ok(Order::Attach(attach)) => self.attach_orders.push(attach),
                Ok(Order::Call { volume, instance, call }) => match self.attachments.get_mut(&volume) {
                    Some(attachment) if attachment.instance == instance => attachment.on_call(now, call),
                    // The attachment has ended, or its caller has left before it began.
                    _ => self.attach_orders.retain(|attach| attach.instance != instance),
                },
                Err(error) => {
                    self.has_callers = error != TryRecvError::Disconnected;
                    return;
                }
            }
        }
    }

    fn pump_attachments(&mut self, now: Timestamp) {
        let pump = |(volume, attachment): (&VolumeId, &mut Attachment)| {
            Some((*volume, attachment.pump(now, &mut self.peers)?))
        };
        let ended: Vec<_> = self.attachments.iter_mut().filter_map(pump).collect();
        for (volume, end) in ended {
            self.attachments.remove(&volume).expect("it was just pumped").finish(end, &mut self.peers);
        }
    }

    /// Returns whether it began any.
    fn open_attachments(&mut self, now: Timestamp) -> bool {
        let mut any = false;
        for attach in std::mem::take(&mut self.attach_orders) {
            match self.attachments.get(&attach.volume.id) {
                // A new session would fence the writes that are still on their way.
                Some(former) if former.is_closing() => self.attach_orders.push(attach),
                Some(_) => _ = attach.answer.send(Err(AttachError::AlreadyAttached)),
                None => {
                    self.attachments
                        .insert(attach.volume.id, Attachment::open(now, attach, &self.config, &mut self.peers));
                    any = true;
                }
            }
        }
        any
    }
}

fn clients_of(attachments: &mut BTreeMap<VolumeId, Attachment>, node: NodeId) -> impl Iterator<Item = &mut Client> {
    attachments.values_mut().filter(move |attachment| attachment.uses(node)).map(|attachment| &mut attachment.client)
}
