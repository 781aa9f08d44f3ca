//! `holdfast volume …`.

pub mod attaching;
pub mod local_agent;
pub mod mount_notes;
mod when_full;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_backup_mirror::is_passing_snapshot;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_reasons::{Place, Reason};
use holdfast_service_names::Part;
use holdfast_types::units::format_size;
use holdfast_wire_api::{calls, v1};
use serde_json::{Value, json};

use crate::args::{Changes, ClusterOptions, Format, PolicyOptions, Volume, WrappingKeys};
use crate::client::{self, Cluster, block_on};
use crate::mirror_spec::SpecFile;
use crate::output::{print_error, print_json, print_result, print_table};
use crate::store_kinds::with_article;
use crate::{balance, keys, show};

const RESIZE_AGAIN_AFTER: Duration = Duration::from_secs(1);

pub fn run(cluster: ClusterOptions, verb: Volume) -> Result<()> {
    let cluster = client::open(cluster)?;
    match verb {
        Volume::Create { name, size, from_snapshot, from_volume, replicas, block, encrypt, policy, keys, format } => {
            if let Some(Ok(origin)) = from_volume.as_ref().map(|origin| block_on(get(&cluster, origin))) {
                ensure_not_held(&origin, "cloned")?;
            }
            let wrapped = encrypt.then(|| block_on(keys::wrap(&keys, &VolumeKey::generate()))).transpose()?;
            let request = v1::CreateVolumeRequest {
                name,
                size_bytes: size.unwrap_or(0),
                logical_block_bytes: block.unwrap_or(0),
                replicas,
                from_snapshot: from_snapshot.unwrap_or_default(),
                from_volume: from_volume.unwrap_or_default(),
                wrapped_key: wrapped.map(|key| key.to_string()).unwrap_or_default(),
                policy: policy.of_new_volume(),
                ..v1::CreateVolumeRequest::default()
            };
            print_changed(&cluster, &block_on(create(&cluster, request))?, format)
        }
        Volume::List(format) => {
            let volumes = block_on(show::all_volumes(&cluster))?;
            if format.json {
                return print_json(&Value::Array(volumes.iter().map(show::volume_json).collect()));
            }
            show::print_volumes(&volumes);
            Ok(())
        }
        Volume::Get { name, format } => {
            let volume = block_on(get(&cluster, &name))?;
            if format.json {
                return print_json(&show::volume_json(&volume));
            }
            show::print_volume(&volume);
            Ok(())
        }
        Volume::Usage { name, format } => print_usage(&block_on(usage(&cluster, &name))?, format),
        Volume::Resize { name, size, format } => {
            print_changed(&cluster, &block_on(resize(&cluster, name, size))?, format)
        }
        Volume::Set { name, changes, format } => {
            print_changed(&cluster, &block_on(set(&cluster, &name, &changes))?, format)
        }
        Volume::Rewrap { name, keys, format } => {
            let key = block_on(rewrap(&cluster, &name, &keys))?;
            let message = format!("the key of {name} is wrapped with the key {}", key.escape_debug());
            print_result(format, &message, &json!({ "wrappingKey": key }))
        }
        Volume::Fence { name, holder: named, format } => {
            let holder = block_on(fence(&cluster, &name, named.as_deref()))?;
            let message = match &holder {
                Some(holder) => format!("detached {name} from {holder}; writes from there fail from now on"),
                None => {
                    format!("{name} is not attached{}", named.map(|host| format!(" to {host}")).unwrap_or_default())
                }
            };
            print_result(format, &message, &json!({ "fenced": holder }))
        }
        Volume::Salvage(_) | Volume::Import(_) | Volume::Revert(_) => {
            unreachable!("they build on this module, so `main` runs them")
        }
        Volume::Move(options) => block_on(balance::move_replica(&cluster, options)),
        Volume::Delete { name, force, format } => {
            print_deletion(block_on(delete_checked(&cluster, &name, force))?, format)
        }
    }
}

/// Like [`delete`], but refuses the volumes of services and mirrors unless it is forced.
async fn delete_checked(cluster: &Cluster, name: &str, force: bool) -> Result<bool> {
    let volume = get(cluster, name).await.unwrap_or_default();
    if let Some(Part { kind, service, .. }) = volume.part().filter(|_| !force) {
        let command = kind.command();
        ensure!(
            kind.has_parts(),
            "volume {name} is a {}: delete it with: holdfast {command} delete {name}",
            kind.noun()
        );
        bail!(
            "volume {name} is a part of {}: delete that with: holdfast {command} delete {service}",
            with_article(kind)
        );
    }
    if volume.is_held_by_mirror() {
        ensure!(force, "a mirror holds volume {name}: see `holdfast mirror status`, or delete it with --force");
        let (_, dir) = cluster.home().context("a mirror holds the volume; on Kubernetes, delete its claim")?;
        let _locks = SpecFile::lock_those_of(dir, &volume.name)?;
        return delete_from_mirror(cluster, name).await;
    }
    delete(cluster, name, force).await
}

/// The hold ends first: a mirror takes a volume that it holds without snapshots for an empty one.
async fn delete_from_mirror(cluster: &Cluster, name: &str) -> Result<bool> {
    let volume = get(cluster, name).await?;
    ensure!(volume.is_held_by_mirror(), "the mirror has released volume {name} meanwhile, so it is not deleted");
    if let Some(kept) = volume.snapshots.iter().find(|snapshot| !is_passing_snapshot(&snapshot.name)) {
        bail!(
            "volume {name} has the snapshot {0}: delete that first with: holdfast snapshot delete {name} {0}",
            kept.name
        );
    }
    cluster.client().detach_volume(&volume.volume_id, volume.epoch).await?;
    for snapshot in &volume.snapshots {
        calls::delete_snapshot(cluster.client(), &volume.volume_id, &snapshot.snapshot_id).await?;
    }
    delete(cluster, name, true).await
}

/// Prints what [`delete`] has returned.
pub fn print_deletion(gone: bool, format: Format) -> Result<()> {
    let message = if gone { "deleted" } else { "deletion recorded; it continues in the background" };
    print_result(format, message, &json!({ "gone": gone }))
}

/// Prints a volume after a change.
pub fn print_changed(cluster: &Cluster, volume: &v1::Volume, format: Format) -> Result<()> {
    if format.json {
        return print_json(&show::volume_json(volume));
    }
    // The answer to a change has neither health nor holder. The change is made even if they cannot be had now.
    let current = block_on(get(cluster, &volume.volume_id));
    show::print_volumes(std::slice::from_ref(current.as_ref().unwrap_or(volume)));
    Ok(())
}

/// Prints the space usage of the volume itself, which is the first entry, and of its snapshots.
fn print_usage(usage: &[(String, v1::SpaceUsage)], format: Format) -> Result<()> {
    if format.json {
        let json = |(name, usage): &(String, v1::SpaceUsage)| {
            let (allocated, exclusive) = (usage.allocated_bytes, usage.exclusive_bytes);
            json!({ "name": name, "allocatedBytes": allocated, "exclusiveBytes": exclusive })
        };
        let usage: Vec<Value> = usage.iter().map(json).collect();
        return print_json(&json!({ "volume": usage[0], "snapshots": usage[1..] }));
    }
    let row = |(name, usage): &(String, v1::SpaceUsage)| {
        vec![name.clone(), format_size(usage.allocated_bytes), format_size(usage.exclusive_bytes)]
    };
    print_table(&["NAME", "ALLOCATED", "EXCLUSIVE"], &usage.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

/// Returns the space usage of the volume itself, then of its snapshots, each named `VOLUME@SNAPSHOT`.
async fn usage(cluster: &Cluster, name: &str) -> Result<Vec<(String, v1::SpaceUsage)>> {
    let volume = get(cluster, name).await?;
    let request = v1::GetVolumeUsageRequest { volume_id: volume.volume_id.clone() };
    let response = cluster.call_volume(&volume.volume_id, |mut node| {
        let request = request.clone();
        async move { node.get_volume_usage(request).await }
    });
    let response = response.await?;
    let snapshots = response.snapshots.into_iter();
    let snapshots = snapshots.map(|of| (format!("{}@{}", volume.name, of.name), of.usage.unwrap_or_default()));
    Ok([(volume.name.clone(), response.volume.unwrap_or_default())].into_iter().chain(snapshots).collect())
}

/// Creates a volume and waits until its replicas exist.
pub async fn create(cluster: &Cluster, request: v1::CreateVolumeRequest) -> Result<v1::Volume> {
    let request = v1::CreateVolumeRequest { wait_ready: true, ..request };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.create_volume(request).await }
    });
    let volume = response.await?.volume.context("the answer of the cluster contains no volume")?;
    ensure!(
        request.wrapped_key.is_empty() || !volume.wrapped_key.is_empty(),
        "volume {} was created without encryption, by a storage node of a former version; delete it, and update the \
         storage nodes",
        volume.name
    );
    if request.policy.is_some() && volume.policy.is_none() {
        print_error(&format!(
            "warning: volume {} has no rules for its placement, because it existed before or a storage node has a former \
             version; see: holdfast volume set --help",
            volume.name
        ));
    }
    warn_of_two_replicas(&volume);
    Ok(volume)
}

fn warn_of_two_replicas(volume: &v1::Volume) {
    if volume.replicas_wanted == 2 {
        print_error(&format!(
            "warning: volume {} has two replicas and needs both: it stops while either is away, until that one returns \
             or is declared lost; three replicas tolerate the loss of one",
            volume.name
        ));
    }
}

/// Returns the name of the new wrapping key.
async fn rewrap(cluster: &Cluster, name: &str, options: &WrappingKeys) -> Result<String> {
    let volume = get(cluster, name).await?;
    let key = keys::unwrap(options, &volume).await?.with_context(|| format!("volume {name} is not encrypted"))?;
    let wrapped = keys::wrap(options, &key).await?;
    let request =
        v1::UpdateVolumeRequest { volume: volume.volume_id, wrapped_key: wrapped.to_string(), ..Default::default() };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.update_volume(request).await }
    });
    ensure!(
        response.await?.volume.is_some_and(|volume| volume.recorded),
        "the replicas of volume {name} have not recorded its new wrapped key; keep the former wrapping key, and try again \
         once the volume has a leader"
    );
    Ok(wrapped.key_id)
}

pub async fn get(cluster: &Cluster, name: &str) -> Result<v1::Volume> {
    let request = v1::GetVolumeRequest { volume: name.to_owned() };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.get_volume(request).await }
    });
    response.await?.volume.context("the answer of the cluster contains no volume")
}

/// Like [`get`], but fails if the volume is being deleted.
pub async fn get_unless_deleting(cluster: &Cluster, name: &str) -> Result<v1::Volume> {
    let volume = get(cluster, name).await?;
    ensure_not_deleting(&volume)?;
    Ok(volume)
}

pub fn ensure_not_deleting(volume: &v1::Volume) -> Result<()> {
    if volume.state() == v1::VolumeState::Deleting {
        let why = volume.reason.as_ref().map_or_else(String::new, |reason| format!(": {}", reason.message));
        bail!("volume {} is being deleted{why} (Deleting)", volume.name);
    }
    Ok(())
}

/// `used`: what cannot be done to a volume that a mirror or a revert holds, as a participle.
pub fn ensure_not_held(volume: &v1::Volume, used: &str) -> Result<()> {
    ensure_not_reverting(volume)?;
    ensure!(
        !volume.is_held_by_mirror(),
        "volume {} cannot be {used}, because a mirror holds it; see `holdfast mirror status`, and promote the mirror, or \
         use the clones of `holdfast mirror drill`",
        volume.name
    );
    Ok(())
}

fn ensure_not_reverting(volume: &v1::Volume) -> Result<()> {
    let action = Reason::Reverting.meaning_at(Place::Refusal).action;
    ensure!(!volume.is_being_reverted(), "volume {} is being reverted: {action} ({})", volume.name, Reason::Reverting);
    Ok(())
}

/// Waits for as long as replicas move to make room.
pub async fn resize(cluster: &Cluster, name: String, size_bytes: u64) -> Result<v1::Volume> {
    let resized = async {
        let mut reported = String::new();
        loop {
            let progress = match calls::resize(cluster.client(), &name, size_bytes).await {
                Err(error) if error.reason() == Some(Reason::MakingRoom) => error.to_string(),
                answer => return answer,
            };
            if progress != reported {
                print_error(&progress);
                reported = progress;
            }
            tokio::time::sleep(RESIZE_AGAIN_AFTER).await;
        }
    };
    cluster.explained(resized).await
}

/// Returns whether the volume is gone already. Otherwise the deletion continues in the background.
pub async fn delete(cluster: &Cluster, name: &str, force: bool) -> Result<bool> {
    let volume = get(cluster, name).await?.volume_id;
    // The generation also rises when the cluster moves a replica, which is no reason to keep the volume.
    let request = v1::DeleteVolumeRequest { volume, expected_generation: 0, force };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.delete_volume(request).await }
    });
    Ok(response.await?.gone)
}

async fn set(cluster: &Cluster, name: &str, changes: &Changes) -> Result<v1::Volume> {
    if changes.policy != PolicyOptions::default() {
        let PolicyOptions { disk_class, apart, near } = changes.policy.clone();
        let request = v1::SetVolumePolicyRequest { volume: name.to_owned(), disk_class, apart, near_node: near };
        cluster.explained(calls::set_policy(cluster.client(), &request)).await?;
    }
    let mut volume = get(cluster, name).await?;
    let old = volume.limits.unwrap_or_default();
    let limits = v1::VolumeLimits {
        read_iops: changes.max_read_iops.unwrap_or(old.read_iops),
        write_iops: changes.max_write_iops.unwrap_or(old.write_iops),
        read_bytes: changes.max_read_bps.unwrap_or(old.read_bytes),
        write_bytes: changes.max_write_bps.unwrap_or(old.write_bytes),
    };
    if limits != old {
        let (id, expected_generation) = (volume.volume_id, volume.generation);
        let request = v1::SetVolumeLimitsRequest { volume: id, limits: Some(limits), expected_generation };
        let response = cluster.call(|mut client| {
            let request = request.clone();
            async move { client.set_volume_limits(request).await }
        });
        volume = response.await?.volume.context("the answer of the cluster contains no volume")?;
    }
    if let Some(replicas) = changes.replicas {
        let request = v1::SetVolumeReplicasRequest { volume: volume.volume_id, replicas, expected_generation: 0 };
        let response = cluster.call(|mut client| {
            let request = request.clone();
            async move { client.set_volume_replicas(request).await }
        });
        volume = response.await?.volume.context("the answer of the cluster contains no volume")?;
        warn_of_two_replicas(&volume);
    }
    Ok(volume)
}

/// Ends the attachment of this holder, or of the only one. Returns the former holder, or `None` if there was none.
pub async fn fence(cluster: &Cluster, name: &str, holder: Option<&str>) -> Result<Option<String>> {
    let volume = get(cluster, name).await?;
    ensure!(!volume.leader_node_id.is_empty(), "volume {name} has no leader now, so its holder is unknown: try again");
    // Naming the holder is the way out if the revert can end in neither direction.
    if holder.is_none() {
        ensure_not_reverting(&volume)?;
    }
    let mut attachments = volume.holders();
    attachments.retain(|attachment| holder.is_none_or(|holder| attachment.holder == holder));
    ensure!(attachments.len() <= 1, "volume {name} is shared by {}: name one with --holder", volume.holder_names());
    let Some(attachment) = attachments.pop() else { return Ok(None) };
    cluster.client().detach_volume(&volume.volume_id, attachment.epoch).await?;
    Ok(Some(attachment.holder))
}
