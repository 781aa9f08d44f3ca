//! [`Disk`]: a device of the node or one part of it, with its driver and the state of its contents.

use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use holdfast_storage_node_disk::driver::{Completion, Driver};
use holdfast_storage_node_disk::driver_for;
use holdfast_storage_node_disk::fault::{FaultDevice, Faults};
use holdfast_storage_node_disk::thread::ThreadDriver;
use holdfast_storage_node_shard::{Shard, ShardOptions};
use holdfast_storage_node_store::device::{Device, Region};
use holdfast_storage_node_store::group::OpenError;
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp, OpId};
use holdfast_storage_node_store::parts::Layout;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::{FormatOptions, Part, Superblock};
use holdfast_types::block::Latencies;
use holdfast_types::id::{ClusterId, DiskId, NodeId};
use holdfast_types::memory::QueueMap;
use holdfast_types::time::Timestamp;
use holdfast_wire_uring::Uring;

use crate::config::Config;
use crate::control::{DiskState, DiskView, Place};
use crate::devices::{claim, reinstall_advice};
use crate::medium::Medium;
use crate::records::{self, FailedDisk};
use crate::{clock, revival};

pub(crate) struct Disk {
    medium: Arc<Medium>,
    part: Part,
    device: Arc<dyn Device>,
    driver: Box<dyn Driver>,
    state: DiskState,
    node: NodeId,
    /// Where this node records that a disk failed.
    records: PathBuf,
    /// Operations that make data durable, with the time at which they were submitted.
    flushing: QueueMap<OpId, Timestamp>,
    flushes: Latencies,
    /// Empty between calls.
    completions: Vec<Completion>,
    /// When the last warning was logged that the storage below the disk has no space left.
    no_space_warned: Option<Timestamp>,
    size_checked_at: Timestamp,
}

/// How often a disk is checked for having been pulled. An idle one has no operation that would fail.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between these warnings while the space is missing.
const NO_SPACE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Disk {
    /// Reads what the part contains and changes nothing. Also returns the number of the disk, if it has one.
    pub(crate) fn open(
        config: &Config,
        medium: &Arc<Medium>,
        (part, region): (Part, Region),
        node: NodeId,
    ) -> Result<(Disk, Option<u8>)> {
        let path = &config.devices[medium.index];
        let file = Arc::new(medium.file.part(region)?);
        let (device, driver): (Arc<dyn Device>, Box<dyn Driver>) = match config.device_fault(medium.index) {
            None => (file.clone(), driver_for(file)?),
            Some(faults) => {
                let faults: Faults = faults.parse().context("--device-fault")?;
                tracing::warn!(?faults, device = %path.display(), "faults are injected into the disk");
                let device: Arc<dyn Device> = Arc::new(FaultDevice::new(file, faults));
                (device.clone(), Box::new(ThreadDriver::new(device)?))
            }
        };
        let found = if medium.was_empty && part.index > 0 { Ok(None) } else { Store::probe(&*device) };
        let found = match found {
            Ok(None) if medium.was_empty && medium.is_block_device && !claim::is_blank(&medium.file, node)? => {
                Err(OpenError::Foreign)
            }
            found => found,
        };
        let (state, number) = match found {
            Ok(None) => (DiskState::Empty, None),
            Ok(Some(superblock)) => {
                let Part { index, count } = superblock.part;
                ensure!(
                    superblock.part == part,
                    "{} has part {} of {count} of a device in the wrong place: restore the whole device, or erase it",
                    path.display(),
                    index + 1
                );
                let number = check_owner(config, path, node, &superblock)?;
                revival::maybe_revive(&config.dir, number, &medium.file, &*device)?;
                let failed: Option<FailedDisk> = records::read(&config.dir.join(FailedDisk::file(number)))?;
                match failed.filter(|failed| failed.disk == superblock.disk) {
                    Some(failed) => {
                        let (disk, reason) = (failed.disk, &failed.reason);
                        tracing::error!(%disk, reason, "the disk failed before and stays unused");
                        medium.failure.get_or_init(|| reason.clone());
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
            medium: Arc::clone(medium),
            part,
            device,
            driver,
            state,
            node,
            records: config.dir.clone(),
            flushing: QueueMap::new(),
            flushes: Latencies::default(),
            completions: Vec::new(),
            no_space_warned: None,
            size_checked_at: clock::now(),
        };
        Ok((disk, number))
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.driver.fd()
    }

    /// See [`Driver::share_uring`].
    pub(crate) fn share_uring(&mut self) -> Option<Uring> {
        self.driver.share_uring()
    }

    pub(crate) fn state(&self) -> &DiskState {
        &self.state
    }

    pub(crate) fn view(&self, number: u8, former: Option<DiskId>) -> DiskView {
        let state = match (&self.state, self.medium.failure.get()) {
            // An idle shard learns it with its next write.
            (DiskState::Formatted(superblock), Some(reason)) => {
                DiskState::Failed(FailedDisk { disk: superblock.disk, reason: reason.clone() })
            }
            (state, _) => state.clone(),
        };
        let (place, bytes) = (self.place(), self.medium.file.len().unwrap_or(0));
        DiskView { place, bytes, state, number, former, flushes: self.flushes.clone() }
    }

    pub(crate) fn place(&self) -> Place {
        Place { device: self.medium.index, part: self.part }
    }

    /// `number` distinguishes the disk from the others of this node. The first part of a device comes before its others.
    pub(crate) fn format(&mut self, cluster: ClusterId, number: u8, disk: DiskId) -> Result<()> {
        // Seconds of the wall clock: normally more than the boot epoch of any former disk of this node, which grows by one
        // with each start. Otherwise the shard raises it when it meets a peer.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).context("the clock is before 1970")?;
        let options = FormatOptions::new(cluster, self.node.of_disk(number), disk);
        let options = FormatOptions { boot_epoch: now.as_secs(), part: self.part, ..options };
        let Medium { file, layout, failure, is_block_device, .. } = &*self.medium;
        let format = || {
            match self.part {
                Part::WHOLE => {}
                Part { index: 0, .. } => layout.clear(file)?,
                _ => ensure!(
                    Layout::read(file)? == Some(*layout) && failure.get().is_none() && self.owns_first_part()?,
                    "the first part of the device is not formatted, or another part has failed"
                ),
            }
            Ok(Store::format(&*self.device, &options)?)
        };
        let is_first = *is_block_device && self.part.index == 0;
        let superblock = if is_first { claim::while_claimed(file, self.node, format)? } else { format()? };
        self.state = DiskState::Formatted(superblock);
        Ok(())
    }

    fn owns_first_part(&self) -> Result<bool> {
        Ok(Store::probe(&self.medium.file)?.is_some_and(|first| self.node.disk_number(first.node).is_some()))
    }

    /// `None` if the disk belongs to no cluster.
    pub(crate) fn open_shard(&mut self, options: ShardOptions, now: Timestamp) -> Result<Option<Shard>> {
        if let Some(reason) = self.medium.failure.get() {
            self.fail(reason.clone());
        }
        let DiskState::Formatted(superblock) = &self.state else { return Ok(None) };
        ensure!(
            Store::probe(&*self.device)?.is_some_and(|found| found.disk == superblock.disk),
            "another storage node has formatted the device too: give each device to one node only"
        );
        let gained_bytes = Store::grow(&*self.device)?;
        if gained_bytes > 0 {
            tracing::info!(disk = %superblock.disk, gained_bytes, "the disk has grown to the size of its device");
        }
        let shard = Shard::open(options, &*self.device, now)?;
        self.state = DiskState::Formatted(shard.superblock().clone());
        Ok(Some(shard))
    }

    pub(crate) fn submit(&mut self, operations: &mut Vec<DeviceOp>) {
        if operations.is_empty() {
            return;
        }
        let durable =
            |operation: &&DeviceOp| matches!(operation, DeviceOp::Flush { .. } | DeviceOp::Write { durable: true, .. });
        let now = clock::now();
        self.flushing.extend(operations.iter().filter(durable).map(|operation| (operation.id(), now)));
        self.driver.submit(operations);
    }

    /// Checks from time to time whether the device has disappeared, and returns why it counts as gone.
    pub(crate) fn poll_gone(&mut self, now: Timestamp) -> Option<String> {
        if now.since(self.size_checked_at) < SIZE_CHECK_INTERVAL {
            return None;
        }
        self.size_checked_at = now;
        self.medium.file.disappearance().map(|error| error.to_string())
    }

    /// See [`Driver::is_ready`].
    pub(crate) fn is_ready(&mut self) -> bool {
        self.driver.is_ready()
    }

    pub(crate) fn take_completions(&mut self) -> impl Iterator<Item = Completion> {
        self.driver.take_completions(&mut self.completions);
        let now = clock::now();
        for (id, result) in &mut self.completions {
            if let Some(since) = self.flushing.remove(id) {
                self.flushes.add(now.since(since));
                if let Some(reason) = self.medium.failure.get() {
                    *result = Err(DeviceError::Flush { reason: format!("another shard of the device: {reason}") });
                }
            }
            if let Err(error @ DeviceError::NoSpaceBelow { .. }) = result
                && self.no_space_warned.is_none_or(|warned_at| now.since(warned_at) >= NO_SPACE_WARNING_INTERVAL)
            {
                self.no_space_warned = Some(now);
                tracing::warn!("{error}: writes wait or are refused until space is freed there");
            }
        }
        self.completions.drain(..)
    }

    /// Waits for the operations in flight, then records the clean shutdown on the disk.
    pub(crate) fn close(self, shard: Option<Shard>) -> Result<()> {
        drop(self.driver);
        match shard.filter(|_| matches!(self.state, DiskState::Formatted(_))) {
            Some(shard) => shard.close(&*self.device).context("record the clean shutdown on the disk"),
            None => Ok(()),
        }
    }

    /// Takes the disk out of use, for later processes too. A device that has only disappeared is like one that has lost its
    /// power, and a later process may find it again.
    pub(crate) fn fail(&mut self, reason: String) {
        let DiskState::Formatted(superblock) = &self.state else { return };
        tracing::error!(disk = %superblock.disk, reason, "the disk failed, this node no longer serves from it");
        self.medium.failure.get_or_init(|| reason.clone());
        let failed = FailedDisk { disk: superblock.disk, reason };
        let number = self.node.disk_number(superblock.node).expect("checked when the disk was opened");
        // The directory may be on the same disk; the metadata plane is notified too.
        let has_disappeared = self.medium.file.disappearance().is_some();
        if !has_disappeared && let Err(error) = records::write(&self.records.join(FailedDisk::file(number)), &failed) {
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
             {node}: start the node with a disk and a certificate that match. {}",
            reinstall_advice(config, owner)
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
