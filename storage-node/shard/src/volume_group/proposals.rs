//! The volume's log entries: proposed in order, each with the requester that waits for its outcome.

use bytes::Bytes;
use holdfast_storage_node_consensus::Refusal;
use holdfast_storage_node_replica::LogCommand;
use holdfast_storage_node_volume::{Command, Outcome};
use holdfast_types::block::Error;
use holdfast_types::id::NodeId;
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Reply, Request};

use crate::admin::AdminError;
use crate::attaching::Order;
use crate::bugs;
use crate::core::{ClientId, Core, NotLeader};
use crate::volume_group::{VolumeGroup, fail};

/// The requester that waits for the outcome of a log entry.
pub(super) enum Proposal {
    /// The clients that wait for a write; the number of the request in the admission.
    Io(u64),
    Attachment {
        client: ClientId,
        request: Request,
    },
    /// The metadata plane.
    Metadata {
        token: u64,
    },
    /// The control API.
    Order {
        token: u64,
        order: Order,
    },
}

impl VolumeGroup {
    /// Proposes a command of the metadata plane; its outcome is reported with `token`.
    pub(crate) fn propose_for_metadata(&mut self, core: &mut Core, command: &Command, token: u64) {
        let command = LogCommand { header: command.encode(), payload: Bytes::new() };
        self.propose(core, command, Proposal::Metadata { token });
    }

    pub(super) fn propose_order(&mut self, core: &mut Core, token: u64, command: &Command, order: Order) {
        let frees_awaited_space = matches!(command, Command::DeleteSnapshot { .. }) && self.space.retry_at.is_some();
        let command = LogCommand { header: command.encode(), payload: Bytes::new() };
        if !core.has_memory_for(command.header.len()) {
            return fail(core, token, self.led_elsewhere());
        }
        if frees_awaited_space {
            self.backlog.push_front(command, Proposal::Order { token, order });
            return self.work_off_backlog(core);
        }
        self.propose(core, command, Proposal::Order { token, order });
    }

    /// Proposes an entry after those that wait already.
    pub(super) fn propose(&mut self, core: &mut Core, command: LogCommand, proposal: Proposal) {
        assert!(self.serving.is_some());
        self.backlog.push_back(command, proposal);
        self.work_off_backlog(core);
    }

    /// Proposes the entries that wait, until consensus cannot accept the next one yet.
    pub(super) fn work_off_backlog(&mut self, core: &mut Core) {
        self.space.retry_at = None;
        while let Some(command) = self.backlog.front().cloned() {
            match self.propose_within_space(core, command) {
                Ok(position) => {
                    let proposal = self.backlog.remove_front();
                    let former = self.proposals.insert(position.index, (position.term, proposal));
                    assert!(former.is_none_or(|(term, _)| term < position.term), "a term has one entry at an index");
                }
                // Tried again when the next message or completion arrives; the order is kept.
                Err(Refusal::NoLease | Refusal::Busy | Refusal::Transferring) => return,
                Err(Refusal::DisksFull) => match self.backlog.remove_front() {
                    Proposal::Io(request) => {
                        let steps = self.admission.on_refused(request, Error::NoSpace);
                        self.run_steps(core, steps);
                    }
                    Proposal::Order { token, .. } => fail(core, token, AdminError::NoSpace),
                    Proposal::Attachment { .. } | Proposal::Metadata { .. } => {
                        unreachable!("these entries need no disk space")
                    }
                },
                Err(Refusal::Outdated { node, .. }) => match self.backlog.remove_front() {
                    Proposal::Order { token, .. } => fail(core, token, core.version_error(node)),
                    // The metadata plane sends its request again.
                    Proposal::Metadata { token } => core.outcomes.push((token, Err(NotLeader))),
                    Proposal::Io(_) | Proposal::Attachment { .. } => {
                        unreachable!("client requests are the same in all versions")
                    }
                },
                Err(_) => return self.forget_requests(core),
            }
        }
    }

    /// Other replicas have committed an entry that is not durable here yet. If it is a write, its clients get their answer.
    /// A refusal waits until it is applied, so that a fenced client never finds its epoch still open at this leader.
    pub(super) fn on_decided(&mut self, core: &mut Core, position: Position, outcome: &Outcome) {
        let proposal = self.proposals.get(&position.index).filter(|(term, _)| *term == position.term);
        let Some(&(_, Proposal::Io(request))) = proposal else { return };
        let outcome = if bugs::ANSWERED_BEFORE_FENCE.is_planted() { &Outcome::Done } else { outcome };
        if *outcome == Outcome::Fenced {
            return;
        }
        self.answered_ahead = self.answered_ahead.max(position.index);
        let steps = self.admission.on_decided(request, outcome);
        self.run_steps(core, steps);
    }

    /// An entry of the group was applied here: answers the requester, if the entry was proposed here.
    pub(super) fn on_applied(&mut self, core: &mut Core, position: Position, outcome: &Outcome) {
        assert!(position.index <= self.replica.applied().index);
        core.stragglers += u64::from(*outcome == Outcome::Fenced);
        if self.serving.is_some() {
            self.publish(core, outcome);
        }
        let Some((term, proposal)) = self.proposals.remove(&position.index) else { return };
        if term != position.term {
            return; // Another leader's entry has this index; the requester was notified when the leadership was lost.
        }
        match proposal {
            Proposal::Io(request) => {
                let steps = self.admission.on_applied(request, outcome);
                self.run_steps(core, steps);
            }
            Proposal::Attachment { client, request } => {
                let reply = self.attachment_reply(&request, outcome);
                let opened = matches!(reply, Reply::Attached { .. });
                core.effects.clients.push((client, reply));
                if opened {
                    // By the leader's term, the client recognises a deposed leader that answers its next request.
                    core.effects.clients.push((client, Reply::Leading { volume: self.volume(), term }));
                }
            }
            Proposal::Metadata { token } => core.outcomes.push((token, Ok(()))),
            Proposal::Order { token, order } => {
                core.effects.admin.push((token, order.reply(outcome)));
                if let (Order::Attach { lead: Some(node) }, Outcome::Attached { .. }) = (order, outcome)
                    && let Some(shard) = self.shard_of(node)
                {
                    // Before clients send requests, which would have to wait for the handover.
                    self.replica.hand_over_to(&mut core.context(), shard);
                }
            }
        }
    }

    /// The shard of this storage node that has a voter. Another one may have, or have had, a replica that does not vote.
    pub(super) fn shard_of(&self, node: NodeId) -> Option<NodeId> {
        let configuration = self.replica.configuration();
        let voters = configuration.members.iter().filter(|member| configuration.is_voter(member.replica));
        voters.map(|voter| voter.node).find(|shard| node.disk_number(*shard).is_some())
    }

    /// Notifies watchers and clients of what the entry has changed. Only the leader does: a follower may apply a resize
    /// before the leader, which would then refuse requests beyond the old size.
    fn publish(&self, core: &mut Core, outcome: &Outcome) {
        let volume = self.volume();
        match outcome {
            Outcome::Resized => {
                core.effects.changed.volumes.insert(volume);
                let geometry = self.state().geometry();
                let resized = |client: &ClientId| (*client, Reply::Resized { volume, geometry });
                core.effects.clients.extend(self.clients.iter().map(resized));
            }
            Outcome::Described => {
                core.effects.changed.volumes.insert(volume);
                let limits = self.limits();
                let limited = |client: &ClientId| (*client, Reply::Limited { volume, limits });
                core.effects.clients.extend(self.clients.iter().map(limited));
            }
            Outcome::Attached { .. } | Outcome::Detached | Outcome::SnapshotTaken { .. } | Outcome::SnapshotDeleted => {
                core.effects.changed.volumes.insert(volume);
            }
            _ => {}
        }
    }
}
