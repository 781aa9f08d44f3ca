//! What the owner of a random cluster requests of its nodes.

use super::{NODES, World};
use crate::cluster::{Number, configuration, replica};

impl World {
    /// Requests something of a node, whether or not it leads.
    pub(super) fn request(&mut self, at: u8) {
        match self.random.below(80) {
            0..50 => {
                for _ in 0..1 + self.random.below(8) {
                    self.propose(at);
                }
            }
            50..65 => self.read(at),
            65..69 => self.transfer(at),
            69..73 => self.propose_configuration(at),
            73..75 => self.withdraw(at),
            _ => self.compact(at),
        }
    }

    fn propose(&mut self, at: u8) {
        let now = self.local(at);
        self.proposed += 1;
        let value = Number(self.proposed);
        if let Some(node) = self.nodes.get_mut(&at) {
            let _ = node.call(|raft, liveness| raft.propose(now, liveness, value));
        }
    }

    fn read(&mut self, at: u8) {
        let now = self.local(at);
        self.proposed += 1;
        let token = self.proposed;
        let covers = self.committed.keys().last().copied().unwrap_or_default();
        if let Some(node) = self.nodes.get_mut(&at)
            && node.call(|raft, liveness| raft.read_index(now, liveness, token)).is_ok()
        {
            self.reads.insert(token, covers);
        }
    }

    fn transfer(&mut self, at: u8) {
        let (now, to) = (self.local(at), replica(*self.random.pick(&NODES)));
        if let Some(node) = self.nodes.get_mut(&at) {
            let _ = node.call(|raft, liveness| raft.transfer(now, liveness, to));
        }
    }

    fn withdraw(&mut self, at: u8) {
        let now = self.local(at);
        if let Some(node) = self.nodes.get_mut(&at) {
            node.call(|raft, liveness| raft.withdraw_uncommitted(now, liveness));
        }
    }

    fn propose_configuration(&mut self, at: u8) {
        let now = self.local(at);
        let new = match self.random.below(6) {
            0 => configuration(&[1, 2, 3], &[]),
            1 => configuration(&[1, 2, 3], &[4]),
            2 => configuration(&[2, 3, 4], &[]),
            3 => configuration(&[3, 4, 5], &[1]),
            4 => configuration(&[1, 2, 3, 4, 5], &[]),
            _ => configuration(&[1, 5], &[]),
        };
        if let Some(node) = self.nodes.get_mut(&at) {
            let _ = node.call(|raft, liveness| raft.propose_configuration(now, liveness, new));
        }
    }

    /// Removes what the node has applied from its log.
    fn compact(&mut self, at: u8) {
        let applied = self.applied.get(&at).copied().unwrap_or_default();
        if let Some(node) = self.nodes.get_mut(&at)
            && applied > node.raft.status().base.index
            && node.raft.position_at(applied).is_some()
        {
            node.compact(applied);
        }
    }

    /// Proposes a command to the leader; panics if there is none or it refuses the command.
    pub fn must_propose(&mut self) {
        let (n, leads) =
            self.nodes.iter().find(|(_, node)| node.raft.status().serving).map_or((0, false), |(n, _)| (*n, true));
        assert!(leads, "seed {}: no leader serves: {:?}", self.seed, self.statuses());
        let now = self.local(n);
        let seed = self.seed;
        self.proposed += 1;
        let value = Number(self.proposed);
        let node = self.nodes.get_mut(&n).expect("up");
        let taken = node.call(|raft, liveness| raft.propose(now, liveness, value));
        assert!(taken.is_ok(), "seed {seed}: {taken:?}");
        self.process_pending(n);
    }
}
