//! Continues to serve the devices of the previous agent, and gives every device to a new keeper.

use holdfast_attach_kernel::loop_device::{self, Removal};
use holdfast_attach_kernel::nbd_device;
use holdfast_attach_peers::clock;
use holdfast_types::block::Geometry;
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

use super::{Agent, AgentError};
use crate::device::Device;
use crate::keeper_link::{KeeperLinkError, LeftDevice};
use crate::share::{Share, ShareNote};
use crate::volume::device_slot::DeviceNote;

impl Agent {
    /// Adopts the devices that the previous agent left with the keeper, and removes those that no process can serve any
    /// more.
    pub(super) fn adopt_devices(&mut self) -> Result<(), AgentError> {
        let Some(devices) = &mut self.devices else { return Ok(()) };
        let left = devices.keeper.take_left(!self.records.is_empty())?;
        devices.watch_keeper(self.poll.registry())?;
        for (volume, record) in &self.records {
            if left.iter().all(|left| left.volume != *volume)
                && let Err(error) = loop_device::remove_leftover(&loop_device::name(*volume, record.epoch))
            {
                tracing::error!(
                    %volume, error = error.text(),
                    "failed to remove the loop device of an agent that died"
                );
            }
        }
        for left in left {
            match serde_json::from_value(left.note.clone()) {
                Ok(ShareNote { share }) => self.adopt_share(share, left),
                Err(_) => self.adopt_device(left)?,
            }
        }
        self.adopt_nbd_devices()?;
        if let Some(devices) = &self.devices {
            self.volumes.values_mut().for_each(|volume| volume.adopt_when_full(devices));
        }
        Ok(())
    }

    fn adopt_nbd_devices(&mut self) -> Result<(), AgentError> {
        let Some(notes) = self.devices.as_ref().map(|devices| devices.notes.clone()) else { return Ok(()) };
        let failed = |source| AgentError::Setup { step: "adopt the nbd devices of the previous agent", source };
        for name in notes.names().map_err(failed)? {
            let Some(number) = nbd_device::find(&name) else {
                notes.remove(&name);
                continue;
            };
            let note = serde_json::from_slice(&notes.read(&name).map_err(failed)?).ok();
            let Some((note, geometry)) = note.and_then(|note| self.recorded(note)) else {
                tracing::error!(name, "an nbd device has no recorded attachment; removing it");
                match nbd_device::remove(number, &name, Removal::Force) {
                    Ok(()) => notes.remove(&name),
                    Err(error) => tracing::error!(name, error = error.text(), "failed to remove the nbd device"),
                }
                continue;
            };
            let volume = note.spec.volume;
            self.add_volume(clock::now(), note.spec)?;
            let added = self.volumes.get_mut(&volume).expect("the volume was just added");
            added
                .adopt(Device::adopt_nbd(volume, name, number, geometry), geometry, self.poll.registry())
                .map_err(failed)?;
            tracing::info!(%volume, device = %nbd_device::path(number).display(), "adopted the previous agent's device");
        }
        Ok(())
    }

    /// The note with the geometry of its device, if it belongs to a recorded attachment.
    fn recorded(&self, note: DeviceNote) -> Option<(DeviceNote, Geometry)> {
        let geometry = Geometry::new(note.size_bytes, note.logical_block_bytes)?;
        (self.records.get(&note.spec.volume)?.epoch == note.epoch).then_some((note, geometry))
    }

    fn adopt_device(&mut self, left: LeftDevice) -> Result<(), AgentError> {
        let volume = left.volume;
        let note = serde_json::from_value::<DeviceNote>(left.note).ok().filter(|note| note.spec.volume == volume);
        let Some((note, geometry)) = note.and_then(|note| self.recorded(note)) else {
            tracing::error!(%volume, "the keeper has a device without a recorded attachment; dropping it");
            return self.drop_from_keeper(volume);
        };
        let epoch = note.epoch;
        let number = loop_device::find(&loop_device::name(volume, epoch));
        self.add_volume(clock::now(), note.spec)?;
        // Without a loop device, the previous agent was about to create or remove it: a new one is created.
        let Some(number) = number else { return self.drop_from_keeper(volume) };
        let adopted = Device::adopt(volume, epoch, number, geometry, (left.fuse, left.requests)).and_then(|device| {
            let added = self.volumes.get_mut(&volume).expect("the volume was just added");
            added.adopt(device, geometry, self.poll.registry())
        });
        if let Err(error) = adopted {
            tracing::error!(%volume, %error, "failed to adopt the previous agent's device; creating a new one");
            return self.drop_from_keeper(volume);
        }
        tracing::info!(%volume, device = %loop_device::path(number).display(), "adopted the previous agent's device");
        Ok(())
    }

    /// Has the keeper close the device's descriptor.
    fn drop_from_keeper(&mut self, volume: VolumeId) -> Result<(), AgentError> {
        let devices = self.devices.as_mut().expect("the device came from the keeper");
        Ok(devices.keeper.drop_entry(volume)?)
    }

    /// When to call [`Agent::restore_keeper`].
    pub(super) fn keeper_due(&self) -> Option<Timestamp> {
        self.devices.as_ref()?.keeper.state.deadline()
    }

    /// Starts a new keeper if the last one died, and hands every device to it.
    pub(super) fn restore_keeper(&mut self, now: Timestamp) {
        let Some(devices) = &mut self.devices else { return };
        let devices_served: Vec<_> =
            self.volumes.values().filter_map(|volume| Some((volume, volume.device()?.descriptors()?))).collect();
        if !devices.keeper.state.take_restore_due(now, !devices_served.is_empty() || !self.shares.is_empty()) {
            return;
        }
        let mut restore = || -> Result<(), KeeperLinkError> {
            devices.ensure_keeper(self.poll.registry())?;
            for (volume, descriptors) in &devices_served {
                devices.keeper.put(volume.attachment.spec.volume, volume.note().to_json(), descriptors)?;
            }
            for (volume, share) in &self.shares {
                devices.keeper.put(Share::keeper_id(*volume), Share::note(&share.spec), &share.descriptors())?;
            }
            Ok(())
        };
        if let Err(error) = restore() {
            match devices_served.len() + self.shares.len() {
                0 => tracing::debug!(%error, "cannot reach the keeper yet"),
                _ => tracing::error!(%error, "cannot reach the keeper: devices would fail if the agent stopped now"),
            }
            devices.keeper.state.on_restore_failed(now);
        }
    }
}
