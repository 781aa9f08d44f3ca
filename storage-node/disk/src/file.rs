//! A file or a block device as a disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use holdfast_storage_node_store::device::{BLOCK_BYTES, Device, Region, check_range, gone, is_gone};
use holdfast_storage_node_store::group::OpenError;
use holdfast_storage_node_store::ops::AlignedBuffer;
use holdfast_storage_node_store::parts::Layout;

use crate::bugs;
use crate::patience::{Attempt, PAUSE, retry_while_busy};

/// The directory in which the system creates device nodes; no other program creates files there.
const DEVICES: &str = "/dev";
/// A tmpfs for files, and the only such place below [`DEVICES`].
const SHARED_MEMORY: &str = "/dev/shm";
/// How long to wait for a disk that is in use. A process that has just exited may have operations in flight, and `udev`
/// opens each device after it was closed.
const IN_USE_MAX: Duration = Duration::from_secs(1);

/// Why a disk was not opened as a device.
#[derive(Debug, thiserror::Error)]
pub enum FileDeviceError {
    #[error("{path} is in use by another process")]
    Locked { path: PathBuf },
    #[error(
        "{path} is in use: another process has it open, a file system on it is mounted, or another device is built on \
         it; fuser and lsblk show which"
    )]
    Claimed { path: PathBuf },
    #[error(
        "device {path} does not exist, and no file is created in its place: attach the disk, or correct the path; \
         nothing was changed"
    )]
    NoDevice { path: PathBuf },
    #[error("{path} is neither a file nor a block device")]
    NotADisk { path: PathBuf },
    #[error("{path} already exists")]
    Exists { path: PathBuf },
    #[error("cannot {action} {path}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

/// No other process can open the disk while this value exists, nor while operations of a dead process are in flight:
/// the kernel ends the exclusion with the last reference to the open file. For a regular file the exclusion is a lock.
/// The lock belongs to the file itself, so it covers every name of the file and every container. A block device can
/// have many device nodes, and a lock on one of them does not cover the others. So the device itself is opened
/// exclusively, which also excludes a process that opens one of its partitions, or the disk that it is a partition of.
///
/// I/O is direct where the file system supports it, else through the page cache. In both cases only `flush` makes
/// writes durable.
///
/// Reads that may be served from memory use a second descriptor, with the page cache and without read-ahead. The kernel
/// reclaims that memory when it needs it, and it never contains unwritten data. A direct write makes the kernel drop
/// the pages it changes. If another program reads them meanwhile, they may keep old bytes, which their checksum reveals.
#[derive(Debug)]
pub struct FileDevice {
    /// For log messages.
    path: PathBuf,
    file: File,
    /// For cached reads; `None` if `file` itself uses the page cache.
    cached: Option<File>,
    /// Where offset 0 is in the file; only a part begins later.
    start: u64,
    bytes: u64,
    direct: bool,
    /// Others write to the rest of the file.
    is_shared: bool,
}

impl FileDevice {
    /// Opens an existing disk for this process alone.
    pub fn open(path: &Path) -> Result<FileDevice, FileDeviceError> {
        Self::open_with(path, OpenOptions::new().read(true).write(true))
    }

    /// As [`FileDevice::open`], but the kernel refuses every write. The disk may be one that only allows reads.
    pub fn open_read_only(path: &Path) -> Result<FileDevice, FileDeviceError> {
        Self::open_with(path, OpenOptions::new().read(true))
    }

    fn open_with(path: &Path, options: &OpenOptions) -> Result<FileDevice, FileDeviceError> {
        let deadline = Instant::now() + IN_USE_MAX;
        loop {
            match Self::open_now(path, options) {
                Err(FileDeviceError::Locked { .. } | FileDeviceError::Claimed { .. }) if Instant::now() < deadline => {
                    std::thread::sleep(PAUSE);
                }
                result => return result,
            }
        }
    }

    fn open_now(path: &Path, options: &OpenOptions) -> Result<FileDevice, FileDeviceError> {
        let failed = |action| move |source| FileDeviceError::Io { action, path: path.to_owned(), source };
        let kind = fs::metadata(path).map_err(failed("open"))?.file_type();
        // Opening it only for reading would wait for a writer.
        if kind.is_fifo() {
            return Err(FileDeviceError::NotADisk { path: path.to_owned() });
        }
        let is_device = kind.is_block_device();
        let (file, direct) =
            open_exclusively(path, options, is_device).map_err(|error| match error.raw_os_error() {
                Some(libc::EBUSY) if is_device => FileDeviceError::Claimed { path: path.to_owned() },
                _ => failed("open")(error),
            })?;
        let kind = file.metadata().map_err(failed("inspect"))?.file_type();
        if kind.is_block_device() != is_device {
            return Err(failed("open")(io::Error::other("it was replaced while it was being opened")));
        }
        if !kind.is_file() && !is_device {
            return Err(FileDeviceError::NotADisk { path: path.to_owned() });
        }
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(FileDeviceError::Locked { path: path.to_owned() }),
            Err(fs::TryLockError::Error(error)) => return Err(failed("lock")(error)),
        }
        let bytes = usable_bytes(&file).map_err(failed("measure"))?;
        let cached = if direct { Some(open_cached(path).map_err(failed("open"))?) } else { None };
        Ok(FileDevice { path: path.to_owned(), file, cached, start: 0, bytes, direct, is_shared: false })
    }

    /// Opens a block device only to read it, past the page cache. Other processes may have it open, and are not kept
    /// from opening it.
    pub fn inspect(path: &Path) -> io::Result<FileDevice> {
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)?;
        let (path, bytes) = (path.to_owned(), usable_bytes(&file)?);
        Ok(FileDevice { path, file, cached: None, start: 0, bytes, direct: true, is_shared: false })
    }

    /// Creates a file of `bytes`, reserves its space, and opens it. An existing file is never changed, and no file is
    /// created where a device should be.
    ///
    /// The file has another name until it is complete. Otherwise an incomplete one, left by a full file system or a
    /// crash, would be mistaken for a small disk.
    pub fn create(path: &Path, bytes: u64) -> Result<FileDevice, FileDeviceError> {
        let failed = |action| move |source| FileDeviceError::Io { action, path: path.to_owned(), source };
        if is_place_of_a_device(path) && !bugs::FILE_IN_PLACE_OF_DEVICE.is_planted() {
            return Err(FileDeviceError::NoDevice { path: path.to_owned() });
        }
        let new = path.with_added_extension("new");
        // Removed, never truncated: after a crash it may be a second name of a complete disk.
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed("clean up beside")(error)),
            _ => {}
        }
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&new);
        let file = file.map_err(failed("create"))?;
        let made = reserve(&file, bytes).map_err(failed("reserve the space of"));
        let made = made.and_then(|()| file.sync_all().map_err(failed("flush")));
        let made = made.and_then(|()| match fs::hard_link(&new, path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(FileDeviceError::Exists { path: path.to_owned() })
            }
            linked => linked.map_err(failed("link")),
        });
        let removed = fs::remove_file(&new).map_err(failed("remove the temporary name of"));
        made.and(removed)?;
        let directory = match path.parent() {
            Some(directory) if !directory.as_os_str().is_empty() => directory,
            _ => Path::new("."),
        };
        File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("flush the directory of"))?;
        drop(file);
        Self::open(path)
    }

    /// A range of this disk as a disk of its own. It refers to the same open file, so other processes stay excluded
    /// until the operations of all parts have ended.
    pub fn part(&self, region: Region) -> io::Result<FileDevice> {
        check_range(region.end, 0, self.bytes)?;
        Ok(FileDevice {
            path: self.path.clone(),
            file: self.file.try_clone()?,
            cached: self.cached.as_ref().map(File::try_clone).transpose()?,
            start: self.start + region.start,
            bytes: region.bytes(),
            direct: self.direct,
            is_shared: self.is_shared || region.bytes() < self.bytes,
        })
    }

    /// The parts into which the disk was divided when it was formatted; an empty disk has one.
    pub fn parts(&self) -> Result<Vec<FileDevice>, OpenError> {
        let layout = Layout::read(self)?.unwrap_or(Layout::even(self.bytes, 1));
        Ok(layout.parts().map(|(_, region)| self.part(region)).collect::<io::Result<_>>()?)
    }

    /// The place of a range in the file.
    pub(crate) fn locate(&self, offset: u64, length: usize) -> io::Result<u64> {
        check_range(offset, length, self.bytes).map(|()| self.start + offset)
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// The descriptor for reads that may be served from memory.
    pub(crate) fn cached_fd(&self) -> RawFd {
        self.cached.as_ref().unwrap_or(&self.file).as_raw_fd()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Drops the pages of the whole file from the page cache. After a failed flush, Linux keeps pages as clean that never
    /// reached the disk.
    pub fn drop_cache(&self) -> io::Result<()> {
        // Dirty pages would stay. The first flush may still report the former error.
        self.flush().or_else(|_| self.flush())?;
        // SAFETY: the descriptor is open for the length of the call; no memory is passed.
        let error = unsafe { libc::posix_fadvise(self.file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        if error == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(error)) }
    }

    /// Whether the page cache is bypassed.
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        retry_while_busy(&self.path, Attempt::Read, || self.file.read_exact_at(buffer, offset))
            .map_err(|error| self.explain(error))
    }

    /// The error that shows that the device has disappeared, if it has. Linux sets the size of a disk that was pulled, or
    /// whose controller was given up, to zero.
    pub fn disappearance(&self) -> Option<io::Error> {
        let (expected, path) = (self.start + self.bytes, self.path.display());
        match usable_bytes(&self.file) {
            Ok(bytes) if bytes >= expected => None,
            Ok(bytes) => Some(gone(io::Error::other(format!("{path} has shrunk from {expected} to {bytes} bytes")))),
            Err(error) => Some(mark_if_gone(error)).filter(is_gone),
        }
    }

    /// Marks the error of an operation if the device has disappeared. Beyond the end of a device, reads return nothing
    /// and writes fail as if a file system were full.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        self.disappearance().unwrap_or_else(|| mark_if_gone(error))
    }

    /// Calls `work` with `data`, or with an aligned copy where direct I/O does not accept the address of `data`.
    fn aligned<T>(&self, data: &[u8], work: impl FnOnce(&[u8]) -> T) -> T {
        if self.direct && !(data.as_ptr() as usize).is_multiple_of(BLOCK_BYTES) {
            work(&AlignedBuffer::padded(data))
        } else {
            work(data)
        }
    }
}

impl AsRawFd for FileDevice {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl Device for FileDevice {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let offset = self.locate(offset, buffer.len())?;
        if self.direct && !(buffer.as_ptr() as usize).is_multiple_of(BLOCK_BYTES) {
            let mut aligned = AlignedBuffer::zeroed(buffer.len());
            self.read(offset, &mut aligned)?;
            buffer.copy_from_slice(&aligned);
            return Ok(());
        }
        self.read(offset, buffer)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let offset = self.locate(offset, data.len())?;
        let write = |data: &[u8]| retry_while_busy(&self.path, Attempt::Write, || self.file.write_all_at(data, offset));
        self.aligned(data, write).map_err(|error| self.explain(error))
    }

    fn flush(&self) -> io::Result<()> {
        retry_while_busy(&self.path, Attempt::Flush, || self.file.sync_data())
    }
}

/// The size of a file or device, in whole blocks. Unlike a seek, this takes no lock that a reader of a hanging device may
/// hold.
pub fn usable_bytes(file: &File) -> io::Result<u64> {
    const BLKGETSIZE64: libc::Ioctl = libc::_IOR::<usize>(0x12, 114);
    let metadata = file.metadata()?;
    let mut bytes = metadata.len();
    // The metadata of a block device states 0.
    if metadata.file_type().is_block_device()
        // SAFETY: the descriptor is open for the length of the call, which writes one u64 to the address that it gets.
        && unsafe { libc::ioctl(file.as_raw_fd(), BLKGETSIZE64, &raw mut bytes) } != 0
    {
        return Err(io::Error::last_os_error());
    }
    Ok(bytes - bytes % BLOCK_BYTES as u64)
}

/// The number of the block device behind a loop device; zero if that is a file.
pub fn device_behind_loop(loop_device: &File) -> io::Result<u64> {
    const LOOP_GET_STATUS64: libc::Ioctl = 0x4C05;
    // `struct loop_info64` has 232 bytes, and `lo_rdevice` is its third field.
    let mut status = [0_u64; 29];
    // SAFETY: the descriptor is open for the length of the call, which writes one such struct to the address that it gets.
    if unsafe { libc::ioctl(loop_device.as_raw_fd(), LOOP_GET_STATUS64, status.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(status[2])
}

/// Marks the errors of a device that has disappeared, so that the store does not regard its blocks as damaged.
fn mark_if_gone(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::ENODEV | libc::ENXIO) => gone(error),
        _ => error,
    }
}

/// Opens for direct I/O where the file system supports it; the second value states whether it does. For a device the
/// error is EBUSY if another process has claimed it.
fn open_exclusively(path: &Path, options: &OpenOptions, is_device: bool) -> io::Result<(File, bool)> {
    let exclusive = if is_device && !bugs::DEVICE_OPENED_TWICE.is_planted() { libc::O_EXCL } else { 0 };
    match options.clone().custom_flags(libc::O_DIRECT | exclusive).open(path) {
        Ok(file) => Ok((file, true)),
        // The file system does not support direct I/O.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            Ok((options.clone().custom_flags(exclusive).open(path)?, false))
        }
        Err(error) => Err(error),
    }
}

/// Whether the path is below the directory of device nodes, or is a symbolic link. Links such as those in `/dev/disk`
/// remain when their device disappears.
fn is_place_of_a_device(path: &Path) -> bool {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let directory = absolute.ancestors().skip(1).find_map(|directory| directory.canonicalize().ok());
    let is_link = fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink());
    let is_of_devices = |path: &Path| path.starts_with(DEVICES) && !path.starts_with(SHARED_MEMORY);
    is_of_devices(&absolute) || directory.is_some_and(|directory| is_of_devices(&directory)) || is_link
}

/// Opens without read-ahead: data that is read together is requested together.
fn open_cached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // SAFETY: the descriptor is open for the length of the call; no memory is passed.
    let error = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_RANDOM) };
    if error == 0 { Ok(file) } else { Err(io::Error::from_raw_os_error(error)) }
}

/// Reserves space, so that a full file system is noticed now. On a file system that cannot reserve space the file is
/// sparse.
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let length = i64::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: the descriptor is open for the length of the call; no memory is passed.
    if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::EOPNOTSUPP) { file.set_len(bytes) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_disk_is_opened_once_at_a_time_and_keeps_its_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let device = FileDevice::create(&path, 1 << 20).unwrap();
        assert_matches!(FileDevice::create(&path, 1 << 20), Err(FileDeviceError::Exists { .. }));
        assert_matches!(FileDevice::open(&path), Err(FileDeviceError::Locked { .. }));
        // An address that direct I/O does not accept.
        let data = vec![7; BLOCK_BYTES + 1];
        device.write_at(8192, &data[1..]).unwrap();
        device.flush().unwrap();
        drop(device);
        let device = FileDevice::open(&path).unwrap();
        assert_eq!(device.len().unwrap(), 1 << 20);
        let mut back = vec![0; BLOCK_BYTES + 1];
        device.read_at(8192, &mut back[1..]).unwrap();
        assert_eq!(back[1..], data[1..]);
        assert_eq!(device.read_at(1 << 20, &mut back[1..]).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert_eq!(device.write_at(1, &data[1..]).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn a_device_that_disappeared_differs_from_a_bad_sector() {
        let is_gone_after = |error| is_gone(&mark_if_gone(io::Error::from_raw_os_error(error)));
        assert!(is_gone_after(libc::ENODEV) && is_gone_after(libc::ENXIO));
        assert!(!is_gone_after(libc::EIO));
    }

    #[test]
    fn a_full_file_system_keeps_no_incomplete_disk() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let names =
            || fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
        assert_matches!(FileDevice::create(&path, 1 << 60), Err(FileDeviceError::Io { .. }));
        assert!(names().is_empty(), "{:?}", names());
        // The state after a crash.
        fs::write(directory.path().join("disk.new"), "a part").unwrap();
        assert_eq!(FileDevice::create(&path, 1 << 20).unwrap().len().unwrap(), 1 << 20);
        assert_eq!(names(), ["disk"]);
    }

    #[test]
    fn a_file_is_created_in_shared_memory_but_not_beside_it() {
        let directory = tempfile::tempdir_in(SHARED_MEMORY).unwrap();
        assert_eq!(FileDevice::create(&directory.path().join("disk"), 1 << 20).unwrap().len().unwrap(), 1 << 20);
        assert!(is_place_of_a_device(Path::new("/dev/shm/../holdfast-absent")));
    }

    #[test]
    fn a_non_disk_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        assert_matches!(FileDevice::open(Path::new("/dev/null")), Err(FileDeviceError::NotADisk { .. }));
        assert_matches!(FileDevice::open(&directory.path().join("absent")), Err(FileDeviceError::Io { .. }));
    }

    /// A file has one lock, whatever its name.
    #[test]
    fn a_file_is_opened_once_at_a_time_by_any_name() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link, other] = ["disk", "link", "other"].map(|name| directory.path().join(name));
        let owner = FileDevice::create(&path, 1 << 20).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        fs::hard_link(&path, &other).unwrap();
        for name in [&link, &other] {
            assert_matches!(FileDevice::open(name), Err(FileDeviceError::Locked { .. }), "{name:?} of {owner:?}");
        }
        drop(owner);
        FileDevice::open(&link).unwrap();
    }

    /// The path is a symbolic link in a temporary directory whose target does not exist.
    fn a_missing_device_gets_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("by-id");
        std::os::unix::fs::symlink(directory.path().join("sda"), &link).unwrap();
        let made = FileDevice::create(&link, 1 << 20);
        assert_matches!(made, Err(FileDeviceError::NoDevice { .. }));
    }

    #[test]
    fn no_file_is_created_in_place_of_a_device() {
        a_missing_device_gets_no_file();
        for absent in ["/dev/holdfast-absent", "/dev/holdfast-absent/by-id/disk", "/proc/../dev/holdfast-absent"] {
            let made = FileDevice::create(Path::new(absent), 1 << 20);
            assert_matches!(made, Err(FileDeviceError::NoDevice { .. }));
            assert!(!Path::new(absent).exists());
        }
    }

    #[cfg(debug_assertions)]
    #[test]
    fn a_planted_file_in_place_of_a_device_is_found() {
        holdfast_testkit_planted::must_find(bugs::FILE_IN_PLACE_OF_DEVICE, a_missing_device_gets_no_file);
    }

    /// A loop device with one partition of 2 MiB.
    struct Loop {
        directory: tempfile::TempDir,
        path: PathBuf,
    }

    impl Loop {
        fn new() -> Loop {
            let directory = tempfile::tempdir().unwrap();
            let image = directory.path().join("image");
            File::create_new(&image).unwrap().set_len(8 << 20).unwrap();
            let losetup =
                Command::new("losetup").args(["--find", "--show", "--partscan"]).arg(&image).output().unwrap();
            assert!(losetup.status.success(), "{losetup:?}");
            let path = String::from_utf8(losetup.stdout).unwrap().trim_end().into();
            let device = Loop { directory, path };
            // Start and length in sectors. The partition is added without a partition table, which not every kernel
            // reads.
            let part = Command::new("addpart").arg(&device.path).args(["1", "2048", "4096"]).status().unwrap();
            assert!(part.success());
            device
        }

        /// Creates another device node for the device, as a container has one. `part`: suffix of the partition, or
        /// empty.
        fn node(&self, part: &str) -> PathBuf {
            let name = self.path.file_name().unwrap().to_str().unwrap();
            let directory = if part.is_empty() { String::new() } else { format!("/{name}{part}") };
            let numbers = fs::read_to_string(format!("/sys/block/{name}{directory}/dev")).unwrap();
            let (major, minor) = numbers.trim_end().split_once(':').unwrap();
            let node = self.directory.path().join(format!("node{part}"));
            let made = Command::new("mknod").arg(&node).args(["b", major, minor]).status().unwrap();
            assert!(made.success());
            node
        }
    }

    impl Drop for Loop {
        fn drop(&mut self) {
            let _ = Command::new("losetup").arg("--detach").arg(&self.path).status();
        }
    }

    fn a_device_has_one_owner() {
        let device = Loop::new();
        let (other, part) = (device.node(""), device.node("p1"));
        let is_refused = |path: &Path| {
            let opened = FileDevice::open(path);
            assert_matches!(opened, Err(FileDeviceError::Claimed { .. }), "{path:?}: {opened:?}");
        };
        let owner = FileDevice::open(&device.path).unwrap();
        assert_eq!(owner.len().unwrap(), 8 << 20);
        [&device.path, &other, &part].into_iter().for_each(|path| is_refused(path));
        drop(owner);
        let owner = FileDevice::open(&part).unwrap();
        assert_eq!(owner.len().unwrap(), 2 << 20);
        [&part, &other].into_iter().for_each(|path| is_refused(path));
    }

    #[test]
    fn a_write_to_a_pulled_device_is_not_taken_for_a_lack_of_space_needs_root() {
        let pulled = Loop::new();
        let device = FileDevice::open(&pulled.path).unwrap();
        assert!(device.disappearance().is_none());
        File::create(pulled.directory.path().join("image")).unwrap();
        assert!(Command::new("losetup").arg("--set-capacity").arg(&pulled.path).status().unwrap().success());
        let error = device.write_at(0, &[0; BLOCK_BYTES]).unwrap_err();
        assert!(is_gone(&error), "{error}");
    }

    #[test]
    fn a_device_is_opened_once_at_a_time_by_any_node_needs_root() {
        a_device_has_one_owner();
    }

    #[cfg(debug_assertions)]
    #[test]
    fn a_planted_second_owner_of_a_device_is_found_needs_root() {
        holdfast_testkit_planted::must_find(bugs::DEVICE_OPENED_TWICE, a_device_has_one_owner);
    }
}
