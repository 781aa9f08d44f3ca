//! What is checked of the balancer when all faults have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_metadata::balance::plan::plan;
use holdfast_storage_node_metadata::command::Command;
use holdfast_storage_node_metadata::spec::{BalanceMode, BalanceSettings};
use holdfast_storage_node_shard::{AdminReply, AdminRequest};
use holdfast_types::id::{GroupId, ReplicaId};

use crate::scenario::Scenario;
use crate::world::growth::SETTINGS;
use crate::world::{Failure, Timer};

/// A volume moves one replica after the other, and rests for six seconds after each.
const REST_WITHIN_SECONDS: u32 = 120;
/// The loads are some seconds old.
const QUIET_SECONDS: u32 = 4;

impl Scenario {
    /// Every move that would improve something is made, and ends.
    pub(super) fn balancer_comes_to_rest(&mut self) -> Result<(), Failure> {
        let mut quiet_seconds = 0;
        let mut work = None;
        for _ in 0..REST_WITHIN_SECONDS {
            self.world.run_for(Duration::from_secs(1))?;
            let AdminReply::Loads(loads) = self.ask_leader(|| AdminRequest::Loads)? else { continue };
            let Some((_, catalogue)) = self.world.catalogue() else { continue };
            let running = catalogue.replacements().next().map(|placement| format!("{placement:?}"));
            work = running.or_else(|| plan(&catalogue, &loads, 1).moves.pop().map(|due| format!("{due:?} {loads:?}")));
            quiet_seconds = if work.is_none() { quiet_seconds + 1 } else { 0 };
            if quiet_seconds == QUIET_SECONDS {
                self.compare_members(&catalogue)?;
                self.world.cancel(|timer| *timer == Timer::Growth);
                // The checks that follow choose the leaders themselves.
                return self.change(Command::SetBalance(BalanceSettings { mode: BalanceMode::Off, ..SETTINGS }));
            }
        }
        Err(self.stuck(&format!("the balancer does not come to rest: {work:?}")))
    }

    /// A group that still counts on a replica which the catalogue has given up has less redundancy than anybody knows.
    fn compare_members(&self, catalogue: &Catalogue) -> Result<(), Failure> {
        for (number, host) in self.world.hosts.iter().enumerate() {
            let Some(report) = host.shard.as_ref().map(|shard| shard.report()) else { continue };
            let leads = |group: GroupId| self.world.leader_of(group) == Some(number);
            let replicas = report.volumes.iter().map(|volume| &volume.replica).chain(&report.metadata);
            for leader in replicas.filter(|replica| leads(replica.group)) {
                let Some(placement) = catalogue.placement(leader.group.volume) else { continue };
                let recorded: BTreeSet<ReplicaId> = placement.members.iter().map(|member| member.replica).collect();
                let actual = leader.members.iter().chain(&leader.outgoing).map(|member| member.replica).collect();
                if recorded != actual {
                    let text = format!("{} has the members {actual:?}, and the catalogue {recorded:?}", leader.group);
                    return Err(Failure::Incorrect(text));
                }
            }
        }
        Ok(())
    }
}
