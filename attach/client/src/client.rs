//! The client: its phases, when it sends what, and how it handles answers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use holdfast_types::block::{Completion, Error, Geometry, Operation, Request as BlockRequest};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::log::{Position, Term};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{
    Claim, Epoch, Formatted, Instance, Refusal, Reply, Request, SESSION_WINDOW, Session, Stamp,
};

use crate::effect::ClientEffect;
use crate::locality::Locality;
use crate::options::{ClientOptions, Mode};
use crate::outstanding::{Outstanding, UNRECORDED};
use crate::reach::Reach;
use crate::search::Search;

/// How often the wait before another resend to the same leader is doubled.
const RESEND_DOUBLINGS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The session is not open yet; requests queue.
    Opening,
    Serving,
    /// No new requests are accepted; the outstanding ones are completed, then the volume is detached.
    Detaching,
    /// Another attachment or session has taken over; every request fails.
    Fenced,
    /// The cluster refused to open the session.
    Refused,
    /// The cluster has confirmed the detach.
    Detached,
}

/// The client's state, for administrators.
#[derive(Clone, Debug)]
pub struct Status {
    pub phase: Phase,
    pub epoch: Option<Epoch>,
    pub session: Option<Session>,
    pub leader: Option<NodeId>,
    pub term: Term,
    pub outstanding: u64,
    /// When the oldest outstanding request was submitted.
    pub waiting_since: Option<Timestamp>,
    /// The last refusal since the session opened, even if it was not final.
    pub refusal: Option<Refusal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session is not open, or another detach or format change is in progress")]
pub struct FormattedBusy;

#[derive(Debug)]
struct Opened {
    epoch: Epoch,
    session: Session,
    geometry: Geometry,
}

/// A request about the attachment itself, not about data; at most one at a time.
#[derive(Debug)]
struct Control {
    body: ControlBody,
    /// When the request was last sent to the present leader; `None` if it was not.
    sent: Option<Timestamp>,
    /// How often the request was sent, to any leader.
    sends: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ControlBody {
    SetFormatted(Formatted),
    Detach,
}

/// One attached volume.
#[derive(Debug)]
pub struct Client {
    /// This and the next fields, up to `unavailable_after`, are those of [`ClientOptions`] and never change.
    volume: VolumeId,
    holder: String,
    instance: Instance,
    mode: Mode,
    window: u64,
    quiet: Duration,
    resend: Duration,
    searches_moved_volume: bool,
    unavailable_after: Option<Duration>,
    /// Starts as `Opening`; `Fenced`, `Refused` and `Detached` are final.
    phase: Phase,
    /// Set when the session opens, and kept afterwards; only the geometry changes, when the volume grows.
    opened: Option<Opened>,
    /// The replicas, the connected ones among them, and the leader as far as it is known.
    search: Search,
    locality: Locality,
    reach: Reach,
    /// Every submitted request that is not completed; empty once the client has ended.
    outstanding: Outstanding,
    /// Set by [`Client::set_formatted`], and by a detach once nothing is outstanding; reset by the answer.
    control: Option<Control>,
    /// Set by [`Client::detach`], never reset: later requests fail.
    detach_requested: bool,
    /// The highest log position that an answer contained; only rises. It is sent with every request, so that a leader
    /// that has not reached it does not answer.
    seen: Position,
    /// Nodes that reported to have no replica of the volume. The opening is refused only if all nodes did.
    unknown_at: BTreeSet<NodeId>,
    /// The last refusal; reset when the session opens.
    refusal: Option<Refusal>,
    /// The node that refused the opening for a reason that may not apply to a later leader, and the reason.
    refused_by: Option<(NodeId, Refusal)>,
    /// No request has to be resent before this time. It may be too early, and is exact only after a scan of all
    /// requests.
    overdue_from: Option<Timestamp>,
    /// What the driver has not taken yet.
    effects: Vec<ClientEffect>,
}

impl Client {
    /// Opens the session as soon as a replica's node is connected.
    ///
    /// Panics if there are no replicas or the window is out of its bounds.
    pub fn new(options: ClientOptions, now: Timestamp) -> Client {
        assert!((1..=SESSION_WINDOW).contains(&options.window), "the window is 1 to SESSION_WINDOW requests");
        Client {
            volume: options.volume,
            holder: options.holder,
            instance: options.instance,
            mode: options.mode,
            window: options.window,
            quiet: options.quiet,
            resend: options.resend,
            searches_moved_volume: options.searches_moved_volume,
            unavailable_after: options.unavailable_after,
            phase: Phase::Opening,
            opened: None,
            search: Search::new(options.replicas, options.seed, now),
            locality: Locality::default(),
            reach: Reach::default(),
            outstanding: Outstanding::new(),
            control: None,
            detach_requested: false,
            seen: Position::default(),
            unknown_at: BTreeSet::new(),
            refusal: None,
            refused_by: None,
            overdue_from: None,
            effects: Vec::new(),
        }
    }

    pub fn status(&self) -> Status {
        Status {
            phase: self.phase,
            epoch: self.opened.as_ref().map(|opened| opened.epoch),
            session: self.opened.as_ref().map(|opened| opened.session),
            leader: self.search.leader(),
            term: self.search.term(),
            outstanding: self.outstanding.len(),
            waiting_since: self.outstanding.waiting_since(),
            refusal: self.refusal.clone(),
        }
    }

    /// Whether [`Client::submit`] may be called. A client that has ended accepts any number of requests, and fails them
    /// immediately.
    pub fn can_submit(&self) -> bool {
        self.has_ended() || (self.outstanding.len() < self.window && self.outstanding.window_open())
    }

    /// When to call [`Client::on_deadline`]; `None` while nothing waits.
    pub fn deadline(&self) -> Option<Timestamp> {
        if !self.has_work() {
            return None;
        }
        let limit = self.outstanding.waiting_since().zip(self.unavailable_after).map(|(since, limit)| since + limit);
        [self.search.round_due(self.quiet), self.overdue_from, limit].into_iter().flatten().min()
    }

    pub fn on_connected(&mut self, now: Timestamp, node: NodeId) {
        if !self.search.is_replica(node) || self.has_ended() {
            return;
        }
        if self.search.on_connected(node) {
            self.send_everything(now);
        } else {
            // This also registers the connection at the node, which announces its leadership only on connections that
            // have sent a request.
            self.query(node);
        }
        self.process_pending(now);
    }

    /// The node is on this host, for as long as its present connection lasts.
    pub fn on_local(&mut self, node: NodeId) {
        self.locality.on_local(node);
    }

    /// From now on, a leader on this host is asked to stay.
    pub fn keep_local_leader(&mut self) {
        self.locality.announces_itself = true;
    }

    pub fn on_closed(&mut self, now: Timestamp, node: NodeId) {
        self.locality.on_closed(node);
        self.search.on_closed(now, node);
        self.process_pending(now);
    }

    /// Ignores replies about other volumes, and those of nodes without a replica.
    pub fn on_reply(&mut self, now: Timestamp, from: NodeId, reply: Reply) {
        if reply.volume() != self.volume || self.has_ended() || !self.search.is_replica(from) {
            return;
        }
        self.reach.on_heard(from);
        self.locality.on_heard(from);
        match reply {
            Reply::Attached { instance, epoch, session, geometry, formatted, .. } => {
                if instance == self.instance && self.phase == Phase::Opening {
                    self.on_attached(now, from, Opened { epoch, session, geometry }, formatted);
                }
            }
            Reply::Detached { epoch, .. } => {
                if self.is_epoch(epoch) && self.control_sent() == Some(ControlBody::Detach) {
                    self.end(Phase::Detached, Error::Unavailable, ClientEffect::Detached);
                }
            }
            Reply::FormattedSet { epoch, .. } => self.on_formatted_set(now, epoch),
            Reply::Refused { instance, reason, .. } => {
                if instance.is_none_or(|instance| instance == self.instance) {
                    self.on_refused(from, reason);
                }
            }
            Reply::NotLeader { term, leader, .. } => {
                if self.search.on_not_leader(from, term, leader) {
                    self.send_everything(now);
                }
                self.judge_refusal();
                if let Some(leader) = leader.filter(|leader| *leader != from) {
                    self.maybe_ask_to_lead(now, from, term, leader);
                }
            }
            Reply::Leading { term, .. } => {
                if self.search.on_leading(from, term) {
                    self.search.restart(now);
                    self.send_everything(now);
                }
            }
            Reply::Replicas { term, replicas, .. } => self.on_replicas(now, term, replicas),
            Reply::Io { session, sequence, seen, result, .. } => {
                if self.opened.as_ref().is_some_and(|opened| opened.session == session) {
                    self.on_answer(now, from, sequence, seen, result);
                }
            }
            // Accepted only from the leader: another node may have an older state.
            Reply::Limited { limits, .. } => {
                if self.search.leader().is_none_or(|leader| leader == from) {
                    self.effects.push(ClientEffect::Limited(limits));
                }
            }
            Reply::Resized { geometry, .. } => {
                if let Some(opened) = &mut self.opened
                    && geometry.size_bytes > opened.geometry.size_bytes
                {
                    opened.geometry = geometry;
                    self.effects.push(ClientEffect::Resized(geometry));
                }
            }
        }
        self.process_pending(now);
    }

    /// Also asks these nodes, with their addresses, unless the leader is known.
    pub fn search_at(&mut self, now: Timestamp, nodes: Vec<(NodeId, String)>) {
        if !self.has_ended() {
            self.on_replicas(now, Term::default(), nodes);
        }
    }

    /// Does nothing before [`Client::deadline`].
    pub fn on_deadline(&mut self, now: Timestamp) {
        self.process_pending(now);
    }

    /// Accepts a request, which is completed exactly once. Requests that overlap while outstanding take effect in any
    /// order.
    ///
    /// Panics unless [`Client::can_submit`]: a driver that ignores it would use unbounded memory.
    pub fn submit(&mut self, now: Timestamp, request: BlockRequest) {
        assert!(self.can_submit(), "the window is full");
        if self.has_ended() || self.detach_requested {
            let error = if self.phase == Phase::Fenced { Error::Fenced } else { Error::Unavailable };
            self.effects.push(ClientEffect::Complete(Completion { id: request.id, result: Err(error) }));
            return;
        }
        if !self.has_work() {
            self.search.restart(now);
        }
        let order = self.outstanding.insert(now, request);
        if let (Some(leader), Phase::Serving) = (self.search.leader(), self.phase) {
            self.send(now, leader, order);
        }
        self.process_pending(now);
    }

    /// Records in the volume's log whether it carries a file system; [`ClientEffect::FormattedSet`] reports the result.
    pub fn set_formatted(&mut self, now: Timestamp, formatted: Formatted) -> Result<(), FormattedBusy> {
        if self.phase != Phase::Serving || self.control.is_some() {
            return Err(FormattedBusy);
        }
        self.start_control(now, ControlBody::SetFormatted(formatted));
        self.process_pending(now);
        Ok(())
    }

    /// Detaches the volume once every outstanding request is answered; later requests fail with `Unavailable`. Has no
    /// effect on a client that has ended.
    pub fn detach(&mut self, now: Timestamp) {
        self.detach_requested = true;
        if self.phase == Phase::Serving {
            self.phase = Phase::Detaching;
        }
        self.process_pending(now);
    }

    pub fn take_effects(&mut self) -> Vec<ClientEffect> {
        std::mem::take(&mut self.effects)
    }

    /// As [`Client::take_effects`], in exchange for an empty list whose memory the next effects use.
    pub fn exchange_effects(&mut self, empty: Vec<ClientEffect>) -> Vec<ClientEffect> {
        assert!(empty.is_empty(), "effects are carried out once");
        std::mem::replace(&mut self.effects, empty)
    }

    fn has_ended(&self) -> bool {
        match self.phase {
            Phase::Opening | Phase::Serving | Phase::Detaching => false,
            Phase::Fenced | Phase::Refused | Phase::Detached => true,
        }
    }

    /// Whether the client waits for an answer.
    fn has_work(&self) -> bool {
        !self.has_ended() && (self.phase == Phase::Opening || !self.outstanding.is_empty() || self.control.is_some())
    }

    fn is_epoch(&self, epoch: Epoch) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.epoch == epoch)
    }

    fn control_sent(&self) -> Option<ControlBody> {
        self.control.as_ref().filter(|control| control.sends > 0).map(|control| control.body)
    }

    fn on_attached(&mut self, now: Timestamp, from: NodeId, opened: Opened, formatted: Formatted) {
        let Opened { epoch, session, geometry } = opened;
        if let Mode::Resume { epoch: resumed } = self.mode {
            // An answer with another epoch does not belong to this request.
            if resumed != epoch {
                return;
            }
        }
        self.opened = Some(opened);
        self.refusal = None;
        self.phase = if self.detach_requested { Phase::Detaching } else { Phase::Serving };
        self.effects.push(ClientEffect::Attached { epoch, session, geometry, formatted });
        self.search.restart(now);
        if self.search.is_connected(from) {
            self.search.on_attached(from);
        }
        self.send_everything(now);
    }

    fn on_formatted_set(&mut self, now: Timestamp, epoch: Epoch) {
        if let Some(ControlBody::SetFormatted(formatted)) = self.control_sent()
            && self.is_epoch(epoch)
        {
            self.control = None;
            self.search.restart(now);
            self.effects.push(ClientEffect::FormattedSet(formatted));
        }
    }

    /// Term 0 marks the report of a replica that does not lead; it can only add nodes.
    fn on_replicas(&mut self, now: Timestamp, term: Term, mut replicas: Vec<(NodeId, String)>) {
        if term == Term::default() {
            replicas.retain(|(node, _)| self.search.on_rumour(*node));
            if !replicas.is_empty() {
                self.effects.push(ClientEffect::MoreReplicas(replicas));
            }
            return;
        }
        let nodes: Vec<NodeId> = replicas.iter().map(|(node, _)| *node).collect();
        if self.search.on_replicas(term, nodes) {
            self.unknown_at.retain(|node| self.search.is_replica(*node));
            self.effects.push(ClientEffect::Replicas(replicas));
            self.search.restart(now);
        }
    }

    fn on_refused(&mut self, from: NodeId, reason: Refusal) {
        self.refusal = Some(reason.clone());
        match (&reason, self.phase) {
            (Refusal::UnknownVolume, phase) => {
                // This node may just have lost its replica; the other nodes decide.
                self.unknown_at.insert(from);
                self.search.on_unknown(from);
                let is_unknown = self.search.replicas().iter().all(|node| self.unknown_at.contains(node));
                if phase == Phase::Opening && is_unknown && (!self.searches_moved_volume || self.detach_requested) {
                    self.end(Phase::Refused, Error::Unavailable, ClientEffect::Refused(reason));
                }
            }
            (Refusal::Stale { epoch }, Phase::Opening) => {
                if self.mode == (Mode::Resume { epoch: *epoch }) {
                    self.end(Phase::Refused, Error::Fenced, ClientEffect::Refused(reason));
                }
            }
            (Refusal::NotAllowed { .. }, Phase::Opening) if matches!(self.mode, Mode::Resume { .. }) => {
                // The sender may be a deposed leader that does not know the epoch, because a later leader granted it.
                self.refused_by = Some((from, reason));
                self.judge_refusal();
            }
            (Refusal::AttachedElsewhere { .. } | Refusal::NotAllowed { .. }, Phase::Opening) => {
                self.end(Phase::Refused, Error::Unavailable, ClientEffect::Refused(reason));
            }
            (Refusal::Stale { epoch }, _) => {
                if self.is_epoch(*epoch) {
                    self.on_fenced();
                }
            }
            // Either the answer to a duplicate of the opening request that arrived late, or a permission that was
            // withdrawn: the status shows that, and restoring the permission resolves it.
            (Refusal::AttachedElsewhere { .. } | Refusal::NotAllowed { .. }, _) => {}
        }
    }

    /// Asks a follower to lead if the leader that it names has been out of reach for long.
    fn maybe_ask_to_lead(&mut self, now: Timestamp, follower: NodeId, term: Term, leader: NodeId) {
        let is_relevant = self.has_work() && term >= self.search.term();
        if !is_relevant || !self.reach.on_named(now, follower, term, leader, self.search.is_connected(leader)) {
            return;
        }
        self.locality.on_unreached(leader);
        let claim = match (&self.opened, self.mode) {
            (&Some(Opened { epoch, .. }), _) | (None, Mode::Resume { epoch }) => Claim::Holds(epoch),
            (None, Mode::Attach { take_over }) => Claim::Attaches { instance: self.instance, take_over },
        };
        self.effects.push(ClientEffect::Send { to: follower, request: Request::Lead { volume: self.volume, claim } });
    }

    /// Accepts a refusal of the opening once most replicas report that the node that sent it leads.
    fn judge_refusal(&mut self) {
        if self.phase == Phase::Opening
            && let Some((_, reason)) = self.refused_by.take_if(|(node, _)| self.search.is_agreed(*node))
        {
            self.end(Phase::Refused, Error::Unavailable, ClientEffect::Refused(reason));
        }
    }

    fn on_answer(&mut self, now: Timestamp, from: NodeId, sequence: u64, seen: Position, result: Result<Bytes, Error>) {
        if result == Err(Error::Fenced) && self.search.may_be_deposed(from) {
            return;
        }
        let Some(changed) = self.search.on_answer(from, seen.term) else { return };
        if changed {
            self.send_everything(now);
        }
        self.seen = self.seen.max(seen);
        if self.search.leader() == Some(from) {
            self.search.restart(now);
            if let Some((node, opened)) =
                self.locality.on_answer(now, from, self.search.replicas()).zip(self.opened.as_ref())
            {
                let request = Request::Local { volume: self.volume, epoch: opened.epoch, node };
                self.effects.push(ClientEffect::Send { to: from, request });
            }
        }
        if self.outstanding.is_first(sequence) && self.control.is_none() {
            // The others may only wait behind this one, on a link that repetitions would fill further.
            self.overdue_from = self.overdue_from.map(|from| from.max(now + self.resend));
        }
        let pending = self.outstanding.remove(sequence);
        if result == Err(Error::Fenced) && (pending.is_some() || self.outstanding.was_issued(sequence)) {
            if let Some(pending) = pending {
                self.complete(pending.request, Err(Error::Fenced));
            }
            self.on_fenced();
            return;
        }
        if let Some(pending) = pending {
            self.complete(pending.request, result);
        }
    }

    /// This client's epoch or session has ended. If an unanswered `Detach` was sent, it has succeeded.
    fn on_fenced(&mut self) {
        if self.control_sent() == Some(ControlBody::Detach) {
            self.end(Phase::Detached, Error::Unavailable, ClientEffect::Detached);
        } else {
            self.end(Phase::Fenced, Error::Fenced, ClientEffect::Fenced);
        }
    }

    fn end(&mut self, phase: Phase, error: Error, effect: ClientEffect) {
        // A holder whose epoch has ended must appear fenced to its users, even if it learns that only when it opens the
        // session.
        self.phase = if phase == Phase::Refused && error == Error::Fenced { Phase::Fenced } else { phase };
        for pending in self.outstanding.drain() {
            let completion = Completion { id: pending.request.id, result: Err(error) };
            self.effects.push(ClientEffect::Complete(completion));
        }
        self.control = None;
        self.overdue_from = None;
        self.effects.push(effect);
    }

    fn complete(&mut self, request: BlockRequest, result: Result<Bytes, Error>) {
        let length_expected = match request.operation {
            Operation::Read { length, .. } => length as usize,
            _ => 0,
        };
        let result = match result {
            // An answer with another length can only contain the data of another request.
            Ok(data) if data.len() != length_expected => Err(Error::Corrupt),
            result => result,
        };
        self.effects.push(ClientEffect::Complete(Completion { id: request.id, result }));
    }

    /// Processes all work that an event may have made due: time limits, the next control request, resends, and the
    /// search for the leader.
    fn process_pending(&mut self, now: Timestamp) {
        self.fail_overdue(now);
        if self.phase == Phase::Detaching && self.outstanding.is_empty() && self.control.is_none() {
            self.start_control(now, ControlBody::Detach);
        }
        if !self.has_work() {
            self.overdue_from = None;
            return;
        }
        if self.overdue_from.is_some_and(|from| from <= now) {
            self.resend_overdue(now);
        }
        if self.search.round_due(self.quiet).is_some_and(|due| due <= now) {
            self.search.on_round(now);
            for node in self.search.connected().collect::<Vec<_>>() {
                self.query(node);
            }
        }
    }

    fn fail_overdue(&mut self, now: Timestamp) {
        let Some(limit) = self.unavailable_after else { return };
        // The `oldest` sequence number rises above that of the abandoned request: if a duplicate of it arrives after a
        // later mutation of this client, it has no effect.
        while self.outstanding.waiting_since().is_some_and(|since| since + limit <= now) {
            let pending = self.outstanding.remove_first().expect("a request is waiting");
            self.complete(pending.request, Err(Error::Unavailable));
        }
    }

    fn resend_overdue(&mut self, now: Timestamp) {
        self.overdue_from = None;
        let Some(leader) = self.search.leader() else { return };
        let (resend, mut next) = (self.resend, None::<Timestamp>);
        let mut due_now = Vec::new();
        for (order, pending) in self.outstanding.iter() {
            if let Some(sent) = pending.sent {
                let due = sent + resend_wait(resend, pending.sends);
                if due <= now {
                    due_now.push(order);
                } else {
                    next = Some(next.map_or(due, |next| next.min(due)));
                }
            }
        }
        if let Some(Control { sent: Some(sent), sends, .. }) = self.control {
            let due = sent + resend_wait(resend, sends);
            if due <= now {
                self.send_control(now, leader);
            } else {
                next = Some(next.map_or(due, |next| next.min(due)));
            }
        }
        self.overdue_from = match (self.overdue_from, next) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        for order in due_now {
            self.send(now, leader, order);
        }
    }

    fn start_control(&mut self, now: Timestamp, body: ControlBody) {
        if !self.has_work() {
            self.search.restart(now);
        }
        self.control = Some(Control { body, sent: None, sends: 0 });
        if let Some(leader) = self.search.leader() {
            self.send_control(now, leader);
        }
    }

    /// Called when the leader has changed or is lost: marks every unanswered request as not sent, and sends all of them
    /// in order to the new leader, if there is one.
    fn send_everything(&mut self, now: Timestamp) {
        self.outstanding.mark_unsent();
        self.overdue_from = None;
        if let Some(control) = &mut self.control {
            control.sent = None;
        }
        let Some(leader) = self.search.leader() else { return };
        if self.phase == Phase::Opening {
            self.query(leader);
            return;
        }
        for order in self.outstanding.iter().map(|(order, _)| order).collect::<Vec<_>>() {
            self.send(now, leader, order);
        }
        if self.control.is_some() {
            self.send_control(now, leader);
        }
    }

    fn send(&mut self, now: Timestamp, to: NodeId, order: u64) {
        let oldest = self.outstanding.oldest();
        let Some(pending) = self.outstanding.get_mut(order) else { return };
        pending.sent = Some(now);
        pending.sends += 1;
        let overdue = now + resend_wait(self.resend, pending.sends);
        let (sequence, operation) = (pending.sequence, pending.request.operation.clone());
        self.overdue_from = Some(self.overdue_from.map_or(overdue, |from| from.min(overdue)));
        self.send_io(to, sequence, oldest, operation);
    }

    fn send_control(&mut self, now: Timestamp, to: NodeId) {
        let opened = self.opened.as_ref().expect("control requests start in an open session");
        let control = self.control.as_mut().expect("the caller has checked that there is a control request");
        control.sent = Some(now);
        control.sends += 1;
        let overdue = now + resend_wait(self.resend, control.sends);
        self.overdue_from = Some(self.overdue_from.map_or(overdue, |from| from.min(overdue)));
        let (volume, epoch) = (self.volume, opened.epoch);
        let request = match control.body {
            ControlBody::SetFormatted(formatted) => Request::SetFormatted { volume, epoch, formatted },
            ControlBody::Detach => Request::Detach { volume, epoch, session: Some(opened.session) },
        };
        self.effects.push(ClientEffect::Send { to, request });
    }

    /// Asks a node whether it leads: by the opening request, or by a flush, which only the leader answers.
    fn query(&mut self, to: NodeId) {
        if self.opened.is_some() {
            let (sequence, oldest) = (self.outstanding.unrecorded(), self.outstanding.oldest());
            self.send_io(to, sequence, oldest, Operation::Flush);
            return;
        }
        let (volume, instance) = (self.volume, self.instance);
        let request = match self.mode {
            Mode::Attach { take_over } => Request::Attach { volume, holder: self.holder.clone(), instance, take_over },
            Mode::Resume { epoch } => Request::OpenSession { volume, epoch, instance },
        };
        self.effects.push(ClientEffect::Send { to, request });
    }

    fn send_io(&mut self, to: NodeId, sequence: u64, oldest: u64, operation: Operation) {
        debug_assert!(sequence >= UNRECORDED || sequence < oldest + SESSION_WINDOW);
        let opened = self.opened.as_ref().expect("I/O starts in an open session");
        let stamp = Stamp { epoch: opened.epoch, session: opened.session, sequence, oldest };
        // With this position, a leader of an earlier term than the highest known one does not answer.
        let seen = self.seen.max(Position { term: self.search.term(), ..Position::default() });
        let request = Request::Io { volume: self.volume, stamp, seen, operation };
        self.effects.push(ClientEffect::Send { to, request });
    }
}

fn resend_wait(resend: Duration, sends: u32) -> Duration {
    resend.saturating_mul(1 << sends.saturating_sub(1).min(RESEND_DOUBLINGS))
}
