//! [`World`]: the hosts, their connections and the server, which take steps in a random order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use holdfast_share_core::{Commit as _, Connection, Effect, Server};
use holdfast_testkit_random::Prng;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::message::{Reply, Request};
use holdfast_wire_share::{VERSION, VERSION_MIN};

use crate::host::{Host, Process, VOLUME};
use crate::model::{Model, ModelCommit};

const STEPS_MAX: u32 = 500_000;

/// One end may use it for a while after the other has given it up.
#[derive(Default)]
struct Link {
    requests: VecDeque<Request>,
    replies: VecDeque<Reply>,
    is_closed_by_server: bool,
}

pub struct World {
    pub has_faults: bool,
    /// Some connections have version 1 of the protocol, as during an upgrade.
    pub mixes_versions: bool,
    /// The time of one step.
    pub tick: Duration,
    pub now: Duration,
    /// The calls that the servers have got.
    pub calls: u32,
    /// Hosts whose agents read no reply.
    pub deaf: BTreeSet<usize>,
    /// No commit ends.
    pub is_volume_stalled: bool,
    /// Hosts that cannot connect.
    pub cut_off: BTreeSet<usize>,
    pub model: Model,
    hosts: Vec<Host>,
    prng: Prng,
    pub server: Server<Model>,
    server_started_at: Duration,
    commit: Option<ModelCommit>,
    links: BTreeMap<Connection, Link>,
    /// The connection that each host uses.
    connections: Vec<Option<Connection>>,
    last_number: u64,
    reads: Vec<(Connection, u64, Node, u64, u32)>,
    processes: Vec<Pin<Box<dyn Future<Output = ()>>>>,
}

impl World {
    pub fn new(seed: u64, hosts: usize) -> World {
        let model = Model::default();
        World {
            has_faults: false,
            mixes_versions: false,
            tick: Duration::from_micros(10),
            now: Duration::ZERO,
            calls: 0,
            deaf: BTreeSet::new(),
            is_volume_stalled: false,
            server_started_at: Duration::ZERO,
            commit: None,
            hosts: (0..hosts).map(|number| Host::new(number, None)).collect(),
            cut_off: BTreeSet::new(),
            server: Server::start(model.clone(), VOLUME).unwrap(),
            model,
            prng: Prng::new(seed),
            links: BTreeMap::new(),
            connections: vec![None; hosts],
            last_number: 0,
            reads: Vec::new(),
            processes: Vec::new(),
        }
    }

    /// Admits a host, which then mounts the share anew. Returns its epoch.
    pub fn admit(&mut self, host: usize, is_read_only: bool) -> u64 {
        self.server.admit(format!("host-{host}"), is_read_only).unwrap();
        let epoch = self.server.admissions().last().unwrap().epoch;
        (self.hosts[host], self.connections[host]) = (Host::new(host, Some(epoch)), None);
        epoch
    }

    pub fn process(&mut self, host: usize) -> Process {
        self.last_number += 1;
        Process { id: self.last_number, kernel: Rc::clone(&self.hosts[host].kernel) }
    }

    pub fn spawn<F: Future<Output = ()> + 'static>(&mut self, host: usize, program: impl FnOnce(Process) -> F) {
        let process = self.process(host);
        self.processes.push(Box::pin(program(process)));
    }

    /// Runs until all processes have ended.
    pub fn finish(&mut self) {
        let mut processes = std::mem::take(&mut self.processes);
        self.run(std::future::poll_fn(|context| {
            processes.retain_mut(|process| process.as_mut().poll(context).is_pending());
            if processes.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        }));
    }

    /// Runs until these calls have returned.
    pub fn run<T>(&mut self, calls: impl Future<Output = T>) -> T {
        let mut calls = std::pin::pin!(calls);
        for _ in 0..STEPS_MAX {
            if let Poll::Ready(result) = calls.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
            self.step();
        }
        panic!("a call waits for ever");
    }

    /// Takes enough steps for everything to happen that can.
    pub fn run_until_idle(&mut self) {
        (0..2000).for_each(|_| self.step());
    }

    pub fn pass_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.on_second();
            self.run_until_idle();
        }
    }

    pub fn disconnect(&mut self, host: usize) {
        self.connections[host] = None;
        self.hosts[host].client.on_disconnected();
    }

    pub fn cut_power(&mut self) {
        self.restart(true);
    }

    fn on_second(&mut self) {
        self.connections.iter().flatten().for_each(|connection| self.server.on_request(*connection, Request::Ping));
        self.server.on_second();
        self.hosts.iter_mut().for_each(|host| host.client.on_second());
    }

    fn advance_time(&mut self) {
        self.now += self.tick;
        self.server.on_time(self.now - self.server_started_at);
        self.take_effects();
        for host in &mut self.hosts {
            host.kernel.borrow_mut().now = self.now;
            host.client.on_time(self.now);
        }
        if self.has_faults && self.now.as_secs() > (self.now - self.tick).as_secs() {
            self.on_second();
        }
    }

    /// The next server may crash while it recovers.
    fn restart(&mut self, mut is_power_loss: bool) {
        self.links.values_mut().for_each(|link| link.is_closed_by_server = true);
        self.reads.clear();
        self.commit = None;
        self.server_started_at = self.now;
        self.server = loop {
            self.model.0.borrow_mut().mount(is_power_loss.then_some(&mut self.prng));
            self.model.0.borrow_mut().steps_left = (self.has_faults && self.prng.one_in(3)).then(|| self.prng.below(8));
            match Server::start(self.model.clone(), VOLUME) {
                Ok(server) => break server,
                Err(_) => is_power_loss = self.prng.one_in(2),
            }
        };
    }

    fn step(&mut self) {
        self.advance_time();
        let host = self.prng.below(self.hosts.len() as u64) as usize;
        match self.prng.below(18) {
            0..=3 => self.hosts[host].read_request(),
            4..=8 if self.deaf.contains(&host) => {}
            4..=8 => self.receive_reply(host),
            9..=13 => self.receive_request(),
            14 | 15 => self.run_batch(),
            16 => self.hosts[host].write_notifications(),
            _ if self.reads.is_empty() => {}
            _ => {
                let (connection, id, node, offset, length) =
                    self.reads.swap_remove(self.prng.below(self.reads.len() as u64) as usize);
                let result = self.model.0.borrow().read(node, offset, length);
                self.links.entry(connection).and_modify(|link| link.replies.push_back(Reply::Answer { id, result }));
            }
        }
        // After each fault, changes wait for the end of the leases.
        let fault = self.has_faults.then(|| self.prng.below(1500.max(6_000_000 / self.tick.as_micros() as u64)));
        let (is_killed, all_records) = (matches!(fault, Some(0..3)), self.prng.one_in(100));
        let requests = self.hosts[host].carry_out(is_killed.then_some(&mut self.prng), all_records);
        if is_killed {
            self.connections[host] = None;
        }
        if let Some(connection) = self.connections[host] {
            self.links.get_mut(&connection).unwrap().requests.extend(requests);
        }
        match fault {
            Some(3..5) => self.disconnect(host),
            Some(5..8) => self.model.0.borrow_mut().steps_left = Some(self.prng.below(12)),
            Some(8..11) => self.server.set_disks_full(true),
            Some(11..20) => self.server.set_disks_full(false),
            _ => {}
        }
    }

    fn receive_reply(&mut self, host: usize) {
        let Some(connection) = self.connections[host] else {
            if !self.cut_off.contains(&host) {
                self.last_number += 1;
                self.connections[host] = Some(Connection(self.last_number));
                self.links.insert(Connection(self.last_number), Link::default());
                let version = if self.mixes_versions && self.prng.one_in(2) { VERSION_MIN } else { VERSION };
                self.server.on_connected(Connection(self.last_number), version);
                self.hosts[host].client.on_connected(version);
            }
            return;
        };
        let link = self.links.get_mut(&connection).unwrap();
        match link.replies.pop_front().filter(|_| !link.is_closed_by_server || !self.prng.one_in(3)) {
            Some(reply) => self.hosts[host].client.on_reply(reply),
            None if link.is_closed_by_server => self.disconnect(host),
            None => {}
        }
    }

    fn receive_request(&mut self) {
        let connections: Vec<Connection> = self.links.keys().copied().collect();
        let Some(&connection) = connections.get(self.prng.below(connections.len().max(1) as u64) as usize) else {
            return;
        };
        let (link, is_used) = (self.links.get_mut(&connection).unwrap(), self.connections.contains(&Some(connection)));
        match link.requests.pop_front().filter(|_| !link.is_closed_by_server) {
            Some(request) => {
                self.calls += u32::from(matches!(request, Request::Call { .. }));
                self.server.on_request(connection, request);
            }
            None if !is_used && self.prng.one_in(4) => {
                self.links.remove(&connection);
                self.server.on_closed(connection);
            }
            None => {}
        }
        self.take_effects();
    }

    /// Whatever the server has emitted before it fails has left.
    fn run_batch(&mut self) {
        let result = match self.commit.take_if(|_| !self.is_volume_stalled) {
            Some(commit) => self.server.on_committed(commit.run()),
            None if self.server.has_work() => self.server.run_batch(),
            None => return,
        };
        self.take_effects();
        if let Ok(commit) = result {
            self.commit = commit;
        } else {
            let is_power_loss = self.prng.one_in(2);
            self.restart(is_power_loss);
        }
    }

    fn take_effects(&mut self) {
        for effect in self.server.take_effects() {
            match effect {
                Effect::Reply(connection, reply) => {
                    _ = self.links.entry(connection).and_modify(|link| link.replies.push_back(reply))
                }
                Effect::Read { connection, id, node, offset, length } => {
                    self.reads.push((connection, id, node, offset, length))
                }
                Effect::Close(connection) => {
                    _ = self.links.entry(connection).and_modify(|link| link.is_closed_by_server = true)
                }
            }
        }
    }
}
