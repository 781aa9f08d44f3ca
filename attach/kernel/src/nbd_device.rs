//! Creates, reconnects, grows and removes devices of the kernel's nbd driver. Names and numbers are those of Linux
//! `include/uapi/linux/nbd-netlink.h`.
//!
//! A device has no time limit for requests, so the kernel never fails one and never closes a connection that is slow.
//! Instead it checks at intervals whether a waiting request was sent on a former connection, and then sends it again.
//!
//! Except for [`check`] and [`find`], everything here may wait for the agent's event loop, and runs on other threads.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use holdfast_attach_nbd::{KERNEL_FLAGS, KERNEL_FLAGS_READ_ONLY};
use holdfast_types::block::Geometry;
use rustix::fs::FileType;

use crate::loop_device::{self, DeviceError, Removal, step};
use crate::netlink::{Attributes, Family};
use crate::sys;

const CMD_CONNECT: u8 = 1;
const CMD_DISCONNECT: u8 = 2;
const CMD_RECONFIGURE: u8 = 3;
const ATTR_INDEX: u16 = 1;
const ATTR_SIZE_BYTES: u16 = 2;
const ATTR_BLOCK_SIZE_BYTES: u16 = 3;
const ATTR_TIMEOUT: u16 = 4;
const ATTR_SERVER_FLAGS: u16 = 5;
const ATTR_CLIENT_FLAGS: u16 = 6;
const ATTR_SOCKETS: u16 = 7;
const ATTR_DEAD_CONN_TIMEOUT: u16 = 8;
const ATTR_BACKEND_IDENTIFIER: u16 = 10;
const SOCK_ITEM: u16 = 1;
const SOCK_FD: u16 = 1;
const CFLAG_DISCONNECT_ON_CLOSE: u64 = 2;

/// How long requests wait for the next agent: a year, because the kernel has no value for no limit.
const RECONNECT_SECONDS: u64 = 365 * 24 * 3600;
/// The interval of the check. The kernel's timer for it has a resolution of one second.
const CHECK_EVERY_MS: &str = "1000";
/// The driver answers only in the network namespace of the host. A pod has the host's `/proc` at the first path.
const HOST_NETWORKS: [&str; 2] = ["/host/proc/1/ns/net", "/proc/1/ns/net"];

/// Checks that the driver is loaded and answers.
pub fn check() -> Result<(), DeviceError> {
    // A request would make the kernel load the module.
    if !Path::new("/sys/module/nbd").exists() {
        return Err(DeviceError::Unsupported("the kernel's nbd driver is not loaded".into()));
    }
    driver().map(drop).map_err(step("reaching the kernel's nbd driver (in Kubernetes, set spec.preferNbd)"))
}

fn driver() -> io::Result<Family> {
    Family::open("nbd").or_else(|error| {
        let namespace = HOST_NETWORKS.iter().find_map(|path| File::open(path).ok()).ok_or(error)?;
        // The socket stays in the namespace in which it was created.
        let thread = std::thread::Builder::new()
            .spawn(move || sys::enter_network(&namespace).and_then(|()| Family::open("nbd")))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub fn path(number: u32) -> PathBuf {
    PathBuf::from(format!("/dev/nbd{number}"))
}

fn attribute(number: u32, name: &str) -> String {
    fs::read_to_string(format!("/sys/block/nbd{number}/{name}")).unwrap_or_default().trim().to_owned()
}

/// Whether the device still has this name.
pub fn carries(number: u32, name: &str) -> bool {
    attribute(number, "backend") == name
}

pub fn find(name: &str) -> Option<u32> {
    loop_device::numbers("nbd").find(|number| carries(*number, name))
}

/// Creates a device whose requests arrive at the other end of the socket; returns its number.
pub fn make(socket: &UnixStream, name: &str, geometry: Geometry, is_read_only: bool) -> Result<u32, DeviceError> {
    let flags = if is_read_only { KERNEL_FLAGS_READ_ONLY } else { KERNEL_FLAGS };
    // It gets its size last, so that it has no requests while its queue is set up.
    let request = with_socket(socket)
        .with_text(ATTR_BACKEND_IDENTIFIER, name)
        .with(ATTR_SIZE_BYTES, 0_u64.to_ne_bytes())
        .with(ATTR_BLOCK_SIZE_BYTES, u64::from(geometry.logical_block_bytes).to_ne_bytes())
        .with(ATTR_SERVER_FLAGS, u64::from(flags).to_ne_bytes())
        .with(ATTR_TIMEOUT, 0_u64.to_ne_bytes())
        .with(ATTR_DEAD_CONN_TIMEOUT, RECONNECT_SECONDS.to_ne_bytes());
    let index = driver().and_then(|driver| driver.call(CMD_CONNECT, &request)?.get(ATTR_INDEX));
    let number = u32::from_ne_bytes(index.map_err(step("creating the nbd device"))?);
    let completed = match carries(number, name) {
        true => grow(number, name, geometry.size_bytes),
        false => Err(DeviceError::Unsupported("nbd devices for volumes need Linux 5.14 or later".into())),
    };
    if completed.is_err() {
        call(CMD_DISCONNECT, number, name, Attributes::default())
            .map_err(step("removing the incomplete nbd device"))?;
    }
    completed.map(|()| number)
}

/// Gives the device at least this size. This also completes a device that an earlier agent has begun to create.
pub fn grow(number: u32, name: &str, bytes: u64) -> Result<(), DeviceError> {
    // Threads with different sizes must not overtake each other. Each device has a lock of its own, because growing waits
    // for its requests. The kernel uses the numbers again, so the table stays small.
    static GROWING: Mutex<BTreeMap<u32, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let lock = Arc::clone(GROWING.lock().unwrap_or_else(PoisonError::into_inner).entry(number).or_default());
    let _alone = lock.lock();
    let present = attribute(number, "size").parse::<u64>().unwrap_or(0) * 512;
    if present == 0 {
        let device = loop_device::stated_number(&format!("nbd{number}")).ok_or(io::ErrorKind::NotFound);
        loop_device::make_node(&path(number), FileType::BlockDevice, device.map_err(step("finding the nbd device"))?)?;
        let interval = fs::write(format!("/sys/block/nbd{number}/queue/io_timeout"), CHECK_EVERY_MS);
        interval.map_err(step("setting how soon the nbd device repeats requests"))?;
    }
    if present >= bytes {
        return Ok(());
    }
    let size = Attributes::default().with(ATTR_SIZE_BYTES, bytes.to_ne_bytes());
    call(CMD_RECONFIGURE, number, name, size).map_err(step("growing the nbd device"))
}

/// Replaces the dead connection. If the kernel has not noticed its end yet, it closes the new one and reports no error.
pub fn reconnect(number: u32, name: &str, socket: &UnixStream) -> Result<(), DeviceError> {
    call(CMD_RECONFIGURE, number, name, with_socket(socket)).map_err(step("reconnecting the nbd device"))
}

pub fn remove(number: u32, name: &str, removal: Removal) -> Result<(), DeviceError> {
    if !carries(number, name) {
        return Ok(());
    }
    if removal == Removal::Force {
        return call(CMD_DISCONNECT, number, name, Attributes::default()).map_err(step("disconnecting the nbd device"));
    }
    let device = loop_device::open_for(&path(number), removal)?;
    // A process that has it open without claiming it keeps it until it closes it.
    let flags = Attributes::default().with(ATTR_CLIENT_FLAGS, CFLAG_DISCONNECT_ON_CLOSE.to_ne_bytes());
    call(CMD_RECONFIGURE, number, name, flags).map_err(step("disconnecting the nbd device"))?;
    drop(device);
    loop_device::wait_closed(path(number), || carries(number, name))
}

fn with_socket(socket: &UnixStream) -> Attributes {
    let item = Attributes::default().with(SOCK_FD, socket.as_raw_fd().to_ne_bytes());
    Attributes::default().with_nested(ATTR_SOCKETS, Attributes::default().with_nested(SOCK_ITEM, item))
}

fn call(command: u8, number: u32, name: &str, attributes: Attributes) -> io::Result<()> {
    let request = attributes.with(ATTR_INDEX, number.to_ne_bytes()).with_text(ATTR_BACKEND_IDENTIFIER, name);
    driver()?.call(command, &request).map(drop)
}
