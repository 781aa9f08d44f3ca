//! [`DeviceSlot`]: the device of one volume, from its creation to its removal.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_attach_client::Client;
use holdfast_attach_control::{Code, Failure, VolumeSpec};
use holdfast_attach_handover::KEEPER_RETRY;
use holdfast_attach_kernel::loop_device::{DeviceError, Removal};
use holdfast_types::block::{Completion, Error, Geometry};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use mio::{Registry, Token};
use serde::{Deserialize, Serialize};

use super::attachment::{Attachment, Stage};
use super::context::Context;
use super::requests::Requests;
use crate::device::{Device, OpenError, Turn};
use crate::throttle::Origin;

/// Requests read from one device before other volumes are served.
const TURNS_MAX: usize = 64;
/// Interval at which the agent checks whether a fenced device is still in use.
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What the keeper stores with a device's descriptor: all that the next agent needs to continue to serve the device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeviceNote {
    pub epoch: u64,
    /// The size when the note was written, which may be less than the present one.
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    /// What the keeper's next agent attaches: the volume as this agent knows it.
    pub spec: VolumeSpec,
}

impl DeviceNote {
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("a note has text keys")
    }
}

pub(super) struct DeviceSlot {
    /// Never changes.
    volume: VolumeId,
    /// The token of the device's descriptor. Never changes.
    token: Token,
    /// The device. `None` for a volume served over NBD, until the volume is served for the first time, and after the
    /// device was removed or has failed.
    device: Option<Device>,
    /// Why the device failed. Never reset: no other device is created until the volume is detached and attached again.
    failure: Option<String>,
    /// Set while the device cannot be created because an externally managed keeper cannot be reached: when to try
    /// again, and the error. Changed by each attempt.
    retry: Option<(Timestamp, String)>,
    /// When to check next whether the device is still in use, in order to remove it. Has a meaning only while the
    /// volume is fenced; the first check is due at once.
    release_at: Timestamp,
}

impl DeviceSlot {
    pub fn new(volume: VolumeId, token: Token) -> DeviceSlot {
        DeviceSlot { volume, token, device: None, failure: None, retry: None, release_at: Timestamp::ZERO }
    }

    pub fn device(&self) -> Option<&Device> {
        self.device.as_ref()
    }

    pub fn device_mut(&mut self) -> Option<&mut Device> {
        self.device.as_mut()
    }

    /// The path of the device, once it exists.
    pub fn path(&self) -> Option<PathBuf> {
        self.device.as_ref().and_then(Device::path)
    }

    /// Why the device failed and will not be created again.
    pub fn failure(&self) -> Option<&String> {
        self.failure.as_ref()
    }

    /// Why the device could not be created yet.
    pub fn delay(&self) -> Option<&String> {
        self.retry.as_ref().map(|(_, reason)| reason)
    }

    /// When to create the device, or to check whether it can be removed.
    pub fn deadline(&self, is_fenced: bool) -> Option<Timestamp> {
        let release_at = (is_fenced && self.device.is_some()).then_some(self.release_at);
        self.retry.as_ref().map(|(at, _)| *at).into_iter().chain(release_at).min()
    }

    /// Whether there is no device, and one can be created now.
    pub fn is_vacant(&self, now: Timestamp) -> bool {
        let due = self.retry.as_ref().is_none_or(|(at, _)| *at <= now);
        self.device.is_none() && self.failure.is_none() && due
    }

    /// Starts to create the device; [`DeviceSlot::on_made`] continues.
    pub fn create(&mut self, note: &DeviceNote, geometry: Geometry, context: &mut Context<'_>) {
        self.retry = None;
        let Some(devices) = context.devices.as_deref_mut() else {
            self.failure = Some("this agent runs without a keeper and cannot serve loop devices".into());
            return;
        };
        let watch = (context.registry, self.token);
        match Device::start(&note.spec, note.epoch, geometry, note.to_json(), devices, watch) {
            Ok(device) => self.device = Some(device),
            // Kubernetes restarts the keeper's pod.
            Err(error @ OpenError::Keeper(_)) if devices.host.keeper.link().state.is_external() => {
                tracing::warn!(
                    volume = %self.volume, error = error.text(),
                    "cannot create the device yet: the keeper cannot be reached; trying again"
                );
                self.retry = Some((context.now + KEEPER_RETRY, error.text()));
            }
            Err(error) => {
                tracing::error!(volume = %self.volume, error = error.text(), "failed to create the device");
                self.failure = Some(error.text());
                self.drop_from_keeper(context);
            }
        }
    }

    /// Continues to serve a device that an earlier agent created.
    pub fn adopt(&mut self, device: Device, registry: &Registry) -> io::Result<()> {
        device.register(registry, self.token)?;
        self.device = Some(device);
        Ok(())
    }

    /// A thread has created the device, or has failed to.
    pub fn on_made(&mut self, made: Result<u32, DeviceError>, context: &mut Context<'_>) {
        match made {
            Ok(number) => {
                let Some(device) = &mut self.device else { return };
                device.on_made(number);
                let (path, recovery) = (device.path().unwrap_or_default(), device.recovery());
                tracing::info!(volume = %self.volume, device = %path.display(), ?recovery, "device created");
            }
            Err(error) => {
                tracing::error!(volume = %self.volume, error = error.text(), "failed to create the device");
                self.failure = Some(error.text());
                self.close(context);
            }
        }
    }

    /// Submits requests of the kernel to the client. Returns whether there were any, and whether there may be more.
    pub fn serve(
        &mut self,
        attachment: &mut Attachment,
        requests: &mut Requests,
        context: &mut Context<'_>,
    ) -> (bool, bool) {
        let is_unavailable = attachment.is_unavailable(context.now);
        // Before the session is open, a delayed request of the previous session could still be applied.
        if !context.takes_input || !(is_unavailable || matches!(attachment.stage(), Stage::Serving | Stage::Fenced)) {
            return (false, false);
        }
        let is_limited = attachment.is_in_use();
        let mut any = false;
        for _ in 0..TURNS_MAX {
            let (Some(device), Some(devices)) = (&mut self.device, context.devices.as_deref_mut()) else {
                return (any, false);
            };
            while requests.has_capacity()
                && attachment.client.as_ref().is_none_or(Client::can_submit)
                && let Some(request) = device.pending.pop_front()
            {
                any = true;
                match &mut attachment.client {
                    _ if is_unavailable => {
                        device.on_completion(Completion { id: request.id, result: Err(Error::Unavailable) });
                    }
                    Some(client) => requests.submit(context.now, client, Origin::Device, request, is_limited),
                    // The volume was fenced before this process started.
                    None => device.on_completion(Completion { id: request.id, result: Err(Error::Fenced) }),
                }
            }
            if !device.pending.is_empty() {
                return (any, false);
            }
            match device.turn(devices, (context.registry, self.token)) {
                Turn::Progress => any = true,
                Turn::Waits => return (any, false),
                Turn::Ended(reason) => {
                    tracing::error!(volume = %self.volume, %reason, "the device has failed");
                    self.failure = Some(reason);
                    self.close(context);
                    return (true, false);
                }
            }
        }
        (any, true)
    }

    /// Starts to remove the device for a detach. Returns false if there is none.
    pub fn remove(&mut self, removal: Removal, context: &mut Context<'_>) -> Result<bool, Failure> {
        let (Some(device), Some(devices)) = (&mut self.device, context.devices.as_deref()) else { return Ok(false) };
        if device.is_making() {
            return Err(Failure { code: Code::InUse, message: "its device is still being created".into() });
        }
        let started = device.remove(removal, devices);
        started.map(|()| true).map_err(|error| Failure {
            code: Code::Failed,
            message: format!("cannot start a thread to remove the device: {error}"),
        })
    }

    /// Checks at once whether the fenced device can be removed; returns false if there is no device.
    pub fn release(&mut self, now: Timestamp) -> bool {
        self.release_at = now;
        self.device.is_some()
    }

    /// Removes the fenced device once it is unused: its users have to close it themselves.
    pub fn remove_if_unused(&mut self, context: &Context<'_>) {
        if self.release_at > context.now {
            return;
        }
        let (Some(device), Some(devices)) = (&mut self.device, context.devices.as_deref()) else { return };
        self.release_at = context.now + RELEASE_CHECK_INTERVAL;
        if let Err(error) = device.remove(Removal::Unused, devices) {
            tracing::error!(
                volume = %self.volume, %error,
                "failed to start the thread that removes the fenced device"
            );
        }
    }

    /// Closes the device in the agent and in the keeper, so that its remaining requests fail.
    pub fn close(&mut self, context: &mut Context<'_>) {
        if let Some((device, devices)) = self.device.take().zip(context.devices.as_deref()) {
            device.close(context.registry, devices);
        }
        self.drop_from_keeper(context);
    }

    fn drop_from_keeper(&self, context: &mut Context<'_>) {
        if let Some(devices) = context.devices.as_deref_mut()
            && let Err(error) = devices.host.keeper.drop_entry(self.volume)
        {
            tracing::warn!(volume = %self.volume, %error, "the keeper failed to release a device");
        }
    }
}
