//! What a run has shown: the marks that it reached, and the numbers of its report.

use std::collections::BTreeMap;

use holdfast_storage_node_shard::{Shard, ShardReport};
use holdfast_types::id::GroupId;

use crate::host::Host;
use crate::scenario::{Report, Scenario};
use crate::workload::Target;

impl Scenario {
    /// The report of each node, if its process runs.
    pub(super) fn reports(&self) -> Vec<Option<ShardReport>> {
        let serving = |host: &Host| host.shard.as_ref().filter(|_| host.is_serving()).map(Shard::report);
        self.world.hosts.iter().map(serving).collect()
    }

    /// Rebuilds of replicas since the present processes of their nodes started.
    pub(super) fn rebuilt(&self) -> u64 {
        let shards = self.world.hosts.iter().filter_map(|host| host.shard.as_ref());
        shards.map(|shard| shard.rebuild_counters().installed).sum()
    }

    pub(super) fn report(mut self) -> Report {
        self.note_marks();
        let world = self.world;
        let mut damaged_blocks = BTreeMap::new();
        for (fault, blocks) in world.hosts.iter().flat_map(|host| &host.damaged_blocks) {
            *damaged_blocks.entry(*fault).or_default() += blocks;
        }
        Report {
            operations: world.targets.iter().map(|target| target.completed).sum(),
            bytes_verified: world.targets.iter().map(Target::bytes_verified).sum(),
            faults: world.plan.occurred.clone(),
            damaged_blocks,
            lagging: self.lagging.len() as u64,
            events: world.events,
            log_hash: world.log_hash(),
            lasted: world.now.since(self.started),
            marks: world.marks,
        }
    }

    pub(super) fn note_marks(&mut self) {
        for host in &self.world.hosts {
            let Some(shard) = &host.shard else { continue };
            let report = shard.report();
            if report.counters.replaced_log_segments > 0 {
                self.world.marks.insert("a damaged segment of a log replaced");
            }
            for volume in &report.volumes {
                if volume.repair.repaired_blocks > 0 {
                    self.world.marks.insert("blocks repaired from a peer");
                }
                if volume.replica.checkpointed.0 > 0 {
                    self.world.marks.insert("a checkpoint");
                }
                if volume.replica.term.0 > 1 {
                    self.world.marks.insert("a second leader");
                }
            }
            if host.found_damage {
                self.world.marks.insert("damage at a start");
            }
            if host.boots > 1 {
                self.world.marks.insert("a restart");
            }
        }
        if !self.lagging.is_empty() {
            self.world.marks.insert("a replica behind the log");
        }
        if self.rebuilt() > 0 {
            self.world.marks.insert("a rebuild by delta");
        }
        let shards = self.world.hosts.iter().filter_map(|host| host.shard.as_ref());
        if shards.map(|shard| shard.rebuild_counters().snapshots).sum::<u64>() > 0 {
            self.world.marks.insert("a snapshot copied by a rebuild");
        }
    }

    /// Records the replicas that needed more than the log has.
    pub(super) fn note_lagging(&mut self) {
        for group in self.groups() {
            let shards = self.world.hosts.iter().filter_map(|host| host.shard.as_ref());
            for shard in shards {
                self.lagging.extend(shard.lagging(group).into_iter().map(|replica| (group, replica)));
            }
        }
    }

    /// The groups of all volumes that agents write to, and of the metadata plane.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        let volumes = self.world.targets.iter().map(|target| GroupId::first(target.volume));
        volumes.chain([GroupId::metadata(self.cluster)]).collect()
    }
}
