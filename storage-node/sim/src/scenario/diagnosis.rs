//! The state of the whole cluster as text, for a run that got stuck.

use holdfast_storage_node_consensus::{Member, Role};

use crate::connections::End;
use crate::scenario::Scenario;
use crate::world::Failure;

impl Scenario {
    pub(super) fn stuck(&self, what: &str) -> Failure {
        let mut text = what.to_owned();
        for host in &self.world.hosts {
            let report = host.shard.as_ref().map(|shard| shard.report());
            text.push_str(&format!("\n  {:?} {:?} failed {:?} ", host.end, host.power, host.failed));
            for volume in report.iter().flat_map(|report| &report.volumes) {
                let r = &volume.replica;
                text.push_str(&format!(
                    "\n    {} {:?} term {} last {} flushed {} committed {} applied {} checkpointed {} serving {} epoch {} lagging {} rebuilding {} {:?} stopped {:?} peers {:?} may vote {} members {:?} from {:?}",
                    volume.volume,
                    r.standing,
                    r.term.0,
                    r.last.0,
                    r.flushed.0,
                    r.committed.0,
                    r.applied.0,
                    r.checkpointed.0,
                    r.serving,
                    volume.epoch.0,
                    volume.lagging.len(),
                    r.rebuilding,
                    volume.rebuilds,
                    r.stopped,
                    r.peers.iter().map(|(_, flushed, reachable)| (flushed.0, *reachable)).collect::<Vec<_>>(),
                    r.may_vote,
                    self.ends_of(&r.members),
                    self.ends_of(&r.outgoing),
                ));
                text.push_str(&format!("\n      {:?} {:?}", volume.snapshots, volume.repair));
            }
            if let Some(report) = &report {
                text.push_str(&format!("\n    metadata {:?}", report.metadata));
                text.push_str(&format!(
                    "\n    usage {:?} damaged {:?} peers {:?}",
                    report.usage,
                    report.damaged,
                    report.peers.iter().map(|(_, c, s)| (*c, *s)).collect::<Vec<_>>()
                ));
            }
        }
        for (number, agent) in self.world.agents.iter().filter(|(_, agent)| agent.alive) {
            let end = End::Client(*number);
            let open: Vec<bool> = self.world.hosts.iter().map(|m| self.world.connections.is_open(end, m.end)).collect();
            let known: Vec<bool> =
                self.world.hosts.iter().map(|m| self.world.connections.is_open(m.end, end)).collect();
            text.push_str(&format!(
                "\n  agent {number} outstanding {} open {open:?} {known:?} deadline {:?} now {:?} {:?}",
                agent.outstanding(),
                agent.client.deadline(),
                self.world.now,
                agent.client.status()
            ));
        }
        if let Some((_, catalogue)) = self.world.catalogue() {
            catalogue.disks().iter().for_each(|disk| text.push_str(&format!("\n  disk {disk:?}")));
            for volume in catalogue.volumes().keys().copied().chain([catalogue.metadata_id()]) {
                text.push_str(&format!("\n  {:?}", catalogue.placement(volume).expect("it is in the catalogue")));
            }
        }
        Failure::Stuck(text)
    }

    /// The nodes of members, and their roles.
    fn ends_of(&self, members: &[Member]) -> Vec<(End, Role)> {
        members.iter().map(|member| (self.world.end_of(member.node), member.role)).collect()
    }
}
