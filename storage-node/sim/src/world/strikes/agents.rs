//! Agents that die, are replaced, or attach again while a former leader is unreachable.

use std::time::Duration;

use holdfast_attach_client::Mode;
use holdfast_storage_node_metadata::command::{Command, ResizeVolume};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, AttachVolume};
use holdfast_storage_node_volume::Access;
use holdfast_types::id::GroupId;
use holdfast_wire_protocol::session::{Epoch, Instance};

use crate::faults::FaultKind;
use crate::world::{Timer, World};

/// Time for a lease to expire and another leader to be elected.
const AWAY_MIN: Duration = Duration::from_secs(2);
/// How long a former leader reaches none of the others after it resumes.
const LATE: Duration = Duration::from_millis(300);
/// Interval between two checks of how far an attachment is.
const LATE_ATTACHMENT_INTERVAL: Duration = Duration::from_millis(20);

/// An attachment that is granted while a former leader is unreachable, and used when that leader is back.
#[derive(Clone, Debug)]
pub struct LateAttachment {
    target: usize,
    former: usize,
    holder: String,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// No other node leads yet.
    Requested,
    /// The attachment was requested; the answer will have this token.
    Asked(u64),
    Granted(Epoch),
}

impl World {
    pub(crate) fn attach_new(&mut self, target: usize) -> u32 {
        let name = format!("compute-{}", self.prng.below(1000));
        self.attach(target, name, Mode::Attach { take_over: true })
    }

    pub(super) fn resume_agent(&mut self, target: usize) -> bool {
        let Some(number) = self.targets[target].agent else { return false };
        self.kill_agent(number, false);
        let killed = &self.agents[&number];
        if killed.note.as_ref().is_some_and(|note| note.has_moved) {
            self.marks.insert("an agent restarted after replicas moved");
        }
        match killed.successor(self.now, self.targets[target].volume, &mut self.prng) {
            Some(successor) => self.start_agent(successor),
            // The attach command is repeated.
            None => self.attach(target, killed.holder.clone(), Mode::Attach { take_over: true }),
        };
        true
    }

    pub(super) fn replace_agent(&mut self, target: usize) -> bool {
        let Some(agent) = self.targets[target].agent else { return false };
        self.kill_agent(agent, true);
        self.attach_new(target);
        true
    }

    pub(super) fn detach_agent(&mut self, target: usize) -> bool {
        let Some(number) = self.targets[target].agent else { return false };
        let now = self.now;
        let agent = self.agents.get_mut(&number).expect("attached to a target");
        if agent.session.is_none() {
            return false;
        }
        agent.client.detach(now);
        // If detaching takes too long, the new agent takes the volume over; this must not matter.
        self.attach_new(target);
        true
    }

    pub(super) fn resize(&mut self, target: usize) -> bool {
        let size = self.targets[target].size_bytes;
        if size >= self.plan.size_bytes_max {
            return false;
        }
        let volume = self.targets[target].volume;
        let size_bytes = size + self.prng.between(1, (self.plan.size_bytes_max - size) / 4096) * 4096;
        self.send_to_all(&Command::ResizeVolume(ResizeVolume { volume, size_bytes, expected_generation: None }));
        true
    }

    /// Stops the leader, and lets it reach the others only some time after it resumes. The fault is counted if an agent
    /// has attached meanwhile.
    pub(super) fn depose_leader(&mut self, target: usize, lasts: Duration) -> bool {
        let leader = self.leader_of(GroupId::first(self.targets[target].volume));
        let Some(former) = leader.filter(|_| self.late_attachment.is_none()) else { return false };
        let lasts = lasts.max(AWAY_MIN);
        if !self.stop(former, lasts) {
            return false;
        }
        let end = self.hosts[former].end;
        let others: Vec<_> = self.hosts.iter().map(|host| host.end).filter(|other| *other != end).collect();
        for other in others {
            self.block(end, other, lasts + LATE);
            self.block(other, end, lasts + LATE);
        }
        let holder = format!("compute-{}", self.prng.below(1000));
        self.late_attachment = Some(LateAttachment { target, former, holder, step: Step::Requested });
        self.after(LATE_ATTACHMENT_INTERVAL, Timer::LateAttachment);
        false
    }

    /// Advances the attachment that a former leader does not know of by one step.
    pub(crate) fn advance_late_attachment(&mut self) {
        let Some(mut late_attachment) = self.late_attachment.take() else { return };
        let is_back = !self.hosts[late_attachment.former].stopped;
        match late_attachment.step {
            Step::Requested if is_back => return,
            Step::Requested => {
                if let Some(token) = self.ask_to_attach(&late_attachment) {
                    late_attachment.step = Step::Asked(token);
                }
            }
            Step::Asked(token) => match self.take_answer(token) {
                Some(AdminReply::Attached { epoch, .. }) => late_attachment.step = Step::Granted(epoch),
                None if !is_back => {}
                _ => return,
            },
            Step::Granted(epoch) if is_back => {
                self.attach(late_attachment.target, late_attachment.holder, Mode::Resume { epoch });
                self.count(FaultKind::LateLeader);
                return;
            }
            Step::Granted(_) => {}
        }
        self.late_attachment = Some(late_attachment);
        self.after(LATE_ATTACHMENT_INTERVAL, Timer::LateAttachment);
    }

    /// Asks the next leader for the attachment, as the control API does for a host.
    fn ask_to_attach(&mut self, late_attachment: &LateAttachment) -> Option<u64> {
        let volume = self.targets[late_attachment.target].volume;
        let next = self.leader_of(GroupId::first(volume)).filter(|next| *next != late_attachment.former)?;
        let instance = Instance(u128::from(self.prng.next_u64()));
        let attach = AttachVolume {
            volume,
            holder: late_attachment.holder.clone(),
            instance,
            access: Access::Exclusive,
            take_over: true,
            lead: None,
        };
        Some(self.send_awaited(next, AdminRequest::Attach(attach)))
    }
}
