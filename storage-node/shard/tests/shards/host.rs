//! [`Host`]: a real client that keeps writing to the volume of a cluster.

use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_client::{Client, ClientEffect, ClientOptions, Mode, Phase};
use holdfast_storage_node_shard::ClientId;
use holdfast_types::block::{Operation, Request as BlockRequest, RequestId};
use holdfast_wire_protocol::session::Instance;

use crate::world::{Cluster, VOLUME_BYTES, node};

/// Its connection to a node has the number of that node.
pub struct Host {
    pub client: Client,
    /// Nodes that get none of its requests.
    pub unreached: Vec<usize>,
    /// Requests in flight, each to a place of its own.
    pub depth: u64,
    /// The length of each write.
    pub write_bytes: usize,
    /// The writes go to this much of the volume.
    pub written_bytes: u64,
    /// The least time between two turns of the client.
    pub pause: Duration,
    completed: u64,
}

impl Host {
    pub fn attach(cluster: &Cluster, connected: &[usize]) -> Host {
        let (replicas, mode) = ((0..3).map(node).collect(), Mode::Attach { take_over: false });
        let options = ClientOptions::new(cluster.volume, replicas, "host".into(), Instance(77), mode);
        let mut client = Client::new(options, cluster.now);
        connected.iter().for_each(|number| client.on_connected(cluster.now, node(*number)));
        Host {
            client,
            unreached: Vec::new(),
            depth: 1,
            write_bytes: 4096,
            written_bytes: VOLUME_BYTES,
            pause: Duration::from_millis(50),
            completed: 0,
        }
    }

    /// Returns the number of writes that were acknowledged meanwhile.
    pub fn write_for(&mut self, cluster: &mut Cluster, seconds: u64) -> u64 {
        let data = Bytes::from(vec![1; self.write_bytes]);
        let written_bytes = self.written_bytes;
        let offset = |number| number % 256 * data.len() as u64 % written_bytes;
        self.run_for(cluster, seconds, |number| Operation::Write { offset: offset(number), data: data.clone() })
    }

    /// The same for reads.
    pub fn read_for(&mut self, cluster: &mut Cluster, seconds: u64) -> u64 {
        self.run_for(cluster, seconds, |number| Operation::Read { offset: number % 256 * 4096, length: 4096 })
    }

    /// Stops a node, which closes its connection to this host.
    pub fn stop(&mut self, cluster: &mut Cluster, number: usize) {
        cluster.stop(number);
        self.client.on_closed(cluster.now, node(number));
        self.unreached.push(number);
    }

    pub fn start(&mut self, cluster: &mut Cluster, number: usize) {
        cluster.start(number);
        self.unreached.retain(|unreached| *unreached != number);
        self.client.on_connected(cluster.now, node(number));
    }

    fn run_for(&mut self, cluster: &mut Cluster, seconds: u64, operation: impl Fn(u64) -> Operation) -> u64 {
        let until = cluster.now + Duration::from_secs(seconds);
        let done_before = self.completed;
        while cluster.now < until {
            let status = self.client.status();
            for waiting in (status.outstanding..self.depth).filter(|_| status.phase == Phase::Serving) {
                let number = self.completed + waiting;
                let operation = operation(number);
                self.client.submit(cluster.now, BlockRequest { id: RequestId(number), operation });
            }
            self.client.on_deadline(cluster.now);
            self.carry_out(cluster);
            cluster.pass(self.pause);
            for (ClientId(number), reply) in std::mem::take(&mut cluster.replies) {
                if !self.unreached.contains(&(number as usize)) {
                    self.client.on_reply(cluster.now, node(number as usize), reply);
                }
            }
        }
        self.completed - done_before
    }

    fn carry_out(&mut self, cluster: &mut Cluster) {
        for effect in self.client.take_effects() {
            match effect {
                ClientEffect::Send { to, request } => {
                    let number = (0..3).find(|number| node(*number) == to).unwrap();
                    if !self.unreached.contains(&number) {
                        cluster.request(number, ClientId(number as u64), request);
                    }
                }
                ClientEffect::Complete(completion) => self.completed += u64::from(completion.result.is_ok()),
                _ => {}
            }
        }
    }
}
