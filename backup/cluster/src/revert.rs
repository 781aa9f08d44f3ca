//! Gives a volume the content of one of its snapshots, in place.
//!
//! Its whole state is the volume's [holder](RevertHolder) and one snapshot, so any process can complete or cancel it. Each
//! attempt opens a session, which fences the earlier ones, and goes through all slots that differ between the two snapshots.
//! Only the latest session can end the attachment. So users get wholly the old content or wholly the new one. The bytes are
//! copied as they are stored, which needs no key.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_attach_peers::{IdentityPaths, PeersConfig};
use holdfast_backup_format::SLOT_BYTES;
use holdfast_backup_mover::{Rewritable, Rewrite, Target};
use holdfast_reasons::Reason;
use holdfast_service_names::hold::{Hold, RevertHolder};
use holdfast_service_names::pool_of;
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::{calls, v1};
use parking_lot::Mutex;

use crate::destination::Destination;
use crate::mover::Failure;
use crate::source::Source;

/// One attempt to end the revert that holds a volume.
pub struct Attempt {
    pub client: Client,
    /// Of an administrator.
    pub identity: IdentityPaths,
    pub direction: Direction,
    /// The offset below which the volume is complete.
    pub done_bytes: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Complete,
    /// Gives the volume the content that it had before the revert.
    Cancel,
}

/// Writes only the slots that differ, because each write to a slot that a snapshot has takes new space.
struct Sparing<T, R> {
    target: Arc<T>,
    read: R,
    /// Offsets and lengths. They come last, because a cancellation would need new space to undo them.
    discards: Mutex<Vec<(u64, u64)>>,
}

/// The holder with which a revert to this snapshot begins or continues. Pure.
pub fn plan<'a>(volume: &'a v1::Volume, snapshot_id: &'a str) -> Result<RevertHolder<'a>, Failure> {
    let refuse = |reason, why: &str| Err(Failure::new(reason, anyhow::anyhow!("volume {} {why}", volume.name)));
    if pool_of(&volume.labels).is_some() {
        let why = "belongs to a share, a keyspace or a store, whose locks and revisions must not go back; create another \
                   one from the snapshot";
        return refuse(Reason::InvalidSource, why);
    }
    if volume.leader_node_id.is_empty() || volume.labels.contains_key(RESTORE_LABEL) {
        return refuse(Reason::SourceNotReady, "has no leader, or is still being restored; try again later");
    }
    match volume.hold() {
        Some(Hold::Revert(holder)) if holder.snapshot_id == snapshot_id => Ok(holder),
        Some(Hold::Revert(_)) => {
            refuse(Reason::Reverting, "is being reverted to another snapshot; complete or cancel that")
        }
        Some(_) => refuse(Reason::InvalidSource, "is held by a mirror; revert it at the primary"),
        None if volume.snapshots.iter().all(|snapshot| snapshot.snapshot_id != snapshot_id) => {
            refuse(Reason::InvalidSource, "does not have this snapshot; name one of its own")
        }
        None if !volume.attached_to.is_empty() => refuse(
            Reason::Attached,
            &format!("is attached to {}; stop its users, and detach it", volume.holder_names()),
        ),
        None => Ok(RevertHolder { epoch: volume.epoch + 1, snapshot_id }),
    }
}

/// Keeps all users away from the volume, unless one has it.
pub async fn begin(client: &Client, volume_id: &str, holder: RevertHolder<'_>) -> Result<(), Failure> {
    let request = v1::AttachVolumeRequest { volume_id: volume_id.into(), holder: holder.name(), ..Default::default() };
    client.attach_volume(&request).await.map(drop).map_err(|error| Failure::new(Reason::SourceNotReady, error))
}

impl Attempt {
    /// After a failure, the volume stays held if it may have been changed.
    pub async fn run(&self, volume_id: &str, holder: RevertHolder<'_>) -> Result<(), Failure> {
        self.end(volume_id, holder).await.map_err(|error| Failure::new(Reason::RevertFailed, error))
    }

    async fn end(&self, volume_id: &str, holder: RevertHolder<'_>) -> anyhow::Result<()> {
        let read_volume = async || {
            let volume = calls::volume(&self.client, volume_id).await?.unwrap_or_default();
            anyhow::ensure!(!volume.leader_node_id.is_empty(), "the volume has no leader");
            anyhow::ensure!(volume.attached_to == holder.name(), "another process has ended the revert");
            Ok(volume)
        };
        let volume = read_volume().await?;
        let replicas = calls::replicas(&self.client, &volume).await?;
        let grant =
            v1::VolumeGrant { volume_id: volume_id.into(), epoch: volume.epoch, replicas, volume_key: Vec::new() };
        let peers =
            PeersConfig { holder: holder.name(), identity: self.identity.clone(), cluster: None, sockets: None };
        let destination = Destination::resume(peers, &grant).await?;
        // Earlier attempts are fenced now, and have written only if they had taken their snapshot.
        let snapshots = read_volume().await?.snapshots;
        let undo_name = holder.undo_snapshot();
        let undo = snapshots.iter().find(|snapshot| snapshot.name == undo_name);
        let has_begun = grant.epoch == holder.epoch && undo.is_some();
        if !has_begun && self.direction == Direction::Cancel {
            return self.release(destination, volume_id, holder).await;
        }
        let target = snapshots.iter().find(|snapshot| snapshot.snapshot_id == holder.snapshot_id);
        let Some(target) = target.filter(|_| grant.epoch == holder.epoch) else {
            anyhow::ensure!(
                !has_begun,
                "the snapshot was deleted; create another volume from the snapshot {undo_name}"
            );
            destination.detach().await?;
            anyhow::bail!("the volume was used, or the snapshot deleted, while the revert began; nothing was changed");
        };
        let before = match undo.filter(|snapshot| snapshot.ready) {
            Some(snapshot) => snapshot.clone(),
            None => calls::create_snapshots(&self.client, vec![volume_id.into()], &undo_name).await?.remove(0),
        };
        let source = |snapshot: &v1::Snapshot| {
            let replicas = grant.replicas.iter().map(|node| (node.api_address.clone(), node.api_address.clone()));
            Source::new(self.client.clone(), replicas, snapshot.snapshot_id.clone(), Vec::new(), None)
        };
        let rewrite = Rewrite {
            target: Arc::new(Sparing {
                target: destination.target(),
                read: destination.reader(),
                discards: Mutex::default(),
            }),
            before: Arc::new(source(&before)),
            size_bytes: before.size_bytes,
            base: Some(target.snapshot_id.clone()),
            done_bytes: Arc::clone(&self.done_bytes),
        };
        let goal = if self.direction == Direction::Cancel { &before } else { target };
        rewrite.roll_back(&source(goal), goal.size_bytes).await?;
        tokio::task::spawn_blocking(move || rewrite.target.finish()).await??;
        self.release(destination, volume_id, holder).await?;
        if self.direction == Direction::Cancel {
            calls::delete_snapshot(&self.client, volume_id, &before.snapshot_id).await?;
        }
        Ok(())
    }

    async fn release(&self, destination: Destination, volume_id: &str, holder: RevertHolder<'_>) -> anyhow::Result<()> {
        destination.confirm().await?;
        destination.detach().await?;
        // That succeeds without effect if a later session has begun meanwhile.
        let volume = calls::volume(&self.client, volume_id).await?.unwrap_or_default();
        anyhow::ensure!(volume.attached_to != holder.name(), "another process has continued the revert");
        Ok(())
    }
}

impl<T: Rewritable, R> Sparing<T, R> {
    fn finish(&self) -> io::Result<()> {
        let discards = self.discards.lock();
        discards.iter().try_for_each(|(offset, length)| self.target.discard(*offset, *length))
    }
}

impl<T: Rewritable, R: Fn(Range<u64>) -> io::Result<Vec<u8>> + Send + Sync + 'static> Target for Sparing<T, R> {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        // A block that cannot be read is repaired by the write.
        let present = (self.read)(offset..offset + data.len() as u64).unwrap_or_default();
        let slots = (0..data.len()).step_by(SLOT_BYTES).map(|start| start..data.len().min(start + SLOT_BYTES));
        let differing: Vec<Range<usize>> =
            slots.filter(|slot| present.get(slot.clone()) != data.get(slot.clone())).collect();
        for run in differing.chunk_by(|slot, next| slot.end == next.start) {
            let start = run[0].start;
            self.target.write(offset + start as u64, &data[start..run[run.len() - 1].end])?;
        }
        Ok(())
    }
}

impl<T: Rewritable, R: Fn(Range<u64>) -> io::Result<Vec<u8>> + Send + Sync + 'static> Rewritable for Sparing<T, R> {
    fn discard(&self, offset: u64, length: u64) -> io::Result<()> {
        self.discards.lock().push((offset, length));
        Ok(())
    }
}
