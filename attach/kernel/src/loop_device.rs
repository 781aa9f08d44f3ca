//! Creates, finds and removes loop devices, each over a FUSE file that has no path.
//!
//! Everything here may wait for requests that the agent's own event loop answers, so it runs on separate threads,
//! except for what runs before that loop starts.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use holdfast_types::id::VolumeId;
use rustix::fs::{CWD, Dev, FileType, Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, UnmountFlags};

use crate::sys;

/// Attempts to get a free loop device: another process may take it first, but hardly this many times in a row.
const TRIES: usize = 16;
/// How long other processes have to close the device after it was cleared.
const CLOSED_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// `LOOP_MAJOR` of Linux `include/uapi/linux/major.h`.
const LOOP_MAJOR: u32 = 7;
/// The longest discard that the kernel sends at once: it holds a lock of the file meanwhile, and writes wait.
const DISCARD_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("{0}")]
    Unsupported(String),
    #[error("{step} failed")]
    Step { step: &'static str, source: io::Error },
    #[error("{0} is in use")]
    InUse(PathBuf),
    #[error("{0} does not support direct I/O on its backing file")]
    NoDirectIo(PathBuf),
}

impl DeviceError {
    /// The error with its cause, for messages that carry only text.
    pub fn text(&self) -> String {
        match std::error::Error::source(self) {
            Some(source) => format!("{self}: {source}"),
            None => self.to_string(),
        }
    }
}

pub fn step<E: Into<io::Error>>(step: &'static str) -> impl FnOnce(E) -> DeviceError {
    move |source| DeviceError::Step { step, source: source.into() }
}

/// Name of the file under the loop device. An epoch belongs to one agent, so a device with its name belongs to that
/// agent.
pub fn name(volume: VolumeId, epoch: u64) -> String {
    format!("holdfast-{volume}-{epoch}")
}

pub fn path(number: u32) -> PathBuf {
    PathBuf::from(format!("/dev/loop{number}"))
}

pub fn open_fuse() -> Result<OwnedFd, DeviceError> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
    rustix::fs::open("/dev/fuse", flags, Mode::empty()).map_err(step("opening /dev/fuse"))
}

/// Creates the file system of `fuse`; waits for none of its requests. `fuse` can be polled only after this.
///
/// The mount is attached to no path: only the loop device keeps it alive, so it does not propagate to other namespaces,
/// and no path can hang.
pub fn mount(fuse: impl AsFd, read_bytes_max: u32) -> Result<OwnedFd, DeviceError> {
    let fs = create_file_system(fuse, "holdfast", read_bytes_max, &[], None)?;
    let attributes =
        MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    rustix::mount::fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, attributes).map_err(step("fsmount"))
}

pub(crate) fn create_file_system(
    fuse: impl AsFd,
    source: &str,
    read_bytes_max: u32,
    flags: &[&str],
    selinux_context: Option<&str>,
) -> Result<OwnedFd, DeviceError> {
    let fs = rustix::mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC).map_err(step("fsopen"))?;
    let descriptor = fuse.as_fd().as_raw_fd().to_string();
    let max_read = read_bytes_max.to_string();
    let options = [
        ("source", source),
        ("fd", descriptor.as_str()),
        ("rootmode", "40000"),
        ("user_id", "0"),
        ("group_id", "0"),
        ("max_read", max_read.as_str()),
    ];
    for (key, value) in options {
        rustix::mount::fsconfig_set_string(&fs, key, value).map_err(step("fsconfig"))?;
    }
    for flag in flags {
        rustix::mount::fsconfig_set_flag(&fs, *flag).map_err(step("fsconfig"))?;
    }
    // The program `mount` also leaves this option out on a kernel without SELinux, which refuses it.
    if let Some(context) = selinux_context
        && let Err(error) = rustix::mount::fsconfig_set_string(&fs, "context", context)
    {
        tracing::warn!(context, %error, "the kernel refuses an SELinux context; the file system gets none");
    }
    rustix::mount::fsconfig_create(&fs).map_err(step("creating the FUSE file system"))?;
    Ok(fs)
}

/// Creates a loop device over the only file of the file system; returns the device's number.
pub fn make(mount: OwnedFd, name: &str, block_bytes: u32, is_read_only: bool) -> Result<u32, DeviceError> {
    // The device is read-only if its file is. Unlike `BLKROSET`, that ends with the device.
    let access = if is_read_only { OFlags::RDONLY } else { OFlags::RDWR };
    let file = rustix::fs::openat(&mount, name, access | OFlags::CLOEXEC, Mode::empty())
        .map_err(step("opening the FUSE file"))?;
    let control = File::open("/dev/loop-control").map_err(step("opening /dev/loop-control"))?;
    for _ in 0..TRIES {
        let number = sys::loop_free(&control).map_err(step("finding a free loop device"))?;
        let path = path(number);
        make_node(&path, FileType::BlockDevice, device_number(number))?;
        let device = OpenOptions::new().read(true).write(true).open(&path).map_err(step("opening the loop device"))?;
        match sys::loop_configure(&device, &file, block_bytes) {
            Ok(()) if has_direct_io(number) => {
                tune(number);
                return Ok(number);
            }
            Ok(()) => {
                sys::loop_clear(&device).map_err(step("clearing the loop device"))?;
                return Err(DeviceError::NoDirectIo(path));
            }
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {}
            // LOOP_CONFIGURE exists since Linux 5.8.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                return Err(DeviceError::Unsupported("loop devices for volumes need Linux 5.8 or later".into()));
            }
            Err(error) => return Err(step("configuring the loop device")(error)),
        }
    }
    Err(DeviceError::Unsupported("cannot get a free loop device: other processes took each one first".into()))
}

/// Creates the device node where no udev does, as in a container.
pub(crate) fn make_node(path: &Path, kind: FileType, number: Dev) -> Result<(), DeviceError> {
    match rustix::fs::mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, number) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => Ok(()),
        Err(error) => Err(step("creating a device node")(error)),
    }
}

fn sysfs(number: u32) -> PathBuf {
    PathBuf::from(format!("/sys/block/loop{number}/loop"))
}

/// The device number as the kernel states it: with the module's parameter `max_part`, minor numbers are not consecutive.
fn device_number(number: u32) -> Dev {
    stated_number(&format!("loop{number}")).unwrap_or(rustix::fs::makedev(LOOP_MAJOR, number))
}

/// The device number of the block device that has this name in the kernel.
pub(crate) fn stated_number(name: &str) -> Option<Dev> {
    let stated = fs::read_to_string(format!("/sys/block/{name}/dev")).ok()?;
    let (major, minor) = stated.trim().split_once(':')?;
    Some(rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?))
}

/// Adapts the device's queue to a volume. A device works without this too, only slower.
///
/// `write_cache` stays as it is, although a volume needs no flushes: the setting outlives the volume, and the kernel would
/// drop the flushes of the next program that gets this loop device.
fn tune(number: u32) {
    let path = format!("/sys/block/loop{number}/queue/discard_max_bytes");
    if let Err(error) = fs::write(&path, DISCARD_BYTES_MAX.to_string()) {
        tracing::debug!(%path, %error, "cannot adapt the queue of a loop device");
    }
}

fn has_direct_io(number: u32) -> bool {
    fs::read_to_string(sysfs(number).join("dio")).is_ok_and(|value| value.trim() == "1")
}

/// Whether the device still has the file of that name.
fn carries(number: u32, name: &str) -> bool {
    fs::read_to_string(sysfs(number).join("backing_file")).is_ok_and(|file| file.trim_end() == format!("/{name}"))
}

/// The number of the device that has the file of that name.
pub fn find(name: &str) -> Option<u32> {
    numbers("loop").find(|number| carries(*number, name))
}

/// The numbers of all block devices whose names are this prefix and a number.
pub(crate) fn numbers(prefix: &str) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten();
    entries.filter_map(move |entry| entry.ok()?.file_name().to_str()?.strip_prefix(prefix)?.parse().ok())
}

/// How a device is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// Only if it is unused, and after all its writes are flushed.
    Orderly,
    /// Only if it is unused; unwritten data is lost, since a fenced device cannot write it.
    Unused,
    /// Immediately: it cannot be opened any more, and current users get errors.
    Force,
}

pub fn remove(number: u32, name: &str, removal: Removal) -> Result<(), DeviceError> {
    let path = path(number);
    if !carries(number, name) {
        return Ok(());
    }
    // The device node may exist in another container's /dev only.
    make_node(&path, FileType::BlockDevice, device_number(number))?;
    let clear = || match sys::loop_clear(&open_for(&path, removal)?) {
        Err(error) if error.raw_os_error() != Some(libc::ENXIO) => Err(step("clearing the loop device")(error)),
        _ => Ok(()),
    };
    sys::without_descriptors(clear).map_err(step("starting a thread"))??;
    if removal == Removal::Force { Ok(()) } else { wait_closed(path, || carries(number, name)) }
}

/// Opens a device that is to be removed, and claims and flushes it as far as the removal requires.
pub(crate) fn open_for(path: &Path, removal: Removal) -> Result<File, DeviceError> {
    let exclusive = if removal == Removal::Force { 0 } else { libc::O_EXCL };
    let device = match OpenOptions::new().read(true).custom_flags(exclusive).open(path) {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => return Err(DeviceError::InUse(path.to_owned())),
        result => result.map_err(step("opening the device"))?,
    };
    if removal == Removal::Orderly {
        device.sync_all().map_err(step("flushing the device"))?;
    }
    Ok(device)
}

/// Waits for the end of a device that the kernel removes when its last user closes it.
pub(crate) fn wait_closed(path: PathBuf, exists: impl Fn() -> bool) -> Result<(), DeviceError> {
    let until = Instant::now() + CLOSED_WITHIN;
    while exists() {
        if Instant::now() >= until {
            return Err(DeviceError::InUse(path));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Grows the device to the size of its file.
pub fn grow(number: u32) -> Result<(), DeviceError> {
    let resize = || {
        let device = File::open(path(number)).map_err(step("opening the loop device"))?;
        sys::loop_resize(&device).map_err(step("growing the loop device"))
    };
    sys::without_descriptors(resize).map_err(step("starting a thread"))?
}

/// Removes a device whose FUSE server no longer exists: its requests fail immediately, so nothing here waits.
pub fn remove_leftover(name: &str) -> Result<(), DeviceError> {
    let Some(number) = find(name) else { return Ok(()) };
    let path = path(number);
    tracing::warn!(device = %path.display(), "removing a loop device whose agent and keeper both died");
    for target in mounts_of(&path).map_err(step("reading the mounts"))? {
        let flags = UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
        rustix::mount::unmount(&target, flags).map_err(step("unmounting the file system of a dead device"))?;
    }
    remove(number, name, Removal::Force)
}

/// Where the device is mounted, the last mount first.
fn mounts_of(device: &Path) -> io::Result<Vec<PathBuf>> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let mut targets: Vec<PathBuf> = table.lines().filter_map(|line| mount_of(line, device)).collect();
    targets.reverse();
    Ok(targets)
}

/// A line is `id parent major:minor root TARGET options [fields] - type SOURCE options`.
fn mount_of(line: &str, device: &Path) -> Option<PathBuf> {
    let (left, right) = line.split_once(" - ")?;
    let source = right.split(' ').nth(1)?;
    let target = left.split(' ').nth(4)?;
    (Path::new(source) == device).then(|| PathBuf::from(unescape(target)))
}

/// The kernel writes space, tab, line feed and backslash as three octal digits.
fn unescape(text: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (code, plain)| text.replace(code, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_other_devices_are_ignored() {
        let line = r"36 35 7:1 / /mnt/a\040b rw,noatime shared:1 - ext4 /dev/loop1 rw";
        assert_eq!(mount_of(line, Path::new("/dev/loop1")), Some(PathBuf::from("/mnt/a b")));
        assert_eq!(mount_of(line, Path::new("/dev/loop11")), None);
        assert_eq!(mount_of("36 35 7:1 / /mnt", Path::new("/dev/loop1")), None);
    }

    #[test]
    fn a_thread_that_waits_for_a_device_keeps_no_descriptor_of_its_process() {
        let file = File::open("/dev/null").unwrap();
        let link = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
        let is_open = || fs::read_link(&link).is_ok();
        assert!(!sys::without_descriptors(is_open).unwrap());
        assert!(is_open());
    }
}
