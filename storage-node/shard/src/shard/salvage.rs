//! The two ways to a [`Survivor`]: through a shard that runs, and from a disk that no node has open.

use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use holdfast_storage_node_replica::Replica;
use holdfast_storage_node_replica::replica::checkpointed_state;
use holdfast_storage_node_store::chunk::{Changes, Kept};
use holdfast_storage_node_store::device::scratch::ScratchDevice;
use holdfast_storage_node_store::device::{Device, is_gone};
use holdfast_storage_node_store::group::{Damage, OpenError, RecoveredGroup, StoreEvent};
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_volume::Volume;
use holdfast_types::id::{GroupId, VolumeId};
use holdfast_types::time::Timestamp;

use crate::admin::{AdminError, AdminReply};
use crate::core::ReadPurpose;
use crate::shard::{Shard, ShardOptions};
use crate::state_machines::VolumeStateMachine;
use crate::survivor::{Blocks, SalvageStep, Survivor, SurvivorError};

impl Shard {
    pub(super) fn on_salvage(&mut self, token: u64, volume: VolumeId, step: SalvageStep) {
        let group = GroupId::first(volume);
        let Some(found) = self.volumes.get(&group) else {
            return self.core.effects.admin.push((token, AdminReply::Failed(AdminError::NoReplica)));
        };
        let purpose = ReadPurpose::Admin { token, size_bytes: found.state().geometry().size_bytes };
        match step {
            SalvageStep::Inspect { snapshot } => {
                let survivor = Survivor::of(&found.replica, &self.core.store, snapshot.as_deref());
                self.core.effects.admin.push((token, AdminReply::Survivor(survivor.map(Box::new))));
            }
            SalvageStep::List { kept, from_slot } => self.core.request_changes(group, kept, 0, from_slot, purpose),
            SalvageStep::Read { kept: Some(kept), first_block, count } => {
                self.core.read_kept(group, kept, first_block, count, purpose);
            }
            SalvageStep::Read { kept: None, first_block, count } => {
                self.core.read_below_log(group, first_block, count, purpose);
            }
        }
    }
}

/// A disk that is recovered as at the start of a node, but only in memory. Its calls wait for the device.
pub struct StoppedDisk<'a> {
    device: ScratchDevice<'a>,
    store: Store,
    replicas: BTreeMap<VolumeId, Result<Replica<VolumeStateMachine>, String>>,
}

struct StoredBlocks<'a> {
    device: &'a dyn Device,
    store: &'a mut Store,
    group: GroupId,
}

impl<'a> StoppedDisk<'a> {
    /// # Errors
    /// The disk is not formatted, is damaged beyond its redundancy, or was written by a newer build.
    pub fn open(device: &'a dyn Device) -> Result<StoppedDisk<'a>, OpenError> {
        let device = ScratchDevice::over(device);
        let (store, groups) = Store::open(&device)?;
        let volumes = groups.into_iter().filter(|found| !found.group.is_metadata());
        let replicas = volumes.map(|found| (found.group.volume, restore(found))).collect();
        Ok(StoppedDisk { device, store, replicas })
    }

    /// The volumes with a replica here, with their names where those can be read.
    pub fn volumes(&self) -> BTreeMap<VolumeId, Option<String>> {
        let name = |replica: &Replica<VolumeStateMachine>| replica.state_machine().volume.name().to_string();
        self.replicas.iter().map(|(id, replica)| (*id, replica.as_ref().ok().map(name))).collect()
    }

    /// # Errors
    /// The replica has no content of one point in time, or lacks the snapshot.
    ///
    /// # Panics
    /// Unless the volume is among [`StoppedDisk::volumes`].
    pub fn survivor(&self, volume: VolumeId, snapshot: Option<&str>) -> Result<Survivor, SurvivorError> {
        match &self.replicas[&volume] {
            Ok(replica) => Survivor::of(replica, &self.store, snapshot),
            Err(reason) => Err(SurvivorError::Unreadable { reason: reason.clone() }),
        }
    }

    pub fn blocks(&mut self, volume: VolumeId) -> impl Blocks<Error = SurvivorError> {
        StoredBlocks { device: &self.device, store: &mut self.store, group: GroupId::first(volume) }
    }
}

fn restore(recovered: RecoveredGroup) -> Result<Replica<VolumeStateMachine>, String> {
    if let Some(Damage::Checkpoint { reason }) = recovered.damage {
        return Err(reason);
    }
    let state = checkpointed_state(&recovered).map_err(|error| error.to_string())?;
    let volume = Volume::decode_state(&state).map_err(|error| error.to_string())?;
    let options = ShardOptions::new(0);
    let raft = options.raft(recovered.replica);
    Replica::restore(recovered, VolumeStateMachine { volume }, raft, options.version, Timestamp(0))
        .map_err(|error| error.to_string())
}

impl StoredBlocks<'_> {
    /// Performs the operations of the store until it requests no more.
    fn perform(&mut self) -> Result<(), SurvivorError> {
        loop {
            let operations = self.store.take_ops();
            if operations.is_empty() {
                break;
            }
            for operation in operations {
                let result = operation.perform(self.device).map_err(|error| match operation {
                    DeviceOp::Read { offset, length, .. } if !is_gone(&error) => {
                        DeviceError::Read { offset, length: length.into(), reason: error.to_string() }
                    }
                    _ => DeviceError::Gone { reason: error.to_string() },
                });
                self.store.on_completion(operation.id(), result);
            }
        }
        // There is no other replica to repair from.
        self.store.take_repair_events();
        if self.store.has_failed() {
            return Err(SurvivorError::DiskFailed);
        }
        Ok(())
    }
}

impl Blocks for StoredBlocks<'_> {
    type Error = SurvivorError;

    fn list(
        &mut self,
        kept: Option<Kept>,
        from_slot: u64,
    ) -> impl Future<Output = Result<Option<Changes>, SurvivorError>> {
        self.store.changed_since(self.group, kept, 0, from_slot, 0);
        ready(self.perform().map(|()| self.store.take_changes().pop()?.result.ok()))
    }

    fn read(
        &mut self,
        kept: Option<Kept>,
        first_block: u64,
        count: u32,
    ) -> impl Future<Output = Result<Option<Bytes>, SurvivorError>> {
        match kept {
            Some(kept) => self.store.read_kept(self.group, kept, first_block, count, 0),
            None => self.store.read_below_log(self.group, first_block, count, 0),
        }
        let data = |event| match event {
            StoreEvent::Read { result, .. } => result.ok(),
            _ => None,
        };
        ready(self.perform().map(|()| self.store.take_events().into_iter().find_map(data)))
    }
}
