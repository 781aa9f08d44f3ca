//! New files and volumes that a command fills with data. None of them can be used before it is complete.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;

use crate::client::Cluster;
use crate::volume;

/// The value of [`RESTORE_LABEL`] while a command fills the volume.
pub const IN_PLACE: &str = "command";
/// As long as `holdfast attach` waits.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a sparse file, which has another name until `fill` has succeeded.
pub async fn create_file<T>(path: &Path, size_bytes: u64, fill: impl AsyncFnOnce(File) -> Result<T>) -> Result<T> {
    let context = || format!("cannot create {}", path.display());
    ensure!(path.symlink_metadata().is_err(), "{} exists, and is not overwritten; name a new file", path.display());
    let path = std::path::absolute(path).with_context(context)?;
    let directory = path.parent().with_context(context)?;
    let file = tempfile::Builder::new().prefix(".holdfast-restore-").tempfile_in(directory).with_context(context)?;
    file.as_file().set_len(size_bytes).with_context(context)?;
    let result = fill(file.as_file().try_clone()?).await?;
    file.as_file().sync_all().with_context(context)?;
    if let Err(failure) = file.persist_noclobber(&path) {
        // File systems without hard links can only rename, which would replace a file.
        ensure!(path.symlink_metadata().is_err(), "{} was created meanwhile, and is not overwritten", path.display());
        failure.file.persist(&path).map_err(|failure| failure.error).with_context(context)?;
    }
    File::open(directory).and_then(|directory| directory.sync_all()).with_context(context)?;
    Ok(result)
}

/// Creates a volume with a label that prevents its use until `fill` has succeeded. It is deleted if that fails.
pub async fn create_in_place<T>(
    cluster: &Cluster,
    mut request: v1::CreateVolumeRequest,
    fill: impl AsyncFnOnce(&v1::Volume) -> Result<T>,
) -> Result<T> {
    request.labels.insert(RESTORE_LABEL.into(), IN_PLACE.into());
    let volume = create(cluster, request).await?;
    ensure!(is_incomplete(&volume), "volume {} was created meanwhile, and is not overwritten", volume.name);
    let result = fill(&volume).await;
    if result.is_ok() {
        let remove_label = RESTORE_LABEL.into();
        let request = &v1::UpdateVolumeRequest { volume: volume.volume_id, remove_label, ..Default::default() };
        cluster.call(|mut client| async move { client.update_volume(request.clone()).await }).await?;
    } else if let Err(error) = remove(cluster, &volume).await {
        eprintln!("holdfast: warning: failed to delete the incomplete volume {}: {error:#}", volume.name);
    }
    result
}

/// Whether a command is filling the volume, or was interrupted while it did.
pub fn is_incomplete(volume: &v1::Volume) -> bool {
    volume.labels.get(RESTORE_LABEL).is_some_and(|value| value == IN_PLACE)
}

/// Creates a volume with its replicas. A clone that lacks them would still depend on its origin, which is deleted next.
pub async fn create(cluster: &Cluster, request: v1::CreateVolumeRequest) -> Result<v1::Volume> {
    let created = volume::create(cluster, request).await?;
    if created.state() != v1::VolumeState::Ready {
        volume::delete(cluster, &created.volume_id, true).await?;
        bail!("the replicas of volume {} were not created in time; see `holdfast explain cluster`", created.name);
    }
    Ok(created)
}

pub async fn remove(cluster: &Cluster, temporary: &v1::Volume) -> Result<()> {
    // A restore leaves its volume attached, which prevents the deletion. If it stays so, the deletion reports that.
    if let Err(error) = volume::fence(cluster, &temporary.volume_id, None).await {
        tracing::debug!("failed to detach volume {}: {error:#}", temporary.name);
    }
    volume::delete(cluster, &temporary.volume_id, true).await.map(drop)
}
