//! What is checked when all faults have ended: every block that was written, the state of every replica, and that no
//! damage is left.
//!
//! Not here: the comparison of blocks between replicas, see `content`.

use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_client::Mode;
use holdfast_storage_node_metadata::catalogue::Volume;
use holdfast_storage_node_shard::{AdminReply, AdminRequest, AttachVolume, ShardReport};
use holdfast_storage_node_store::chunk::Counters;
use holdfast_storage_node_volume::Access;
use holdfast_types::id::{GroupId, VolumeId};
use holdfast_wire_protocol::session::Instance;

use crate::disk::CrashMode;
use crate::host::Power;
use crate::scenario::{HEAL_MAX, Scenario, VERIFY_DEPTH};
use crate::world::{Failure, Timer, World};

/// All corrupt data is found and repaired within this many passes.
const PASSES_MAX: u32 = 6;
/// A volume changes one member after the other, and each change takes a few seconds.
const CHANGES_END_WITHIN: Duration = Duration::from_secs(60);

impl Scenario {
    /// Every change of members or of a size that the catalogue has recorded ends, or is planned again and ends.
    pub(super) fn changes_end(&mut self) -> Result<(), Failure> {
        let unfinished = |world: &World| -> Option<Vec<Volume>> {
            let (_, catalogue) = world.catalogue()?;
            let volumes = world.targets.iter().filter_map(|target| catalogue.volumes().get(&target.volume));
            let is_unfinished = |volume: &&Volume| {
                volume.replacement.is_some()
                    || volume.members.len() != usize::from(volume.spec.replicas)
                    || volume.provisioned_bytes != volume.spec.size_bytes
            };
            Some(volumes.filter(is_unfinished).cloned().collect())
        };
        let have_ended = |world: &World| unfinished(world).is_some_and(|volumes| volumes.is_empty());
        if !self.world.poll_until(self.world.now + CHANGES_END_WITHIN, have_ended)? {
            return Err(self.stuck(&format!("a recorded change does not end: {:?}", unfinished(&self.world))));
        }
        Ok(())
    }

    /// The number of replicas that the catalogue asks for.
    pub(super) fn replica_count(&mut self, volume: VolumeId) -> Result<usize, Failure> {
        match self.ask_leader(|| AdminRequest::Catalogue)? {
            AdminReply::Catalogue(catalogue) => Ok(usize::from(catalogue.volumes()[&volume].spec.replicas)),
            other => Err(Failure::Incorrect(format!("unexpected answer to a request for the catalogue: {other:?}"))),
        }
    }

    /// Reads everything of every volume, and once more through another leader.
    pub(super) fn verify(&mut self) -> Result<(), Failure> {
        self.note_lagging();
        self.stop_agents(true)?;
        let mut leaders = Vec::new();
        for target in 0..self.world.targets.len() {
            let agent = self.world.attach_new(target);
            self.read_all(target, agent)?;
            leaders.push(self.world.leader_of(GroupId::first(self.world.targets[target].volume)));
        }
        // The first volume's leader loses power, unless a host is permanently lost; what it had reported as durable
        // must still exist.
        let down = self.world.hosts.iter().any(|host| host.failed.is_some());
        if let Some(number) = leaders[0].filter(|_| !down) {
            self.world.crash(number, Power::Off, CrashMode::LoseAll);
            self.world.after(Duration::from_secs(3), Timer::Restart(number));
            self.world.run_for(Duration::from_millis(10))?;
        }
        self.stop_agents(false)?;
        for (target, former) in leaders.into_iter().enumerate() {
            let agent = self.attach_elsewhere(target, former)?;
            self.read_all(target, agent)?;
        }
        Ok(())
    }

    /// Ends all agents, also those whose takeover has not arrived yet, and waits for the messages that they had sent.
    pub(super) fn stop_agents(&mut self, power: bool) -> Result<(), Failure> {
        let agents: Vec<u32> = self.world.agents.keys().copied().collect();
        for number in agents {
            self.world.kill_agent(number, power);
        }
        self.world.run_for(Duration::from_secs(1))
    }

    pub(super) fn read_all(&mut self, target: usize, agent: u32) -> Result<(), Failure> {
        let attached = |world: &World| world.agents[&agent].session.is_some();
        if !self.world.run_until(self.world.now + HEAL_MAX, attached)? {
            return Err(self.stuck("no agent can attach to read"));
        }
        for (offset, length) in self.world.targets[target].ranges() {
            let has_capacity = |world: &World| world.agents[&agent].outstanding() < VERIFY_DEPTH;
            if !self.world.run_until(self.world.now + HEAL_MAX, has_capacity)? {
                return Err(self.stuck("a read is not answered"));
            }
            self.world.with_agent(agent, |agent, target, now, _| agent.read(now, target, offset, length))?;
        }
        let done = |world: &World| world.agents[&agent].outstanding() == 0;
        if !self.world.run_until(self.world.now + HEAL_MAX, done)? {
            return Err(self.stuck("the last reads are not answered"));
        }
        if !self.world.agents[&agent].alive {
            return Err(Failure::Incorrect("the only agent was fenced while it read".to_owned()));
        }
        Ok(())
    }

    /// Attaches as the control API does for a host whose own node should lead. That node is not the former leader.
    fn attach_elsewhere(&mut self, target: usize, former: Option<usize>) -> Result<u32, Failure> {
        let volume = self.world.targets[target].volume;
        if self.replica_count(volume)? == 1 {
            return Ok(self.world.attach_new(target));
        }
        let until = self.world.now + HEAL_MAX;
        // A replica that is too far behind the leader does not take over: then the next one is tried.
        let mut attempt = 0;
        while self.world.now < until {
            let others: Vec<usize> = self.world.replicas_of(volume).map(|(number, _)| number).collect();
            let others: Vec<usize> = others.into_iter().filter(|number| Some(*number) != former).collect();
            let Some(next) = others.into_iter().cycle().nth(attempt) else {
                // The host with the other replica has no power yet.
                self.world.run_for(Duration::from_millis(100))?;
                continue;
            };
            attempt += 1;
            let holder = format!("reader-{attempt}");
            let instance = Instance(u128::from(self.world.prng.next_u64()));
            let lead = Some(self.world.hosts[next].node);
            let attach = AttachVolume {
                volume,
                holder: holder.clone(),
                instance,
                access: Access::Exclusive,
                take_over: true,
                lead,
            };
            let epoch = match self.ask_volume(volume, &AdminRequest::Attach(attach))? {
                AdminReply::Attached { epoch, .. } => epoch,
                other => return Err(Failure::Incorrect(format!("attaching failed: {other:?}"))),
            };
            let leads = |world: &World| world.leader_of(GroupId::first(volume)) == Some(next);
            if self.world.poll_until(self.world.now + Duration::from_secs(1), leads)? {
                return Ok(self.world.attach(target, holder, Mode::Resume { epoch }));
            }
        }
        Err(self.stuck("no other replica of a volume takes over as leader"))
    }

    /// All replicas reach the same state at the same index.
    pub(super) fn compare(&mut self) -> Result<(), Failure> {
        self.world.run_for(Duration::from_secs(5))?;
        self.note_lagging();
        for group in self.groups() {
            let equal = |world: &World| {
                let states = states_of(world, group);
                states.windows(2).all(|pair| pair[0] == pair[1])
            };
            if !self.world.poll_until(self.world.now + HEAL_MAX, equal)? {
                let states = states_of(&self.world, group);
                let indexes: Vec<(u64, u32)> =
                    states.iter().map(|(index, state)| (*index, crc32c::crc32c(state))).collect();
                let text = format!("replicas of {group} do not reach one state: {indexes:?}");
                let same_index = indexes.windows(2).all(|pair| pair[0].0 == pair[1].0);
                return Err(if same_index { Failure::Incorrect(text) } else { self.stuck(&text) });
            }
        }
        Ok(())
    }

    /// A scrub of every disk finds no more damage.
    pub(super) fn repaired(&mut self) -> Result<(), Failure> {
        let mut found = Vec::new();
        for _ in 0..PASSES_MAX {
            let before = self.reports();
            let passes = |world: &World| {
                let reports = world.hosts.iter().map(|m| m.shard.as_ref().filter(|_| m.is_serving()));
                reports.zip(&before).all(|(shard, before)| match (shard, before) {
                    // The second pass to end has certainly begun after the first report.
                    (Some(shard), Some(before)) => shard.report().scrub.passes >= before.scrub.passes + 2,
                    _ => true,
                })
            };
            if !self.world.poll_until(self.world.now + HEAL_MAX, passes)? {
                let scrubs: Vec<_> = self.reports().into_iter().map(|report| report.map(|it| it.scrub)).collect();
                return Err(self.stuck(&format!("a scrub does not end: {scrubs:?}")));
            }
            let broken = |report: &ShardReport| {
                let Counters { corrupt_blocks, corrupt_pages, corrupt_headers, read_errors, .. } = report.counters;
                [corrupt_blocks, corrupt_pages, corrupt_headers, read_errors, report.counters.corrupt_log_segments]
            };
            found = before
                .iter()
                .zip(self.reports())
                .filter_map(|(before, after)| {
                    let (before, after) = (before.as_ref()?, after?);
                    let repairs = || after.volumes.iter().map(|volume| &volume.repair);
                    let open = repairs().any(|repair| {
                        repair.pending_slots > 0 || !repair.lost_slots.is_empty() || repair.lost_snapshot_slots > 0
                    }) || after.counters.corrupt_log_segments > after.counters.replaced_log_segments;
                    (open || broken(before) != broken(&after)).then(|| format!("{:?}", after.volumes))
                })
                .collect();
            if let Some(volume) =
                self.reports().iter().flatten().flat_map(|report| &report.volumes).find(|v| v.repair.mismatches > 0)
            {
                return Err(Failure::Incorrect(format!("replicas contradict each other: {volume:?}")));
            }
            if found.is_empty() {
                return Ok(());
            }
        }
        Err(self.stuck(&format!("corrupt data is not repaired: {found:?}")))
    }
}

/// Index and state of every running replica.
fn states_of(world: &World, group: GroupId) -> Vec<(u64, Bytes)> {
    let shards = world.hosts.iter().filter(|host| host.is_serving()).filter_map(|m| m.shard.as_ref());
    shards.filter_map(|shard| shard.encoded_state(group)).map(|(_, index, state)| (index.0, state)).collect()
}
