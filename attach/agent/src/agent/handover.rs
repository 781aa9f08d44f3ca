//! Continues to serve the devices of the previous agent, and gives every device to a new keeper.

use holdfast_attach_kernel::loop_device::{self, Removal};
use holdfast_attach_kernel::nbd_device;
use holdfast_types::block::Geometry;
use holdfast_types::time::Timestamp;

use super::Agent;
use crate::device::host::DeviceHost;
use crate::error::AgentError;
use crate::keeper_link::{KeeperLinkError, LeftDevice};
use crate::share::{Share, ShareNote};
use crate::volume::device_slot::DeviceNote;

impl Agent {
    /// Adopts the devices that the previous agent left with the keeper, and removes those that no process can serve any
    /// more.
    pub(super) fn adopt_devices(&mut self) -> Result<(), AgentError> {
        let Some(host) = self.shared.device_host.clone() else { return Ok(()) };
        let records = self.shared.records().clone();
        let left = host.keeper.take_left(!records.is_empty())?;
        for (volume, record) in &records {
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
                Err(_) => self.adopt_loop_device(&host, left)?,
            }
        }
        self.adopt_nbd_devices(&host)
    }

    fn adopt_nbd_devices(&mut self, host: &DeviceHost) -> Result<(), AgentError> {
        let notes = &host.notes;
        let failed = AgentError::setup("adopt the nbd devices of the previous agent");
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
            let thread = self.workers.choose(note.spec.volume);
            thread.call(move |worker, now| worker.adopt_nbd_device(now, note, geometry, name, number))??;
        }
        Ok(())
    }

    /// The note with the geometry of its device, if it belongs to a recorded attachment.
    fn recorded(&self, note: DeviceNote) -> Option<(DeviceNote, Geometry)> {
        let geometry = Geometry::new(note.size_bytes, note.logical_block_bytes)?;
        (self.shared.records().get(&note.spec.volume)?.epoch == note.epoch).then_some((note, geometry))
    }

    fn adopt_loop_device(&mut self, host: &DeviceHost, mut left: LeftDevice) -> Result<(), AgentError> {
        let volume = left.volume;
        let note =
            serde_json::from_value::<DeviceNote>(left.note.take()).ok().filter(|note| note.spec.volume == volume);
        let Some((note, geometry)) = note.and_then(|note| self.recorded(note)) else {
            tracing::error!(%volume, "the keeper has a device without a recorded attachment; dropping it");
            return Ok(host.keeper.drop_entry(volume)?);
        };
        let thread = self.workers.choose(volume);
        let is_adopted = thread.call(move |worker, now| worker.adopt_loop_device(now, note, geometry, left))??;
        if !is_adopted {
            host.keeper.drop_entry(volume)?;
        }
        Ok(())
    }

    /// When to call [`Agent::restore_keeper`].
    pub(super) fn keeper_due(&self) -> Option<Timestamp> {
        self.keeper()?.link().state.deadline()
    }

    /// Starts a new keeper if the last one died, and hands every device to it.
    pub(super) fn restore_keeper(&self, now: Timestamp) -> Result<(), AgentError> {
        let Some(keeper) = self.keeper() else { return Ok(()) };
        let is_needed =
            !self.shares.is_empty() || self.workers.call_each(|worker, _| worker.may_need_keeper())?.contains(&true);
        if !keeper.link().state.take_restore_due(now, is_needed) {
            return Ok(());
        }
        let give_share = |(volume, share): (&_, &Share)| -> Result<(), KeeperLinkError> {
            keeper.put(Share::keeper_id(*volume), Share::note(&share.spec), &share.descriptors())
        };
        let mut outcome = keeper.ensure();
        if outcome.is_ok() {
            outcome = self.workers.call_each(|worker, _| worker.give_devices_to_keeper())?.into_iter().collect();
        }
        if let Err(error) = outcome.and_then(|()| self.shares.iter().try_for_each(give_share)) {
            if is_needed {
                tracing::error!(%error, "cannot reach the keeper: devices would fail if the agent stopped now");
            } else {
                tracing::debug!(%error, "cannot reach the keeper yet");
            }
            keeper.link().state.on_restore_failed(now);
        }
        Ok(())
    }

    /// The agent ends. A keeper without devices would only wait for the next one.
    pub(super) fn stop_unused_keeper(&self) -> Result<(), AgentError> {
        let has_devices = self.workers.call_each(|worker, _| worker.needs_keeper())?.contains(&true);
        if let Some(keeper) = self.keeper().filter(|_| !has_devices && self.shares.is_empty()) {
            keeper.link().shut_down();
        }
        Ok(())
    }
}
