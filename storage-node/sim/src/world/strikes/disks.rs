//! Disks that are slow, full, corrupt or lost.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_metadata::catalogue::{Disk, DiskState};
use holdfast_storage_node_metadata::command::{Command, SetDiskState, SetVolumeReplicas, UpdateDisk};
use holdfast_storage_node_metadata::{Catalogue, upkeep};
use holdfast_storage_node_shard::{AdminRequest, Event, Shard};
use holdfast_types::id::{DiskId, GroupId};

use crate::disk::{CrashMode, Fault};
use crate::faults::FaultKind;
use crate::host::Power;
use crate::world::requests::CAPACITY_BYTES;
use crate::world::strikes::Strike;
use crate::world::{Timer, World};

/// With more of it, the fragile host would never be whole again in between.
pub(super) const ROTS_MAX: u64 = 2;
/// Replicas that are lost beyond repair on the fragile host: each is recreated, which takes its time.
const LOST_REPLICAS_MAX: u64 = 2;
/// While replicas are being rebuilt, another wipe could hit the last whole one.
pub(super) const WIPES_MAX: u64 = 1;
/// How often a node registers its new disk: for as long as the metadata plane may be unavailable.
const REGISTRATIONS: u32 = 40;
/// Time for a replica to be created, to catch up and to vote.
const MOVE_MIN: Duration = Duration::from_secs(4);

impl World {
    pub(super) fn slow_disk(&mut self, Strike { kind, number, lasts, .. }: Strike) -> bool {
        if kind == FaultKind::HungDisk {
            self.hosts[number].disk.hang();
        } else {
            let factor = *self.prng.pick(&[10, 100, 1000]);
            self.hosts[number].disk.set_slowness(factor);
        }
        self.after(lasts, Timer::DiskRecovers(number));
        true
    }

    pub(super) fn slow_volume(&mut self, Strike { number, target, lasts, .. }: Strike) -> bool {
        let volume = self.targets[target].volume;
        let found = self.hosts[number].slow_volume(volume, lasts);
        self.after(lasts, Timer::DiskRecovers(number));
        found
    }

    pub(super) fn fill_disks(&mut self, Strike { kind, number, lasts, .. }: Strike) -> bool {
        let all = self.coin();
        for number in (0..self.hosts.len()).filter(|other| all || *other == number) {
            match kind {
                FaultKind::FullBelow => self.hosts[number].disk.set_full(true),
                _ => self.hosts[number].set_disk_full(true),
            }
        }
        self.after(lasts, Timer::DisksHaveSpace);
        true
    }

    /// Deletes the data that took the space, on all hosts.
    pub(crate) fn free_disks(&mut self) {
        for host in &mut self.hosts {
            if host.lacks_space() {
                host.space_since = Some(self.now);
                host.set_disk_full(false);
                host.disk.set_full(false);
            }
        }
    }

    pub(super) fn rot_log(&mut self, kind: FaultKind, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        if self.occurred(kind) >= ROTS_MAX || self.hosts[number].shard.is_none() {
            return false;
        }
        let loses = kind == FaultKind::RottenLog;
        (!loses || self.lose(number, Power::Off, lasts)) && self.hosts[number].rot_log(&mut self.prng)
    }

    pub(super) fn rot_for_one_start(&mut self, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        self.lose(number, Power::Off, lasts) && self.hosts[number].rot_for_now(&mut self.prng)
    }

    pub(super) fn rot_for_a_time(&mut self, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        self.after(lasts, Timer::Restored(number));
        self.hosts[number].rot_for_now(&mut self.prng)
    }

    pub(super) fn rot_copy(&mut self, number: usize, lasts: Duration) -> bool {
        self.lose(number, Power::Off, lasts) && self.hosts[number].rot_one_of_two(&mut self.prng)
    }

    pub(super) fn lose_replica(&mut self, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        let Some(report) = self.hosts[number].shard.as_ref().map(Shard::report) else { return false };
        let replicas = report.volumes.iter().map(|volume| &volume.replica).chain(&report.metadata);
        let groups = replicas.map(|replica| replica.group).collect();
        self.occurred(FaultKind::LostCopy) < LOST_REPLICAS_MAX
            && self.lose(number, Power::Off, lasts)
            && self.hosts[number].lose_replica(&groups, &mut self.prng)
    }

    /// Reports the replicas that disks have lost to the leader of the metadata plane, as nodes do when they register;
    /// they are deleted there and recreated.
    pub(crate) fn give_up_lost(&mut self) {
        let serving = self.hosts.iter().filter(|host| host.is_serving());
        let reports = serving.filter_map(|host| Some((host.node, host.shard.as_ref()?.report().damaged)));
        let lost: Vec<_> = reports.filter(|(_, damaged)| !damaged.is_empty()).collect();
        if lost.is_empty() {
            return;
        }
        let Some((leader, catalogue)) = self.catalogue() else { return };
        for (node, damaged) in lost {
            for (group, replica, _) in damaged {
                if let Some(command) = upkeep::give_up(&catalogue, node, group.volume, replica) {
                    self.send_request(leader, AdminRequest::Change(command));
                    self.marks.insert("a damaged replica given up");
                }
            }
        }
    }

    /// Reports the disks that have failed below a running process, as nodes do when they register.
    pub(crate) fn report_failed_disks(&mut self) {
        let has_failed = |number: &usize| self.hosts[*number].failed.is_some() && self.has_process(*number);
        let Some(number) = self.plan.doomed.filter(has_failed) else { return };
        let (disk, capacity_bytes) = (self.hosts[number].disk_id, CAPACITY_BYTES);
        self.send_to_all(&Command::UpdateDisk(UpdateDisk { disk, capacity_bytes, free_bytes: 0, failed: true }));
    }

    /// The leader of the metadata plane, and its catalogue.
    pub(crate) fn catalogue(&self) -> Option<(usize, Catalogue)> {
        let plane = GroupId::metadata(self.hosts[0].cluster());
        let leader = self.leader_of(plane)?;
        let (_, _, state) = self.hosts[leader].shard.as_ref()?.encoded_state(plane)?;
        Some((leader, Catalogue::decode_state(&state).ok()?))
    }

    pub(super) fn wipes(&self) -> u64 {
        FaultKind::LOSING_A_DISK.into_iter().map(|kind| self.occurred(kind)).sum()
    }

    pub(super) fn wipe_disk(&mut self, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        // A replica that is being rebuilt is not whole, and this disk may have the last whole one.
        if self.wipes() >= WIPES_MAX || self.is_rebuilding() || !self.lose(number, Power::Off, lasts) {
            return false;
        }
        self.put_in_empty_disk(number, lasts);
        true
    }

    pub(super) fn fail_disk(&mut self, kind: FaultKind, lasts: Duration) -> bool {
        let number = self.plan.fragile;
        if self.wipes() >= WIPES_MAX || self.hosts[number].shard.is_none() {
            return false;
        }
        let fault = if self.coin() { Fault::FlushError } else { Fault::WriteError };
        let host = &mut self.hosts[number];
        match kind {
            FaultKind::DiskPulled => host.push(self.now, Event::DeviceGone { reason: "pulled".to_owned() }, 0),
            FaultKind::DiskHangsForEver => {
                host.hangs_for_ever = true;
                host.disk.hang();
            }
            _ => host.disk.inject(fault),
        }
        host.may_fail = true;
        self.plan.doomed = Some(number);
        // Otherwise the disk stays until the volumes have shown that they work without it.
        if self.coin() {
            self.after(lasts, Timer::Replace);
        }
        true
    }

    pub(super) fn is_rebuilding(&self) -> bool {
        let shards = self.hosts.iter().filter_map(|host| host.shard.as_ref());
        shards.flat_map(|shard| shard.report().volumes).any(|volume| volume.replica.rebuilding)
    }

    /// Puts an empty disk into a host without power. Its node registers the disk after `lasts`.
    fn put_in_empty_disk(&mut self, number: usize, lasts: Duration) {
        let mut bytes = [0; 16];
        self.prng.fill(&mut bytes);
        let disk = DiskId::from_bytes(bytes).expect("sixteen random bytes are not all zeroes");
        // The others still know the former disk as full.
        let is_known_as_full = self.may_be_known_as_full(&self.hosts[number]);
        self.hosts[number].lost_full_disk |= is_known_as_full;
        if self.hosts[number].had_clock_ahead() {
            self.marks.insert("a disk replaced after its clock was ahead");
        }
        self.hosts[number].wipe(disk).expect("an empty disk can be formatted");
        self.after(lasts, Timer::Register(number, REGISTRATIONS));
        self.kill_next_leader = self.coin();
    }

    /// Replaces the disk that failed by an empty one.
    pub(crate) fn replace_disk(&mut self) {
        let Some(number) = self.plan.doomed.take() else { return };
        if self.has_process(number) {
            self.crash(number, Power::Off, CrashMode::Any);
        }
        self.cancel(|timer| *timer == Timer::Restart(number));
        self.put_in_empty_disk(number, Duration::ZERO);
        self.after(Duration::ZERO, Timer::Restart(number));
    }

    /// Replaces a disk that has failed, and lets the fragile host register again if it has another disk.
    pub(crate) fn heal_lost_disk(&mut self) {
        self.replace_disk();
        self.kill_next_leader = false;
        if self.wipes() > 0 {
            self.after(Duration::from_secs(1), Timer::Register(self.plan.fragile, REGISTRATIONS));
        }
    }

    /// Asks for another number of replicas, for which there are enough nodes.
    pub(super) fn change_replica_count(&mut self, target: usize) -> bool {
        let Some((_, catalogue)) = self.catalogue().filter(|_| self.now >= self.plan.moves_until) else { return false };
        let volume = self.targets[target].volume;
        let Some(present) = catalogue.volumes().get(&volume).map(|volume| volume.spec.replicas) else { return false };
        let nodes = usable_nodes(&catalogue, None) as u64;
        let replicas = self.prng.between(u64::from(self.plan.replicas_min), nodes.max(3)) as u8;
        // The only replica must not be one that has forgotten writes.
        if replicas == present || replicas == 1 && self.has_unnoticed() {
            return false;
        }
        self.plan.lowered_to_one.extend((replicas == 1).then_some(volume));
        self.plan.replicas_max = self.plan.replicas_max.max(replicas);
        self.send_to_all(&Command::SetVolumeReplicas(SetVolumeReplicas {
            volume,
            replicas,
            expected_generation: None,
        }));
        self.kill_next_leader = self.coin();
        true
    }

    pub(super) fn move_replicas(&mut self, number: usize, lasts: Duration) -> bool {
        let disk = self.hosts[number].disk_id;
        // An empty disk is removed permanently, so as many nodes must keep one as volumes have replicas. A requested
        // change is not in the catalogue immediately, nor is a disk that was just added.
        let Some((_, catalogue)) = self.catalogue() else { return false };
        if usable_nodes(&catalogue, Some(disk)) < usize::from(self.plan.replicas_max)
            || !catalogue.disks().contains_key(&disk)
            || self.now < self.plan.moves_until
        {
            return false;
        }
        self.plan.moves_until = self.now + lasts.max(MOVE_MIN);
        self.send_to_all(&Command::SetDiskState(SetDiskState { disk, state: DiskState::Removing }));
        self.after(lasts.max(MOVE_MIN), Timer::Keep(number));
        self.kill_next_leader = self.coin();
        true
    }
}

/// The nodes that have an active disk other than `without`.
fn usable_nodes(catalogue: &Catalogue, without: Option<DiskId>) -> usize {
    let is_usable = |(id, disk): &(&DiskId, &Disk)| Some(**id) != without && disk.state == DiskState::Active;
    catalogue.disks().iter().filter(is_usable).map(|(_, disk)| disk.node).collect::<BTreeSet<_>>().len()
}
