//! Attachments and sessions: requested by clients with the session protocol, or by the control API.
//!
//! Not here: what a client may request, see `access`, and what the control API's request means for an attached volume,
//! see `attaching`.

use bytes::Bytes;
use holdfast_storage_node_replica::LogCommand;
use holdfast_storage_node_volume::{Command, Name, Outcome};
use holdfast_types::block::Error;
use holdfast_wire_protocol::session::{self, Claim, Epoch, Reply, Request, Session};

use crate::access::{self, ClientRole, Denial};
use crate::admin::{AdminError, AttachVolume};
use crate::attaching::{Attaching, Decision, Order, may_be_taken_over};
use crate::core::{ClientId, Core};
use crate::volume_group::io::Requester;
use crate::volume_group::proposals::Proposal;
use crate::volume_group::{Read, VolumeGroup, fail, instance};

/// A request about an attachment that this replica would refuse by its own state, which may be out of date.
pub(super) struct Doubted {
    pub(super) client: ClientId,
    pub(super) role: ClientRole,
    pub(super) request: Request,
}

impl VolumeGroup {
    /// This replica does not know the request's epoch: the client made it up, or a later leader has granted it.
    pub(super) fn doubt(&mut self, core: &mut Core, doubted: Doubted) {
        let (client, token) = (doubted.client, core.next_token());
        // A client learns its epoch from a leader whose log contains it, and so does the log of every later leader. I/O
        // is therefore answered with `NotLeader` immediately, so that no data is kept waiting.
        if !matches!(doubted.request, Request::Io { .. }) {
            self.reads.insert(token, Read::Doubted(doubted));
            if self.replica.read(&mut core.context(), token).is_ok() {
                return;
            }
            self.reads.remove(&token);
        }
        self.send_not_leader(core, client);
    }

    /// This replica leads, and has applied every attachment that was granted before the request.
    pub(super) fn on_doubt_ready(&mut self, core: &mut Core, doubted: Doubted) {
        assert!(self.serving.is_some());
        let Doubted { client, role, request } = doubted;
        match access::judge(&role, self.state(), &request) {
            Err(denial) => self.deny(core, client, &request, &denial),
            Ok(()) => self.on_attachment(core, client, request),
        }
    }

    pub(super) fn deny(&self, core: &mut Core, client: ClientId, request: &Request, denial: &Denial) {
        // The reply to I/O has no field for a reason. A client that uses another holder's epoch has no attachment of its
        // own here.
        if let Request::Io { stamp, .. } = request {
            return self.answer(core, Requester::new(client, stamp), Err(Error::Fenced));
        }
        let reason = session::Refusal::NotAllowed { reason: denial.to_string() };
        core.effects
            .clients
            .push((client, Reply::Refused { volume: self.volume(), instance: instance(request), reason }));
    }

    pub(super) fn on_attachment(&mut self, core: &mut Core, client: ClientId, request: Request) {
        assert!(self.serving.is_some());
        let command = match &request {
            Request::Attach { holder, instance, take_over, .. } => match Name::new(holder.clone()) {
                Ok(holder) => Command::Attach {
                    holder,
                    instance: *instance,
                    take_over: *take_over && may_be_taken_over(self.state()),
                },
                Err(error) => {
                    let reason = session::Refusal::NotAllowed { reason: error.to_string() };
                    let reply = Reply::Refused { volume: self.volume(), instance: Some(*instance), reason };
                    core.effects.clients.push((client, reply));
                    return;
                }
            },
            Request::OpenSession { epoch, instance, .. } => Command::OpenSession { epoch: *epoch, instance: *instance },
            // The log entry has no session, so it is checked here, against all entries before it.
            Request::Detach { epoch, session: Some(_), .. } if self.is_opening_session(*epoch) => return,
            Request::Detach { epoch, session: Some(session), .. } if *session < self.latest_session(*epoch) => {
                let reason = session::Refusal::Stale { epoch: *epoch };
                let reply = Reply::Refused { volume: self.volume(), instance: None, reason };
                return core.effects.clients.push((client, reply));
            }
            Request::Detach { epoch, .. } => Command::Detach { epoch: *epoch },
            Request::SetFormatted { epoch, formatted, .. } => {
                Command::SetFormatted { epoch: *epoch, formatted: *formatted }
            }
            Request::Io { .. } | Request::Local { .. } | Request::Lead { .. } => {
                unreachable!("on_client handles these")
            }
        };
        let command = LogCommand { header: command.encode(), payload: Bytes::new() };
        if !core.has_memory_for(command.header.len()) {
            return self.turn_away(core, client);
        }
        self.propose(core, command, Proposal::Attachment { client, request });
    }

    /// A client that does not reach the leader asks this replica to lead. The state here may be out of date, which at
    /// worst moves the leadership in vain; but an epoch that has ended in it has ended for good.
    pub(super) fn on_lead(&mut self, core: &mut Core, client: ClientId, claim: Claim) {
        let volume = self.state();
        let is_entitled = match claim {
            Claim::Holds(epoch) if epoch <= volume.epoch() && volume.attachment(epoch).is_none() => {
                let reason = session::Refusal::Stale { epoch };
                let reply = Reply::Refused { volume: self.volume(), instance: None, reason };
                return core.effects.clients.push((client, reply));
            }
            Claim::Holds(epoch) => epoch <= volume.epoch(),
            Claim::Attaches { instance, take_over } => {
                take_over || volume.attachments().iter().all(|attachment| attachment.instance == instance)
            }
        };
        if is_entitled && !core.disk_hangs() {
            self.replica.request_leadership(&mut core.context());
        }
        self.assert_invariants(core);
    }

    /// Requests proof that this replica leads. Continues in [`VolumeGroup::on_attach_ready`], or fails if the
    /// leadership is lost.
    pub(crate) fn on_attach(&mut self, core: &mut Core, token: u64, attach: AttachVolume) {
        let holder = match Name::new(attach.holder) {
            Ok(holder) => holder,
            Err(error) => return fail(core, token, AdminError::Holder { reason: error.to_string() }),
        };
        if self.serving.is_none() {
            return fail(core, token, self.led_elsewhere());
        }
        let read = core.next_token();
        let AttachVolume { instance, access, take_over, lead, .. } = attach;
        self.reads.insert(read, Read::Attach(Attaching { token, holder, instance, access, take_over, lead }));
        if self.replica.read(&mut core.context(), read).is_err() {
            self.reads.remove(&read);
            fail(core, token, self.led_elsewhere());
        }
        self.assert_invariants(core);
    }

    pub(super) fn on_attach_ready(&mut self, core: &mut Core, attaching: Attaching) {
        assert!(self.serving.is_some());
        let token = attaching.token;
        if self.attachment_under_way() {
            return fail(core, token, AdminError::AttachmentUnderWay);
        }
        match attaching.decide(self.state()) {
            Decision::Answer(reply) => core.effects.admin.push((token, reply)),
            Decision::Propose(command, order) => self.propose_order(core, token, &command, order),
        }
    }

    pub(crate) fn on_detach(&mut self, core: &mut Core, token: u64, epoch: Epoch) {
        if self.serving.is_none() {
            return fail(core, token, self.led_elsewhere());
        }
        if self.attachment_under_way() {
            return fail(core, token, AdminError::AttachmentUnderWay);
        }
        self.propose_order(core, token, &Command::Detach { epoch }, Order::Detach { epoch });
        self.assert_invariants(core);
    }

    /// Whether an attachment or detachment is not applied yet. The control API's next one is decided only when the
    /// outcome of the former is known.
    fn attachment_under_way(&self) -> bool {
        self.unapplied_proposals().any(|proposal| match proposal {
            Proposal::Order { order, .. } => order.is_attachment(),
            Proposal::Attachment { .. } => true,
            Proposal::Io(_) | Proposal::Metadata { .. } => false,
        })
    }

    /// Whether a new process has asked for a session of this epoch, and the entry is not applied yet. A request to detach
    /// is dropped meanwhile, and its client sends it again.
    fn is_opening_session(&self, epoch: Epoch) -> bool {
        let present = self.state().attachment(epoch).map(|attachment| attachment.instance);
        self.unapplied_proposals().any(|proposal| match proposal {
            Proposal::Attachment { request: Request::OpenSession { epoch: opened, instance, .. }, .. } => {
                *opened == epoch && Some(*instance) != present
            }
            _ => false,
        })
    }

    /// The open session of this epoch, or the latest of the volume if the epoch has ended.
    fn latest_session(&self, epoch: Epoch) -> Session {
        self.state().attachment(epoch).map_or(self.state().session(), |attachment| attachment.session)
    }

    fn unapplied_proposals(&self) -> impl Iterator<Item = &Proposal> {
        self.proposals.values().map(|(_, proposal)| proposal).chain(self.backlog.proposals())
    }

    /// Maps the outcome of an attachment's log entry to the client's reply; the only place that does.
    pub(super) fn attachment_reply(&self, request: &Request, outcome: &Outcome) -> Reply {
        let (volume, instance, state) = (self.volume(), instance(request), self.state());
        let refused = |reason| Reply::Refused { volume, instance, reason };
        match (request, outcome) {
            (_, Outcome::Attached { epoch, session }) => Reply::Attached {
                volume,
                instance: instance.expect("only an attach or an opened session attaches"),
                epoch: *epoch,
                session: *session,
                geometry: state.geometry(),
                formatted: state.formatted(),
            },
            (Request::Detach { epoch, .. }, Outcome::Detached) => Reply::Detached { volume, epoch: *epoch },
            (Request::SetFormatted { epoch, .. }, Outcome::FormattedSet) => {
                Reply::FormattedSet { volume, epoch: *epoch }
            }
            (_, Outcome::AttachedElsewhere { holder, epoch }) => {
                refused(session::Refusal::AttachedElsewhere { holder: holder.to_string(), epoch: *epoch })
            }
            (_, Outcome::FormattedRefused { formatted }) => {
                let reason = format!("the volume is already {formatted:?}; this state can only advance");
                refused(session::Refusal::NotAllowed { reason })
            }
            _ => {
                // The epoch of the request, by which the client recognises the attachment that is meant.
                let epoch = match request {
                    Request::OpenSession { epoch, .. }
                    | Request::Detach { epoch, .. }
                    | Request::SetFormatted { epoch, .. } => *epoch,
                    Request::Attach { .. } | Request::Local { .. } | Request::Lead { .. } | Request::Io { .. } => {
                        state.epoch()
                    }
                };
                refused(session::Refusal::Stale { epoch })
            }
        }
    }
}
