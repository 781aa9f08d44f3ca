//! Who connects to whom, and who gets what arrives.

use std::time::Duration;

use holdfast_types::id::NodeId;
use holdfast_wire_protocol::session::{LOCAL_VERSION, Reply};

use crate::connections::{Arrival, Connection, End};
use crate::world::{Failure, Timer, World};

/// Interval at which a process checks for connections that it lacks.
const DIAL_EVERY: Duration = Duration::from_millis(20);
/// An attempt to connect that was not answered is given up after this many checks.
const DIAL_PATIENCE: u32 = 10;

impl World {
    /// The process with this storage node or shard.
    pub fn end_of(&self, node: NodeId) -> End {
        let host = self.hosts.iter().find(|host| host.shard_id() == node);
        host.expect("every node has a host in this world").end
    }

    fn node_at(&self, end: End) -> Option<NodeId> {
        match end {
            End::Node(number) => Some(self.hosts[usize::from(number)].node),
            End::Client(_) => None,
        }
    }

    pub(super) fn on_arrival(
        &mut self,
        to: End,
        from: End,
        connection: Connection,
        arrival: Arrival,
    ) -> Result<(), Failure> {
        match to {
            End::Node(_) => self.on_arrival_at_node(to, from, connection, arrival),
            End::Client(number) => {
                let (now, from_node) = (self.now, self.node_at(from));
                // Agents are spread over the hosts. A node that is too old would not be sent the request.
                let is_local = matches!(from, End::Node(host) if usize::from(host) == number as usize % self.node_count())
                    && self.hosts.iter().all(|host| host.version() >= LOCAL_VERSION);
                let Some(agent) = self.agents.get_mut(&number).filter(|agent| agent.alive) else { return Ok(()) };
                let node = from_node.expect("agents connect to nodes only");
                match arrival {
                    Arrival::Connected => {
                        if is_local {
                            agent.client.on_local(node);
                        }
                        agent.client.on_connected(now, node);
                    }
                    Arrival::Closed => agent.client.on_closed(now, node),
                    Arrival::Message(message) => {
                        let reply = Reply::decode(message.kind, message.meta, message.payload)
                            .map_err(|error| Failure::Incorrect(format!("a reply of {from:?}: {error}")))?;
                        agent.client.on_reply(now, node, reply);
                    }
                }
                self.pump(number)
            }
        }
    }

    fn on_arrival_at_node(
        &mut self,
        to: End,
        from: End,
        connection: Connection,
        arrival: Arrival,
    ) -> Result<(), Failure> {
        let (own, socket) = (&self.hosts[to.first_host()], (from, connection));
        match (arrival, from) {
            (Arrival::Connected, End::Node(_)) => {
                let other = &self.hosts[from.first_host()];
                let (node, version) = (other.node, own.version().min(other.version()));
                self.route(to, |router, sockets| router.on_node_connected(sockets, socket, node, version))
            }
            (Arrival::Connected, End::Client(agent)) => {
                let role = self.agents[&agent].role();
                self.route(to, |router, _| router.on_client_connected(socket, role))
            }
            // A node learns of the next connection of another one first.
            (Arrival::Closed, End::Node(_)) if self.connections.is_open(to, from) => Ok(()),
            (Arrival::Closed, _) => self.route(to, |router, sockets| router.on_closed(sockets, socket)),
            (Arrival::Message(frame), _) => {
                let now = own.clock.read(self.now);
                self.route(to, |router, sockets| router.on_frame(sockets, now, socket, frame))
            }
        }
    }

    /// Of each pair of nodes the lower one connects; agents connect to the nodes that they know.
    pub(super) fn dial(&mut self, end: End) {
        let needed: Vec<End> = match end {
            End::Node(number) => {
                let host = &self.hosts[usize::from(number)];
                if !self.routers.contains_key(&end) {
                    return;
                }
                if host.stopped { Vec::new() } else { (number + 1..self.node_count() as u8).map(End::Node).collect() }
            }
            End::Client(number) => {
                let Some(agent) = self.agents.get(&number).filter(|agent| agent.alive) else { return };
                agent.nodes.entries().iter().map(|node| self.end_of(*node)).collect()
            }
        };
        for to in needed {
            if self.connections.is_open(end, to) {
                self.dialled.remove(&(end, to));
                continue;
            }
            let checks = self.dialled.entry((end, to)).or_insert(DIAL_PATIENCE);
            if *checks >= DIAL_PATIENCE || !self.connections.is_opening(end, to) {
                *checks = 0;
                self.connections.connect(self.now, end, to);
            } else {
                *checks += 1;
            }
        }
        let wait = self.prng.duration(DIAL_EVERY / 2, DIAL_EVERY);
        self.after(wait, Timer::Dial(end));
    }
}
