//! One volume that this host attaches: its attachment, the requests of its users, and its device or NBD socket.
//!
//! A request goes from the device or an NBD connection through [`Requests`] to the client of the attachment, and its
//! completion takes the same way back.

mod attachment;
pub(crate) mod context;
pub(crate) mod device_slot;
mod nbd_server;
mod requests;
mod space_queue;
mod status;

use std::time::Duration;

use holdfast_attach_client::{Client, ClientEffect};
use holdfast_attach_control::{Code, Failure, VolumeSpec, WhenFull};
use holdfast_attach_kernel::loop_device::{DeviceError, Removal};
use holdfast_types::block::Geometry;
use holdfast_types::memory::recycle;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Epoch, Instance};
use mio::{Registry, Token};

use self::attachment::{Attachment, Stage};
use self::context::Context;
use self::device_slot::{DeviceNote, DeviceSlot};
use self::nbd_server::NbdServer;
use self::requests::Requests;
use crate::device::{Device, Devices, Done, Outcome};
use crate::record::Record;
use crate::socket::SocketError;
use crate::throttle::Origin;

/// The state of one attached volume. The event loop owns it, reports every event to it or to its client, and then calls
/// [`Volume::pump`].
pub(crate) struct Volume {
    /// The epoch, its record, and the client that talks to the storage nodes.
    pub attachment: Attachment,
    /// The unanswered requests of the device and of all NBD connections.
    requests: Requests,
    /// Without a socket if the volume is served as a device.
    nbd: NbdServer,
    /// Empty if the volume is served over NBD.
    device: DeviceSlot,
    /// Size and block size. `None` until the first session opens or a device is adopted; changes when the volume is
    /// resized.
    geometry: Option<Geometry>,
    /// Empty; the memory for the next effects of the client.
    effects: Vec<ClientEffect>,
}

impl Volume {
    /// Binds the socket and starts to attach, or to resume the recorded epoch.
    pub fn start(
        spec: VolumeSpec,
        record: Option<Record>,
        instance: Instance,
        token_base: usize,
        context: &mut Context<'_>,
    ) -> Result<Volume, SocketError> {
        let id = spec.volume;
        let is_read_only = spec.read_only;
        let wait_max = spec.unavailable_after_ms.map(Duration::from_millis);
        let mut volume = Volume {
            attachment: Attachment::new(spec, record),
            requests: Requests::new(wait_max),
            nbd: NbdServer::new(id, is_read_only, token_base),
            device: DeviceSlot::new(id, Token(token_base)),
            geometry: None,
            effects: Vec::new(),
        };
        if !volume.attachment.is_fenced() {
            if let Some(path) = &volume.attachment.spec.nbd_socket {
                volume.nbd.listen(path, context.registry)?;
            }
            volume.attachment.open(instance, context);
        }
        Ok(volume)
    }

    /// The client, to which the event loop reports replies and lost connections of the storage nodes.
    pub fn client(&mut self) -> Option<&mut Client> {
        self.attachment.client.as_mut()
    }

    /// Number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.requests.outstanding()
    }

    /// Whether an agent that shuts down has nothing to wait for. The next one gets the writes that wait for space.
    pub fn has_drained(&self) -> bool {
        self.outstanding() == self.requests.space.delayed_count()
    }

    pub fn device(&self) -> Option<&Device> {
        self.device.device()
    }

    /// What the keeper stores for the next agent.
    pub fn note(&self) -> DeviceNote {
        let geometry = self.geometry.expect("a volume with a device has a geometry");
        let spec = VolumeSpec { nodes: self.attachment.nodes.noted().to_vec(), ..self.attachment.spec.clone() };
        DeviceNote {
            epoch: self.attachment.record().expect("a volume with a device has a record").epoch,
            size_bytes: geometry.size_bytes,
            logical_block_bytes: geometry.logical_block_bytes,
            spec,
        }
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        // While the client's window is full, completions trigger the next submission, not this deadline.
        let can_submit = self.attachment.client.as_ref().is_some_and(Client::can_submit);
        let throttled = self.requests.throttled_until().filter(|_| can_submit);
        let device = self.device.deadline(self.attachment.is_fenced());
        let retry = self.requests.space.deadline();
        [self.attachment.deadline(), throttled, retry, device, self.nbd.deadline()].into_iter().flatten().min()
    }

    /// An event of the socket or device (slot 0), or of the connection in `slot`.
    pub fn on_ready(&mut self, slot: usize, event: &mio::event::Event) {
        self.nbd.on_ready(slot, event);
        if let Some(device) = self.device.device_mut().filter(|_| slot == 0) {
            device.on_ready(event);
        }
    }

    /// A thread has created or removed the loop device, or has failed to.
    pub fn on_device(&mut self, done: Done, context: &mut Context<'_>) {
        let Some(device) = self.device.device_mut().filter(|device| device.serial == done.device) else { return };
        match done.outcome {
            Outcome::Made(made) => self.device.on_made(made, context),
            Outcome::Offered => device.on_offered(),
            Outcome::Removed(_, Ok(())) => {
                self.device.close(context);
                self.attachment.release_epoch(context);
            }
            // The forced detach arrived while this removal waited for the users.
            Outcome::Removed(Removal::Orderly | Removal::Unused, Err(_)) if self.attachment.is_forced() => {
                device.on_kept();
                if let Err(failure) = self.device.remove(Removal::Force, context) {
                    self.attachment.refuse_detach(failure);
                }
            }
            Outcome::Removed(_, Err(error)) => {
                device.on_kept();
                let code = if matches!(error, DeviceError::InUse(_)) { Code::InUse } else { Code::Failed };
                self.attachment.refuse_detach(Failure { code, message: error.text() });
            }
        }
    }

    /// Continues to serve a device that an earlier agent created.
    pub fn adopt(&mut self, device: Device, geometry: Geometry, registry: &Registry) -> std::io::Result<()> {
        self.device.adopt(device, registry)?;
        self.set_geometry(geometry);
        Ok(())
    }

    /// Continues with what an earlier agent has noted for an adopted device.
    pub fn adopt_when_full(&mut self, devices: &Devices) {
        if let Some(path) = self.device.path() {
            self.requests.space.set_when_full(devices.host.when_full_notes.read(self.attachment.spec.volume, &path));
        }
    }

    pub fn set_when_full(&mut self, when_full: WhenFull, context: &Context<'_>) -> Result<(), Failure> {
        if !self.attachment.spec.device {
            let message = "the volume is served over NBD, where writes cannot wait for space: attach a device".into();
            return Err(Failure { code: Code::Exists, message });
        }
        self.requests.space.set_when_full(when_full);
        self.note_when_full(context);
        Ok(())
    }

    fn note_when_full(&self, context: &Context<'_>) {
        if let Some(devices) = context.devices.as_deref() {
            devices.host.when_full_notes.write(self.attachment.spec.volume, self.requests.space.when_full());
        }
    }

    /// Detaches the volume at the cluster unless `keep`, and removes its record. Refused while a client uses the
    /// device, unless `force`.
    ///
    /// A device is removed first; [`Volume::on_device`] then continues the detach.
    pub fn detach(&mut self, force: bool, keep: bool, context: &mut Context<'_>) -> Result<(), Failure> {
        self.attachment.on_detach_command(context.now, force, keep);
        self.begin_detach(force, context).inspect_err(|_| self.attachment.withdraw_force())?;
        if force {
            self.requests.space.set_when_full(WhenFull::Stop);
        }
        Ok(())
    }

    fn begin_detach(&mut self, force: bool, context: &mut Context<'_>) -> Result<(), Failure> {
        // Every request to a fenced device fails: there is nothing to write out and no user to wait for.
        let removal = if force || self.attachment.is_fenced() { Removal::Force } else { Removal::Orderly };
        if self.device.remove(removal, context)? {
            return Ok(());
        }
        let users = self.nbd.users();
        if users > 0 && !force && self.attachment.admits_users() {
            let message = format!("the device is in use by {users} connections");
            return Err(Failure { code: Code::InUse, message });
        }
        self.attachment.release_epoch(context);
        Ok(())
    }

    /// Checks in the next turn whether the fenced device can be removed; returns false if there is no device.
    pub fn release(&mut self, now: Timestamp) -> bool {
        self.device.release(now)
    }

    /// Processes all pending work; returns true if more work can be done immediately.
    pub fn pump(&mut self, context: &mut Context<'_>) -> bool {
        if self.attachment.is_overdue(context.now) {
            let unconfirmed_writes = self.requests.unconfirmed_writes();
            // Threads that wait for the device get errors from here on.
            self.device.close(context);
            self.attachment.abandon(unconfirmed_writes, context);
        }
        self.requests.space.on_deadline(context.now);
        loop {
            let mut progress = self.run_effects(context);
            self.update_access(context);
            self.update_note(context);
            progress |= self.submit_delayed(context);
            let (submitted, mut more) = self.device.serve(&mut self.attachment, &mut self.requests, context);
            progress |= submitted;
            more |= self.nbd.serve(context);
            let is_limited = self.attachment.is_in_use();
            if let Some(client) = &mut self.attachment.client {
                let all = !context.takes_input || !is_limited;
                progress |= self.requests.submit_throttled(context.now, client, all);
                if context.takes_input {
                    progress |= self.nbd.submit(context.now, client, &mut self.requests, is_limited);
                }
            }
            if !progress {
                return more;
            }
        }
    }

    fn submit_delayed(&mut self, context: &Context<'_>) -> bool {
        let Some(client) = self.attachment.client.as_mut().filter(|_| context.takes_input) else { return false };
        self.requests.submit_delayed(context.now, self.attachment.spec.volume, client, |completion| {
            if let Some(device) = self.device.device_mut() {
                device.on_completion(completion);
            }
        })
    }

    /// Opens and closes the ways to the volume, as its stage requires: the device, the NBD socket, new connections.
    fn update_access(&mut self, context: &mut Context<'_>) {
        if !self.attachment.admits_users() {
            self.nbd.close_socket();
        }
        if self.attachment.is_fenced() {
            self.device.remove_if_unused(context);
        }
        if !context.takes_input || self.attachment.stage() != Stage::Serving {
            return;
        }
        if self.attachment.spec.device && self.attachment.is_in_use() && self.device.is_vacant(context.now) {
            let geometry = self.geometry.expect("a volume is served once its geometry is known");
            self.note_when_full(context);
            self.device.create(&self.note(), geometry, context);
        }
        // One of the effects may just have started to serve the volume, while connections wait to be accepted.
        if let Some(geometry) = self.geometry {
            self.nbd.accept(geometry, context);
        }
    }

    /// Lets the next agent search for the replicas where they are now.
    fn update_note(&mut self, context: &mut Context<'_>) {
        let device = self.device.device().filter(|device| !device.is_making());
        if self.attachment.nodes.take_note_due(device.is_some())
            && let Some((device, devices)) = device.zip(context.devices.as_deref_mut())
            && let Err(error) = device.replace_note(self.note().to_json(), devices)
        {
            // A keeper gets all notes again when it is back.
            let volume = self.attachment.spec.volume;
            tracing::warn!(%volume, error = error.text(), "failed to record where the replicas are for the next agent");
        }
    }

    /// Executes what the client has decided. Returns whether there was anything.
    fn run_effects(&mut self, context: &mut Context<'_>) -> bool {
        let Some(client) = &mut self.attachment.client else { return false };
        let mut effects = client.exchange_effects(std::mem::take(&mut self.effects));
        let any = !effects.is_empty();
        for effect in effects.drain(..) {
            match effect {
                ClientEffect::Send { to, request } => context.peers.send(to, &request),
                ClientEffect::Complete(completion) => {
                    let volume = self.attachment.spec.volume;
                    let completed = self.requests.on_completion(context.now, volume, completion);
                    let Some((origin, completion)) = completed else { continue };
                    match origin {
                        Origin::Device => {
                            if let Some(device) = self.device.device_mut() {
                                device.on_completion(completion);
                            }
                        }
                        Origin::Connection { slot, serial } => self.nbd.on_completion(slot, serial, completion),
                    }
                }
                ClientEffect::Attached { epoch, geometry, formatted, .. } => {
                    self.on_attached(epoch, geometry);
                    self.attachment.on_attached(epoch, formatted, context.recorder);
                }
                ClientEffect::Refused(refusal) => self.attachment.on_refused(&refusal, context.recorder),
                ClientEffect::Fenced => {
                    let reason = "another attachment has taken over the volume".into();
                    self.attachment.on_fenced(reason, context.recorder);
                }
                ClientEffect::Detached => {
                    tracing::info!(volume = %self.attachment.spec.volume, "volume detached");
                    self.attachment.forget(context.recorder);
                }
                ClientEffect::Resized(geometry) => {
                    self.set_geometry(geometry);
                    self.nbd.on_resized(geometry);
                    if let Some(device) = self.device.device_mut() {
                        device.on_resized(geometry);
                    }
                }
                ClientEffect::Limited(limits) => self.requests.set_limits(limits, context.now),
                ClientEffect::FormattedSet(formatted) => self.attachment.on_formatted_set(formatted),
                ClientEffect::Replicas(nodes) => {
                    if let Some(replicas) = self.attachment.replicas() {
                        replicas.replace(context.now, context.peers, nodes);
                    }
                }
                ClientEffect::MoreReplicas(nodes) => {
                    if let Some(replicas) = self.attachment.replicas() {
                        replicas.extend(context.now, context.peers, nodes);
                    }
                }
            }
        }
        recycle(&mut effects);
        self.effects = effects;
        any
    }

    /// An adopted device may be smaller than the volume, which can grow while no agent runs.
    fn on_attached(&mut self, epoch: Epoch, geometry: Geometry) {
        tracing::info!(
            volume = %self.attachment.spec.volume, epoch = epoch.0, size_bytes = geometry.size_bytes,
            "volume attached"
        );
        if let Some(device) = self.device.device_mut().filter(|_| self.geometry != Some(geometry)) {
            device.on_resized(geometry);
        }
        self.set_geometry(geometry);
    }

    /// No request is accepted before this.
    fn set_geometry(&mut self, geometry: Geometry) {
        self.geometry = Some(geometry);
        if let Some(key) = &self.attachment.spec.key {
            self.requests.encrypt_with(key, geometry);
        }
    }
}
