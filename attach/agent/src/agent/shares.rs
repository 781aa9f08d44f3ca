//! Mounts shares, continues those of the previous agent, and forgets those that have ended.

use std::error::Error;
use std::os::fd::{AsFd, OwnedFd};

use holdfast_attach_control::{Code, Failure, ShareSpec};
use holdfast_attach_kernel::{loop_device, share_mount};
use holdfast_types::id::VolumeId;
use holdfast_wire_share::file::DATA_BYTES_MAX;
use holdfast_wire_share::message::SessionId;

use super::Agent;
use crate::keeper_link::LeftDevice;
use crate::random::random;
use crate::share::Share;

impl Agent {
    /// The share is mounted at once, and its calls wait until a server answers. Idempotent if the mount has a directory, and
    /// otherwise returns the mount.
    pub(super) fn mount_share(&mut self, spec: ShareSpec) -> Result<Option<OwnedFd>, Failure> {
        match self.shares.get(&spec.volume).map(|share| (&share.spec, &share.spec.directory)) {
            Some((present, Some(_))) if *present == spec => return Ok(None),
            Some((_, directory)) => {
                let place = directory.as_ref().map(|directory| format!("at {} ", directory.display()));
                let message = format!("it is mounted {}already: detach it first", place.unwrap_or_default());
                return Err(Failure { code: Code::Exists, message });
            }
            None => {}
        }
        // This thread would wait for another one of this process, which a kill may end first.
        let mut others = self.shares.values().filter_map(|share| share.spec.directory.as_ref());
        if let Some(outer) = others.find(|outer| spec.directory.as_ref().is_some_and(|own| own.starts_with(outer))) {
            let message = format!("the directory is inside the share at {}: choose another", outer.display());
            return Err(Failure { code: Code::Refused, message });
        }
        let volume = spec.volume;
        self.start_share(spec).map_err(|error| {
            let _ = self.keeper().map(|keeper| keeper.drop_entry(Share::keeper_id(volume)));
            let causes = std::iter::successors(Some(&*error), |error| (*error).source());
            Failure { code: Code::Failed, message: causes.map(ToString::to_string).collect::<Vec<_>>().join(": ") }
        })
    }

    pub(super) fn stop_share(&mut self, volume: VolumeId) -> Result<(), Failure> {
        let message = format!("share {volume} is not mounted on this host");
        let share = self.shares.get(&volume).ok_or(Failure { code: Code::NotFound, message })?;
        share.stop().map_err(|error| Failure { code: Code::Failed, message: error.to_string() })
    }

    pub(super) fn adopt_share(&mut self, spec: ShareSpec, left: LeftDevice) {
        let (volume, memory) = (spec.volume, left.requests.ok_or(std::io::ErrorKind::NotFound.into()));
        match memory.and_then(|memory| Share::start(spec, left.fuse, memory, self.share_host.clone())) {
            Ok(share) => {
                tracing::info!(%volume, "adopted the previous agent's share");
                self.shares.insert(volume, share);
            }
            // The memory file may have writes that have returned, so it stays with the keeper for the next attempt.
            Err(error) => tracing::error!(%volume, %error, "cannot adopt a share; its calls wait for the next agent"),
        }
    }

    pub(super) fn forget_ended_shares(&mut self) {
        let ended_shares = self.shares.extract_if(.., |_, share| share.has_ended());
        for volume in ended_shares.map(|(volume, _)| volume).collect::<Vec<_>>() {
            if let Some(Err(error)) = self.keeper().map(|keeper| keeper.drop_entry(Share::keeper_id(volume))) {
                tracing::warn!(%volume, %error, "the keeper still has a share that has ended");
            }
        }
    }

    fn start_share(&mut self, spec: ShareSpec) -> Result<Option<OwnedFd>, Box<dyn Error>> {
        let keeper = self.keeper().ok_or("this agent runs without a keeper and cannot mount shares")?;
        let (fuse, memory) =
            (loop_device::open_fuse()?, Share::create_memory(SessionId(u128::from_le_bytes(random()?)))?);
        // First of all, since the file system must outlive this process from its first request on.
        keeper.ensure()?;
        keeper.put(Share::keeper_id(spec.volume), Share::note(&spec), &[fuse.as_fd(), memory.as_fd()])?;
        let mount = share_mount::create(&fuse, DATA_BYTES_MAX as u32, spec.selinux_context.as_deref())?;
        let share = Share::start(spec.clone(), fuse, memory, self.share_host.clone())?;
        // If this fails, the file system ends with `mount`, and so does the thread.
        spec.directory.as_ref().map(|directory| share_mount::attach(&mount, directory)).transpose()?;
        self.shares.insert(spec.volume, share);
        Ok(spec.directory.is_none().then_some(mount))
    }
}
