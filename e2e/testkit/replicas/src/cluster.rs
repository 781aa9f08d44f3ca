//! [`Cluster`]: the three nodes, each in a thread.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use holdfast_attach_peers::{IdentityPaths, NodeAddress};
use holdfast_types::id::NodeId;
use holdfast_types::log::Term;
use holdfast_wire_protocol::session::{Reply, Request};
use holdfast_wire_protocol::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, socket_name};
use holdfast_wire_transport::pki::{Authority, Roots, Validity};
use holdfast_wire_transport::{
    Class, ConnectionId, Frame, Options, PeerIdentity, PeerRole, Transport, TransportEvent, Versions,
};
use mio::{Events, Poll, Token, Waker};

use crate::model::{Model, volume};

enum Order {
    /// Sends this to every client that has used the volume.
    Announce(Reply),
    Listen(UnixListener),
    Stop,
}

struct Node {
    orders: Sender<Order>,
    waker: Waker,
    thread: Option<JoinHandle<()>>,
}

pub struct Cluster {
    pub model: Arc<Mutex<Model>>,
    pub nodes: Vec<NodeAddress>,
    authority: Authority,
    running: Vec<Option<Node>>,
}

fn validity() -> Validity {
    let now = SystemTime::now();
    let day = Duration::from_secs(24 * 3600);
    Validity { not_before: now - day, not_after: now + day }
}

impl Cluster {
    pub fn start() -> Cluster {
        let mut cluster = Cluster {
            model: Arc::new(Mutex::new(Model::new())),
            nodes: Vec::new(),
            authority: Authority::create("test", validity()).unwrap(),
            running: Vec::new(),
        };
        let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        for (listener, number) in listeners.iter().zip(1..) {
            let address = listener.local_addr().unwrap();
            let node = NodeId::from_bytes([number; 16]).unwrap();
            // One node is addressed by its host name, as pods are.
            let address = if number == 3 { format!("localhost:{}", address.port()) } else { address.to_string() };
            cluster.nodes.push(NodeAddress { node, address: address.parse().unwrap() });
        }
        for (number, listener) in listeners.into_iter().enumerate() {
            cluster.spawn(number, listener);
        }
        cluster
    }

    pub fn save_identity(&self, directory: &Path) -> IdentityPaths {
        let paths = IdentityPaths {
            certificate: directory.join("agent.crt"),
            key: directory.join("agent.key"),
            roots: directory.join("roots.crt"),
        };
        let peer = PeerIdentity { role: PeerRole::Agent, id: 77 };
        self.authority.issue(peer, validity()).unwrap().save(&paths.certificate, &paths.key).unwrap();
        std::fs::write(&paths.roots, self.authority.certificate_pem()).unwrap();
        paths
    }

    fn spawn(&mut self, number: usize, listener: TcpListener) {
        let peer = PeerIdentity { role: PeerRole::Node, id: self.nodes[number].node.as_u128() };
        let identity = self.authority.issue(peer, validity()).unwrap();
        let roots = Roots::from_pem(self.authority.certificate_pem()).unwrap();
        let poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let versions = Versions { min: PROTOCOL_VERSION_MIN, max: PROTOCOL_VERSION };
        let mut transport =
            Transport::new(Options::new(identity, roots, 1, versions), poll.registry(), 16..80).unwrap();
        transport.listen(listener).unwrap();
        let (orders, inbox) = channel();
        let model = Arc::clone(&self.model);
        let ids = self.nodes.iter().map(|entry| entry.node).collect();
        let thread = std::thread::spawn(move || {
            Server { number, ids, poll, transport, model, inbox, users: BTreeSet::new() }.run();
        });
        self.running.push(Some(Node { orders, waker, thread: Some(thread) }));
    }

    /// Sets the leader of the next term, `None` for none; if `announced`, it notifies every client that has used the
    /// volume.
    pub fn lead(&self, leader: Option<usize>, announced: bool) {
        let mut model = self.model.lock().unwrap();
        model.term += 1;
        model.leader = leader;
        if announced {
            self.announce(leader, Reply::Leading { volume: volume(), term: Term(model.term) });
        }
    }

    /// Grows the volume; the leader notifies its clients.
    pub fn grow(&self, size_bytes: u64) {
        let mut model = self.model.lock().unwrap();
        model.data.resize(size_bytes as usize, 0);
        self.announce(model.leader, Reply::Resized { volume: volume(), geometry: model.geometry() });
    }

    /// The leader reports to its clients that all three nodes have replicas.
    pub fn report_replicas(&self) {
        let model = self.model.lock().unwrap();
        let replicas = self.nodes.iter().map(|entry| (entry.node, entry.address.to_string())).collect();
        self.announce(model.leader, Reply::Replicas { volume: volume(), term: Term(model.term), replicas });
    }

    fn announce(&self, leader: Option<usize>, reply: Reply) {
        if let Some(node) = leader.and_then(|leader| self.running[leader].as_ref()) {
            node.orders.send(Order::Announce(reply)).unwrap();
            node.waker.wake().unwrap();
        }
    }

    /// Makes the node listen at its socket in the directory.
    pub fn listen_at_socket(&self, number: usize, socket_dir: &Path) {
        let path = socket_dir.join(socket_name(self.nodes[number].node));
        let _ = std::fs::remove_file(&path);
        let node = self.running[number].as_ref().unwrap();
        node.orders.send(Order::Listen(UnixListener::bind(path).unwrap())).unwrap();
        node.waker.wake().unwrap();
    }

    /// Stops a node: its connections close, and it no longer listens.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut node) = self.running[number].take() {
            // This fails if the node has panicked, which it has reported already.
            let _ = node.orders.send(Order::Stop);
            node.waker.wake().unwrap();
            let _ = node.thread.take().unwrap().join();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.running.len()).for_each(|number| self.kill(number));
    }
}

struct Server {
    number: usize,
    ids: Vec<NodeId>,
    poll: Poll,
    transport: Transport,
    model: Arc<Mutex<Model>>,
    inbox: Receiver<Order>,
    /// Connections that have used the volume.
    users: BTreeSet<ConnectionId>,
}

impl Server {
    fn run(mut self) {
        let mut events = Events::with_capacity(64);
        let start = Instant::now();
        loop {
            let wait = self.transport.deadline().map(|at| at.saturating_sub(start.elapsed()));
            match self.poll.poll(&mut events, wait) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                result => result.unwrap(),
            }
            let now = start.elapsed();
            for event in &events {
                if self.transport.owns(event.token()) {
                    self.transport.on_ready(event, now);
                }
            }
            self.transport.on_deadline(now);
            while let Ok(order) = self.inbox.try_recv() {
                match order {
                    Order::Stop => return,
                    Order::Listen(listener) => self.transport.listen_unix(listener).unwrap(),
                    Order::Announce(reply) => {
                        for user in self.users.iter().copied().collect::<Vec<_>>() {
                            self.send(user, reply.clone());
                        }
                    }
                }
            }
            while let Some(event) = self.transport.poll() {
                match event {
                    TransportEvent::Frame { connection, frame } => {
                        let request = Request::decode(frame.kind, frame.meta, frame.payload).unwrap();
                        self.users.insert(connection);
                        if let Some(reply) = self.answer(request) {
                            self.send(connection, reply);
                        }
                    }
                    TransportEvent::Closed { connection, .. } => {
                        if self.users.remove(&connection) {
                            self.model.lock().unwrap().users_disconnected += 1;
                        }
                    }
                    TransportEvent::Connected { .. } | TransportEvent::Writable { .. } => {}
                }
            }
            self.transport.flush();
        }
    }

    fn answer(&self, request: Request) -> Option<Reply> {
        if let Request::Local { .. } = request {
            return None;
        }
        let mut model = self.model.lock().unwrap();
        if model.leader == Some(self.number) {
            let reply = model.serve(request);
            return (!model.loses_answers).then_some(reply);
        }
        let leader = model.leader.map(|leader| self.ids[leader]);
        Some(Reply::NotLeader { volume: volume(), term: Term(model.term), leader })
    }

    fn send(&mut self, to: ConnectionId, reply: Reply) {
        let encoded = reply.encode();
        let frame = Frame { kind: encoded.kind, meta: encoded.meta, payload: encoded.payload };
        // If the connection has closed in the meantime, another event reports that.
        let _ = self.transport.send(to, Class::Data, frame);
    }
}
