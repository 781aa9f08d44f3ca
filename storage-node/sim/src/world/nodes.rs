//! Storage nodes in the world: what their shards ask for is carried out, and their processes start, stop and crash.
//!
//! Not here: when that happens, which the faults decide.

use std::time::Duration;

use holdfast_storage_node_router::Router;
use holdfast_storage_node_shard::{Effects, ShardReport, VolumeReport};
use holdfast_types::block::Error;
use holdfast_types::id::{GroupId, VolumeId};
use holdfast_wire_protocol::peer::disks::Disks;
use holdfast_wire_protocol::session::Reply;

use crate::connections::End;
use crate::disk::CrashMode;
use crate::host::{Host, Power};
use crate::world::routing::Socket;
use crate::world::{Failure, Timer, World, oracle};

impl World {
    pub fn node_count(&self) -> usize {
        self.hosts.iter().filter(|host| host.disk_number == 0).count()
    }

    /// The numbers of all hosts that belong to the same storage node as this one.
    pub fn hosts_of(&self, number: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|other| self.hosts[*other].end == self.hosts[number].end).collect()
    }

    /// Whether the process of this host runs or is stopped, with or without the host's disk.
    pub fn has_process(&self, number: usize) -> bool {
        self.routers.contains_key(&self.hosts[number].end)
    }

    /// The running replicas of a volume, with the numbers of their hosts.
    pub fn replicas_of(&self, volume: VolumeId) -> impl Iterator<Item = (usize, VolumeReport)> {
        let serving = self.hosts.iter().enumerate().filter(|(_, host)| host.is_serving());
        let reports = serving.filter_map(|(number, host)| Some((number, host.shard.as_ref()?.report())));
        let copy = move |report: ShardReport| report.volumes.into_iter().find(|it| it.volume == volume);
        reports.filter_map(move |(number, report)| Some((number, copy(report)?)))
    }

    /// The host whose replica of the group leads and serves.
    pub fn leader_of(&self, group: GroupId) -> Option<usize> {
        let leads = |host: &Host| host.shard.as_ref().is_some_and(|shard| shard.leads(group));
        self.hosts.iter().position(|host| host.is_serving() && leads(host))
    }

    /// Carries out what the shard of this host asks for after a step.
    pub(super) fn carry_out(&mut self, number: usize, mut effects: Effects) -> Result<(), Failure> {
        let (now, end) = (self.now, self.hosts[number].end);
        if let Some(reason) = &effects.failed {
            self.log(|| format!("{end:?} gives up its disk: {reason}"));
            if !self.hosts[number].may_fail {
                return Err(Failure::Incorrect(format!("{end:?} gives up an intact disk: {reason}")));
            }
            self.on_disk_given_up(number);
        }
        if effects.set_back.is_some() {
            self.on_set_back_noticed(number)?;
        }
        let mut loses_power = false;
        for op in std::mem::take(&mut effects.device) {
            self.note(op.id().0);
            loses_power |= self.hosts[number].cuts_power(&op);
            self.hosts[number].submit(now, op);
        }
        for (client, reply) in &effects.clients {
            if matches!(reply, Reply::Io { result: Err(Error::NoSpace), .. }) && !self.may_refuse(number) {
                return Err(Failure::Incorrect(format!("{end:?} refuses a write although there is space")));
            }
            self.check_fence(number, *client, reply)?;
        }
        let disk = self.hosts[number].disk_number;
        self.route(end, |router, sockets| router.on_effects(sockets, disk, &mut effects))?;
        for (token, reply) in effects.admin {
            if self.awaited.remove(&token) {
                self.answers.insert(token, reply);
            }
        }
        if loses_power {
            self.lose_at_header(number);
        }
        Ok(())
    }

    /// Starts the process of a host, with all its disks that have not failed.
    ///
    /// # Errors
    /// A disk does not open, and no fault explains it.
    pub fn restart(&mut self, number: usize) -> Result<(), Failure> {
        if self.has_process(number) {
            return Ok(());
        }
        let (end, mut disks) = (self.hosts[number].end, Vec::new());
        for number in self.hosts_of(number) {
            let host = &mut self.hosts[number];
            host.power_on(self.now);
            if host.failed.is_some() {
                continue;
            }
            match host.boot(self.now) {
                Ok(true) => disks.push(host.disk_number),
                Ok(false) => {
                    self.lose_at_start(number);
                    return Ok(());
                }
                Err(reason) if !host.may_fail => {
                    return Err(Failure::Incorrect(format!("the intact disk of {end:?} does not open: {reason}")));
                }
                Err(reason) => host.failed = Some(reason),
            }
            host.check_disk().map_err(Failure::Incorrect)?;
        }
        if !disks.is_empty() {
            self.log(|| format!("{end:?} starts"));
            let host = &self.hosts[number];
            let router = Router::new(host.node, host.cluster(), Disks::of(disks), self.connections.buffer_bytes());
            self.start_routing(end, router);
        }
        Ok(())
    }

    /// The process begins to listen and to connect.
    pub(super) fn start_routing(&mut self, end: End, router: Router<Socket>) {
        self.routers.insert(end, router);
        self.deliver(end);
        self.connections.start(self.now, end);
        self.after(Duration::ZERO, Timer::Dial(end));
    }

    pub fn crash(&mut self, number: usize, power: Power, mode: CrashMode) {
        let end = self.hosts[number].end;
        self.log(|| format!("{end:?} crashes: {power:?} {mode:?}"));
        let numbers = self.hosts_of(number);
        numbers.iter().for_each(|number| self.hosts[*number].crash(power, mode));
        self.routers.remove(&end);
        if power == Power::Off {
            self.connections.vanish(end);
        } else {
            self.connections.kill(self.now, end);
        }
        self.cancel(|timer| match timer {
            Timer::Resume(number) => numbers.contains(number),
            timer => *timer == Timer::Dial(end),
        });
    }

    pub fn resume(&mut self, number: usize) {
        let end = self.hosts[number].end;
        if self.hosts[number].stopped {
            self.log(|| format!("{end:?} resumes"));
            let (now, stopped_at) = (self.now, self.hosts[number].stopped_at);
            let jump = self.hosts[number].jump.filter(|(from, _)| *from <= now);
            for host in self.hosts.iter_mut().filter(|host| host.end == end) {
                (host.stopped, host.jump) = (false, None);
                if let Some((_, by)) = jump {
                    host.clock.jump(now, by);
                }
            }
            self.connections.resume(end);
            // The host has not been notified yet which others have space again since it was stopped.
            for other in self
                .hosts
                .iter_mut()
                .filter(|other| other.space_since.is_some_and(|at| at + oracle::SPACE_KNOWN_WITHIN >= stopped_at))
            {
                other.space_since = Some(now);
            }
        }
    }

    /// Marks the placements that runs have to reach.
    pub(super) fn note_placements(&mut self) {
        let Some((_, catalogue)) = self.catalogue() else { return };
        for volume in catalogue.volumes().values() {
            self.marks.extend(match volume.members.len() {
                1 => Some("a volume with one replica"),
                2 => Some("a volume with two replicas"),
                4 if volume.spec.replicas == 4 => Some("a volume with four replicas"),
                _ => None,
            });
        }
        if self.hosts.iter().any(|host| host.disk_number > 0 && !host.replicas().is_empty()) {
            self.marks.insert("a replica on a further disk");
        }
    }

    /// A change of members takes some milliseconds, too short for faults at random times: this kills a leader during
    /// one.
    pub(super) fn maybe_kill_leader(&mut self, number: usize) {
        let Some(shard) = &self.hosts[number].shard else { return };
        if shard.elected_in_joint_change() > 0 {
            self.marks.insert("a leader change in a joint change");
        }
        if shard.stragglers() > 0 {
            self.marks.insert("a straggler of a closed session");
        }
        if self.kill_next_leader && shard.leads_joint_change() {
            self.kill_next_leader = false;
            self.crash(number, Power::Killed, CrashMode::Any);
            let wait = self.prng.duration(self.plan.lasts_min, self.plan.lasts_max);
            self.after(wait, Timer::Restart(number));
        }
    }
}
