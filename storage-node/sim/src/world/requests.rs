//! Requests of the control API to storage nodes, with or without waiting for the answer.

use std::time::Duration;

use holdfast_storage_node_metadata::command::{Command, RegisterDisk, RegisterNode};
use holdfast_storage_node_metadata::spec::Name;
use holdfast_storage_node_shard::{AdminReply, AdminRequest};

use crate::world::{Failure, World};

/// The usual capacity of a disk for volumes.
pub(super) const CAPACITY_BYTES: u64 = 40 << 20;

impl World {
    /// Asks a node and waits for the answer; `None` if none arrived in time.
    ///
    /// # Errors
    /// A failure that occurred meanwhile.
    pub fn ask(&mut self, number: usize, request: AdminRequest, wait: Duration) -> Result<Option<AdminReply>, Failure> {
        let token = self.send_awaited(number, request);
        self.run_until(self.now + wait, |world| world.answers.contains_key(&token))?;
        self.awaited.remove(&token);
        Ok(self.take_answer(token))
    }

    /// Sends the command to every node, so that the leader of the metadata plane gets it, without waiting for answers.
    pub fn send_to_all(&mut self, command: &Command) {
        for number in 0..self.hosts.len() {
            self.send_request(number, AdminRequest::Change(command.clone()));
        }
    }

    /// Like [`World::send_request`], but keeps the answer for [`World::take_answer`].
    pub fn send_awaited(&mut self, number: usize, request: AdminRequest) -> u64 {
        let token = self.send_request(number, request);
        self.awaited.insert(token);
        token
    }

    pub fn take_answer(&mut self, token: u64) -> Option<AdminReply> {
        self.answers.remove(&token)
    }

    /// Asks the shard of a host without waiting for the answer.
    pub fn send_request(&mut self, number: usize, request: AdminRequest) -> u64 {
        self.next_token += 1;
        let host = &self.hosts[number];
        if let Some(router) = self.routers.get_mut(&host.end) {
            router.ask(Some(host.disk_number), self.next_token, request);
            self.deliver(host.end);
        }
        self.next_token
    }

    pub fn node_registration(&self, number: usize) -> RegisterNode {
        RegisterNode {
            node: self.hosts[number].node,
            name: Name::new(&format!("node-{number}")).expect("a DNS label"),
            peer_address: format!("node-{number}:7000"),
            api_address: format!("node-{number}:7001"),
            zone: self.growth.zones.get(&number).cloned(),
        }
    }

    /// The command by which a node registers its disk.
    pub fn registration(&self, number: usize) -> Command {
        let host = &self.hosts[number];
        let (disk, node) = (host.disk_id, host.node);
        Command::RegisterDisk(RegisterDisk {
            disk,
            node,
            capacity_bytes: CAPACITY_BYTES + self.growth.extra_bytes.get(&number).unwrap_or(&0),
            only: true,
            number: host.disk_number,
        })
    }
}
