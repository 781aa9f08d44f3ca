//! `holdfast backup restore`. The data goes to a temporary file or volume, so that the requested name never stands for
//! a part of it. A volume that does not fit twice is restored in place, with a label that prevents its use meanwhile.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, Result, bail, ensure};
use holdfast_attach_handle::Volume;
use holdfast_attach_peers::AttachMode;
use holdfast_backup_cluster::Destination;
use holdfast_backup_format::Manifest;
use holdfast_backup_mover::{BackupStore, OnDamage, Restored, Target};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_service_names::Part;
use holdfast_types::id::VolumeId;
use holdfast_types::units::format_size;
use holdfast_wire_api::labels::{LINE_LABEL, RESTORE_LABEL};
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use super::set::{SIZE_LABEL, Set, Stored};
use crate::args::{ClusterOptions, RestoreBackup, WrappingKeys};
use crate::client::{self, Cluster};
use crate::dev::bootstrap;
use crate::filling::{ATTACH_TIMEOUT, IN_PLACE, create, create_file, create_in_place, is_incomplete, remove};
use crate::output::{print_error, print_result};
use crate::store::volumes::check_name;
use crate::store_kinds::{first_part_noun, with_article};
use crate::volume::local_agent::nodes_of;
use crate::{keys, named, progress, service, show, volume};

/// The label of a temporary volume. Its value is the name that was requested.
const RESTORING_LABEL: &str = "holdfast.dev/restoring";
const HOLDER: &str = "restore";

struct Job<'a> {
    store: &'a Arc<BackupStore>,
    line: VolumeId,
    manifest: Manifest,
    on_damage: OnDamage,
}

struct Image(File);

pub async fn run(cluster: ClusterOptions, store: &Arc<BackupStore>, options: &RestoreBackup) -> Result<()> {
    let backup = options.backup.expect("the command line requires it without --all");
    let job = Job::new(store, Stored::read(store, backup).await?, options);
    let (restored, target) = if let Some(path) = &options.to {
        (job.restore_file(path).await?, path.display().to_string())
    } else if let Some(name) = &options.volume {
        (job.restore_volume(&client::open(cluster)?, name, None, options).await?, format!("volume {name}"))
    } else {
        let service = options.service.as_deref().expect("the command line requires one of the three");
        let summary = &job.manifest.summary;
        let Part { kind, .. } =
            Part::of(&summary.labels).context("this is the backup of a plain volume; use --volume")?;
        let set = Set::of(backup, summary);
        ensure!(
            !kind.has_parts() || summary.labels.contains_key(SIZE_LABEL),
            "this is the backup of one volume of {}; restore each with --volume, and give them to \
             `holdfast {} create` with --from-volumes",
            with_article(kind),
            kind.command()
        );
        let first = Part { kind, service, number: 0 };
        let restored = restore_service(&client::open(cluster)?, store, set, first, options).await?;
        (restored, format!("{} {service}", kind.noun()))
    };
    let mut message = format!("restored {} to {target}", format_size(restored.written_bytes));
    for lost in &restored.lost {
        message += &format!("\nlost, and now zero: {} bytes at offset {}", lost.end - lost.start, lost.start);
    }
    let lost: Value =
        restored.lost.iter().map(|lost| json!({ "offset": lost.start, "length": lost.end - lost.start })).collect();
    print_result(options.format, &message, &json!({ "writtenBytes": restored.written_bytes, "lost": lost }))
}

/// The first part is restored last, so that no server has the service before all of it is there.
async fn restore_service(
    cluster: &Cluster,
    store: &Arc<BackupStore>,
    set: Set,
    first: Part<'_>,
    options: &RestoreBackup,
) -> Result<Restored> {
    if first.kind.has_parts() {
        check_new_store(cluster, first).await?;
    }
    let mut total = Restored::default();
    for (number, stored) in (0..set.size).zip(set.read(store).await?).rev() {
        let part = Part { number, ..first };
        let name = part.volume_name();
        let restored = Job::new(store, stored, options).restore_volume(cluster, &name, Some(part), options).await;
        let restored = match restored {
            Err(error) if number + 1 < set.size => {
                bail!("{error:#}; the volumes that were restored stay, and the next attempt says how to remove them")
            }
            restored => restored?,
        };
        if !restored.lost.is_empty() {
            print_error(&format!("warning: volume {name} has lost data"));
        }
        total.written_bytes += restored.written_bytes;
        total.lost.extend(restored.lost);
    }
    Ok(total)
}

async fn check_new_store(cluster: &Cluster, first: Part<'_>) -> Result<()> {
    let name = first.service;
    let store = with_article(first.kind);
    check_name(name)?;
    match named::siblings(cluster, first).await?.first() {
        None => Ok(()),
        Some(volume) if volume.part() == Some(first) && !is_incomplete(volume) => {
            bail!("{store} {name} exists, and is not overwritten; name a new one")
        }
        Some(_) => bail!(
            "{store} {name} exists without its {}, as after an interrupted restore; name a new one, or remove it \
             with: holdfast {} delete {name} --force",
            first_part_noun(first.kind),
            first.kind.command()
        ),
    }
}

impl<'a> Job<'a> {
    fn new(store: &'a Arc<BackupStore>, Stored { line, manifest }: Stored, options: &RestoreBackup) -> Job<'a> {
        Job { store, line, manifest, on_damage: if options.skip_damaged { OnDamage::Skip } else { OnDamage::Fail } }
    }

    async fn restore(&self, target: Arc<impl Target>) -> Result<Restored> {
        let (Job { store, line, manifest, on_damage }, done_bytes) = (self, AtomicU64::new(0));
        let restore = holdfast_backup_mover::restore(store, *line, manifest, target, *on_damage, &done_bytes);
        match progress::show("restoring", &done_bytes, manifest.summary.size_bytes, restore).await {
            Err(error) if error.is_damage() => {
                Err(error).context("the backup is damaged; restore another one, or the rest of it with --skip-damaged")
            }
            restored => Ok(restored?),
        }
    }

    async fn restore_file(&self, path: &Path) -> Result<Restored> {
        create_file(path, self.manifest.summary.size_bytes, async |file| self.restore(Arc::new(Image(file))).await)
            .await
    }

    async fn restore_volume(
        &self,
        cluster: &Cluster,
        name: &str,
        part: Option<Part<'_>>,
        options: &RestoreBackup,
    ) -> Result<Restored> {
        // Only a cluster of `dev up` has the authority that issues the certificate for the restore.
        cluster.home()?;
        // A name that the cluster refuses must not be noticed only after the data is copied.
        holdfast_storage_node_metadata::spec::Name::new(name)?;
        let volumes = show::all_volumes(cluster).await?;
        let is_left = |left: &&v1::Volume| {
            let has = |label, value| left.labels.get(label).is_some_and(|found| found == value);
            has(RESTORING_LABEL, name) || left.name == name && has(RESTORE_LABEL, IN_PLACE)
        };
        for left in volumes.iter().filter(is_left) {
            remove(cluster, left).await.context("failed to delete the volume of an interrupted restore")?;
        }
        ensure!(
            volumes.iter().all(|other| other.name != name || is_left(&other)),
            "volume {name} exists, and is not overwritten; name a new one"
        );
        let summary = &self.manifest.summary;
        let wrapped_key = match options.encrypt.unwrap_or(summary.encrypted) {
            true => keys::wrap(&options.keys, &VolumeKey::generate())
                .await
                .context("cannot encrypt the new volume")?
                .to_string(),
            false => String::new(),
        };
        let request = v1::CreateVolumeRequest {
            name: format!("restoring-{:08x}", u32::from_le_bytes(holdfast_encryption_cipher::seal::random())),
            size_bytes: summary.size_bytes,
            logical_block_bytes: summary.logical_block_bytes,
            wrapped_key,
            replicas: options.replicas.unwrap_or(summary.replicas),
            labels: [(RESTORING_LABEL.to_owned(), name.to_owned())].into(),
            ..v1::CreateVolumeRequest::default()
        };
        let mut labels = HashMap::from([(LINE_LABEL.to_owned(), self.line.to_string())]);
        if let Some(part) = part {
            labels.extend(service::labels_of_copy(cluster, part).await?);
        }
        let temporary = create(cluster, request.clone()).await?;
        if !has_room_for_clone(cluster, &temporary).await? {
            remove(cluster, &temporary).await?;
            let request = v1::CreateVolumeRequest { name: name.into(), labels, ..request };
            return self.restore_in_place(cluster, request, &options.keys).await;
        }
        let clone =
            v1::CreateVolumeRequest { name: name.into(), labels, from_volume: temporary.volume_id.clone(), ..request };
        let restored = self.fill_and_clone(cluster, clone, &options.keys).await;
        if let Err(error) = remove(cluster, &temporary).await {
            eprintln!("holdfast: warning: failed to delete the temporary volume {}: {error:#}", temporary.name);
        }
        restored
    }

    async fn restore_in_place(
        &self,
        cluster: &Cluster,
        request: v1::CreateVolumeRequest,
        keys: &WrappingKeys,
    ) -> Result<Restored> {
        let fill = async |volume: &v1::Volume| {
            let destination = attach(cluster, &volume.volume_id, keys).await?;
            let restored = self.restore(destination.target()).await?;
            destination.confirm().await.context("the volume may have been changed; run the restore again")?;
            destination.detach().await?;
            anyhow::Ok(restored)
        };
        create_in_place(cluster, request, fill).await
    }

    /// The temporary volume stays attached until it is cloned, so that nobody else can write to it unnoticed.
    async fn fill_and_clone(
        &self,
        cluster: &Cluster,
        clone: v1::CreateVolumeRequest,
        keys: &WrappingKeys,
    ) -> Result<Restored> {
        let destination = attach(cluster, &clone.from_volume, keys).await?;
        let restored = self.restore(destination.target()).await?;
        let clone = create(cluster, clone).await?;
        if let Err(error) = destination.confirm().await {
            volume::delete(cluster, &clone.volume_id, true).await?;
            return Err(error).context("the temporary volume may have been changed; run the restore again");
        }
        Ok(restored)
    }
}

/// A clone lies on the disks of its origin, and takes its whole size from their capacity.
async fn has_room_for_clone(cluster: &Cluster, volume: &v1::Volume) -> Result<bool> {
    let listed =
        cluster.call(|mut client| async move { client.list_nodes(v1::ListNodesRequest::default()).await }).await?;
    let is_used = |disk: &&v1::ClusterDisk| volume.replicas.iter().any(|replica| replica.disk_id == disk.disk_id);
    Ok(listed
        .nodes
        .iter()
        .flat_map(|node| &node.disks)
        .filter(is_used)
        .all(|disk| disk.placeable_bytes >= volume.size_bytes))
}

/// The attachment is ended by `remove`.
async fn attach(cluster: &Cluster, volume_id: &str, keys: &WrappingKeys) -> Result<Destination> {
    let volume = volume::get_unless_deleting(cluster, volume_id).await?;
    // Unwrapped as every later user will do it, so that no data is written under a key that cannot be had again.
    let key = keys::unwrap(keys, &volume).await?;
    let peers = bootstrap::peers(cluster.home()?.1, HOLDER)?;
    let replicas = Volume { id: volume_id.parse()?, nodes: nodes_of(&volume)? };
    Destination::attach(peers, replicas, AttachMode::Attach, key, ATTACH_TIMEOUT).await
}

impl Target for Image {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }
}
