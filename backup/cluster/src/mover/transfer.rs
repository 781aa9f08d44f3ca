//! [`Transfer`]: one attempt of a job that reads snapshots. The mover runs it for the operator, and the command line for
//! itself.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_attach_peers::PeersConfig;
use holdfast_backup_format::Manifest;
use holdfast_backup_mover::{BackupState, BackupStore, Copied, Error, ListedBackup, Rewrite, Run};
use holdfast_backup_repository::{BackupId, State};
use holdfast_encryption_cipher::{Cipher, VolumeKey};
use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1;

use super::convert::{self, Failure, parse};
use crate::destination::Destination;
use crate::source::Source;

pub struct Transfer {
    /// For the connections to the replicas.
    pub client: Client,
    /// Bytes per second from the storage nodes, for a backup.
    pub read_limit: Option<NonZeroU64>,
    pub done_bytes: Arc<AtomicU64>,
}

impl Transfer {
    /// Returns the manifest, also of a backup that was complete before.
    pub async fn back_up(self, store: &Arc<BackupStore>, job: v1::BackupJob) -> Result<(Manifest, Copied), Failure> {
        let described = job.backup.unwrap_or_default();
        let (line, backup): (VolumeId, BackupId) = (parse(&described.line)?, parse(&described.backup_id)?);
        if store.state(line, backup).await? != State::Open {
            return Ok((store.manifest(line, backup).await?, Copied::default()));
        }
        let summary = convert::summary(described)?;
        let cipher = cipher(&job.volume_key, summary.logical_block_bytes)?;
        if cipher.is_some() != summary.encrypted {
            return Err(Failure::invalid("a backup needs a key exactly if its volume is encrypted"));
        }
        let (parent, is_resumed) = match &job.mirror {
            // A mirror leaves a deletion mark in every interval, and a listing would read all of them.
            Some(parent) => (given(&parent.backup_id).map(parse).transpose()?, store.has_begun(line, backup).await?),
            None => {
                let listed = store.list(line).await?;
                (parent(&listed, backup, &job.base_snapshot_ids), listed.iter().any(|other| other.id == backup))
            }
        };
        if parent >= Some(backup) {
            return Err(Failure::invalid("the parent of a backup must sort before it"));
        }
        let source = self.source(&job.replicas, &summary.snapshot_id, job.base_snapshot_ids, cipher);
        let equal_base = job.mirror.and_then(|parent| given(&parent.snapshot_id).map(str::to_owned));
        let (snapshot, Transfer { read_limit, done_bytes, .. }) = (Arc::new(source.with_equal_base(equal_base)), self);
        let run = Run { line, backup, parent, is_resumed, summary, snapshot, read_limit, done_bytes };
        Ok(holdfast_backup_mover::back_up(store, run).await?)
    }

    /// Returns the length of the slots that were fetched. `store` is needed if the job names a backup.
    pub async fn converge(
        self,
        store: Option<&Arc<BackupStore>>,
        peers: PeersConfig,
        job: v1::ConvergeJob,
    ) -> Result<u64, Failure> {
        let (grant, before) = job.target.zip(job.before).ok_or_else(|| Failure::invalid("the job names no volume"))?;
        let source = |snapshot: &v1::Snapshot| {
            let cipher = cipher(&grant.volume_key, job.logical_block_bytes)?;
            Ok::<_, Failure>(self.source(&grant.replicas, &snapshot.snapshot_id, Vec::new(), cipher))
        };
        let volume =
            Destination::resume(peers, &grant).await.map_err(|error| Failure::new(Reason::RestoreFailed, error))?;
        let rewrite = Rewrite {
            target: volume.target(),
            before: Arc::new(source(&before)?),
            size_bytes: before.size_bytes,
            base: job.base.as_ref().map(|base| base.snapshot_id.clone()),
            done_bytes: Arc::clone(&self.done_bytes),
        };
        let Some((store, goal)) = store.zip(given(&job.backup_id)) else {
            let base = job.base.as_ref().filter(|_| job.backup_id.is_empty());
            let base = base.ok_or_else(|| Failure::invalid("the job needs a backup and its store, or a snapshot"))?;
            if job.discard_only {
                rewrite.discard_changes().await?;
            } else {
                rewrite.roll_back(&source(base)?, base.size_bytes).await?;
            }
            return Ok(0);
        };
        let line = parse(&job.line)?;
        let goal = store.manifest(line, parse(goal)?).await?;
        let base = match given(&job.base_backup_id) {
            Some(base) => unless_lost(store.manifest(line, parse(base)?).await)?,
            None => None,
        };
        Ok(rewrite.converge(store, line, &goal, base.as_ref()).await?)
    }

    fn source(
        &self,
        replicas: &[v1::NodeAddress],
        snapshot_id: &str,
        bases: Vec<String>,
        cipher: Option<Cipher>,
    ) -> Source {
        let replicas = replicas.iter().map(|node| (node.api_address.clone(), node.api_address.clone()));
        Source::new(self.client.clone(), replicas, snapshot_id.to_owned(), bases, cipher)
    }
}

fn given(field: &str) -> Option<&str> {
    Some(field).filter(|field| !field.is_empty())
}

fn cipher(volume_key: &[u8], logical_block_bytes: u32) -> Result<Option<Cipher>, Failure> {
    Ok(VolumeKey::from_field(volume_key).map_err(Failure::invalid)?.map(|key| Cipher::new(key, logical_block_bytes)))
}

fn unless_lost(manifest: Result<Manifest, Error>) -> Result<Option<Manifest>, Error> {
    match manifest {
        Err(Error::Cancelled { .. } | Error::Unfinished { .. }) => Ok(None),
        Err(error) if error.is_damage() => Ok(None),
        manifest => manifest.map(Some),
    }
}

/// The newest earlier backup whose snapshot still exists; without one, the newest earlier one.
fn parent(listed: &[ListedBackup], backup: BackupId, bases: &[String]) -> Option<BackupId> {
    let earlier = listed.iter().filter(|other| other.id < backup).filter_map(|other| match &other.state {
        BackupState::Complete(summary) => Some((bases.contains(&summary.snapshot_id), other.id)),
        BackupState::Unfinished | BackupState::Unreadable(_) => None,
    });
    earlier.max().map(|(_, id)| id)
}
