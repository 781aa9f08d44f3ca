//! Attaches, stages, publishes, grows and inspects the volumes of this node. Every call may wait for the host and the
//! agent, so it has its own thread; the calling service has locked the volume.
//!
//! Every step checks the current state first, so that a call can be repeated after a crash at any line of it. That
//! state comes from the agent, the kernel's mounts and the volume's [`Record`].

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_attach_control::{CallError, Code as AgentCode, FormattedState, ShareSpec, VolumeStatus, WhenFull};
use holdfast_attach_kernel::share_mount;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::KeySources;
use holdfast_host::content::{Content, Note};
use holdfast_host::file_system::{self, FileSystem, FileSystemError, Usage};
use holdfast_host::growth::grow_mounted;
use holdfast_host::mounting::{Mounting, forget_share};
use holdfast_host::mounts::{self, Mount};
use holdfast_host::trim::{Mounted, Trims};
use holdfast_types::id::VolumeId;
use tokio::runtime::Handle;

use super::agent::{Agent, AgentError};
use super::error::NodeError;
use super::plan::{self, Served, Step};
use super::record::{Record, Records};
use super::request::{Grant, Publish, Stage};
use super::shares;
use crate::capability::Kind;
use crate::locks::Locks;

/// Attempts to get the device. Each one removes an obstacle or finds the device: obstacles are a device of an earlier
/// epoch, one that failed, and a change in the meantime.
const TURNS_MAX: usize = 6;
/// How long a device may take to get its new size from the cluster, which happens a moment after the volume has grown.
const GROWN_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Volumes {
    pub agent: Agent,
    pub records: Records,
    pub trims: Trims,
    pub keys: KeySources,
    /// Of the volumes that a request is changing.
    pub locks: Locks,
}

impl Volumes {
    /// Trims the staged file systems for as long as the process runs. The server of a share trims that itself.
    pub fn start_trims(self: &Arc<Volumes>) -> io::Result<()> {
        let volumes = Arc::clone(self);
        self.trims.clone().start(move || {
            let mounted = volumes.records.all().into_iter().filter(|record| !record.block && !record.share);
            mounted.map(|record| Mounted { volume: record.volume, target: record.staging }).collect()
        })
    }

    /// Attaches the volume to this node and mounts its file system at `staging`. A request that is refused permanently
    /// leaves nothing behind.
    pub fn stage(&self, stage: &Stage) -> Result<(), NodeError> {
        let known = self.records.load(&stage.name)?;
        let is_new = known.is_none();
        let staged = self.bring(stage, known);
        if let Err(error) = &staged
            && is_new
            && error.is_final()
            && let Err(left) = self.unstage(&stage.name, &stage.staging)
        {
            tracing::warn!(error = %left, name = stage.name, "failed to clean up after a refused NodeStageVolume");
        }
        staged
    }

    /// Stages the volume, or continues to. `known`: the volume's record, if there is one.
    fn bring(&self, stage: &Stage, known: Option<Record>) -> Result<(), NodeError> {
        let mut record = match known {
            Some(record) if record.staging != stage.staging || record.volume != stage.grant.volume => {
                return Err(NodeError::StagedDifferently { name: stage.name.clone(), path: record.staging });
            }
            Some(record) if record.block != stage.access.is_block() => {
                return Err(NodeError::StagedDifferently { name: stage.name.clone(), path: record.staging });
            }
            Some(record) if record.epoch > stage.grant.epoch => {
                let (desired, current) = (stage.grant.epoch, record.epoch);
                return Err(plan::Refusal::Stale { desired, current }.into());
            }
            Some(record) => record,
            None => {
                let staging = stage.staging.clone();
                let mut record = Record::new(stage.grant.volume, 0, staging, stage.access.is_block());
                record.share = stage.grant.servers.is_some();
                record
            }
        };
        if record.epoch != stage.grant.epoch {
            record.epoch = stage.grant.epoch;
            self.records.save(&stage.name, &record)?;
        }
        if let (Some(servers), Kind::Mount { options, .. }) = (stage.grant.servers.clone(), &stage.access.kind) {
            let Grant { volume, epoch, .. } = stage.grant;
            let spec = ShareSpec {
                volume,
                servers,
                epoch: Some(epoch),
                directory: None,
                cache_ms: stage.share_cache_ms,
                selinux_context: shares::selinux_context(options),
            };
            return shares::stage(&self.agent, &spec, &stage.staging, options);
        }
        let served = self.device(stage)?;
        match &stage.access.kind {
            Kind::Block if stage.grant.is_read_only => {}
            Kind::Block => {
                // Marks the volume as formatted, so that no file system is ever created over its user's data. The state
                // changes one step at a time.
                if served.formatted == FormattedState::None {
                    self.agent.set_formatted(stage.grant.volume, FormattedState::Formatting)?;
                }
                if served.formatted != FormattedState::Formatted {
                    self.agent.set_formatted(stage.grant.volume, FormattedState::Formatted)?;
                }
            }
            Kind::Mount { file_system, options } => {
                self.trims.set(stage.grant.volume, stage.trim_every).map_err(NodeError::Trims)?;
                self.mount(stage, &served, *file_system, options, !record.targets.is_empty())?;
            }
        }
        Ok(self.agent.set_when_full(stage.grant.volume, stage.when_full)?)
    }

    /// Unmounts the volume from `staging` and releases it from this node; the controller ends the attachment itself.
    pub fn unstage(&self, name: &str, staging: &Path) -> Result<(), NodeError> {
        shares::unmount(staging)?;
        let record = self.records.load(name)?;
        if let Some(record) = &record {
            self.check_not_waiting(record.volume)?;
        }
        let _pause = record.as_ref().and_then(|record| self.trims.pause(record.volume));
        mounts::unmount(staging)?;
        let Some(record) = record else { return Ok(()) };
        if record.staging != staging {
            // The volume is staged at another path, which this request does not concern.
            return Ok(());
        }
        if record.share {
            shares::end(&self.agent, record.volume)?;
        } else {
            self.agent.release(record.volume, false)?;
        }
        self.records.remove(name)?;
        self.trims.remove(record.volume);
        Ok(())
    }

    /// Makes all requests to a deleted volume fail. The caller takes no lock, because the request that holds it may be
    /// waiting for this volume.
    pub fn drop_deleted(&self, volume: VolumeId) -> Result<(), NodeError> {
        self.agent.stop_share(volume)?;
        Ok(self.agent.release(volume, true)?)
    }

    /// Makes the staged volume available at the target, as a directory or as a device.
    pub fn publish(&self, publish: &Publish) -> Result<(), NodeError> {
        let Publish { stage, target, read_only } = publish;
        let name = &stage.name;
        let record = self.records.load(name)?.filter(|record| record.staging == stage.staging);
        let mut record = record.ok_or_else(|| NodeError::NotStaged(name.clone()))?;
        if stage.access.single_writer {
            for other in record.targets.iter().filter(|other| *other != target) {
                if mounts::at(other)?.is_some() {
                    return Err(NodeError::PublishedElsewhere { name: name.clone(), path: other.clone() });
                }
            }
        }
        // Kubelet does not stage again for another pod of the same node, even if the device was lost in the meantime.
        self.bring(stage, Some(record.clone()))?;
        // Staging may have recorded a later epoch.
        record.epoch = stage.grant.epoch;
        if record.targets.insert(target.clone()) {
            self.records.save(name, &record)?;
        }
        if record.share {
            // The target may be of a mount that staging has replaced.
            let number = |path| mounts::at(path).map(|mount| mount.map(|mount| mount.number));
            if number(target)? != number(&stage.staging)? {
                shares::unmount(target)?;
            }
            return publish_directory(name, &stage.staging, Path::new(share_mount::SOURCE), target, *read_only);
        }
        let served = self.device(stage)?;
        if stage.access.is_shared {
            // udev has read the device when it appeared, and other nodes may have written since.
            file_system::drop_cached_pages(&served.device)?;
        }
        if stage.access.is_block() {
            publish_device(&served.device, target, *read_only)
        } else {
            publish_directory(name, &stage.staging, &served.device, target, *read_only)
        }
    }

    pub fn unpublish(&self, name: &str, target: &Path) -> Result<(), NodeError> {
        shares::unmount(target)?;
        mounts::unmount(target)?;
        let removed = match fs::symlink_metadata(target) {
            // Removes only an empty directory: other files there do not belong to the driver.
            Ok(metadata) if metadata.is_dir() => fs::remove_dir(target),
            Ok(_) => fs::remove_file(target),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(NodeError::Path { path: target.to_owned(), source: error });
            }
            _ => {}
        }
        if let Some(mut record) = self.records.load(name)?
            && record.targets.remove(target)
        {
            self.records.save(name, &record)?;
        }
        Ok(())
    }

    /// Grows the file system to the size of the volume; returns the device's size.
    pub fn expand(&self, name: &str, path: &Path, desired: u64, limit: u64) -> Result<u64, NodeError> {
        let (record, status) = self.known(name, path)?;
        if record.share {
            return Ok(desired);
        }
        let device = status.and_then(|status| status.device).ok_or_else(|| NodeError::NotStaged(name.to_owned()))?;
        let until = Instant::now() + GROWN_WITHIN;
        let size = loop {
            let now = file_system::size(&device)?;
            if now >= desired {
                break now;
            }
            if Instant::now() >= until {
                return Err(NodeError::NotGrown { now, desired });
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        if limit != 0 && size > limit {
            return Err(NodeError::TooLarge { now: size, limit });
        }
        if !record.block {
            let mount = mounts::at(&record.staging)?.filter(|mount| mount.source == device);
            let mount = mount.ok_or_else(|| NodeError::NotStaged(name.to_owned()))?;
            self.check_not_waiting(record.volume)?;
            grow_mounted(&device, &record.staging, mount.file_system.parse()?)?;
        }
        Ok(size)
    }

    /// Total and free space of the file system at `path`; only the size for a raw device.
    pub fn usage(&self, name: &str, path: &Path) -> Result<Usage, NodeError> {
        let (record, status) = self.known(name, path)?;
        if record.block {
            let size = status.and_then(|status| status.size_bytes);
            let total_bytes = size.ok_or_else(|| NodeError::NotStaged(name.to_owned()))?;
            return Ok(Usage { total_bytes, available_bytes: 0, used_bytes: 0, total_inodes: 0, free_inodes: 0 });
        }
        if mounts::at(path)?.is_none() {
            return Err(NodeError::NotAtPath { name: name.to_owned(), path: path.to_owned() });
        }
        if record.share {
            shares::check_served(&self.agent, record.volume)?;
        }
        Ok(file_system::usage(path)?)
    }

    /// The record of a volume and the agent's status of it. Checks that the volume is at `path`, unless that is empty.
    pub fn known(&self, name: &str, path: &Path) -> Result<(Record, Option<VolumeStatus>), NodeError> {
        let not_at_path = || NodeError::NotAtPath { name: name.to_owned(), path: path.to_owned() };
        let record = self.records.load(name)?.ok_or_else(not_at_path)?;
        let status = self.agent.volume(record.volume)?;
        if !path.as_os_str().is_empty() && !record.knows(path) {
            // For raw block volumes, kubelet passes the path of its own mount of the device.
            let device = status.as_ref().and_then(|status| status.device.as_deref()).filter(|_| record.block);
            if !device.map_or(Ok(false), |device| file_system::is_same_device(path, device))? {
                return Err(not_at_path());
            }
        }
        Ok((record, status))
    }

    /// Gets the volume's device in the epoch that was granted.
    fn device(&self, stage: &Stage) -> Result<Served, NodeError> {
        let Grant { volume, epoch, is_read_only, ref nodes, .. } = stage.grant;
        for _ in 0..TURNS_MAX {
            let status = self.agent.volume(volume)?;
            match plan::device(status.as_ref(), epoch) {
                Step::Use(served) => return Ok(served),
                Step::Refuse(refusal) => return Err(refusal.into()),
                Step::Attach => match self.agent.attach(volume, epoch, nodes.clone(), self.key(stage)?, is_read_only) {
                    // The state changed in the meantime: the next attempt reads it again.
                    Ok(_)
                    | Err(AgentError::Call(CallError::Refused {
                        code: AgentCode::Exists | AgentCode::Fenced, ..
                    })) => {}
                    Err(error) => return Err(error.into()),
                },
                Step::Replace { device } => {
                    tracing::warn!(
                        volume = %volume, epoch, name = stage.name,
                        "replacing the device of an earlier epoch, or one that failed"
                    );
                    if let Some(device) = device
                        && mounts::at(&stage.staging)?.is_some_and(|mount| mount.source == device)
                    {
                        mounts::unmount_lazily(&stage.staging)?;
                    }
                    self.agent.release(volume, true)?;
                }
            }
        }
        Err(NodeError::DeviceChanging)
    }

    /// Kubelet repeats its requests. Each would leave another command hanging in the kernel, until no volume of this node
    /// could run one.
    pub fn check_not_waiting(&self, volume: VolumeId) -> Result<(), NodeError> {
        match self.agent.volume(volume)? {
            Some(status) if status.waits_for_space => Err(NodeError::WaitsForSpace(status.reason.unwrap_or_default())),
            _ => Ok(()),
        }
    }

    /// Only a new device needs the key. The agent and the keeper have that of an existing one.
    fn key(&self, stage: &Stage) -> Result<Option<VolumeKey>, NodeError> {
        let Some(wrapped) = &stage.grant.key else { return Ok(None) };
        Ok(Some(Handle::current().block_on(async { self.keys.keyring()?.unwrap(wrapped).await })?))
    }

    fn mount(
        &self,
        stage: &Stage,
        served: &Served,
        desired: Option<FileSystem>,
        options: &[String],
        is_published: bool,
    ) -> Result<(), NodeError> {
        let Served { device, formatted } = served;
        if let Some(mount) = mounts::at(&stage.staging)? {
            let required = desired.filter(|_| !stage.has_source);
            if mount.source == *device && required.is_some_and(|desired| desired.name() != mount.file_system) {
                let path = stage.staging.clone();
                return Err(NodeError::StagedDifferently { name: stage.name.clone(), path });
            }
            if mount.source == *device && (stage.access.read_only || !mount.file_system_read_only) {
                // The former call may have ended just after the mount.
                if !stage.has_source || is_published {
                    return Ok(());
                }
                if !mount.read_only
                    && self.check_not_waiting(stage.grant.volume).is_ok()
                    && let Ok(kind) = mount.file_system.parse()
                    && let Err(error) = grow_mounted(device, &stage.staging, kind)
                {
                    tracing::warn!(%error, "cannot grow the file system; it grows at its next mount");
                }
                return forget_records(&stage.staging);
            }
            unmount_unusable(&stage.staging, &mount, device)?;
        }
        self.check_not_waiting(stage.grant.volume)?;
        // Writes wait while the tools run, whatever the class has chosen for later.
        self.agent.set_when_full(stage.grant.volume, WhenFull::Wait)?;
        let present = if stage.has_source { Content::of(device)?.file_system() } else { None };
        let mounting = Mounting {
            device,
            target: &stage.staging,
            desired: present.or(desired),
            overwrite: false,
            mkfs_options: &stage.mkfs_options,
            mount_options: options,
            read_only: stage.access.read_only,
        };
        let note =
            |note: Note| -> Result<(), NodeError> { Ok(self.agent.set_formatted(stage.grant.volume, note.into())?) };
        mounting.run((*formatted).into(), note).map_err(|error| match error {
            NodeError::FileSystem(source) if source.is_about_content() => {
                NodeError::Content { name: stage.name.clone(), source }
            }
            NodeError::FileSystem(source @ FileSystemError::Damaged { .. }) => {
                NodeError::Damaged { name: stage.name.clone(), source }
            }
            error => error,
        })?;
        forget_records(&stage.staging)
    }
}

/// Removes the records of a share from a volume that was made from it.
fn forget_records(staging: &Path) -> Result<(), NodeError> {
    if !mounts::at(staging)?.is_some_and(|mount| mount.read_only) {
        forget_share(staging)?;
    }
    Ok(())
}

/// Unmounts an unusable mount: one of another device, or one that became read-only after an error.
fn unmount_unusable(staging: &Path, mount: &Mount, device: &Path) -> Result<(), NodeError> {
    tracing::warn!(staging = %staging.display(), ?mount, "replacing an unusable mount");
    if mount.source == device {
        mounts::unmount(staging)?;
    } else {
        mounts::unmount_lazily(staging)?;
    }
    Ok(())
}

fn publish_directory(
    name: &str,
    staging: &Path,
    device: &Path,
    target: &Path,
    read_only: bool,
) -> Result<(), NodeError> {
    match mounts::at(target)? {
        Some(mount) if mount.source == *device => {
            return match (mount.read_only, read_only) {
                (false, true) => Ok(mounts::make_read_only(target)?),
                (true, false) => Err(NodeError::PublishedReadOnly { name: name.to_owned(), path: target.to_owned() }),
                _ => Ok(()),
            };
        }
        Some(_) => mounts::unmount_lazily(target)?,
        None => {}
    }
    let created = DirBuilder::new().recursive(true).mode(0o750).create(target);
    created.map_err(|source| NodeError::Path { path: target.to_owned(), source })?;
    Ok(mounts::bind(staging, target, read_only)?)
}

fn publish_device(device: &Path, target: &Path, read_only: bool) -> Result<(), NodeError> {
    if mounts::at(target)?.is_some() {
        if file_system::is_same_device(target, device)? {
            return Ok(());
        }
        mounts::unmount_lazily(target)?;
    }
    let failed = |source| NodeError::Path { path: target.to_owned(), source };
    if let Some(parent) = target.parent() {
        DirBuilder::new().recursive(true).mode(0o750).create(parent).map_err(failed)?;
    }
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o660).open(target).map_err(failed)?;
    Ok(mounts::bind(device, target, read_only)?)
}

/// Whether a staged file system became read-only after an error.
pub fn is_read_only_by_error(record: &Record, device: &Path) -> Result<bool, NodeError> {
    if record.block {
        return Ok(false);
    }
    let mount = mounts::at(&record.staging)?;
    // A file system that was mounted read-only on request has that in its mount options, too.
    Ok(mount.is_some_and(|mount| mount.source == device && mount.file_system_read_only && !mount.read_only))
}

/// Paths of this driver below kubelet's directory.
#[derive(Clone, Debug)]
pub struct Paths {
    pub endpoint: PathBuf,
    pub registration: PathBuf,
    pub records: PathBuf,
    /// Notes of what the next plugin must undo.
    pub notes: PathBuf,
    pub trims: PathBuf,
}

impl Paths {
    pub fn below(kubelet: &Path) -> Paths {
        let plugin = kubelet.join("plugins").join(crate::DRIVER);
        Paths {
            endpoint: plugin.join("csi.sock"),
            registration: kubelet.join("plugins_registry").join(format!("{}-reg.sock", crate::DRIVER)),
            records: plugin.join("volumes"),
            notes: plugin.join("notes"),
            trims: plugin.join("trims"),
        }
    }
}
