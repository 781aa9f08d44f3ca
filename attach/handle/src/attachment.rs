//! [`Attachment`]: the event loop's side of one handle, from the request for a session to its end.

use std::time::Duration;

use holdfast_attach_client::{Client, ClientEffect, ClientOptions};
use holdfast_attach_handover::KnownNodes;
use holdfast_attach_peers::{AttachMode, NodeAddress, Peers, Replicas};
use holdfast_types::block::{self, Geometry};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Epoch, Instance};
use tokio::sync::{oneshot, watch};

use crate::config::Config;
use crate::error::{AttachError, Error};
use crate::order::{Attach, Call, Opened, State};
use crate::requests::Requests;

pub(crate) struct Attachment {
    volume: VolumeId,
    pub instance: Instance,
    mode: AttachMode,
    close_timeout: Duration,
    request_timeout: Option<Duration>,
    /// The attachment counts as one user of each in [`Peers`], until [`Attachment::finish`].
    nodes: KnownNodes<NodeAddress>,
    pub client: Client,
    /// Whether any request went to a node, so that the cluster may know of this attachment.
    has_sent: bool,
    audience: Audience,
    requests: Requests,
    /// `Detached` or `Released`, once the handle has asked for that. Later requests fail with it.
    closing: Option<Error>,
    /// When opening or closing is given up; `None` between the two.
    give_up_at: Option<Timestamp>,
}

/// Who learns what becomes of the attachment.
enum Audience {
    /// The caller of `attach`, until the session is open.
    Caller(oneshot::Sender<Result<Opened, AttachError>>),
    Handle(watch::Sender<State>),
}

/// Why an attachment is over.
pub(crate) enum End {
    Refused(AttachError),
    Ended(Error),
}

impl Attachment {
    pub fn open(now: Timestamp, attach: Attach, config: &Config, peers: &mut Peers) -> Attachment {
        let Attach { volume, mode, instance, answer } = attach;
        let nodes = KnownNodes::new(volume.nodes);
        let replicas = nodes.ids();
        let options = ClientOptions::new(volume.id, replicas, config.peers.holder.clone(), instance, mode.into());
        let mut client = Client::new(options, now);
        for entry in nodes.entries() {
            peers.add(now, entry);
            peers.announce(now, entry.node, &mut client);
        }
        Attachment {
            volume: volume.id,
            instance,
            mode,
            close_timeout: config.close_timeout,
            request_timeout: config.request_timeout,
            nodes,
            client,
            has_sent: false,
            audience: Audience::Caller(answer),
            requests: Requests::default(),
            closing: None,
            give_up_at: Some(now + config.attach_timeout),
        }
    }

    /// Whether it ends within `close_timeout`.
    pub fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    pub fn uses(&self, node: NodeId) -> bool {
        self.nodes.contains(node)
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.client.deadline().into_iter().chain(self.expires_at()).min()
    }

    pub fn on_call(&mut self, now: Timestamp, call: Call) {
        match call {
            Call::Request(operation, caller) => match self.closing {
                Some(error) => _ = caller.complete(Err(error)),
                None => self.requests.accept(now, operation, caller),
            },
            Call::Detach => self.close(now, Error::Detached),
            Call::Release => self.close(now, Error::Released),
            // Nobody else would end an epoch that this attachment has asked for. A resumed one belongs to the caller.
            Call::Abandon if self.has_sent && !matches!(self.mode, AttachMode::Resume { .. }) => {
                self.close(now, Error::Detached);
            }
            Call::Abandon => self.close(now, Error::Released),
        }
    }

    /// Processes all pending work. Call [`Attachment::finish`] if it returns an end.
    pub fn pump(&mut self, now: Timestamp, peers: &mut Peers) -> Option<End> {
        if self.client.deadline().is_some_and(|at| at <= now) {
            self.client.on_deadline(now);
        }
        loop {
            if self.closing == Some(Error::Released) && self.requests.is_empty() {
                return Some(End::Ended(Error::Released));
            }
            self.requests.submit(now, &mut self.client);
            if self.closing == Some(Error::Detached) && !self.requests.has_backlog() {
                self.client.detach(now);
            }
            let effects = self.client.take_effects();
            if effects.is_empty() {
                // Only here, so that an answer that has arrived counts even if this thread was paused beyond the limit.
                return self.expires_at().filter(|at| *at <= now).map(|_| self.expire(peers));
            }
            if let Some(end) = effects.into_iter().find_map(|effect| self.run(now, effect, peers)) {
                return Some(end);
            }
        }
    }

    /// Reports the end. The callers that still wait find the reason in the state, so that is set before they are
    /// dropped.
    pub fn finish(self, end: End, peers: &mut Peers) {
        self.nodes.entries().iter().for_each(|entry| peers.remove(entry.node));
        match (self.audience, end) {
            (Audience::Caller(answer), End::Refused(error)) => _ = answer.send(Err(error)),
            (Audience::Handle(state), End::Ended(error)) => {
                let unanswered_writes = self.requests.unanswered_mutations();
                match error {
                    Error::Detached => tracing::info!(volume = %self.volume, "volume detached"),
                    Error::Released => tracing::info!(volume = %self.volume, "volume released; it stays attached"),
                    _ => tracing::warn!(volume = %self.volume, %error, unanswered_writes, "the handle has ended"),
                }
                state.send_modify(|state| state.end = Some(error));
            }
            // The caller has left.
            (Audience::Caller(_), End::Ended(_)) => {}
            (Audience::Handle(_), End::Refused(_)) => unreachable!("only a session that is not open is refused"),
        }
    }

    fn close(&mut self, now: Timestamp, error: Error) {
        if self.closing.is_none() {
            self.closing = Some(error);
            self.give_up_at = Some(now + self.close_timeout);
        }
    }

    fn expires_at(&self) -> Option<Timestamp> {
        let request = self.requests.waiting_since().zip(self.request_timeout).map(|(since, timeout)| since + timeout);
        request.into_iter().chain(self.give_up_at).min()
    }

    fn expire(&self, peers: &Peers) -> End {
        if let Audience::Handle(_) = self.audience {
            return End::Ended(Error::Unavailable);
        }
        let reason = if self.nodes.entries().iter().any(|entry| peers.is_connected(entry.node)) {
            let refusal = self.client.status().refusal.map(|refusal| refusal.to_string());
            refusal.unwrap_or_else(|| "no connected storage node leads the volume".into())
        } else {
            let cause = self.nodes.entries().iter().find_map(|entry| peers.status(entry).reason).unwrap_or_default();
            format!("no storage node is connected ({cause})")
        };
        End::Refused(AttachError::Unavailable { reason })
    }

    fn run(&mut self, now: Timestamp, effect: ClientEffect, peers: &mut Peers) -> Option<End> {
        match effect {
            ClientEffect::Send { to, request } => {
                self.has_sent = true;
                peers.send(to, &request);
            }
            ClientEffect::Complete(completion) => match completion.result {
                Err(error @ (block::Error::Fenced | block::Error::Unavailable)) => {
                    return Some(End::Ended(error.into()));
                }
                _ => self.requests.on_completion(self.volume, completion),
            },
            ClientEffect::Attached { epoch, geometry, .. } => self.on_attached(epoch, geometry),
            ClientEffect::Refused(refusal) => return Some(End::Refused(AttachError::Refused(refusal))),
            ClientEffect::Fenced => return Some(End::Ended(Error::Fenced)),
            ClientEffect::Detached => return Some(End::Ended(Error::Detached)),
            ClientEffect::Resized(geometry) => {
                if let Audience::Handle(state) = &self.audience {
                    state.send_modify(|state| state.geometry = geometry);
                }
            }
            ClientEffect::Replicas(nodes) => self.replicas().replace(now, peers, nodes),
            ClientEffect::MoreReplicas(nodes) => self.replicas().extend(now, peers, nodes),
            ClientEffect::Limited(_) | ClientEffect::FormattedSet(_) => {}
        }
        None
    }

    fn on_attached(&mut self, epoch: Epoch, geometry: Geometry) {
        tracing::info!(volume = %self.volume, epoch = epoch.0, size_bytes = geometry.size_bytes, "volume attached");
        if self.closing.is_none() {
            self.give_up_at = None;
        }
        let (sender, state) = watch::channel(State { geometry, end: None });
        if let Audience::Caller(answer) = std::mem::replace(&mut self.audience, Audience::Handle(sender)) {
            // A caller that has left sends `Call::Abandon`.
            _ = answer.send(Ok(Opened { epoch, state }));
        }
    }

    fn replicas(&mut self) -> Replicas<'_> {
        Replicas { volume: self.volume, nodes: &mut self.nodes, client: &mut self.client }
    }
}
