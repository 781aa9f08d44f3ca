//! [`Growth`]: a cluster with zones and unequal disks that nodes join, and in which the balancer and people move replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_metadata::balance::Move;
use holdfast_storage_node_metadata::command::{Command, NewReplica};
use holdfast_storage_node_metadata::spec::{BalanceMode, BalanceSettings, Goal};
use holdfast_testkit_random::Prng;
use holdfast_types::id::ReplicaId;

use crate::world::{Timer, World};

pub const SETTINGS: BalanceSettings =
    BalanceSettings { mode: BalanceMode::Full, moves: 2, bytes_per_second: 4 << 20, delay_seconds: 1 };

/// The default is a cluster that has none of this.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    /// The last nodes register only while the faults occur.
    pub late_nodes: usize,
    /// By the number of a node.
    pub zones: BTreeMap<usize, String>,
    /// What the disk of a host has beyond the usual capacity.
    pub extra_bytes: BTreeMap<usize, u64>,
}

impl Growth {
    pub fn choose(mut prng: Prng, first_nodes: usize) -> Growth {
        let late_nodes = if first_nodes > 4 { 1 } else { prng.between(1, 2) as usize };
        let nodes = 0..first_nodes + late_nodes;
        let zone_count = prng.between(1, 4);
        Growth {
            late_nodes,
            zones: nodes.clone().map(|number| (number, format!("zone-{}", prng.below(zone_count)))).collect(),
            extra_bytes: nodes.map(|number| (number, prng.below(41) << 20)).collect(),
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.late_nodes > 0
    }
}

impl World {
    pub fn is_late(&self, number: usize) -> bool {
        (self.node_count() - self.growth.late_nodes..self.node_count()).contains(&number)
    }

    /// Repeats what the catalogue lacks. While the volumes are in use, also starts or cancels a move.
    pub(super) fn advance_growth(&mut self) {
        let pause = self.prng.duration(Duration::from_millis(5), Duration::from_millis(600));
        self.after(pause, Timer::Growth);
        let Some((_, catalogue)) = self.catalogue() else { return };
        if !catalogue.has_balance_settings() {
            self.send_to_all(&Command::SetBalance(SETTINGS));
        }
        let is_unknown = |number: &usize| !catalogue.disks().contains_key(&self.hosts[*number].disk_id);
        let joining = (0..self.node_count()).filter(|number| self.is_late(*number)).find(is_unknown);
        if let Some(number) = joining.filter(|number| self.hosts[*number].is_serving()) {
            self.send_to_all(&Command::RegisterNode(self.node_registration(number)));
            self.send_to_all(&self.registration(number));
        }
        if catalogue.moves().any(|placement| placement.goal() != Some(Goal::Requested)) {
            self.marks.insert("a move of the balancer");
        }
        if catalogue.moves().any(|placement| placement.is_cancelling()) {
            self.marks.insert("a move being cancelled");
        }
        if self.working
            && let Some(command) = self.choose_request(&catalogue)
        {
            self.log(|| format!("{command:?}"));
            self.send_to_all(&command);
        }
    }

    /// The catalogue refuses many of these moves.
    fn choose_request(&mut self, catalogue: &Catalogue) -> Option<Command> {
        let volume = *self.prng.pick(&catalogue.group_ids().collect::<Vec<_>>());
        let placement = catalogue.placement(volume)?;
        if let Some(target) = placement.target().filter(|_| placement.goal().is_some()) {
            return Some(Command::CancelMove(NewReplica { volume, replica: target.replica }));
        }
        let source = *self.prng.pick(&placement.members);
        let to = *self.prng.pick(&catalogue.disks().keys().copied().collect::<Vec<_>>());
        let requested =
            Move { volume, replica: source.replica, from: source.disk?, to, goal: Goal::Requested, bytes: 0 };
        let mut bytes = [0; 16];
        self.prng.fill(&mut bytes);
        Some(requested.command(catalogue, ReplicaId::from_bytes(bytes)?))
    }
}
