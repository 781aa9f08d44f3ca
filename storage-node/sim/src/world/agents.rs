//! Agents in the world: they attach to volumes and submit the load, and what their clients ask for is carried out.

use std::time::Duration;

use holdfast_attach_client::{ClientEffect, Mode, Phase};
use holdfast_attach_handover::NodeChange;
use holdfast_storage_node_router::{Class, SendError};
use holdfast_types::block::Error;
use holdfast_types::id::NodeId;
use holdfast_types::time::Timestamp;

use crate::connections::End;
use crate::workload::{Agent, Target};
use crate::world::oracle::check_refusal;
use crate::world::{Failure, Timer, World};
use holdfast_testkit_random::Prng;

impl World {
    /// Carries out the effects of an agent's client.
    pub(super) fn pump(&mut self, number: u32) -> Result<(), Failure> {
        loop {
            let agent = self.agents.get_mut(&number).expect("called for a known agent");
            let effects = agent.client.take_effects();
            if effects.is_empty() {
                return agent.store_note().map_err(Failure::Incorrect);
            }
            for effect in effects {
                self.on_client_effect(number, effect)?;
            }
        }
    }

    fn on_client_effect(&mut self, number: u32, effect: ClientEffect) -> Result<(), Failure> {
        let (now, end) = (self.now, End::Client(number));
        match effect {
            ClientEffect::Send { to, request } => {
                let to_end = self.end_of(to);
                if self.connections.send(now, end, to_end, Class::Data, request.encode()) == Err(SendError::Full) {
                    self.connections.close(now, end, to_end);
                    self.agents.get_mut(&number).expect("the agent exists").client.on_closed(now, to);
                }
            }
            ClientEffect::Complete(completion) => {
                let agent = self.agents.get_mut(&number).expect("the agent exists");
                let target = &mut self.targets[agent.target];
                let id = completion.id;
                // In these phases a client waits for everything that a majority can serve.
                let detaches = !matches!(agent.client.status().phase, Phase::Opening | Phase::Serving);
                match agent.on_complete(target, completion).map_err(Failure::Incorrect)? {
                    None => {}
                    Some(Error::Fenced) => {
                        self.marks.insert("a fenced request");
                    }
                    Some(Error::Unavailable) if detaches => {}
                    // Checked when the node sent it; see `may_refuse`.
                    Some(Error::NoSpace) => {
                        self.marks.insert("a request refused for lack of space");
                    }
                    Some(error) => {
                        return Err(Failure::Incorrect(format!("{end:?} gets {error:?} for {id:?}")));
                    }
                }
            }
            ClientEffect::Attached { epoch, session, geometry, .. } => {
                self.log(|| format!("{end:?} attached: epoch {} session {}", epoch.0, session.0));
                self.note(session.0);
                let agent = self.agents.get_mut(&number).expect("the agent exists");
                agent.on_attached(epoch, session);
                let target = &mut self.targets[agent.target];
                match (agent.is_shared, agent.former_session) {
                    (false, _) => target.on_attached(session),
                    (true, Some(former)) => target.on_closed(former),
                    (true, None) => {}
                }
                target.size_bytes = target.size_bytes.max(geometry.size_bytes);
            }
            ClientEffect::Limited(_) | ClientEffect::FormattedSet(_) => {}
            ClientEffect::Resized(geometry) => {
                let agent = self.agents.get_mut(&number).expect("the agent exists");
                let target = &mut self.targets[agent.target];
                target.size_bytes = target.size_bytes.max(geometry.size_bytes);
                self.marks.insert("a resize under load");
            }
            ClientEffect::Fenced => {
                self.log(|| format!("{end:?} fenced"));
                self.stop_agent(number);
            }
            ClientEffect::Refused(reason) => {
                self.log(|| format!("{end:?} refused: {reason}"));
                check_refusal(end, &reason)?;
                self.stop_refused_agent(number);
            }
            ClientEffect::Detached => {
                self.log(|| format!("{end:?} detached"));
                self.marks.insert("a detach");
                self.stop_agent(number);
            }
            ClientEffect::MoreReplicas(replicas) => {
                let agent = self.agents.get_mut(&number).expect("the agent exists");
                let changes = agent.nodes.on_more_replicas(replicas);
                self.change_connections(number, changes);
            }
            ClientEffect::Replicas(replicas) => {
                let agent = self.agents.get_mut(&number).expect("the agent exists");
                agent.on_moved(&replicas);
                let changes = agent.nodes.on_replicas(replicas);
                self.marks.insert("members of a volume moved under load");
                self.change_connections(number, changes);
            }
        }
        Ok(())
    }

    fn change_connections(&mut self, number: u32, changes: Vec<NodeChange<NodeId>>) {
        let (now, end) = (self.now, End::Client(number));
        for change in changes {
            match change {
                // An attempt that began before the node was removed may have succeeded since.
                NodeChange::Added(node) if self.connections.is_open(end, self.end_of(node)) => {
                    self.agents.get_mut(&number).expect("the agent exists").client.on_connected(now, node);
                }
                // The next check of its connections dials the node.
                NodeChange::Added(_) => {}
                NodeChange::Removed(node) => {
                    let to = self.end_of(node);
                    self.connections.close(now, end, to);
                }
                NodeChange::InvalidAddress(..) => unreachable!("simulated nodes need no address"),
            }
        }
    }

    /// Like `holdfast attach`, repeats the command if the catalogue names other nodes by now.
    fn stop_refused_agent(&mut self, number: u32) {
        let agent = &self.agents[&number];
        let Agent { target, mode, .. } = *agent;
        let holder = agent.holder.clone();
        let asked = agent.nodes.ids();
        let has_moved = self.recorded_nodes(target).is_some_and(|nodes| nodes.iter().any(|node| !asked.contains(node)));
        let is_latest = self.targets[target].agent == Some(number);
        self.stop_agent(number);
        if has_moved && is_latest && matches!(mode, Mode::Attach { .. }) {
            self.marks.insert("an attach at the end of a move");
            self.attach(target, holder, mode);
        }
    }

    /// The agent has ended without a fault: its process exits.
    fn stop_agent(&mut self, number: u32) {
        self.kill_agent(number, false);
    }

    pub fn kill_agent(&mut self, number: u32, power: bool) {
        let end = End::Client(number);
        if let Some(agent) = self.agents.get_mut(&number) {
            agent.alive = false;
            let target = &mut self.targets[agent.target];
            target.sharers.retain(|sharer| *sharer != number);
            if target.agent == Some(number) {
                target.agent = None;
            }
        }
        if power {
            self.connections.vanish(end);
        } else {
            self.connections.kill(self.now, end);
        }
    }

    /// A new process attaches to the target; the former one is not notified.
    pub fn attach(&mut self, target: usize, holder: String, mode: Mode) -> u32 {
        let agent = self.new_agent(target, holder, mode);
        self.start_agent(agent)
    }

    pub(super) fn new_agent(&mut self, target: usize, holder: String, mode: Mode) -> Agent {
        if let Some(nodes) = self.recorded_nodes(target) {
            self.targets[target].replicas = nodes;
        }
        Agent::new(self.now, target, &self.targets[target], holder, mode, &mut self.prng)
    }

    /// The nodes that the catalogue names for an attach command; `None` while it has no leader.
    fn recorded_nodes(&self, target: usize) -> Option<Vec<NodeId>> {
        let (_, catalogue) = self.catalogue()?;
        let members = &catalogue.volumes().get(&self.targets[target].volume)?.members;
        (!members.is_empty()).then(|| members.iter().map(|entry| entry.member.node).collect())
    }

    pub(super) fn start_agent(&mut self, agent: Agent) -> u32 {
        self.next_agent += 1;
        let number = self.next_agent;
        let target = &mut self.targets[agent.target];
        if agent.is_shared {
            target.sharers.push(number);
        } else {
            target.agent = Some(number);
        }
        self.agents.insert(number, agent);
        self.connections.start(self.now, End::Client(number));
        self.after(Duration::ZERO, Timer::Dial(End::Client(number)));
        number
    }

    /// Lets an agent submit requests, and carries out its effects.
    ///
    /// # Errors
    /// A failure that occurred meanwhile.
    pub fn with_agent(
        &mut self,
        number: u32,
        call: impl FnOnce(&mut Agent, &mut Target, Timestamp, &mut Prng),
    ) -> Result<(), Failure> {
        let agent = self.agents.get_mut(&number).expect("called for a known agent");
        let target = &mut self.targets[agent.target];
        call(agent, target, self.now, &mut self.prng);
        self.pump(number)
    }

    pub(super) fn work(&mut self, target: usize) -> Result<(), Failure> {
        if !self.working {
            return Ok(());
        }
        let sharers = self.targets[target].sharers.clone();
        if sharers.iter().filter(|sharer| self.agents[sharer].outstanding() > 0).count() > 1 {
            self.marks.insert("several holders at work");
        }
        for number in self.targets[target].agent.into_iter().chain(sharers) {
            let burst = self.prng.between(1, self.pace.depth as u64);
            for _ in 0..burst {
                let agent = &self.agents[&number];
                let ready = agent.alive && agent.session.is_some() && agent.client.can_submit();
                if !ready || agent.outstanding() >= self.pace.depth {
                    break;
                }
                let mix = self.pace.mix;
                self.with_agent(number, |agent, target, now, prng| agent.submit(now, target, &mix, prng))?;
            }
        }
        let pause = self.prng.duration(Duration::from_micros(100), self.pace.pause_max);
        self.after(pause, Timer::Work(target));
        Ok(())
    }

    pub fn start_work(&mut self) {
        self.working = true;
        self.cancel(|timer| matches!(timer, Timer::Work(_)));
        for target in 0..self.targets.len() {
            self.after(Duration::ZERO, Timer::Work(target));
        }
    }
}
