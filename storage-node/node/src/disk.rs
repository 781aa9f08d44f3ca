//! [`Disk`]: the node's disk, with its device, its driver and the state of its contents.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::fd::RawFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use holdfast_disk::driver::Driver;
use holdfast_disk::driver_for;
use holdfast_disk::fault::{FaultDevice, Faults};
use holdfast_disk::file::FileDevice;
use holdfast_disk::thread::ThreadDriver;
use holdfast_shard::{Shard, ShardOptions};
use holdfast_store::device::Device;
use holdfast_store::group::OpenError;
use holdfast_store::ops::{DeviceError, DeviceOp, OpId};
use holdfast_store::store::Store;
use holdfast_store::superblock::{FormatOptions, Superblock};
use holdfast_types::block::Latencies;
use holdfast_types::id::{ClusterId, DiskId, NodeId};
use holdfast_types::time::Timestamp;

use crate::clock;
use crate::config::Config;
use crate::control::{DiskState, DiskView};
use crate::records::{self, FailedDisk, KnownDevices};

pub(crate) struct Disk {
    device: Arc<dyn Device>,
    driver: Box<dyn Driver>,
    state: DiskState,
    node: NodeId,
    /// Where this node records that a disk failed.
    records: PathBuf,
    /// Operations that make data durable, with the time at which they were submitted.
    flushing: BTreeMap<OpId, Timestamp>,
    flushes: Latencies,
    /// When the last warning was logged that the storage below the disk has no space left.
    no_space_warned: Option<Timestamp>,
}

/// Interval between these warnings while the space is missing.
const NO_SPACE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Disk {
    /// Opens the device with this index in the configuration, or creates the file if it does not exist. Reads what it
    /// contains and changes nothing. Also returns the number of the disk, if it has one.
    pub(crate) fn open(config: &Config, index: usize, node: NodeId) -> Result<(Disk, Option<u8>)> {
        let path = &config.devices[index];
        let file = Arc::new(open_file(path, config.disk_bytes, &config.dir.join(KnownDevices::FILE))?);
        let (device, driver): (Arc<dyn Device>, Box<dyn Driver>) = match config.device_fault(index) {
            None => (file.clone(), driver_for(file)?),
            Some(faults) => {
                let faults: Faults = faults.parse().context("--device-fault")?;
                tracing::warn!(?faults, device = %path.display(), "faults are injected into the disk");
                let device: Arc<dyn Device> = Arc::new(FaultDevice::new(file, faults));
                (device.clone(), Box::new(ThreadDriver::new(device)?))
            }
        };
        let (state, number) = match Store::probe(&*device) {
            Ok(None) => (DiskState::Empty, None),
            Ok(Some(superblock)) => {
                let number = check_owner(config, path, node, &superblock)?;
                let failed: Option<FailedDisk> = records::read(&config.dir.join(FailedDisk::file(number)))?;
                match failed.filter(|failed| failed.disk == superblock.disk) {
                    Some(failed) => {
                        let (disk, reason) = (failed.disk, &failed.reason);
                        tracing::error!(%disk, reason, "the disk failed before and stays unused");
                        (DiskState::Failed(failed), Some(number))
                    }
                    None => (DiskState::Formatted(superblock), Some(number)),
                }
            }
            Err(OpenError::Foreign) => {
                let device = path.display();
                tracing::error!(%device, "the disk contains data that is not Holdfast's: the node does not serve from it");
                (DiskState::Foreign(OpenError::Foreign.to_string()), None)
            }
            Err(error) => return Err(error).with_context(|| format!("open the disk {}", path.display())),
        };
        let disk = Disk {
            device,
            driver,
            state,
            node,
            records: config.dir.clone(),
            flushing: BTreeMap::new(),
            flushes: Latencies::default(),
            no_space_warned: None,
        };
        Ok((disk, number))
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.driver.fd()
    }

    pub(crate) fn state(&self) -> &DiskState {
        &self.state
    }

    pub(crate) fn view(&self, number: u8, former: Option<DiskId>) -> DiskView {
        let (bytes, state) = (self.device.len().unwrap_or(0), self.state.clone());
        DiskView { bytes, state, number, former, flushes: self.flushes.clone() }
    }

    /// `number` distinguishes the disk from the others of this node.
    pub(crate) fn format(&mut self, cluster: ClusterId, number: u8, disk: DiskId) -> Result<()> {
        // Seconds of the wall clock: more than the boot epoch of any former disk of this node, which grows by one with
        // each start.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).context("the clock is before 1970")?;
        let options =
            FormatOptions { boot_epoch: now.as_secs(), ..FormatOptions::new(cluster, self.node.of_disk(number), disk) };
        let superblock = Store::format(&*self.device, &options)?;
        self.state = DiskState::Formatted(superblock);
        Ok(())
    }

    /// `None` if the disk belongs to no cluster.
    pub(crate) fn open_shard(&mut self, options: ShardOptions, now: Timestamp) -> Result<Option<Shard>> {
        let DiskState::Formatted(superblock) = &self.state else { return Ok(None) };
        let gained_bytes = Store::grow(&*self.device)?;
        if gained_bytes > 0 {
            tracing::info!(disk = %superblock.disk, gained_bytes, "the disk has grown to the size of its device");
        }
        let shard = Shard::open(options, &*self.device, now)?;
        self.state = DiskState::Formatted(shard.superblock().clone());
        Ok(Some(shard))
    }

    pub(crate) fn submit(&mut self, operations: Vec<DeviceOp>) {
        if operations.is_empty() {
            return;
        }
        let durable =
            |operation: &&DeviceOp| matches!(operation, DeviceOp::Flush { .. } | DeviceOp::Write { durable: true, .. });
        let now = clock::now();
        self.flushing.extend(operations.iter().filter(durable).map(|operation| (operation.id(), now)));
        self.driver.submit(operations);
    }

    /// See [`Driver::is_ready`].
    pub(crate) fn is_ready(&mut self) -> bool {
        self.driver.is_ready()
    }

    pub(crate) fn completions(&mut self) -> Vec<(OpId, Result<Bytes, DeviceError>)> {
        let completions = self.driver.completions();
        let now = clock::now();
        for (id, result) in &completions {
            if let Some(since) = self.flushing.remove(id) {
                self.flushes.add(now.since(since));
            }
            if let Err(error @ DeviceError::NoSpaceBelow { .. }) = result
                && self.no_space_warned.is_none_or(|warned_at| now.since(warned_at) >= NO_SPACE_WARNING_INTERVAL)
            {
                self.no_space_warned = Some(now);
                tracing::warn!("{error}: writes wait or are refused until space is freed there");
            }
        }
        completions
    }

    /// Waits for the operations in flight, then records the clean shutdown on the disk.
    pub(crate) fn close(self, shard: Option<Shard>) -> Result<()> {
        drop(self.driver);
        match shard.filter(|_| matches!(self.state, DiskState::Formatted(_))) {
            Some(shard) => shard.close(&*self.device).context("record the clean shutdown on the disk"),
            None => Ok(()),
        }
    }

    /// Takes the disk out of use permanently, for later processes too.
    pub(crate) fn fail(&mut self, reason: String) {
        let DiskState::Formatted(superblock) = &self.state else { return };
        tracing::error!(disk = %superblock.disk, reason, "the disk failed, this node no longer serves from it");
        let failed = FailedDisk { disk: superblock.disk, reason };
        let number = self.node.disk_number(superblock.node).expect("checked when the disk was opened");
        // The directory may be on the same disk; the metadata plane is notified too.
        if let Err(error) = records::write(&self.records.join(FailedDisk::file(number)), &failed) {
            tracing::error!("failed to record the disk failure, the next start would use the disk again: {error:#}");
        }
        self.state = DiskState::Failed(failed);
    }
}

/// Checks that the disk belongs to this node and its cluster, and returns its number.
fn check_owner(config: &Config, path: &Path, node: NodeId, superblock: &Superblock) -> Result<u8> {
    let (path, owner, cluster) = (path.display(), superblock.node, superblock.cluster);
    // The disk has the votes and the log of another node: a node that served them under this name could vote twice.
    let number = node.disk_number(owner).with_context(|| {
        let pki = config.pki.display();
        format!(
            "the disk {path} belongs to node {owner} of cluster {cluster}, the certificate in {pki} belongs to node \
             {node}: start the node with a disk and a certificate that match"
        )
    })?;
    if let Some(join) = config.join.as_ref().filter(|join| join.cluster != cluster) {
        bail!(
            "the disk {path} belongs to cluster {cluster}, the node is to join {}: give it its own disk, or an empty one",
            join.cluster
        );
    }
    Ok(number)
}

/// Opens the file or device at `path`, or creates a file if nothing exists there. A missing block device is never
/// replaced by a file: the node would register an empty disk, and the cluster would give up the data on the device.
/// `note` records which paths were devices.
fn open_file(path: &Path, bytes: u64, note: &Path) -> Result<FileDevice> {
    let mut known: KnownDevices = records::read(note)?.unwrap_or_default();
    let was_device = known.paths.contains(path);
    let is_device = match std::fs::metadata(path) {
        Ok(found) => Some(found.file_type().is_block_device()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    if was_device && is_device != Some(true) {
        let path = path.display();
        let found = if is_device.is_some() { "a file is in its place" } else { "it is missing" };
        bail!(
            "{path} was a block device when this node used it before, and now {found}: attach the disk and start the \
             node again, or give the node another path; nothing was changed"
        );
    }
    let Some(is_device) = is_device else { return Ok(FileDevice::create(path, bytes)?) };
    let file = FileDevice::open(path)?;
    if is_device && known.paths.insert(path.to_owned()) {
        records::write(note, &known)?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const BYTES: u64 = 1 << 20;

    #[test]
    fn no_file_replaces_a_missing_device() {
        let directory = tempfile::tempdir().unwrap();
        let (path, note) = (directory.path().join("disk"), directory.path().join(KnownDevices::FILE));
        let refused = || format!("{:#}", open_file(&path, BYTES, &note).unwrap_err());
        records::write(&note, &KnownDevices { paths: [path.clone()].into() }).unwrap();
        let refusal = refused();
        assert!(refusal.contains(path.to_str().unwrap()) && refusal.contains("it is missing"), "{refusal}");
        assert!(!path.exists());
        std::fs::write(&path, "created by mistake").unwrap();
        let refusal = refused();
        assert!(refusal.contains("a file is in its place"), "{refusal}");
    }

    #[test]
    fn a_device_is_remembered_once_used_needs_root() {
        let directory = tempfile::tempdir().unwrap();
        let [image, path, note] = ["image", "disk", KnownDevices::FILE].map(|name| directory.path().join(name));
        std::fs::File::create_new(&image).unwrap().set_len(BYTES).unwrap();
        let losetup = Command::new("losetup").args(["--find", "--show"]).arg(&image).output().unwrap();
        let device = String::from_utf8(losetup.stdout).unwrap();
        std::os::unix::fs::symlink(device.trim_end(), &path).unwrap();
        let opened = open_file(&path, BYTES, &note).map(drop);
        let detached = Command::new("losetup").args(["--detach", device.trim_end()]).status().unwrap();
        assert!(detached.success());
        opened.unwrap();
        std::fs::remove_file(&path).unwrap();
        let refusal = format!("{:#}", open_file(&path, BYTES, &note).unwrap_err());
        assert!(refusal.contains("it is missing") && !path.exists(), "{refusal}");
    }

    #[test]
    fn no_file_is_created_below_dev() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join(KnownDevices::FILE);
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("/dev/holdfast-absent", &link).unwrap();
        for path in [Path::new("/dev/holdfast-absent"), Path::new("/dev/holdfast-absent/by-id/disk"), &link] {
            let refusal = format!("{:#}", open_file(path, BYTES, &note).unwrap_err());
            assert!(refusal.contains(path.to_str().unwrap()) && refusal.contains("attach the disk"), "{refusal}");
        }
        assert!(!Path::new("/dev/holdfast-absent").exists());
        assert!(std::fs::read_dir(directory.path()).unwrap().count() == 1, "only the link exists");
    }

    #[test]
    fn a_missing_file_is_created_and_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let (path, note) = (directory.path().join("disk"), directory.path().join(KnownDevices::FILE));
        for _ in 0..2 {
            assert_eq!(open_file(&path, BYTES, &note).unwrap().len().unwrap(), BYTES);
        }
        assert!(!note.exists());
    }
}
