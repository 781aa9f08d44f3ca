//! Hosts that share a volume: they join through the control API, restart, leave, and are fenced while they work.

use std::time::Duration;

use holdfast_attach_client::Mode;
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, AttachVolume};
use holdfast_storage_node_volume::Access;
use holdfast_types::id::GroupId;
use holdfast_wire_protocol::session::{Epoch, Instance};

use crate::faults::FaultKind;
use crate::world::{Timer, World};

/// Hosts join until a volume has this many.
const SHARERS: usize = 3;
/// There are few names, so that a host that has left comes back.
const HOLDER_NAMES: u64 = 5;
/// Interval between two checks of how far a request is.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A request that has no answer after this many checks is sent again.
const CHECKS_MAX: u32 = 100;

/// A request to the control API that is repeated until it is answered.
#[derive(Clone, Debug)]
pub struct SharingRequest {
    target: usize,
    goal: Goal,
    /// The token of the answer, and how often it was polled.
    asked: Option<(u64, u32)>,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    /// Hosts join, one after the other. An exclusive holder is fenced first.
    Join {
        holder: u64,
    },
    Fence {
        epoch: Epoch,
    },
}

impl World {
    pub(super) fn change_sharers(&mut self, target: usize) -> bool {
        let sharers = self.targets[target].sharers.clone();
        if sharers.len() < 2 {
            let holder = self.prng.below(HOLDER_NAMES);
            return self.request(target, Goal::Join { holder });
        }
        let (number, now) = (*self.prng.pick(&sharers), self.now);
        let Some(epoch) = self.agents[&number].epoch else { return false };
        match self.prng.below(3) {
            0 => return self.request(target, Goal::Fence { epoch }),
            1 => self.agents.get_mut(&number).expect("a sharer is an agent").client.detach(now),
            _ => {
                self.kill_agent(number, false);
                let successor = self.agents[&number].successor(now, self.targets[target].volume, &mut self.prng);
                self.start_agent(successor.expect("an agent with an epoch has a device"));
            }
        }
        true
    }

    /// The fault is counted when the request has its answer.
    fn request(&mut self, target: usize, goal: Goal) -> bool {
        if self.sharing_request.is_none() {
            self.sharing_request = Some(SharingRequest { target, goal, asked: None });
            self.after(Duration::ZERO, Timer::Sharing);
        }
        false
    }

    pub(crate) fn advance_sharing_request(&mut self) {
        let Some(SharingRequest { target, mut goal, asked }) = self.sharing_request.take() else { return };
        let answer = asked.and_then(|(token, _)| self.take_answer(token));
        let asked = match (goal, answer, asked) {
            (_, None, Some((token, checks))) if checks < CHECKS_MAX => Some((token, checks + 1)),
            (Goal::Join { holder }, Some(AdminReply::Attached { epoch, .. }), _) => {
                self.join(target, holder, epoch);
                if self.targets[target].sharers.len() >= SHARERS {
                    return;
                }
                goal = Goal::Join { holder: (holder + 1) % HOLDER_NAMES };
                None
            }
            (Goal::Join { .. }, Some(AdminReply::Failed(AdminError::AttachedElsewhere { epoch, .. })), _) => {
                self.ask_leader_of(target, Goal::Fence { epoch });
                None
            }
            // The volume stays with its exclusive holder, or goes to the next one.
            (_, Some(AdminReply::Failed(AdminError::Outdated { .. })), _) => {
                self.attach_new(target);
                return;
            }
            (Goal::Fence { epoch }, Some(AdminReply::Detached), _) => return self.on_sharer_fenced(target, epoch),
            _ => self.ask_leader_of(target, goal).map(|token| (token, 0)),
        };
        self.sharing_request = Some(SharingRequest { target, goal, asked });
        self.after(CHECK_INTERVAL, Timer::Sharing);
    }

    fn ask_leader_of(&mut self, target: usize, goal: Goal) -> Option<u64> {
        let volume = self.targets[target].volume;
        let leader = self.leader_of(GroupId::first(volume))?;
        let request = match goal {
            Goal::Join { holder } => AdminRequest::Attach(AttachVolume {
                volume,
                holder: holder_name(holder),
                instance: Instance(u128::from(self.prng.next_u64())),
                access: Access::Writer,
                take_over: false,
                lead: None,
            }),
            Goal::Fence { epoch } => AdminRequest::Detach { volume, epoch },
        };
        Some(self.send_awaited(leader, request))
    }

    /// A host has one agent: one that runs there with a former epoch is replaced.
    fn join(&mut self, target: usize, holder: u64, epoch: Epoch) {
        let holder = holder_name(holder);
        let present = self.targets[target].sharers.iter().copied().find(|sharer| self.agents[sharer].holder == holder);
        if let Some(number) = present {
            if self.agents[&number].epoch == Some(epoch) {
                return;
            }
            self.kill_agent(number, false);
        }
        let mut agent = self.new_agent(target, holder, Mode::Resume { epoch });
        agent.is_shared = true;
        self.start_agent(agent);
        self.count(FaultKind::Sharing);
    }

    fn on_sharer_fenced(&mut self, target: usize, epoch: Epoch) {
        for agent in self.agents.values_mut().filter(|agent| agent.target == target && agent.epoch == Some(epoch)) {
            agent.on_epoch_ended();
            agent.session.into_iter().for_each(|session| self.targets[target].on_closed(session));
        }
        self.marks.insert("one of several holders fenced");
        self.count(FaultKind::Sharing);
    }
}

fn holder_name(number: u64) -> String {
    format!("sharer-{number}")
}
