//! Takes and deletes the snapshots of VolumeBackups.
//!
//! The snapshot of the last backup of a volume is kept for each store, so that the next one reads only what has changed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_crds::{Consistency, VolumeBackup};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::{calls, v1};
use kube::{Resource as _, ResourceExt as _};
use parking_lot::{Mutex, MutexGuard};

use super::source::{Sources, not_ready};
use crate::cluster::build::fingerprint;
use crate::context::{Context, cached};
use crate::hosts;

/// Begins the names of snapshots for backups, also those of the command line. A part of the store's identifier follows.
const PREFIX: &str = "backup-";
/// Longer than a plugin flushes.
const FLUSH_WITHIN: Duration = Duration::from_secs(90);
/// Groups whose consistency is remembered. Their other backups ask for it within seconds.
const ACHIEVED_MAX: usize = 256;

/// The snapshots that are being taken. The backups of a group all ask for the same one.
#[derive(Clone, Default)]
pub struct Locks(Arc<Mutex<Taking>>);

#[derive(Default)]
struct Taking {
    names: BTreeSet<String>,
    /// What the last snapshots of groups have achieved, for the backups that did not take them.
    achieved: VecDeque<(String, Consistency)>,
}

impl Locks {
    fn taking(&self) -> MutexGuard<'_, Taking> {
        self.0.lock()
    }
}

struct Lock<'a>(&'a Locks, &'a str);

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.0.taking().names.remove(self.1);
    }
}

/// Whether a snapshot was taken for a backup.
pub fn is_for_backup(name: &str) -> bool {
    let is_hex = |text: &str, digits| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(store, rest)| {
        is_hex(store, 8) && (is_hex(rest, 24) || rest.strip_prefix('k').is_some_and(|rest| is_hex(rest, 16)))
    })
}

/// Ends the name of the snapshot of this backup.
fn suffix(backup: &VolumeBackup) -> String {
    let of_group =
        backup.spec.group.as_ref().map(|group| format!("{}/{}", backup.namespace().unwrap_or_default(), group.name));
    format!("k{:016x}", fingerprint(&of_group.or(backup.uid()).unwrap_or_default()))
}

/// Whether a backup that is not complete has or will have this snapshot.
pub fn is_needed(context: &Context, name: &str) -> bool {
    cached(&context.backups).iter().any(|backup| backup.is_under_way() && name.ends_with(&suffix(backup)))
}

/// Takes the snapshot of a backup of a claim, unless it exists. Returns it with the consistency that is known to be
/// achieved.
pub async fn take(
    sources: &Sources<'_>,
    locks: &Locks,
    (backup, store_id): (&VolumeBackup, &str),
    volume: &v1::Volume,
) -> Result<(v1::Snapshot, Option<Consistency>), Obstacle> {
    let name = format!("{PREFIX}{store_id:.8}-{}", suffix(backup));
    if !locks.taking().names.insert(name.clone()) {
        return Err(Obstacle::new(Reason::Copying, "the snapshots of its group are being taken"));
    }
    let _lock = Lock(locks, &name);
    let achieved = locks.taking().achieved.iter().find(|(of, _)| *of == name).map(|(_, achieved)| *achieved);
    if let Some(taken) = volume.snapshots.iter().find(|snapshot| snapshot.name == name) {
        return Ok((taken.clone(), achieved));
    }
    let mut volumes = vec![volume.clone()];
    let claims: BTreeSet<&String> = backup.spec.group.iter().flat_map(|group| &group.claims).collect();
    for other in claims.into_iter().filter(|other| Some(*other) != backup.spec.claim.as_ref()) {
        volumes.push(sources.volume_of(other).await?);
    }
    let desired = backup.spec.consistency;
    let (mut taken, failure) = take_flushed(sources, &volumes, &name, desired).await?;
    let snapshot = taken.swap_remove(0);
    if let Some((_, why)) = &failure {
        let message = format!("the backup lacks the consistency {desired:?}: {why}");
        sources.context.warn(&backup.object_ref(&()), Reason::NotFlushed, "Snapshot", &message).await;
    }
    // Nothing flushes the open files of a share. Its closed ones are on the volume anyway.
    let possible = if volumes.iter().any(v1::Volume::is_share) { Consistency::None } else { desired };
    // If the snapshot existed already, this attempt has achieved nothing.
    let achieved = achieved.unwrap_or(failure.map_or(desired, |(achieved, _)| achieved).min(possible));
    if backup.spec.group.is_some() {
        let mut taking = locks.taking();
        taking.achieved.push_front((name.clone(), achieved));
        taking.achieved.truncate(ACHIEVED_MAX);
    }
    Ok((snapshot, Some(achieved)))
}

/// Takes snapshots of one instant. If they lack the desired consistency, also returns the one that they have, and why.
pub async fn take_flushed(
    sources: &Sources<'_>,
    volumes: &[v1::Volume],
    name: &str,
    desired: Consistency,
) -> Result<(Vec<v1::Snapshot>, Option<(Consistency, String)>), Obstacle> {
    let may_write =
        |attachment: &v1::Attachment| attachment.access() != v1::Access::Reader && desired != Consistency::None;
    let writers_of = |volume: &v1::Volume| volume.holders().into_iter().filter(may_write);
    let in_use: Vec<_> = volumes
        .iter()
        .filter(|volume| !volume.is_share() && !volume.is_only_for_servers() && !volume.is_held_by_mirror())
        .flat_map(|volume| writers_of(volume).map(move |writer| (volume, writer.holder)))
        .collect();
    let flush_all = |freeze| join_all(in_use.iter().map(move |(volume, node)| flush(sources, volume, node, freeze)));
    // No file system is frozen while another one is still flushed for the first time.
    let mut flushed = flush_all(false).await;
    let mut failure = flushed.iter().find_map(|result| Some((Consistency::None, result.as_ref().err()?.clone())));
    if desired == Consistency::Freeze && failure.is_none() {
        flushed = flush_all(true).await;
    }
    let taken =
        calls::create_snapshots(&sources.client, volumes.iter().map(|volume| volume.volume_id.clone()).collect(), name)
            .await;
    let thawed = join_all(flushed.into_iter().map(|flushed| async { flushed?.thaw().await })).await;
    failure = failure.or(thawed.into_iter().find_map(|result| Some((Consistency::Sync, result.err()?))));
    Ok((taken.map_err(|error| not_ready(format!("failed to take the snapshot: {error}")))?, failure))
}

/// Deletes the snapshots that were kept for this store before that of a backup that is complete.
pub async fn delete_former(
    sources: &Sources<'_>,
    volume: &v1::Volume,
    store_id: &str,
    own: &str,
) -> Result<(), CallError> {
    let prefix = format!("{PREFIX}{store_id:.8}-k");
    let is_ours = |snapshot: &v1::Snapshot| snapshot.name.starts_with(&prefix) && is_for_backup(&snapshot.name);
    let position = volume.snapshots.iter().position(|snapshot| snapshot.snapshot_id == own && is_ours(snapshot));
    for former in &volume.snapshots[..position.unwrap_or(0)] {
        if is_ours(former) && !is_needed(sources.context, &former.name) {
            calls::delete_snapshot(&sources.client, &volume.volume_id, &former.snapshot_id).await?;
        }
    }
    Ok(())
}

struct Flushed {
    host: hosts::Host,
    request: v1::ThawVolumeRequest,
}

async fn flush(sources: &Sources<'_>, volume: &v1::Volume, node: &str, freeze: bool) -> Result<Flushed, String> {
    let mut host = hosts::connect(sources.context, &sources.cluster, Some(node), FLUSH_WITHIN).await?.remove(0);
    let answer = host.client.flush_volume(v1::FlushVolumeRequest { volume: volume.name.clone(), freeze }).await;
    let freeze_id =
        answer.map_err(|status| format!("the CSI plugin on {}: {}", host.node, status.message()))?.get_ref().freeze_id;
    Ok(Flushed { host, request: v1::ThawVolumeRequest { volume: volume.name.clone(), freeze_id } })
}

impl Flushed {
    async fn thaw(mut self) -> Result<(), String> {
        let is_kept = self.request.freeze_id == 0
            || self.host.client.thaw_volume(self.request).await.is_ok_and(|answer| answer.get_ref().was_frozen);
        if is_kept {
            Ok(())
        } else {
            Err(format!("the freeze on {} ended before the snapshot was taken", self.host.node))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These snapshots are deleted with their volume, so no name that a person chooses may pass as one.
    #[test]
    fn only_generated_names_are_those_of_backups() {
        assert!(
            is_for_backup("backup-0123abcd-k0123456789abcdef")
                && is_for_backup("backup-0123abcd-01a3185c5001000000000000")
        );
        for name in
            ["backup-monday", "backup-20260501-1200", "backup-20260501-keep", "snapshot-0123abcd-k0123456789abcdef"]
        {
            assert!(!is_for_backup(name), "{name}");
        }
    }
}
