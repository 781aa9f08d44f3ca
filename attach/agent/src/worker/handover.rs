//! A worker's part in adopting the devices of the previous agent, and in giving them to a new keeper.

use std::io;

use holdfast_attach_kernel::{loop_device, nbd_device};
use holdfast_types::block::Geometry;
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

use super::Worker;
use crate::device::Device;
use crate::error::AgentError;
use crate::keeper_link::{KeeperLinkError, LeftDevice};
use crate::volume::device_slot::DeviceNote;

impl Worker {
    /// Returns whether the device was adopted. Otherwise the volume gets a new one.
    pub fn adopt_loop_device(
        &mut self,
        now: Timestamp,
        note: DeviceNote,
        geometry: Geometry,
        left: LeftDevice,
    ) -> Result<bool, AgentError> {
        let volume = left.volume;
        let number = loop_device::find(&loop_device::name(volume, note.epoch));
        self.add_volume(now, note.spec)?;
        // Without a loop device, the previous agent was about to create or remove it.
        let Some(number) = number else { return Ok(false) };
        let device = Device::adopt(volume, note.epoch, number, geometry, (left.fuse, left.requests));
        if let Err(error) = device.and_then(|device| self.adopt(volume, device, geometry)) {
            tracing::error!(%volume, %error, "failed to adopt the previous agent's device; creating a new one");
            return Ok(false);
        }
        tracing::info!(%volume, device = %loop_device::path(number).display(), "adopted the previous agent's device");
        Ok(true)
    }

    pub fn adopt_nbd_device(
        &mut self,
        now: Timestamp,
        note: DeviceNote,
        geometry: Geometry,
        name: String,
        number: u32,
    ) -> Result<(), AgentError> {
        let volume = note.spec.volume;
        self.add_volume(now, note.spec)?;
        self.adopt(volume, Device::adopt_nbd(volume, name, number, geometry), geometry)
            .map_err(AgentError::setup("adopt an nbd device of the previous agent"))?;
        tracing::info!(%volume, device = %nbd_device::path(number).display(), "adopted the previous agent's device");
        Ok(())
    }

    /// Whether a volume is to have a device. Unlike the device itself, that does not begin without a call.
    pub fn may_need_keeper(&self) -> bool {
        self.volumes.values().any(|volume| volume.attachment.spec.device)
    }

    pub fn needs_keeper(&self) -> bool {
        self.volumes.values().any(|volume| volume.device().and_then(Device::descriptors).is_some())
    }

    pub fn give_devices_to_keeper(&self) -> Result<(), KeeperLinkError> {
        let Some(devices) = &self.devices else { return Ok(()) };
        for (id, volume) in &self.volumes {
            if let Some(descriptors) = volume.device().and_then(Device::descriptors) {
                devices.host.keeper.put(*id, volume.note().to_json(), &descriptors)?;
            }
        }
        Ok(())
    }

    fn adopt(&mut self, id: VolumeId, device: Device, geometry: Geometry) -> io::Result<()> {
        let volume = self.volumes.get_mut(&id).expect("the volume was just added");
        volume.adopt(device, geometry, self.poll.registry())?;
        volume.adopt_when_full(self.devices.as_ref().expect("an agent that adopts devices has a keeper"));
        Ok(())
    }
}
