//! What a volume needs beyond its replicas: its key, and the data of its backup. I/O.
//!
//! A volume has the label [`RESTORE_LABEL`] from its creation until all data is written, and the CSI driver attaches no
//! volume with it. So the storage cluster itself says whether a restore is complete, whatever Kubernetes has forgotten.

use holdfast_crds::{Service, Volume, quantity};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::WrappedKey;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::labels::{LINE_LABEL, RESERVED_FOR_MIRROR, RESTORE_LABEL};
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{calls, v1};

use super::plan;
use super::status::{Seen, claim, is_restoring};
use crate::backup_store::mover;
use crate::context::Context;
use crate::keys::{Wrapping, provider_of};
use crate::{keyspace, mirror, tables};

/// Adds the key and the backup to the request for a new volume.
pub async fn prepare(
    context: &Context,
    object: &Volume,
    request: &mut v1::CreateVolumeRequest,
) -> Result<(), Obstacle> {
    if let Some((namespace, name)) = claim(object).filter(|_| object.spec.service == Some(Service::Keyspace)) {
        keyspace::check_claim(context, &namespace, &name).await?;
    }
    if object.spec.service == Some(Service::Tables) {
        tables::admission::check(context, object, request).await?;
    }
    let cluster = &object.spec.cluster_ref;
    if let Some(source) = object.spec.source.as_ref().and_then(|source| source.backup.as_ref()) {
        let mover = mover::of(context, &source.store)?;
        if mover.cluster != *cluster {
            return Err(Obstacle::new(
                Reason::InvalidSpec,
                format!("the BackupStore {} belongs to another StorageCluster", source.store),
            ));
        }
        let backup = mover.get(&source.line, &source.id).await?;
        if request.size_bytes < backup.size_bytes {
            let message =
                format!("the volume is smaller than its backup, which has {}", quantity::exact(backup.size_bytes).0);
            return Err(Obstacle::new(Reason::InvalidSpec, message));
        }
        // A file system may not work with larger blocks than it was created with.
        request.logical_block_bytes =
            if request.logical_block_bytes == 0 { backup.logical_block_bytes } else { request.logical_block_bytes };
        if request.logical_block_bytes != backup.logical_block_bytes {
            return Err(Obstacle::new(
                Reason::InvalidSpec,
                format!("the backup has logical blocks of {} bytes", backup.logical_block_bytes),
            ));
        }
        request.labels.insert(LINE_LABEL.into(), backup.line);
        request.labels.insert(RESTORE_LABEL.into(), format!("{}/{}", source.store, backup.backup_id));
    }
    if let Some(running) = context.running(cluster).filter(|_| !request.from_volume.is_empty()) {
        let origin =
            calls::volume(&running.client, &request.from_volume).await.map_err(Obstacle::of(Reason::Creating))?;
        if origin.is_some_and(|origin| origin.is_held_by_mirror()) {
            return Err(Obstacle::new(
                Reason::Standby,
                "a mirror holds its source; use a drill of the VolumeMirror instead",
            ));
        }
    }
    if object.spec.source.is_none() && mirror::claims::is_awaited(context, claim(object)).await? {
        request.labels.insert(RESTORE_LABEL.into(), RESERVED_FOR_MIRROR.into());
    }
    if let Some(provider) = object.spec.encryption {
        request.wrapped_key = Wrapping { context, cluster }.wrap(provider, &VolumeKey::generate()).await?.to_string();
    }
    Ok(())
}

/// Continues the restore of a volume that exists, or wraps its key anew. Returns whether the volume has changed.
pub async fn tend(context: &Context, object: &Volume, client: &Client, seen: &mut Seen) -> bool {
    let Some(volume) = seen.volume.clone().filter(|volume| volume.state() == v1::VolumeState::Ready) else {
        return false;
    };
    if is_restoring(&volume) {
        let restored = restore(context, object, client, &volume, &mut seen.restored_bytes).await;
        seen.obstacle = restored.err();
        return seen.obstacle.is_none();
    }
    tend_key(context, object, client, seen).await
}

/// Wraps the key of a volume anew if another key wraps now. Returns whether the volume has changed.
pub async fn tend_key(context: &Context, object: &Volume, client: &Client, seen: &mut Seen) -> bool {
    let is_own = !seen.step.as_ref().is_some_and(plan::is_anothers);
    let Some(volume) = seen.volume.clone().filter(|volume| is_own && volume.state() == v1::VolumeState::Ready) else {
        return false;
    };
    rewrap(context, object, client, &volume).await.unwrap_or_else(|obstacle| {
        seen.key_obstacle = Some(obstacle);
        false
    })
}

async fn restore(
    context: &Context,
    object: &Volume,
    client: &Client,
    volume: &v1::Volume,
    done: &mut Option<u64>,
) -> Result<(), Obstacle> {
    let failed = |error: CallError| Obstacle::new(Reason::RestoreFailed, error);
    let Some(label) = volume.labels.get(RESTORE_LABEL) else {
        // A catalogue that is rebuilt from the replicas must not have the label once a pod may have written.
        if !volume.recorded {
            return Err(Obstacle::new(Reason::Restoring, "the replicas record the end of the restore"));
        }
        return calls::detach(client, &volume.volume_id, volume.epoch).await.map_err(failed);
    };
    if label == RESERVED_FOR_MIRROR {
        if mirror::claims::is_awaited(context, claim(object)).await? {
            return Err(Obstacle::new(Reason::Standby, "the volume waits for its VolumeMirror"));
        }
        return end_restore(client, volume).await.map_err(failed);
    }
    let (store, id) = label.split_once('/').unwrap_or_default();
    let mover = mover::of(context, store)?;
    let work = async {
        let key = Wrapping { context, cluster: &object.spec.cluster_ref }.field_of(volume).await?;
        let status = object.status.as_ref().filter(|status| status.volume_id.as_ref() == Some(&volume.volume_id));
        Ok(Work::Restore(v1::RestoreJob {
            line: volume.labels.get(LINE_LABEL).cloned().unwrap_or_default(),
            backup_id: id.to_owned(),
            target: Some(calls::grant(client, volume, &mover.holder, key).await.map_err(failed)?),
            offset: status.and_then(|status| status.restored_bytes).map_or(0, i64::unsigned_abs),
            read_back: object
                .spec
                .source
                .as_ref()
                .and_then(|source| source.backup.as_ref())
                .is_some_and(|source| source.read_back),
        }))
    };
    let state = mover.run(&format!("restore/{}", volume.volume_id), work).await?;
    *done = Some(state.done_bytes);
    if let Some(failure) = mover::failure(&state) {
        return Err(failure);
    }
    if !state.done {
        let percent = state.done_bytes * 100 / volume.size_bytes.max(1);
        return Err(Obstacle::new(
            Reason::Restoring,
            format!("{percent} % of the volume are restored from the backup {id}"),
        ));
    }
    tracing::info!(volume = volume.name, backup = id, root_hash = state.root_hash, "restore complete");
    end_restore(client, volume).await.map_err(failed)
}

async fn end_restore(client: &Client, volume: &v1::Volume) -> Result<(), CallError> {
    let request = v1::UpdateVolumeRequest {
        volume: volume.volume_id.clone(),
        remove_label: RESTORE_LABEL.into(),
        ..Default::default()
    };
    calls::update(client, &request).await
}

async fn rewrap(context: &Context, object: &Volume, client: &Client, volume: &v1::Volume) -> Result<bool, Obstacle> {
    let Some(present) = WrappedKey::from_field(&volume.wrapped_key).map_err(Obstacle::of(Reason::KeyUnavailable))?
    else {
        return Ok(false);
    };
    let wrapping = Wrapping { context, cluster: &object.spec.cluster_ref };
    let provider = object.spec.encryption.unwrap_or(provider_of(&present));
    let is_same = |key_id: &str| provider == provider_of(&present) && key_id == present.key_id;
    if is_same(&wrapping.current(provider).await?) {
        return Ok(false);
    }
    let Some(key) = wrapping.key_of(volume).await? else { return Ok(false) };
    let wrapped = wrapping.wrap(provider, &key).await?;
    if is_same(&wrapped.key_id) {
        return Ok(false);
    }
    let request = v1::UpdateVolumeRequest {
        volume: volume.volume_id.clone(),
        wrapped_key: wrapped.to_string(),
        ..Default::default()
    };
    calls::update(client, &request).await.map_err(Obstacle::of(Reason::KeyUnavailable))?;
    tracing::info!(volume = volume.name, wrapping_key = wrapped.key_id, "wrapped the key of the volume anew");
    Ok(true)
}
