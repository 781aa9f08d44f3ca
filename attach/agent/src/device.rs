//! [`Device`]: the block device of one volume, with the channel on which the kernel's requests arrive. It starts the
//! threads that create, grow and remove the device.

mod fuse;
pub(crate) mod host;
mod nbd;
mod notes;
mod when_full_notes;

use std::collections::VecDeque;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use holdfast_attach_control::VolumeSpec;
use holdfast_attach_fuse::{Session, request_bytes_max};
use holdfast_attach_handover::KEEPER_RETRY;
use holdfast_attach_kernel::loop_device::{self, DeviceError, Removal, step};
use holdfast_attach_kernel::{Recovery, nbd_device};
use holdfast_attach_peers::clock;
use holdfast_types::block::{Completion, Geometry, Request};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use mio::{Registry, Token, Waker};

use self::fuse::FuseChannel;
use self::host::DeviceHost;
use self::nbd::NbdChannel;
use crate::keeper_link::KeeperLinkError;
use crate::sys;
use crate::tokens::wake;
use crate::unanswered::{REQUEST_BYTES, Unanswered};

/// Time for the kernel to notice the end of an nbd connection, before it is offered the next one.
const RECONNECT_AFTER: Duration = Duration::from_millis(20);

/// The result of a thread that created or removed a device.
pub(crate) enum Outcome {
    /// The device with this number was created.
    Made(Result<u32, DeviceError>),
    /// The kernel was offered another connection for an nbd device.
    Offered,
    Removed(Removal, Result<(), DeviceError>),
}

/// Distinguishes the devices of one volume: a thread may end after its device was closed and the next one created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Serial(u64);

impl Serial {
    fn next() -> Serial {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Serial(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

pub(crate) struct Done {
    pub volume: VolumeId,
    pub device: Serial,
    pub outcome: Outcome,
}

/// What all devices of a worker share.
pub(crate) struct Devices {
    pub host: Arc<DeviceHost>,
    /// The kernel copies each request here. All of it is in memory and locked before the first read: if the process
    /// were killed in a page fault during the copy, the request would fail.
    buffer: Box<[u8]>,
    sender: Sender<Done>,
    done: Receiver<Done>,
    waker: Arc<Waker>,
}

impl Devices {
    pub fn new(host: Arc<DeviceHost>, waker: Arc<Waker>) -> Devices {
        let (sender, done) = channel();
        // Any byte but zero, so that the kernel allocates the pages now.
        let buffer = vec![0xFF; REQUEST_BYTES].into_boxed_slice();
        if let Err(error) = sys::lock_memory(&buffer) {
            tracing::info!(%error, "the agent cannot lock its request buffer in memory; continuing without");
        }
        Devices { host, buffer, sender, done, waker }
    }

    pub fn poll(&self) -> Option<Done> {
        self.done.try_recv().ok()
    }

    fn start(&self, device: &Device, work: impl FnOnce() -> Outcome + Send + 'static) -> io::Result<()> {
        let (volume, device) = (device.volume, device.serial);
        let (sender, waker) = (self.sender.clone(), self.waker.clone());
        std::thread::Builder::new().name("device".into()).spawn(move || {
            if sender.send(Done { volume, device, outcome: work() }).is_ok() {
                wake(&waker);
            }
        })?;
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("cannot {step}")]
    Io { step: &'static str, source: io::Error },
    #[error(transparent)]
    Keeper(#[from] KeeperLinkError),
    #[error(transparent)]
    Device(#[from] DeviceError),
}

impl OpenError {
    /// The error with its cause, for messages that carry only text.
    pub fn text(&self) -> String {
        match std::error::Error::source(self) {
            Some(source) => format!("{self}: {source}"),
            None => self.to_string(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A thread creates the device.
    Making,
    /// The device with this number exists.
    Ready(u32),
    /// A thread removes the device with this number.
    Removing(u32),
}

/// The result of one attempt to read a request.
pub(crate) enum Turn {
    /// Requests may be pending now, and more may follow.
    Progress,
    Waits,
    /// The kernel has ended the device, or the agent can no longer serve it.
    Ended(String),
}

enum Channel {
    Fuse(Box<FuseChannel>),
    Nbd(Box<NbdChannel>),
}

pub(crate) struct Device {
    volume: VolumeId,
    pub serial: Serial,
    /// By this name the device is found in the kernel; see [`loop_device::name`].
    name: String,
    geometry: Geometry,
    channel: Channel,
    stage: Stage,
    /// The volume has grown, and the device does not have the new size yet.
    outgrown: bool,
    /// Requests of the kernel, or their parts, that are not submitted to the volume yet. Nothing is read while there are
    /// any.
    pub pending: VecDeque<Request>,
}

impl Device {
    /// Starts to create the device; [`Outcome::Made`] reports the result.
    pub fn start(
        spec: &VolumeSpec,
        epoch: u64,
        geometry: Geometry,
        note: serde_json::Value,
        devices: &Devices,
        (registry, token): (&Registry, Token),
    ) -> Result<Device, OpenError> {
        let io = |step| move |source| OpenError::Io { step, source };
        let (volume, is_read_only) = (spec.volume, spec.read_only);
        let name = loop_device::name(volume, epoch);
        let unanswered = match devices.host.recovery(spec.key.is_some())? {
            Recovery::Kernel => None,
            Recovery::Memory => Some(Unanswered::create().map_err(io("create a memory file for unanswered requests"))?),
            Recovery::Nbd => {
                let started = Device::start_nbd(spec, &name, geometry, note, devices, (registry, token));
                return started.map_err(io("prepare the nbd device"));
            }
        };
        let channel =
            FuseChannel::new(volume, Session::new(name.clone(), geometry), loop_device::open_fuse()?, unanswered);
        // First of all, since the file system must outlive this process from its first request on.
        devices.host.keeper.ensure()?;
        devices.host.keeper.put(volume, note, &channel.descriptors())?;
        let mount = loop_device::mount(&channel.fuse, request_bytes_max(geometry))?;
        channel.register(registry, token).map_err(io("watch /dev/fuse"))?;
        let device = Device::new(volume, name.clone(), geometry, Channel::Fuse(channel.into()), Stage::Making);
        devices
            .start(&device, move || {
                Outcome::Made(loop_device::make(mount, &name, geometry.logical_block_bytes, is_read_only))
            })
            .map_err(io("start a thread"))?;
        Ok(device)
    }

    fn start_nbd(
        spec: &VolumeSpec,
        name: &str,
        geometry: Geometry,
        note: serde_json::Value,
        devices: &Devices,
        watch: (&Registry, Token),
    ) -> io::Result<Device> {
        let (volume, is_read_only) = (spec.volume, spec.read_only);
        // A device that was removed by force keeps its name until its last user closes it.
        let name = format!("{name}-{}", clock::now().since(Timestamp::ZERO).as_micros());
        let (mut channel, notes) = (NbdChannel::default(), devices.host.notes.clone());
        let socket = channel.connect(geometry, watch)?;
        let device = Device::new(volume, name.clone(), geometry, Channel::Nbd(channel.into()), Stage::Making);
        devices.start(&device, move || {
            let noted = notes.write(&name, &note).map_err(step("recording the nbd device"));
            Outcome::Made(noted.and_then(|()| nbd_device::make(&socket, &name, geometry, is_read_only)))
        })?;
        Ok(device)
    }

    /// Adopts a loop device that an earlier agent served, with the requests that have no reply yet.
    pub fn adopt(
        volume: VolumeId,
        epoch: u64,
        number: u32,
        geometry: Geometry,
        (fuse, requests): (OwnedFd, Option<OwnedFd>),
    ) -> io::Result<Device> {
        let name = loop_device::name(volume, epoch);
        let mut channel = FuseChannel::new(volume, Session::new(name.clone(), geometry), fuse, None);
        channel.take_over(requests)?;
        let mut device = Device::new(volume, name, geometry, Channel::Fuse(channel.into()), Stage::Ready(number));
        // The earlier agent may have stopped after it noted a new size and before the loop device had it.
        device.outgrown = true;
        device.grow();
        Ok(device)
    }

    /// Adopts an nbd device that an earlier agent served. Its first turn reconnects it.
    pub fn adopt_nbd(volume: VolumeId, name: String, number: u32, geometry: Geometry) -> Device {
        Device {
            outgrown: true,
            ..Device::new(volume, name, geometry, Channel::Nbd(Box::default()), Stage::Ready(number))
        }
    }

    fn new(volume: VolumeId, name: String, geometry: Geometry, channel: Channel, stage: Stage) -> Device {
        Device {
            volume,
            serial: Serial::next(),
            name,
            geometry,
            channel,
            stage,
            outgrown: false,
            pending: VecDeque::new(),
        }
    }

    fn number(&self) -> Option<u32> {
        match self.stage {
            Stage::Making => None,
            Stage::Ready(number) | Stage::Removing(number) => Some(number),
        }
    }

    /// The path of the device, once it exists.
    pub fn path(&self) -> Option<PathBuf> {
        self.number().map(if self.fuse().is_some() { loop_device::path } else { nbd_device::path })
    }

    pub fn is_making(&self) -> bool {
        self.stage == Stage::Making
    }

    pub fn is_removing(&self) -> bool {
        matches!(self.stage, Stage::Removing(_))
    }

    fn fuse(&self) -> Option<&FuseChannel> {
        match &self.channel {
            Channel::Fuse(channel) => Some(channel),
            Channel::Nbd(_) => None,
        }
    }

    /// What the keeper has to keep open; `None`: the device needs no keeper.
    pub fn descriptors(&self) -> Option<Vec<BorrowedFd<'_>>> {
        self.fuse().map(FuseChannel::descriptors)
    }

    /// Replaces what the next agent will know about the device.
    pub fn replace_note(&self, note: serde_json::Value, devices: &Devices) -> Result<(), OpenError> {
        match self.descriptors() {
            Some(descriptors) => Ok(devices.host.keeper.put(self.volume, note, &descriptors)?),
            None => {
                let written = devices.host.notes.write(&self.name, &note);
                written.map_err(|source| OpenError::Io { step: "record the nbd device", source })
            }
        }
    }

    pub fn recovery(&self) -> Recovery {
        self.fuse().map_or(Recovery::Nbd, FuseChannel::recovery)
    }

    /// Watches an adopted device. Each connection of an nbd device is watched when it begins.
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        self.fuse().map_or(Ok(()), |channel| channel.register(registry, token))
    }

    pub fn on_ready(&mut self, event: &mio::event::Event) {
        match &mut self.channel {
            Channel::Fuse(channel) => channel.on_ready(),
            Channel::Nbd(channel) => channel.on_ready(event),
        }
    }

    pub fn on_made(&mut self, number: u32) {
        self.stage = Stage::Ready(number);
        self.on_offered();
    }

    pub fn on_kept(&mut self) {
        if let Stage::Removing(number) = self.stage {
            self.stage = Stage::Ready(number);
        }
    }

    pub fn on_resized(&mut self, geometry: Geometry) {
        match &mut self.channel {
            Channel::Fuse(channel) => channel.on_resized(geometry),
            Channel::Nbd(channel) => channel.on_resized(geometry),
        }
        (self.geometry, self.outgrown) = (geometry, true);
        self.grow();
    }

    pub fn on_completion(&mut self, completion: Completion) {
        match &mut self.channel {
            Channel::Fuse(channel) => channel.on_completion(completion),
            Channel::Nbd(channel) => channel.on_completion(completion),
        }
    }

    /// Gives the device the new size, from a separate thread: the kernel waits for this one meanwhile.
    fn grow(&mut self) {
        let Some(number) = self.number().filter(|_| self.outgrown) else { return };
        let (name, bytes) = (self.name.clone(), self.geometry.size_bytes);
        match &mut self.channel {
            Channel::Fuse(channel) => {
                channel.notify_size();
                spawn(self.volume, "grow the loop device", move || loop_device::grow(number));
            }
            // The kernel would wait for requests that cannot complete, and accept no connection meanwhile.
            Channel::Nbd(channel) if !channel.is_connected() => return,
            Channel::Nbd(_) => {
                spawn(self.volume, "grow the nbd device", move || nbd_device::grow(number, &name, bytes))
            }
        }
        self.outgrown = false;
    }

    /// Starts to remove the device; [`Outcome::Removed`] reports the result. The device is served meanwhile, since its
    /// last writes arrive now.
    pub fn remove(&mut self, removal: Removal, devices: &Devices) -> io::Result<()> {
        let Stage::Ready(number) = self.stage else { return Ok(()) };
        let (name, remove) =
            (self.name.clone(), if self.fuse().is_some() { loop_device::remove } else { nbd_device::remove });
        devices.start(self, move || Outcome::Removed(removal, remove(number, &name, removal)))?;
        self.stage = Stage::Removing(number);
        Ok(())
    }

    /// Stops serving. The requests of a loop device fail once the keeper has closed its descriptor too; those of an nbd
    /// device would wait for the next connection, so it is disconnected.
    pub fn close(self, registry: &Registry, devices: &Devices) {
        if let Some(channel) = self.fuse() {
            return channel.deregister(registry);
        }
        let (number, notes, name) = (self.number(), devices.host.notes.clone(), self.name);
        spawn(self.volume, "disconnect the nbd device", move || {
            number.map_or(Ok(()), |number| nbd_device::remove(number, &name, Removal::Force))?;
            notes.remove(&name);
            Ok(())
        });
    }

    /// Reads from the kernel, and leaves requests to the volume in `pending`.
    pub fn turn(&mut self, devices: &mut Devices, watch: (&Registry, Token)) -> Turn {
        let turn = match (&mut self.channel, self.stage) {
            (Channel::Fuse(channel), _) => channel.turn(&mut devices.buffer, &mut self.pending),
            (Channel::Nbd(channel), Stage::Ready(number) | Stage::Removing(number)) if channel.needs_connection() => {
                let socket = channel.connect(self.geometry, watch);
                match socket.and_then(|socket| self.reconnect(number, socket, devices)) {
                    Ok(()) => Turn::Waits,
                    Err(error) => Turn::Ended(format!("failed to reconnect the nbd device: {error}")),
                }
            }
            (Channel::Nbd(channel), _) => channel.turn(&mut self.pending, watch),
        };
        if self.is_removing() && matches!(turn, Turn::Ended(_)) { Turn::Waits } else { turn }
    }

    /// Offers the socket to the kernel. If the kernel does not take it, the connection ends, and the next one begins.
    fn reconnect(&self, number: u32, socket: UnixStream, devices: &Devices) -> io::Result<()> {
        let (volume, name) = (self.volume, self.name.clone());
        if !nbd_device::carries(number, &name) {
            return Err(io::Error::other("it was removed"));
        }
        devices.start(self, move || {
            std::thread::sleep(RECONNECT_AFTER);
            if let Err(error) = nbd_device::reconnect(number, &name, &socket) {
                tracing::error!(%volume, error = error.text(), "failed to reconnect the nbd device; trying again");
                std::thread::sleep(KEEPER_RETRY);
            }
            Outcome::Offered
        })
    }

    /// A thread has offered a connection to the kernel, and has closed its own descriptor of it.
    pub fn on_offered(&mut self) {
        if let Channel::Nbd(channel) = &mut self.channel {
            channel.on_offered();
        }
        self.grow();
    }
}

/// Does something on another thread whose failure is only logged.
fn spawn(volume: VolumeId, what: &'static str, work: impl FnOnce() -> Result<(), DeviceError> + Send + 'static) {
    let spawned = std::thread::Builder::new().name("device".into()).spawn(move || {
        if let Err(error) = work() {
            tracing::error!(%volume, error = error.text(), "failed to {what}");
        }
    });
    if let Err(error) = spawned {
        tracing::error!(%volume, %error, "failed to start a thread to {what}");
    }
}
