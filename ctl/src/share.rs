//! `holdfast share …`.

mod listing;
pub mod mounting;
mod upkeep;

use anyhow::{Result, bail, ensure};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_reasons::Reason;
use holdfast_service_names::{
    BYTES_PER_INODE, BYTES_PER_INODE_EXPECTED, BYTES_PER_INODE_LABEL, SHARE_BYTES_MIN, SHARE_POOL, service_label,
};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;

use crate::args::{ClusterOptions, Share};
use crate::client::{self, Cluster, block_on};
use crate::{keys, volume};

pub fn run(cluster: ClusterOptions, verb: Share) -> Result<()> {
    let cluster = client::open(cluster)?;
    match verb {
        Share::Create { name, size, from_snapshot, from_volume, replicas, bytes_per_inode, encrypt, keys, format } => {
            let is_large_enough = size.is_none_or(|size| size >= SHARE_BYTES_MIN);
            ensure!(is_large_enough, "a share needs at least {}: give a larger --size", format_size(SHARE_BYTES_MIN));
            ensure!(
                bytes_per_inode.is_none_or(|bytes| BYTES_PER_INODE.contains(&bytes)),
                "--bytes-per-inode is out of range: {BYTES_PER_INODE_EXPECTED}"
            );
            let inodes = bytes_per_inode.map(|bytes| (BYTES_PER_INODE_LABEL.to_owned(), bytes.to_string()));
            let wrapped = encrypt.then(|| block_on(keys::wrap(&keys, &VolumeKey::generate()))).transpose()?;
            let request = v1::CreateVolumeRequest {
                labels: inodes.into_iter().chain([service_label(SHARE_POOL, &name)]).collect(),
                wrapped_key: wrapped.map(|key| key.to_string()).unwrap_or_default(),
                name,
                size_bytes: size.unwrap_or(0),
                replicas,
                from_snapshot: from_snapshot.unwrap_or_default(),
                from_volume: from_volume.unwrap_or_default(),
                ..v1::CreateVolumeRequest::default()
            };
            volume::print_changed(&cluster, &block_on(volume::create(&cluster, request))?, format)
        }
        Share::List(format) => block_on(listing::print_all(&cluster, format)),
        Share::Get { name, format } => block_on(listing::print_one(&cluster, &name, format)),
        Share::Set { name, size, trim_every, format } => {
            if let Some(size) = size {
                block_on(upkeep::grow(&cluster, &name, size))?;
            }
            match trim_every {
                Some(every) => block_on(upkeep::set_trim(&cluster, &name, every, format)),
                None => block_on(listing::print_one(&cluster, &name, format)),
            }
        }
        Share::Check { name, repair, format } => block_on(upkeep::check(&cluster, &name, repair, format)),
        Share::Repair { name, no_snapshot, format } => block_on(upkeep::repair(&cluster, &name, !no_snapshot, format)),
        Share::Delete { name, force, format } => {
            volume::print_deletion(block_on(delete(&cluster, &name, force))?, format)
        }
    }
}

async fn delete(cluster: &Cluster, name: &str, force: bool) -> Result<bool> {
    let share = volume::get(cluster, name).await?;
    ensure!(share.is_share(), "volume {name} is not a share: delete it with: holdfast volume delete {name}");
    ensure!(share.snapshots.is_empty(), "share {name} has snapshots; delete them first with: holdfast snapshot delete");
    if !force {
        ensure_unmounted(cluster, &share).await?;
    }
    volume::delete(cluster, &share.volume_id, false).await
}

async fn ensure_unmounted(cluster: &Cluster, share: &v1::Volume) -> Result<()> {
    let name = &share.name;
    if let Ok((_, dir)) = cluster.home() {
        let agents = mounting::agents_with(dir, &share.volume_id).join(", ");
        ensure!(agents.is_empty(), "share {name} is mounted by the agents {agents}: detach it there first");
    }
    // No host can have a share that was never served.
    let is_unsuitable = share.unserved.as_ref().is_some_and(|why| why.code == Reason::UnsuitableFileSystem.code());
    if share.epoch > 0 && !is_unsuitable && cluster.home().is_err() {
        let share = cluster.client().with_hosts(share.clone()).await;
        if let Some(why) = &share.unserved {
            bail!("cannot check who uses share {name}: {}; --force does not check", why.message);
        }
        let hosts = share.holder_names();
        ensure!(hosts.is_empty(), "share {name} is in use on the Kubernetes nodes {hosts}: delete its claim instead");
    }
    Ok(())
}
